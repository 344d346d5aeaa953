//! Remembers the transactions whose wait for a row lock was refused to end a deadlock.
//!
//! The refusal leaves the rollback to the application, and may reach it as any error of a called
//! service. So the rollback's reason does not show the deadlock, and only the leader can tell the
//! caller that a new transaction may succeed. Nothing is logged: a new leader just does not say so.

use std::collections::{HashSet, VecDeque};

use accede_core::Xid;
use accede_proto::v1::{Decision, Outcome};
use parking_lot::Mutex;

use crate::limits::DEADLOCK_VICTIMS_KEPT;

#[derive(Default)]
pub(crate) struct DeadlockVictims(Mutex<Latest>);

#[derive(Default)]
struct Latest {
    xids: HashSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl DeadlockVictims {
    pub(crate) fn note(&self, xid: Xid) {
        let Latest { xids, oldest_first } = &mut *self.0.lock();
        if xids.insert(xid.get()) {
            oldest_first.push_back(xid.get());
        }
        if oldest_first.len() > DEADLOCK_VICTIMS_KEPT
            && let Some(oldest) = oldest_first.pop_front()
        {
            xids.remove(&oldest);
        }
    }

    /// Marks the rollback of a victim as retryable.
    pub(crate) fn mark(&self, mut outcome: Outcome) -> Outcome {
        outcome.retryable |=
            outcome.decision() == Decision::RollBack && self.0.lock().xids.contains(&outcome.xid);
        outcome
    }
}
