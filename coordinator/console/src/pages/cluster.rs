//! The cluster page, which shows the members as this member sees them and works without a leader.

use accede_explain::members::Majority;
use accede_proto::v1::Empty;
use maud::html;

use super::PageResult;
use crate::{
    frame::Page,
    parts::{duration, number, table, user},
    visit::Visit,
};

pub(super) async fn page(visit: &Visit) -> PageResult {
    let all = visit
        .cluster()
        .list_members(visit.call(Empty {}))
        .await?
        .into_inner();
    let rows = all.members.iter().map(|member| [
        user(&member.name),
        html! {
            @if member.present { (member.role().as_str_name().to_lowercase()) } @else { span.st.stuck { "missing" } }
            @if let Some(problem) = &member.problem { span.soft { " – " (user(problem)) } }
        },
        user(&member.address),
        user(&member.version),
        html! { @if member.present { (number(member.applied_index)) } },
        member.behind_ms.map(duration).unwrap_or_default(),
    ]);
    let alone = "This coordinator is a single node. List three nodes in the members setting to \
         tolerate one failure.";
    let majority = Majority::of(&all);
    let is_alarming = all
        .members
        .iter()
        .any(|member| !member.present || majority.is_blocked());
    let body = html! {
        h1 #title { "Cluster" }
        section #members.alarm[is_alarming] {
            @if !all.members.is_empty() { h2 { (majority.verdict()) } }
            (table(["Member", "Role", "Client address", "Version", "#Applied", "#Behind"], rows, alone))
        }
    };
    Ok(Page::live("Cluster", body))
}
