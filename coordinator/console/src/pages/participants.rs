//! The participants page: databases, actions and the agents that serve them, and who has opted
//! out of a safe default.

use std::cmp::Reverse;

use accede_explain::safety;
use accede_proto::v1::{ProcessList, ResourceStatus};
use maud::{Html, html};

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
    let protection = protection(&visit.processes().await?);
    let body = html! {
        h1 #title { "Participants" }
        section #agents.most {
            h2 { "Agents" }
            (table(["Agent", "Serves", "#Attached for", "#Open orders"], agents, "No agent is attached."))
        }
        section #resources.rest { h2 { "Databases and actions" } (resources(status.resources.iter())) }
        (protection)
    };
    Ok(Page::live("Participants", body))
}

fn protection(list: &ProcessList) -> Html {
    let columns = [
        "Process",
        "Version",
        "Opted out",
        "#Unmarked writes",
        "#Last seen",
    ];
    let processes = list.processes.iter();
    let rows = processes.clone().map(|group| {
        let [name, kind, version, _, opted_out, unmarked, hosts, seen] = safety::row(group);
        let has_hosts = !group.hosts.is_empty();
        [
            html! { (user(&name)) div.soft { (user(&kind)) @if has_hosts { " on " (user(&hosts)) } } },
            html! { (user(&version)) @if !group.mode.is_empty() { div.soft { "mode " code { (user(&group.mode)) } } } },
            html! { @if group.safety == 0 { span.st.stuck { (user(&opted_out)) } } @else { (user(&opted_out)) } },
            html! { (unmarked) },
            html! { (seen) },
        ]
    });
    let advice = processes.flat_map(|it| [safety::remedy(it), safety::refusals(it)]);
    let advice = advice.flatten();
    let databases = list
        .databases
        .iter()
        .map(|it| [resource(&it.resource), html! { (safety::replication(it)) }]);
    html! {
        section #safety {
            h2 { "Safety" }
            (table(columns, rows, "No process has contacted this leader yet."))
            @for advice in advice { p { (user(&advice)) } }
        }
        section #replication {
            h2 { "Replication" }
            (table(["Database", "Replication"], databases, "No agent has reported a database server."))
        }
    }
}

pub(super) fn sort_problems_first(all: &mut [ResourceStatus]) {
    all.sort_by_key(|one| (one.attached_agents > 0, Reverse(one.waiting_orders > 0)));
}

pub(super) fn resources<'a>(all: impl Iterator<Item = &'a ResourceStatus>) -> Html {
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
