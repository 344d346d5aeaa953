//! Handles operator requests to list resource names and to free them.

use std::{collections::HashMap, ops::ControlFlow, sync::Arc};

use accede_core::{BranchStatus, DatabaseId, Repair, RepairVerb, Resource, Walk};
use accede_proto::v1::{
    ForgetResourceRequest, ForgetResourceResponse, ListResourcesResponse, ResourceUse,
};
use bytes::Bytes;

use super::{
    operator::OperatorService,
    scan::{OPEN, scan},
};
use crate::{
    api::names,
    dispatch::orders::OrderLocation,
    wire::{
        convert::{self, Checked},
        refusal,
    },
};

impl OperatorService {
    /// Lists all resource names, with their open transactions and branches.
    pub(super) async fn resources(&self) -> ListResourcesResponse {
        let names: Vec<(Resource, Option<DatabaseId>)> = {
            let state = self.context.state.read();
            let databases = state.resources();
            let databases = databases.map(|(name, id)| (Arc::clone(name), Some(*id)));
            let actions = state.actions().map(|name| (Arc::clone(name), None));
            databases.chain(actions).collect()
        };
        let mut open: HashMap<Resource, (u64, u64)> = HashMap::new();
        scan(&self.context, OPEN, Walk::Up(None), |_, transaction| {
            let mut places: Vec<&Resource> = transaction.open_places().collect();
            places.sort_unstable();
            for same in places.chunk_by(|a, b| a == b) {
                let (transactions, branches) = open.entry(Arc::clone(same[0])).or_default();
                *transactions += 1;
                *branches += same.len() as u64;
            }
            ControlFlow::Continue(())
        })
        .await;
        let mut orders = self.context.orders.snapshot();
        let resources = names.into_iter().map(|(name, database)| {
            let served = orders.resources.remove(&name).unwrap_or_default();
            let (open_transactions, open_branches) = open.remove(&name).unwrap_or_default();
            // The scan takes time, and misses the branches that were registered behind it.
            let waiting = open_branches.min(served.waiting as u64);
            ResourceUse {
                database_id: id_on_wire(database),
                agents: served.agents,
                open_transactions,
                open_branches,
                waiting_orders: u32::try_from(waiting).unwrap_or(u32::MAX),
                name: (*name).to_owned(),
            }
        });
        ListResourcesResponse {
            resources: resources.collect(),
        }
    }

    /// Frees a resource name at an operator's request.
    pub(super) async fn forget(
        &self,
        wire: ForgetResourceRequest,
    ) -> Checked<ForgetResourceResponse> {
        let forget = convert::forget(wire)?;
        tracing::info!(
            name = %forget.resource,
            by = %forget.by,
            reason = %forget.reason,
            "an operator requested to free a resource name"
        );
        let database_id = names::forget(&self.context, forget).await.map(id_on_wire)?;
        Ok(ForgetResourceResponse { database_id })
    }

    /// Checks a request to skip a branch. A branch that is not stuck can be skipped only while no
    /// agent is finishing it.
    pub(super) fn check_skip(&self, repair: &Repair) -> Checked<()> {
        let Some(id) = repair.branch.filter(|_| repair.verb == RepairVerb::Skip) else {
            return Ok(());
        };
        let state = self.context.state.read();
        let branches = state.transaction(repair.xid).into_iter();
        let mut branches = branches.flat_map(|transaction| transaction.branches());
        let branch = branches.find(|branch| branch.id() == id);
        let Some(branch) = branch.filter(|branch| branch.status() != BranchStatus::Stuck) else {
            return Ok(());
        };
        match self.context.orders.of_branch(repair.xid, branch).location {
            OrderLocation::Sent(agent) => Err(Box::new(refusal::new(
                accede_proto::v1::refusal::Code::BranchState,
                format!(
                    "agent {agent} is finishing branch {}; only a branch that is stuck, or \
                     that no agent can finish, can be skipped",
                    id.0
                ),
            ))),
            OrderLocation::Waits | OrderLocation::None => Ok(()),
        }
    }
}

fn id_on_wire(database: Option<DatabaseId>) -> Bytes {
    database.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id))
}
