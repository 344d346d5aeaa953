//! Fires due timers, in batches.

use crate::{
    deadline::Timer,
    handle::Context,
    id::{BranchId, Xid},
    limits::EXPIRE_BATCH,
    reply::{Reply, RollBackReason},
};

impl Context<'_> {
    pub(crate) fn expire(&mut self) -> Reply {
        let now = self.now();
        if now < self.state.grace_until {
            return Reply::Ok;
        }
        for _ in 0..EXPIRE_BATCH {
            let Some(timer) = self.state.deadlines.pop_due(now) else {
                if self.forget_if_due() {
                    continue;
                }
                return Reply::Ok;
            };
            match timer {
                Timer::Deadline(xid) => self.on_deadline(xid),
                Timer::CommitWait(xid) => self.on_commit_timeout(xid),
                Timer::Attempt(xid, branch) => self.next_attempt(xid, branch),
                Timer::StepAnswer(xid, branch) => self.on_step_timeout(xid, branch),
                Timer::LockWait(ticket) => self.on_lock_wait_timeout(ticket),
                Timer::Parked(xid) => self.on_park_timeout(xid),
                Timer::Lease(worker) => self.on_lease_end(worker),
                Timer::PreCommit(xid) => self.on_pre_commit_timeout(xid),
            }
        }
        match self.state.next_deadline() {
            Some(at) if at <= now => Reply::MoreIsDue,
            _ => Reply::Ok,
        }
    }

    fn on_deadline(&mut self, xid: Xid) {
        let has_lost_a_lock = self.state.has_lost_a_lock(xid);
        let transaction = self.transaction_mut(xid);
        #[cfg(not(feature = "planted-bugs"))]
        assert_eq!(
            transaction.status,
            crate::status::Status::Active,
            "only an active transaction has a deadline timer"
        );
        let reason = if has_lost_a_lock {
            RollBackReason::LockLost
        } else if transaction.lease_ended {
            RollBackReason::LeaseEnded
        } else {
            RollBackReason::TimedOut
        };
        self.rearm_deadline(xid);
        self.decide_roll_back(xid, reason);
    }

    fn next_attempt(&mut self, xid: Xid, id: BranchId) {
        let now = self.now();
        #[cfg(feature = "planted-bugs")]
        if crate::planted::is(crate::planted::Bug::HalfMessageExpires)
            && self.transaction_mut(xid).name.starts_with("accede.half.")
            && let Some(branch) = self
                .transaction_mut(xid)
                .branch_mut(id)
                .filter(|branch| branch.attempt.0 > 0)
        {
            branch.next_attempt_at = None;
            return self.close_branch(xid, id, crate::status::BranchEvent::Drop);
        }
        let until = self.transaction_mut(xid).pre_commit_until;
        if until.is_some_and(|until| until <= now) {
            return self.end_pre_commit_by(xid, id);
        }
        let action = self.transaction_mut(xid).branch(id).map(|b| b.action);
        if let Some(action) = action {
            self.order_as(xid, id, action);
        }
    }
}
