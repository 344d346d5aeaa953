//! Begins a transaction.

use alloc::{boxed::Box, sync::Arc};

use super::size;
use crate::{
    command::{Begin, Command},
    deadline::Timer,
    effect::Effect,
    handle::Context,
    id::Xid,
    keyed::Keyed,
    limits::{MAX_OPEN_TRANSACTIONS, MAX_TIMEOUT_MS},
    reply::{Rejection, Reply, Waiter, Whereabouts},
    state::State,
    transaction::Transaction,
};

impl State {
    /// Checks the name, the timeout and the lease of a begin.
    pub(crate) fn check_begin(&self, command: &Begin) -> Result<(), Rejection> {
        size::name("a transaction's name", &command.name)?;
        size::check(
            "the timeout in milliseconds",
            command.timeout_ms as usize,
            MAX_TIMEOUT_MS as usize,
        )?;
        if command.timeout_ms == 0 {
            return Err(Rejection::Malformed(
                "the timeout must be at least one millisecond",
            ));
        }
        if self.leased.get(&command.process) != Some(&command.xid.worker()) {
            return Err(Rejection::LeaseEnded);
        }
        Ok(())
    }

    pub(crate) fn open_count(&self) -> u64 {
        let counts = self.counts();
        counts.active
            + counts.delegated
            + counts.pre_committed
            + counts.committing
            + counts.rolling_back
            + counts.stuck
    }
}

impl Context<'_> {
    pub(crate) fn begin(&mut self, command: &Begin) -> Reply {
        // A transaction inherits the named lock that its parent runs under.
        let parent = command.parent.and_then(|xid| self.state.transaction(xid));
        self.begin_under(command, parent.and_then(Transaction::under_lock))
    }

    pub(super) fn begin_under(&mut self, command: &Begin, lock: Option<Xid>) -> Reply {
        match self.admit_begin(command) {
            Ok(true) => {
                self.open(command, command.timeout_ms.into(), None);
                if let Some(lock) = lock {
                    self.enter_lock(command.xid, lock);
                }
                self.unpark(command.xid);
                Reply::Ok
            }
            Ok(false) => Reply::Ok,
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    /// Validates a begin and consumes its XID. Returns false if the transaction already exists.
    pub(super) fn admit_begin(&mut self, command: &Begin) -> Result<bool, Rejection> {
        let xid = command.xid;
        self.state.check_begin(command)?;
        match self.state.whereabouts(xid) {
            // The transaction exists already: the client resent the begin after a reconnect.
            Whereabouts::Known => return Ok(false),
            Whereabouts::Forgotten => return Err(Rejection::Forgotten),
            Whereabouts::NotBegun => {}
        }
        let worker = self
            .state
            .workers
            .get_mut(&xid.worker())
            .expect("a leased worker has a record");
        if !(worker.floor_ms..worker.ceiling_ms).contains(&xid.time_ms()) {
            return Err(Rejection::OutsideLease);
        }
        // Mark the XID as used even if the begin is refused below, so that later requests for this
        // XID do not wait for a begin.
        worker.begun_through = Some(xid);
        if let Err(rejection) = self.check_transaction_capacity() {
            self.unpark(xid);
            return Err(rejection);
        }
        Ok(true)
    }

    pub(super) fn check_transaction_capacity(&self) -> Result<(), Rejection> {
        let limit = MAX_OPEN_TRANSACTIONS as u64;
        if self.state.open_count() >= limit {
            return Err(Rejection::TooManyOpen { limit });
        }
        Ok(())
    }

    pub(super) fn open(&mut self, command: &Begin, timeout_ms: u64, keyed: Option<Box<Keyed>>) {
        let state = &mut *self.state;
        let deadline = state.now.plus(timeout_ms);
        let name = Arc::clone(&command.name);
        let transaction = Transaction {
            parent: command.parent,
            deadline,
            keyed,
            needs_proof: state.proof_key.is_some(),
            ..Transaction::new(command.xid, name, state.now, self.wall)
        };
        state.transactions.insert(transaction);
        state.deadlines.arm(deadline, Timer::Deadline(command.xid));
        if let Some(worker) = state.workers.get_mut(&command.xid.worker()) {
            worker.undecided.insert(command.xid);
        }
        if let Some(parent) = command.parent {
            state.nested.entry(parent).or_default().insert(command.xid);
        }
    }

    /// Processes the requests that arrived before their transaction's begin.
    pub(super) fn unpark(&mut self, xid: Xid) {
        let Some(parked) = self.state.parked.remove(&xid) else {
            return;
        };
        self.state.parked_requests -= parked.commands.len();
        self.state.payload_bytes -= parked.payload_bytes();
        self.state
            .deadlines
            .disarm(parked.until, Timer::Parked(xid));
        for command in parked.commands {
            let (request, reply) = match command {
                Command::RegisterBranch(c) => (c.request, self.register_branch(c, None)),
                Command::RegisterOwned(c) => (
                    c.register.request,
                    self.register_branch(c.register, Some(c.application)),
                ),
                Command::HoldBranch(c) => (c.request, self.hold_branch(c)),
                Command::CheckLocks(c) => (c.request, self.check_locks(c)),
                Command::StartSaga(c) => (c.request, self.start_saga(c)),
                // Send no reply: the withdrawal was acknowledged on arrival, and its request id
                // belongs to the request that it withdraws.
                Command::WithdrawBranch(c) => {
                    self.withdraw_branch(&c);
                    continue;
                }
                _ => unreachable!("nothing else is parked"),
            };
            if !matches!(reply, Reply::Waiting(_)) {
                let waiter = Waiter::Request(xid, request);
                self.effects.push(Effect::Answer { waiter, reply });
            }
        }
    }
}
