//! The state of one branch.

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
    /// The row locks that the branch holds; empty once they are released.
    pub(crate) locks: Vec<RowLock>,
    /// The data sent with each order; empty once the branch has ended.
    pub(crate) payload: Payload,
    /// The action of the latest order.
    pub(crate) action: Action,
    pub(crate) attempt: Attempt,
    /// The number of consecutive failed attempts that count toward the limit at which the branch
    /// becomes stuck.
    pub(crate) failures: u32,
    /// The number of consecutive attempts in which the database was unreachable.
    pub(crate) outages: u32,
    pub(crate) next_attempt_at: Option<Timestamp>,
    pub(crate) problem: Option<Box<Problem>>,
    pub(crate) times: BranchTimes,
}

impl Branch {
    /// Creates a newly registered branch that any agent of its resource can finish.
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

    /// Returns the branch number.
    #[must_use]
    pub fn id(&self) -> BranchId {
        self.id
    }
    /// Returns the resource that the branch changes.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        &self.resource
    }
    /// Returns the branch's mode.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }
    /// Returns the registering agent, or 0 for a saga step, a message or a callback branch.
    #[must_use]
    pub fn agent(&self) -> ProcessId {
        self.agent
    }
    /// Returns the Seata application whose agents alone can finish this branch, or `None` if any
    /// agent of its resource can.
    #[must_use]
    pub fn application(&self) -> Option<&Arc<str>> {
        self.application.as_ref()
    }
    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> BranchStatus {
        self.status
    }
    /// Returns whether the branch's local commit was reported.
    #[must_use]
    pub fn was_done(&self) -> bool {
        self.was_done
    }
    /// Returns whether this is a held branch that only read, and ended when it was ordered to
    /// prepare.
    #[must_use]
    pub fn only_read(&self) -> bool {
        self.status == BranchStatus::Withdrawn && self.was_done
    }
    /// Returns how many row locks the branch holds.
    #[must_use]
    pub fn row_locks(&self) -> usize {
        self.locks.len()
    }

    /// The tables in which it can still undo rows.
    pub fn tables(&self) -> impl Iterator<Item = crate::TableId> {
        crate::TableId::all_in(&self.resource, &self.locks)
    }
    /// Returns the payload, which is empty once the branch has ended.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }
    /// Returns the number of the latest attempt, or 0 if there was none.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }
    /// Returns the action of the latest order, or `Commit` if there was none.
    #[must_use]
    pub fn action(&self) -> Action {
        self.action
    }
    /// Returns the number of consecutive failures that count toward the limit at which the branch
    /// becomes stuck.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }
    /// Returns the time of the next attempt, or `None` if an order is in flight or none is needed.
    #[must_use]
    pub fn next_attempt_at(&self) -> Option<Timestamp> {
        self.next_attempt_at
    }
    /// Returns the branch's event times.
    #[must_use]
    pub fn times(&self) -> &BranchTimes {
        &self.times
    }
    /// Returns the reason why the latest attempt failed.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_deref()
    }

    /// Applies `event` to the status. Panics on an invalid transition, which is a bug.
    pub(crate) fn transition(&mut self, event: BranchEvent) {
        let Some(next) = self.status.next(event) else {
            panic!(
                "branch {:?} of {}: {event:?} cannot follow {:?}",
                self.id, self.resource, self.status
            );
        };
        self.status = next;
    }

    /// Counts a failed attempt in which the database was reachable. Returns the number of
    /// consecutive failures.
    pub(crate) fn count_failure(&mut self) -> u32 {
        self.failures = self.failures.saturating_add(1);
        self.outages = 0;
        self.failures
    }

    /// Returns whether an order is in flight, or is waiting for an agent to connect.
    pub(crate) fn is_ordered(&self) -> bool {
        let owed =
            self.status == BranchStatus::Finishing || self.is_running() || self.is_preparing();
        owed && self.next_attempt_at.is_none()
    }

    /// XA only: returns whether the local transaction is open and has not been ordered to prepare.
    pub(crate) fn is_kept_open(&self) -> bool {
        self.status == BranchStatus::KeptOpen && self.action != Action::Prepare
    }

    /// XA only: returns whether the branch was kept open and has been ordered to prepare.
    pub(crate) fn is_preparing(&self) -> bool {
        self.status == BranchStatus::KeptOpen && self.action == Action::Prepare
    }

    /// Returns whether this is a saga step that has started and is not done.
    pub(crate) fn is_running(&self) -> bool {
        self.status == BranchStatus::Registered && self.action == Action::Run
    }
}
