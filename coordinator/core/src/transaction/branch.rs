//! The record of a branch.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use crate::{
    command::Problem,
    effect::Action,
    id::{Attempt, BranchId, ProcessId, Resource, Timestamp},
    lock_mode::RowLock,
    mode::Mode,
    payload::Payload,
    status::{BranchEvent, BranchStatus},
    timeline::{After, BranchTimes},
};

/// One participant's part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Branch {
    pub(crate) id: BranchId,
    pub(crate) resource: Resource,
    pub(crate) mode: Mode,
    pub(crate) agent: ProcessId,
    pub(crate) application: Option<Arc<str>>,
    pub(crate) status: BranchStatus,
    pub(crate) was_done: bool,
    /// The row locks it holds; empty once they are released.
    pub(crate) locks: Vec<RowLock>,
    /// For its orders; empty once nothing is owed to it.
    pub(crate) payload: Payload,
    /// What the newest order asked for.
    pub(crate) action: Action,
    pub(crate) attempt: Attempt,
    /// Failures in a row that count against the retry budget.
    pub(crate) failures: u32,
    /// Times in a row that the database could not be reached.
    pub(crate) outages: u32,
    pub(crate) next_attempt_at: Option<Timestamp>,
    pub(crate) problem: Option<Box<Problem>>,
    pub(crate) times: BranchTimes,
}

impl Branch {
    /// One that has just joined, for any agent of its resource.
    pub(crate) fn new(
        id: BranchId,
        resource: Resource,
        mode: Mode,
        payload: Payload,
        now: After,
    ) -> Self {
        Self {
            id,
            resource,
            mode,
            agent: ProcessId(0),
            application: None,
            status: BranchStatus::Registered,
            was_done: false,
            locks: Vec::new(),
            payload,
            action: Action::Commit,
            attempt: Attempt(0),
            failures: 0,
            outages: 0,
            next_attempt_at: None,
            problem: None,
            times: BranchTimes {
                joined: Some(now),
                ..BranchTimes::default()
            },
        }
    }

    /// Its number.
    #[must_use]
    pub fn id(&self) -> BranchId {
        self.id
    }
    /// What it changes.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        &self.resource
    }
    /// How it is finished.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }
    /// The agent that registered it; 0 for a step of a saga, a message and a branch that is called.
    #[must_use]
    pub fn agent(&self) -> ProcessId {
        self.agent
    }
    /// The application whose agents alone can finish it; `None`: any agent of its resource can.
    #[must_use]
    pub fn application(&self) -> Option<&Arc<str>> {
        self.application.as_ref()
    }
    /// Where it stands.
    #[must_use]
    pub fn status(&self) -> BranchStatus {
        self.status
    }
    /// Its local commit was reported.
    #[must_use]
    pub fn was_done(&self) -> bool {
        self.was_done
    }
    /// How many row locks it holds.
    #[must_use]
    pub fn row_locks(&self) -> usize {
        self.locks.len()
    }
    /// What it was registered with; empty once it is over.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }
    /// The newest attempt to finish it; 0 when none was made.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }
    /// What the newest order asked for; `Commit` when there was none.
    #[must_use]
    pub fn action(&self) -> Action {
        self.action
    }
    /// Failures in a row that count against the retry budget.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }
    /// When the next attempt is made; `None` when an order is out or none is owed.
    #[must_use]
    pub fn next_attempt_at(&self) -> Option<Timestamp> {
        self.next_attempt_at
    }
    /// When things happened to it.
    #[must_use]
    pub fn times(&self) -> &BranchTimes {
        &self.times
    }
    /// Why the newest attempt did not work.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_deref()
    }

    /// Changes the status; panics where the transition does not exist, which is a bug.
    pub(crate) fn turn(&mut self, event: BranchEvent) {
        let Some(next) = self.status.next(event) else {
            panic!(
                "branch {:?} of {}: {event:?} cannot follow {:?}",
                self.id, self.resource, self.status
            );
        };
        self.status = next;
    }

    /// One more attempt in a row has failed, while the database was up. How many those are.
    pub(crate) fn count_failure(&mut self) -> u32 {
        self.failures = self.failures.saturating_add(1);
        self.outages = 0;
        self.failures
    }

    /// An order is out, or owed to an agent that is not attached.
    pub(crate) fn is_ordered(&self) -> bool {
        let owed =
            self.status == BranchStatus::Finishing || self.is_running() || self.is_preparing();
        owed && self.next_attempt_at.is_none()
    }

    /// Of XA: its local transaction waits for what comes next.
    pub(crate) fn is_kept_open(&self) -> bool {
        self.status == BranchStatus::KeptOpen && self.action != Action::Prepare
    }

    /// Of XA: it was kept open, and has been told to prepare.
    pub(crate) fn is_preparing(&self) -> bool {
        self.status == BranchStatus::KeptOpen && self.action == Action::Prepare
    }

    /// A step of a saga that is started and not done.
    pub(crate) fn is_running(&self) -> bool {
        self.status == BranchStatus::Registered && self.action == Action::Run
    }
}
