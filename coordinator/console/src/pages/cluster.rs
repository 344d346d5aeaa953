//! The cluster page, which shows the members as this member sees them and works without a leader.

use accede_explain::{instances::Instances, members::Majority};
use accede_proto::v1::Empty;
use maud::{Html, html};

use super::PageResult;
use crate::{
    frame::Page,
    parts::{duration, number, table, user},
    visit::Visit,
};

pub(super) async fn page(visit: &Visit) -> PageResult {
    let response = visit.cluster().list_members(visit.call(Empty {})).await?;
    let instances = Instances::of(&response);
    let all = response.into_inner();
    let rows = all.members.iter().map(|member| {
        [
            user(&member.name),
            html! {
                @if member.present { (member.role().as_str_name().to_lowercase()) }
                @else if instances.is_some() { "stopped" }
                @else { span.st.stuck { "missing" } }
                @if let Some(problem) = &member.problem { span.soft { " – " (user(problem)) } }
            },
            user(&member.address),
            user(&member.version),
            html! { @if member.present { (number(member.applied_index)) } },
            member.behind_ms.map(duration).unwrap_or_default(),
        ]
    });
    let alone = "This coordinator is a single node. List three nodes in the members setting to \
         tolerate one failure.";
    let (kind, verdict, is_alarming) = match &instances {
        Some(instances) => ("Instance", instances.verdict(), instances.is_blocked()),
        None => {
            let majority = Majority::of(&all);
            let is_alarming =
                (all.members.iter()).any(|member| !member.present || majority.is_blocked());
            ("Member", majority.verdict(), is_alarming)
        }
    };
    let node = if all.members.is_empty() {
        Some(single_node(visit).await?)
    } else {
        None
    };
    let body = html! {
        h1 #title { "Cluster" }
        section #members.alarm[is_alarming] {
            @if !all.members.is_empty() { h2 { (verdict) } }
            @if let Some(node) = node { (node) }
            (table([kind, "Role", "Client address", "Version", "#Applied", "#Behind"], rows, alone))
        }
    };
    Ok(Page::live("Cluster", body))
}

async fn single_node(visit: &Visit) -> Result<Html, tonic::Status> {
    let (viewer, status) = tokio::try_join!(visit.viewer(), visit.status())?;
    let row = [
        user(&viewer.coordinator),
        html! { (if status.leader { "serving" } else { "starting" }) },
        user(&status.address),
        user(&status.version),
        duration(status.uptime_ms),
    ];
    Ok(table(
        ["Name", "State", "Address", "Version", "#Uptime"],
        [row],
        "",
    ))
}
