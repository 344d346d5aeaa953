//! The participants page: databases, actions and the agents that serve them.

use std::cmp::Reverse;

use accede_proto::v1::ResourceStatus;
use maud::{Markup, html};

use super::PageResult;
use crate::{
    frame::Page,
    parts::{agents, duration, number, resource, table, user},
    visit::Visit,
};

pub(super) async fn page(visit: &Visit) -> PageResult {
    let mut status = visit.status().await?;
    sort_problems_first(&mut status.resources);
    let agents = status.agents.iter().map(|agent| {
        [
            user(&agent.name),
            user(&agent.resources.join(", ")),
            duration(agent.attached_for_ms),
            number(agent.open_orders),
        ]
    });
    let body = html! {
        h1 #title { "Participants" }
        section #agents.most {
            h2 { "Agents" }
            (table(["Agent", "Serves", "#Attached for", "#Open orders"], agents, "No agent is attached."))
        }
        section #resources.rest { h2 { "Databases and actions" } (resources(status.resources.iter())) }
    };
    Ok(Page::live("Participants", body))
}

pub(super) fn sort_problems_first(all: &mut [ResourceStatus]) {
    all.sort_by_key(|one| (one.attached_agents > 0, Reverse(one.waiting_orders > 0)));
}

pub(super) fn resources<'a>(all: impl Iterator<Item = &'a ResourceStatus>) -> Markup {
    let rows = all.map(|one| {
        [
            resource(&one.name),
            agents(one.attached_agents as usize),
            number(one.waiting_orders),
        ]
    });
    let if_empty =
        "No service has connected yet. Run “accede example” to generate two sample services.";
    table(["Resource", "#Agents", "#Waiting orders"], rows, if_empty)
}
