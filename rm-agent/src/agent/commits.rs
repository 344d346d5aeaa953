//! Commits AT branches in batches, each of which deletes their undo records and leaves a [receipt](receipts).

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use accede_proto::v1::branch_finished::Evidence;
use tokio::{sync::mpsc, time::timeout};

use super::{
    AgentLimits,
    database::{BranchKey, Database, PhaseTwoError},
    orders::Task,
    phase_two::within,
    resource::{Resource, add},
};
use crate::{
    clock,
    engine::phase_two::{finish::Ended, receipts},
};

pub(super) struct Committer {
    resource: Arc<Resource>,
    database: Arc<dyn Database>,
    limits: AgentLimits,
    /// When the database last refused a receipt. AT works without any privilege on `accede_fence`.
    refused_at: Option<Instant>,
}

/// What the database shows of a batch's branches.
struct Findings {
    has_receipt: bool,
    without_record: Vec<BranchKey>,
    /// Those of them that no earlier receipt lists, if that is known.
    lost: Option<BTreeSet<BranchKey>>,
}

impl Findings {
    fn evidence(&self, branch: &BranchKey) -> Evidence {
        match &self.lost {
            Some(lost) if lost.contains(branch) => Evidence::Lost,
            None if self.without_record.contains(branch) => Evidence::NoUndoRecord,
            _ if self.has_receipt => Evidence::Proven,
            _ => Evidence::Unspecified,
        }
    }
}

impl Committer {
    pub(super) fn new(
        resource: Arc<Resource>,
        database: Arc<dyn Database>,
        limits: AgentLimits,
    ) -> Self {
        Self {
            resource,
            database,
            limits,
            refused_at: None,
        }
    }

    pub(super) async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Task>) {
        let (limits, mut tasks, mut deleted_at) = (self.limits, Vec::new(), None);
        while queue.recv_many(&mut tasks, limits.commit_batch).await > 0 {
            // Wait for more orders: one DELETE per order would cost a busy database as much as the
            // branch itself.
            let pause =
                deleted_at.and_then(|at| limits.commit_gather.checked_sub(clock::now() - at));
            if let Some(pause) = pause {
                let more = async {
                    while tasks.len() < limits.commit_batch {
                        let capacity = limits.commit_batch - tasks.len();
                        if queue.recv_many(&mut tasks, capacity).await == 0 {
                            return;
                        }
                    }
                };
                let _ = timeout(pause, more).await;
            }
            let branches = Vec::from_iter(tasks.iter().map(|task| task.work.branch));
            add(&self.resource.counters.deletes, 1);
            let result = self.commit(&branches).await;
            deleted_at = Some(clock::now());
            for task in tasks.drain(..) {
                match &result {
                    Ok(findings) => {
                        let evidence = findings.evidence(&task.work.branch);
                        task.end_with(Ok(Ended::Finished), evidence).await;
                    }
                    Err(error) => task.end(Err(error.clone())).await,
                }
            }
        }
    }

    async fn commit(&mut self, branches: &[BranchKey]) -> Result<Findings, PhaseTwoError> {
        let (database, limits) = (&self.database, &self.limits);
        let delete = |receipt| within(limits.phase_two, database.delete_undo(branches, receipt));
        let may_try = (self.refused_at).is_none_or(|at| at + limits.sweep_interval < clock::now());
        let mut receipt = receipts::key_for(branches).filter(|_| may_try);
        let without_record = match delete(receipt).await {
            Err(PhaseTwoError::Stuck { .. }) if receipt.take().is_some() => {
                let without_record = delete(None).await?;
                self.refused_at = Some(clock::now());
                tracing::warn!(
                    resource = %self.resource.name,
                    "cannot write to accede_fence, so commits that this database loses may go unnoticed; \
                     run `accede schema create`, and grant SELECT, INSERT and DELETE on that table"
                );
                without_record
            }
            deleted => deleted?,
        };
        let mut lost = None;
        if receipt.is_some() {
            self.resource.has_receipts.send_replace(true);
            let suspects = BTreeSet::from_iter(without_record.iter().copied());
            let lookup = database.unproven(suspects, receipt);
            lost = within(limits.phase_two, lookup).await.ok();
        }
        // The new receipt lists them too, so a repeated order would not find them again.
        for BranchKey { xid, branch } in lost.iter().flatten() {
            let resource = &self.resource.name;
            tracing::warn!(%xid, branch, %resource, "a committed branch has neither an undo record nor a receipt");
        }
        Ok(Findings {
            has_receipt: receipt.is_some(),
            without_record,
            lost,
        })
    }
}
