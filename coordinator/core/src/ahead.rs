//! What a leader may do before a request is durable, and what its successor must therefore assume.
//!
//! It may prepare held branches, which decides nothing, and it may answer a begin.

use alloc::{borrow::ToOwned, vec::Vec};

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::{Begin, Command, LeaseWorker},
    effect::{Action, Order},
    id::{Attempt, Epoch, ProcessId, WorkerId, Xid},
    limits::{GRACE_MS, MAX_OPEN_TRANSACTIONS},
    reply::Whereabouts,
    state::State,
    transaction::Transaction,
};

/// The upper half of the process ids of [`ProcessId::of_leader`].
const LEADERS: u64 = 0xacce_de1e;

impl Attempt {
    /// The attempt of an order from [`State::early_prepares`]. No logged order has it, so the state
    /// machine counts a vote that answers it, and ignores a failure.
    pub const EARLY: Self = Self(0);
}

impl ProcessId {
    /// The process under which a leader answers begins before they are durable. Each leader has its
    /// own, and so its own range of XIDs, because the log may lack the last XIDs of its predecessor.
    #[must_use]
    pub fn of_leader(epoch: Epoch) -> Self {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LeadersShareXids) {
            return Self(LEADERS << 32);
        }
        Self(LEADERS << 32 | u64::from(epoch.0 as u32))
    }
}

impl State {
    /// Returns the orders to prepare that this command is about to cause, if it requests a commit.
    #[must_use]
    pub fn early_prepares(&self, command: &Command) -> Vec<Order> {
        let transaction = match command {
            Command::Commit(commit) => self.transaction(commit.xid),
            // A refused request leaves the transaction open, so its sessions must stay usable.
            Command::CommitWithResult(commit) if self.check_result(commit).is_ok() => {
                self.transaction(commit.xid)
            }
            _ => None,
        };
        let Some(transaction) = transaction.filter(|t| {
            self.can_prepare_held(t.xid) && !t.commit_asked() && t.only_kept_open().is_none()
        }) else {
            return Vec::new();
        };
        let order = |branch| Order {
            action: Action::Prepare,
            attempt: Attempt::EARLY,
            ..transaction.order(branch, self.epoch)
        };
        transaction.held_to_prepare().map(order).collect()
    }

    /// Whether a former leader may have prepared held branches of this transaction, for a commit
    /// request that never reached the log.
    #[must_use]
    pub fn may_hide_prepares(&self, xid: Xid) -> bool {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::EarlyPrepareForgotten) {
            return false;
        }
        self.transaction(xid)
            .is_some_and(|known| self.predates_leader(known) && known.branches.len() > 1)
    }

    /// Whether a transaction began before this leader took office, or in that millisecond.
    pub(crate) fn predates_leader(&self, transaction: &Transaction) -> bool {
        transaction.began_at().plus(GRACE_MS) <= self.grace_until
    }

    /// Whether this begin will succeed, whatever is queued before it. A nested transaction may not,
    /// because it inherits its parent's named lock.
    #[must_use]
    pub fn will_admit(&self, begin: &Begin) -> bool {
        begin.parent.is_none()
            && self.check_begin(begin).is_ok()
            && self.open_count() < MAX_OPEN_TRANSACTIONS as u64 / 2
    }

    /// Whether this XID is one whose begin a former leader did not log, so that it never commits.
    /// The state knows that only while the leader's lease lasts, and not after it has lost entries.
    #[must_use]
    pub fn has_lost_begin(&self, xid: Xid) -> bool {
        let has_leased = |id: &WorkerId| {
            let worker = &self.workers[id];
            *id == xid.worker() && (worker.floor_ms..worker.ceiling_ms).contains(&xid.time_ms())
        };
        !self.is_rewound
            && self.whereabouts(xid) == Whereabouts::NotBegun
            && self.former_leaders().any(|(_, id)| has_leased(id))
    }

    fn former_leaders(&self) -> impl DoubleEndedIterator<Item = (&ProcessId, &WorkerId)> {
        self.leased
            .range(ProcessId(LEADERS << 32)..ProcessId((LEADERS + 1) << 32))
            .filter(|(process, _)| **process != ProcessId::of_leader(self.epoch))
    }

    /// Returns the commands that renew the leases of former leaders, for as long as transactions
    /// that they began are undecided. Those of the `latest` leaders are renewed in any case, so
    /// that their lost begins stay known.
    #[must_use]
    pub fn renew_former_leaders(&self, latest: usize) -> Vec<Command> {
        self.former_leaders()
            .rev()
            .enumerate()
            .filter(|(age, (_, worker))| {
                *age < latest || !self.workers[*worker].undecided.is_empty()
            })
            .map(|(_, (&process, &worker))| {
                Command::LeaseWorker(LeaseWorker {
                    process,
                    name: "a former leader".to_owned(),
                    worker: Some(worker),
                })
            })
            .collect()
    }
}
