//! The single place where a transaction is decided to commit or roll back.

use alloc::{collections::BTreeSet, vec::Vec};

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    deadline::Timer,
    effect::Effect,
    handle::Context,
    id::{BranchId, Timestamp, Xid},
    mode::Mode,
    reply::{Decision, Rejection, Reply, RollBackReason, Waiter},
    row_lock::TicketId,
    status::{BranchEvent, BranchStatus, Event, Status},
    transaction::Branch,
};

impl Context<'_> {
    /// Decides to commit, unless the transaction has lost a named lock.
    pub(super) fn decide_commit(&mut self, xid: Xid) -> Reply {
        if let Some(rolled_back) = self.roll_back_without_lock(xid) {
            return rolled_back;
        }
        self.commit_done_branches(xid)
    }

    /// Records the commit, frees the row locks, and orders every branch that is done to finish.
    pub(super) fn commit_done_branches(&mut self, xid: Xid) -> Reply {
        let reply = Reply::Decided(Decision::Commit, None);
        let done =
            |branch: &&Branch| branch.status == BranchStatus::Done && branch.mode != Mode::Lock;
        let branches = self.transaction_mut(xid).branches.iter().filter(done);
        let done: Vec<(BranchId, bool)> = branches
            .map(|branch| (branch.id, branch.mode.is_pre_committed()))
            .collect();
        if done.iter().any(|(_, pre_commits)| *pre_commits) {
            self.decided(xid, Event::DecidePreCommit, Decision::Commit, &reply);
            self.begin_pre_commit(xid);
        } else {
            self.decided(
                xid,
                Event::Decide(Decision::Commit),
                Decision::Commit,
                &reply,
            );
        }
        let (mut freed, mut turns_began) = (BTreeSet::new(), false);
        // Release the newest branch's locks first, so that each one is removed from the end of this
        // transaction's entries in the row's list of holders.
        for (id, _) in done.iter().rev() {
            freed.extend(self.take_locks_of(xid, *id));
        }
        for (id, pre_commits) in done {
            let rules = self.state.turn_rules();
            let transaction = self.transaction_mut(xid);
            let is_step = transaction.is_step(id);
            let in_turn = transaction
                .branch(id)
                .is_some_and(|branch| transaction.turn_of(branch, rules).is_some());
            match pre_commits {
                true => self.order_pre_commit(xid, id),
                // A saga step has already committed its work, so it needs no order.
                false if is_step => self.close_branch(xid, id, BranchEvent::Finish),
                false if in_turn && core::mem::replace(&mut turns_began, true) => {}
                false if in_turn => self.commit_next_in_turn(xid),
                false => self.order(xid, id),
            }
        }
        self.serve(freed);
        self.end_if_over(xid);
        reply
    }

    /// Decides to roll back: undoes each resource's branches, the last one first.
    pub(super) fn decide_roll_back(&mut self, xid: Xid, reason: RollBackReason) -> Reply {
        let reply = Reply::Decided(Decision::RollBack, Some(reason.clone()));
        self.transaction_mut(xid).reason = Some(reason);
        let event = Event::Decide(Decision::RollBack);
        self.decided(xid, event, Decision::RollBack, &reply);
        let queued: BTreeSet<TicketId> = self.state.locks.tickets_of(xid).collect();
        for ticket in queued {
            self.refuse_ticket(ticket, Rejection::AlreadyDecided(Decision::RollBack));
        }
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LocksReleasedTooEarly) {
            for branch in &self.transaction_mut(xid).branches.clone() {
                self.release_branch(xid, branch.id);
            }
        }
        for branch in &self.transaction_mut(xid).branches.clone() {
            self.refuse_undo_blockers(xid, branch);
        }
        self.advance_phase_two(xid);
        reply
    }

    pub(super) fn decided(&mut self, xid: Xid, event: Event, decision: Decision, reply: &Reply) {
        let transaction = self.transaction_mut(xid);
        let asked = transaction.commit_asked();
        let active = transaction.status == Status::Active;
        #[cfg(feature = "planted-bugs")]
        let active = active || planted::is(Bug::DelegatedTimesOut);
        if active {
            self.leave_active(xid);
        }
        self.transition(xid, event);
        self.note_decided(xid);
        if asked {
            let waiter = Waiter::Commit(xid);
            self.effects.push(Effect::Answer {
                waiter,
                reply: reply.clone(),
            });
        }
        self.effects.push(Effect::Decided { xid, decision });
        self.end_plan(xid, reply);
        self.stop_preparing(xid);
        self.drop_holders(xid);
        self.end_work_under(xid);
    }

    /// Moves the deadline of an active transaction.
    pub(super) fn move_deadline(&mut self, xid: Xid, to: Timestamp) {
        let former = core::mem::replace(&mut self.transaction_mut(xid).deadline, to);
        self.state.deadlines.disarm(former, Timer::Deadline(xid));
        self.state.deadlines.arm(to, Timer::Deadline(xid));
    }

    /// Cancels an active transaction's timers, so that neither its deadline nor the end of its
    /// worker's lease can roll it back.
    pub(super) fn leave_active(&mut self, xid: Xid) {
        let transaction = self.transaction_mut(xid);
        let (deadline, parent) = (transaction.deadline, transaction.parent);
        let commit_until = transaction.commit_until.take();
        self.state.deadlines.disarm(deadline, Timer::Deadline(xid));
        if let Some(until) = commit_until {
            self.state.deadlines.disarm(until, Timer::CommitWait(xid));
        }
        if let Some(worker) = self.state.workers.get_mut(&xid.worker()) {
            worker.undecided.remove(&xid);
        }
        if let Some(parent) = parent
            && let Some(nested) = self.state.nested.get_mut(&parent)
        {
            nested.remove(&xid);
            if nested.is_empty() {
                self.state.nested.remove(&parent);
            }
        }
    }

    /// Re-arms a deadline timer that has just fired, because the code that decides a transaction
    /// expects to disarm that timer.
    pub(super) fn rearm_deadline(&mut self, xid: Xid) {
        let deadline = self.transaction_mut(xid).deadline;
        self.state.deadlines.arm(deadline, Timer::Deadline(xid));
    }

    /// Re-arms a commit timer that has just fired, because the code that decides a transaction
    /// expects to disarm that timer.
    pub(super) fn rearm_commit_wait(&mut self, xid: Xid) {
        if let Some(until) = self.transaction_mut(xid).commit_until {
            self.state.deadlines.arm(until, Timer::CommitWait(xid));
        }
    }
}
