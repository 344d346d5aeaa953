//! The requests with which agents check that their databases still [have their commits](crate::databases::losses).

use std::collections::BTreeSet;

use accede_core::{BranchId, DatabaseId, Resource};
use accede_proto::v1::{AskAudit, Audit, Audited, CommittedBranch, branch_finished::Evidence};

use crate::{
    clock,
    context::ServerContext,
    databases::losses::Key,
    dispatch::sessions::BranchSession,
    wire::convert::{self, Checked},
};

pub(super) struct Auditor<'a> {
    pub(super) context: &'a ServerContext,
    pub(super) session: &'a BranchSession,
    pub(super) resource: Resource,
}

fn keys(branches: &[CommittedBranch]) -> Checked<BTreeSet<Key>> {
    let key = |it: &CommittedBranch| Ok((convert::xid(it.xid)?, BranchId(it.branch)));
    branches.iter().map(key).collect()
}

impl Auditor<'_> {
    fn database(&self) -> Option<DatabaseId> {
        self.context.state.read().database(&self.resource)
    }

    pub(super) fn note_finished(&self, branch: Key, evidence: Evidence) {
        let (orders, losses) = (&self.session.orders, &self.context.losses);
        let is_first_order = || orders.only_recipient(branch).is_some();
        match evidence {
            Evidence::Proven => {
                if let Some(database) = self.database() {
                    losses.note_proven(database, branch);
                }
            }
            Evidence::Lost if !losses.lacks_receipts(&self.resource) => self.note_lost(branch),
            Evidence::Lost | Evidence::NoUndoRecord if is_first_order() => self.note_lost(branch),
            Evidence::Unspecified if orders.commits_at(branch) => {
                losses.note_unproven(&self.resource);
            }
            Evidence::Lost | Evidence::NoUndoRecord | Evidence::Unspecified => {}
        }
    }

    pub(super) fn audit(&self, request: &AskAudit) -> Audit {
        let earliest_ms = (clock::wall().since_xid_epoch()).saturating_sub(request.within_ms);
        let due = |database| (self.context.losses).due(database, request.wants_all, earliest_ms);
        let on_wire = |(xid, branch): Key| CommittedBranch {
            xid: xid.get(),
            branch: branch.0,
        };
        let branches = self.database().into_iter().flat_map(due);
        Audit {
            branches: branches.map(on_wire).collect(),
            earliest_ms,
        }
    }

    pub(super) fn conclude(&self, result: &Audited) -> Checked<()> {
        let (lost, unfinished) = (keys(&result.lost)?, keys(&result.unfinished)?);
        if let Some(database) = self.database() {
            self.context.losses.forget(database, &(&lost | &unfinished));
        }
        lost.into_iter().for_each(|branch| self.note_lost(branch));
        Ok(())
    }

    fn note_lost(&self, branch: Key) {
        if self.context.losses.note_lost(&self.resource, branch) {
            self.session.metrics.branch_lost();
        }
    }
}
