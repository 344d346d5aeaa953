//! Acquires and renews named locks.

use alloc::{boxed::Box, sync::Arc};

use super::size;
use crate::{
    handle::Context,
    id::{BranchId, Xid},
    limits::{
        MAX_LOCK_WAIT_MS, MAX_PERMITS, MAX_TIMEOUT_MS, NO_TIMEOUT_MS, TOKENS_PER_MILLISECOND,
    },
    named_lock::{NamedLock, RenewLock, Sharing, TakeLock},
    reply::{Decision, Rejection, Reply},
    row_lock::LockRequest,
    status::BranchEvent,
    worker::MAX_PLAUSIBLE_MS,
};

impl Context<'_> {
    pub(crate) fn take_lock(&mut self, command: &TakeLock) -> Reply {
        self.try_take_lock(command).unwrap_or_else(Reply::Refused)
    }

    fn try_take_lock(&mut self, command: &TakeLock) -> Result<Reply, Rejection> {
        let xid = command.xid;
        self.is_alive(xid)?;
        match &self.transaction_mut(xid).lock {
            None => self.become_lock(command)?,
            Some(lock) if (lock.sharing, lock.term_ms) == (command.sharing, command.term_ms) => {}
            Some(_) => return Err(Rejection::DifferentContent),
        }
        let transaction = self.transaction_mut(xid);
        Ok(match transaction.token() {
            Some(token) => Reply::LockHeld { token },
            None => {
                let branch = command.as_branch(&transaction.name);
                self.request_locks(LockRequest::Register(branch, None))
            }
        })
    }

    pub(crate) fn renew_lock(&mut self, &RenewLock { xid }: &RenewLock) -> Reply {
        if let Err(rejection) = self.is_alive(xid) {
            return Reply::Refused(rejection);
        }
        let Some(token) = self.transaction_mut(xid).token() else {
            return Reply::Refused(Rejection::Malformed("it does not hold a lock"));
        };
        self.begin_term(xid, 0);
        Reply::LockHeld { token }
    }

    /// Refuses a transaction that is decided, or that an upcoming `Expire` will roll back.
    fn is_alive(&mut self, xid: Xid) -> Result<(), Rejection> {
        let transaction = self.known(xid)?;
        if let Some(decision) = transaction.decision() {
            return Err(Rejection::AlreadyDecided(decision));
        }
        if transaction.lease_ended || self.state.has_lost_a_lock(xid) {
            Err(Rejection::AlreadyDecided(Decision::RollBack))
        } else {
            Ok(())
        }
    }

    fn become_lock(&mut self, command: &TakeLock) -> Result<(), Rejection> {
        let &TakeLock {
            xid,
            sharing,
            wait_ms,
            term_ms,
        } = command;
        size::check(
            "the term in milliseconds",
            term_ms as usize,
            MAX_TIMEOUT_MS as usize,
        )?;
        if let Sharing::Permits(permits) = sharing {
            size::check(
                "the number of permits",
                permits as usize,
                MAX_PERMITS as usize,
            )?;
        }
        let transaction = self.transaction_mut(xid);
        if transaction.name.is_empty() || sharing == Sharing::Permits(0) {
            return Err(Rejection::Malformed(
                "a lock requires a name and at least one permit",
            ));
        }
        let is_used = !transaction.requests.is_empty()
            || transaction.saga.is_some()
            || transaction.keyed.is_some()
            || transaction.once.is_some();
        if is_used {
            return Err(Rejection::Malformed(
                "only a transaction that has just begun can become a lock",
            ));
        }
        let (name, under) = (Arc::clone(&transaction.name), transaction.under);
        // If an enclosing named lock already covers this name, the new lock is reentrant and shares
        // its fencing token. The enclosing lock keeps the name until the inner one has ended.
        let covers =
            |outer: &NamedLock| outer.sharing == sharing || outer.sharing == Sharing::Exclusive;
        let token = self
            .state
            .locks_from(under)
            .filter(|outer| outer.name == name)
            .find_map(|outer| outer.lock.as_deref().filter(|lock| covers(lock))?.token);
        self.transaction_mut(xid).lock = Some(Box::new(NamedLock {
            sharing,
            term_ms,
            token,
        }));
        let waits = if token.is_some() {
            0
        } else {
            wait_ms.min(MAX_LOCK_WAIT_MS)
        };
        self.begin_term(xid, waits);
        Ok(())
    }

    /// Issues the fencing token and starts the expiry timer when a named lock is granted.
    pub(super) fn lock_is_granted(&mut self, xid: Xid, id: BranchId) {
        // Derive the fencing token from the clock, so that after restoring a backup, new tokens
        // exceed those issued by the lost log entries.
        let by_clock = self.wall.since_xid_epoch().min(MAX_PLAUSIBLE_MS) * TOKENS_PER_MILLISECOND;
        let token = by_clock.max(self.state.last_token.saturating_add(1));
        #[cfg(feature = "planted-bugs")]
        let token = match crate::planted::is(crate::planted::Bug::TokensFollowTheClock) {
            true => by_clock,
            false => token,
        };
        self.state.last_token = token;
        let transaction = self.transaction_mut(xid);
        if let Some(lock) = &mut transaction.lock {
            lock.token = Some(token);
        }
        if let Some(branch) = transaction.branch_mut(id) {
            branch.was_done = true;
            branch.transition(BranchEvent::Done);
        }
        self.note_done(xid, id);
        if self.is_alive(xid).is_ok() {
            self.begin_term(xid, 0);
        }
    }

    fn begin_term(&mut self, xid: Xid, after_ms: u32) {
        let ms = match self
            .transaction_mut(xid)
            .lock
            .as_ref()
            .map_or(0, |lock| lock.term_ms)
        {
            0 => NO_TIMEOUT_MS,
            term_ms => u64::from(term_ms) + u64::from(after_ms),
        };
        self.move_deadline(xid, self.now().plus(ms));
    }
}
