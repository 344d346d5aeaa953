//! Formats the output of `accede resource list`.

use accede_proto::v1::{ListResourcesResponse, ResourceUse};
use serde::Serialize;

use super::kind_word;
use crate::output::{Output, trimmed};

/// What `accede resource list --json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct ResourcesView {
    resources: Vec<ResourceView>,
}

#[derive(Debug, Serialize)]
struct ResourceView {
    name: String,
    /// The kind of resource: `database` or `action`.
    kind: &'static str,
    /// The database's id, or an empty string if the resource is an action.
    database_id: String,
    agents: Vec<String>,
    open_transactions: u64,
    open_branches: u64,
    waiting_orders: u32,
}

impl From<ResourceUse> for ResourceView {
    fn from(resource: ResourceUse) -> Self {
        Self {
            kind: kind_word(&resource.database_id),
            database_id: hex::encode(&resource.database_id),
            name: resource.name,
            agents: resource.agents,
            open_transactions: resource.open_transactions,
            open_branches: resource.open_branches,
            waiting_orders: resource.waiting_orders,
        }
    }
}

impl From<ListResourcesResponse> for ResourcesView {
    fn from(list: ListResourcesResponse) -> Self {
        let resources = list.resources.into_iter().map(ResourceView::from);
        Self {
            resources: resources.collect(),
        }
    }
}

impl ResourcesView {
    /// Formats the resources as a table.
    pub(crate) fn to_text(&self, output: Output) -> String {
        if self.resources.is_empty() {
            return "There are no resources: no agent has attached yet.".to_owned();
        }
        let mut table = output.table(&[
            "resource",
            "kind",
            "database",
            "agents",
            "open transactions",
            "open branches",
            "waiting orders",
        ]);
        table.add_rows(self.resources.iter().map(|resource| {
            [
                resource.name.clone(),
                resource.kind.to_owned(),
                resource.database_id.clone(),
                match resource.agents.as_slice() {
                    [] => "none".to_owned(),
                    agents => agents.join(", "),
                },
                resource.open_transactions.to_string(),
                resource.open_branches.to_string(),
                resource.waiting_orders.to_string(),
            ]
        }));
        trimmed(&table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Output = Output {
        json: false,
        colour: false,
    };

    #[test]
    fn resources_are_listed_with_their_open_work() {
        let empty = ResourcesView::from(ListResourcesResponse::default());
        assert!(empty.to_text(PLAIN).contains("no agent has attached yet"));
        let stock = ResourceUse {
            name: "stock-db".to_owned(),
            database_id: vec![0xab; 16].into(),
            agents: vec!["stock@host-3".to_owned()],
            open_transactions: 2,
            open_branches: 3,
            waiting_orders: 1,
        };
        let freeze = ResourceUse {
            name: "account.freeze".to_owned(),
            ..Default::default()
        };
        let view = ResourcesView::from(ListResourcesResponse {
            resources: vec![stock, freeze],
        });
        let text = view.to_text(PLAIN);
        for part in ["stock-db", "abababab", "stock@host-3", "action", "none"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let json = serde_json::to_value(&view).expect("serializable");
        assert_eq!(json["resources"][0]["open_branches"], 3);
        assert_eq!(json["resources"][1]["kind"], "action");
        assert_eq!(json["resources"][1]["database_id"], "");
    }
}
