//! Checks that a database still has the [proof](crate::engine::phase_two::receipts) of its committed branches.
//!
//! The leader says which branches to look for. It forgets them when it restarts, and an agent forgets its own
//! when that does, so each covers for the other.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use accede_link::session::{BranchFrames, Call, Session};
use accede_proto::{
    Xid,
    v1::{
        AskAudit, Audited, CommittedBranch, branch_event::Body as EventBody,
        branch_request::Body as RequestBody,
    },
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    AgentLimits,
    database::{BranchKey, Database, Ledger, PhaseTwoError},
    limits::{AUDIT_INTERVAL, AUDIT_MARGIN, AUDIT_RECHECK, ENDED_QUERY_TIMEOUT, JOURNAL_BRANCHES},
    phase_two::within,
    resource::{Resource, ResourceState},
};

type Branches = BTreeSet<BranchKey>;

/// The latest branches that this agent has committed in one database.
#[derive(Default)]
pub(super) struct Journal(Mutex<VecDeque<BranchKey>>);

impl Journal {
    pub(super) fn note(&self, branch: BranchKey) {
        let mut branches = self.0.lock();
        if branches.len() == JOURNAL_BRANCHES {
            branches.pop_front();
        }
        branches.push_back(branch);
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

pub(super) struct Auditor {
    pub(super) resource: Arc<Resource>,
    pub(super) database: Arc<dyn Database>,
    pub(super) session: watch::Receiver<Option<Session<BranchFrames>>>,
    pub(super) limits: AgentLimits,
}

impl Auditor {
    /// Audits periodically until the task is cancelled.
    pub(super) async fn run(self) {
        let Some(window) = self.limits.marker_age.checked_sub(AUDIT_MARGIN) else {
            return;
        };
        let (mut restarts, mut wants_all) = (self.resource.restarts.subscribe(), true);
        let mut pause = AUDIT_INTERVAL;
        loop {
            if timeout(pause, restarts.changed()).await.is_ok() {
                (wants_all, pause) = (true, AUDIT_INTERVAL);
            }
            if self.session().is_none() {
                continue;
            }
            match self.audit(window, wants_all).await {
                Ok(is_intact) => (wants_all, pause) = (!is_intact && !wants_all, AUDIT_INTERVAL),
                Err(reason) => {
                    tracing::debug!(resource = %self.resource.name, reason, "could not finish an audit");
                    (wants_all, pause) = (
                        true,
                        (pause * 2)
                            .min(self.limits.sweep_interval)
                            .max(AUDIT_INTERVAL),
                    );
                }
            }
        }
    }

    /// Returns whether the database has everything.
    async fn audit(&self, window: Duration, wants_all: bool) -> Result<bool, String> {
        let (resource, identity) = (self.resource.name.to_string(), self.resource.identity());
        let request = RequestBody::AskAudit(AskAudit {
            resource: resource.clone(),
            wants_all,
            within_ms: u64::try_from(window.as_millis()).unwrap_or(u64::MAX),
        });
        let EventBody::Audit(audit) = self.call(request).await? else {
            return Err("the coordinator's response does not match the request".to_owned());
        };
        let mut due = Branches::from_iter(audit.branches.iter().filter_map(|it| {
            let (xid, branch) = (Xid::from_u64(it.xid)?, it.branch);
            Some(BranchKey { xid, branch })
        }));
        if wants_all {
            let is_recent = |it: &&BranchKey| it.xid.parts().time_ms >= audit.earliest_ms;
            due.extend(self.resource.journal.0.lock().iter().filter(is_recent));
        }
        let failure = |error: PhaseTwoError| error.to_string();
        let suspects = self.unproven(due).await.map_err(failure)?;
        if suspects.is_empty() {
            return Ok(true);
        }
        sleep(AUDIT_RECHECK).await;
        let mut lost = self.unproven(suspects).await.map_err(failure)?;
        let unfinished = self.take_unfinished(&mut lost).await.map_err(failure)?;
        // A database that was dropped and created again has lost nothing by accident.
        let found = self.database.meta().await.ok();
        if found.map(|it| it.database_id.into_bytes()) != identity.and_then(|it| it.database) {
            return Err("the database has been replaced".to_owned());
        }
        let on_wire = |it: &BranchKey| CommittedBranch {
            xid: it.xid.as_u64(),
            branch: it.branch,
        };
        let result = Audited {
            resource,
            lost: lost.iter().map(on_wire).collect(),
            unfinished: unfinished.iter().map(on_wire).collect(),
        };
        self.call(RequestBody::Audited(result)).await?;
        // Once an operator has finished those by hand, they would look lost.
        let mut journal = self.resource.journal.0.lock();
        journal.retain(|it| !unfinished.contains(it));
        Ok(false)
    }

    /// The session, unless the agent may be connected to a standby or a copy.
    fn session(&self) -> Option<Session<BranchFrames>> {
        let is_original = *self.resource.state().borrow() == ResourceState::Attached
            && self.resource.outage.lock().is_none();
        self.session.borrow().clone().filter(|_| is_original)
    }

    async fn call(&self, request: RequestBody) -> Result<EventBody, String> {
        let session = self.session().ok_or("the database is not attached")?;
        let response = session.call(request, Call::once(ENDED_QUERY_TIMEOUT));
        response.await.map_err(|error| error.to_string())
    }

    async fn unproven(&self, branches: Branches) -> Result<Branches, PhaseTwoError> {
        let lookup = self.database.unproven(branches, None);
        within(self.limits.phase_two, lookup).await
    }

    /// Removes and returns the branches that have an undo record or are prepared.
    async fn take_unfinished(&self, branches: &mut Branches) -> Result<Branches, PhaseTwoError> {
        let (limit, batch) = (self.limits.phase_two, self.limits.sweep_batch);
        let prepared = within(limit, self.database.prepared(Duration::ZERO, usize::MAX)).await?;
        let prepared = BTreeSet::from_iter(prepared.old.iter().map(|it| it.xid));
        let mut unfinished =
            Branches::from_iter(branches.extract_if(.., |it| prepared.contains(&it.xid)));
        let mut after = None;
        loop {
            let records =
                within(limit, self.database.unfinished(Ledger::UNDO, after, batch)).await?;
            let Some(last) = records.last() else {
                return Ok(unfinished);
            };
            after = Some(last.key);
            unfinished.extend(records.iter().filter_map(|it| branches.take(&it.key)));
        }
    }
}
