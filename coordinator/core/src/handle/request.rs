//! Deduplication, queuing and refusal logic shared by branch registrations and lock checks.

use alloc::{collections::BTreeSet, vec::Vec};

use super::same_request::{digest, repeats};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::{Command, RegisterBranch},
    deadline::Timer,
    effect::Effect,
    handle::Context,
    id::{BranchId, RequestId, Timestamp, Xid},
    limits::{MAX_LOCK_WAIT_MS, MAX_PARKED_REQUESTS, MAX_WAITING_REQUESTS, PARK_MS},
    mode::{Mode, ResourceKind},
    named_lock::TakeLock,
    reply::{Rejection, Reply, Waiter, Whereabouts},
    row_lock::{Dequeued, LockRequest, Ticket, TicketId},
    state::Parked,
    status::Status,
    transaction::{Answer, Branch, Request, Transaction, reserve_one},
};

pub(super) const IS_A_LOCK: Rejection = Rejection::Malformed(
    "it is a named lock, which branches cannot join; begin a transaction under the lock instead",
);

impl Context<'_> {
    /// Handles a branch registration or a lock check.
    pub(super) fn request_locks(&mut self, lock_request: LockRequest) -> Reply {
        let (xid, request) = (lock_request.xid(), lock_request.request());
        let content = digest(&lock_request);
        if xid.is_outside() {
            return self.check_locks_outside(lock_request, content);
        }
        if let Some(repeat) = self.repeated(xid, request, content) {
            return repeat;
        }
        if self.state.whereabouts(xid) == Whereabouts::NotBegun {
            return self.park(xid, request, lock_request.into());
        }
        let answer = match self
            .admit(&lock_request)
            .and_then(|()| self.take_or_queue(lock_request))
        {
            Ok(answer) => answer,
            Err(Refusal::Unrecorded(rejection)) => return Reply::Refused(rejection),
            Err(Refusal::Recorded(rejection)) => Answer::Refused(rejection),
        };
        let reply = self.reply_for(xid, request, &answer);
        self.transaction_mut(xid).requests.push(Request {
            id: request,
            content,
            answer,
        });
        reply
    }

    /// Handles a lock check from outside any global transaction. Its reply is not remembered: a
    /// retry joins the original request while that is waiting, and otherwise checks again.
    fn check_locks_outside(&mut self, lock_request: LockRequest, content: u64) -> Reply {
        let (xid, request) = (lock_request.xid(), lock_request.request());
        if let Some(ticket) = self.ticket_outside(xid, request) {
            let same = self
                .state
                .locks
                .ticket(ticket)
                .map(|t| digest(&t.lock_request))
                == Some(content);
            return if same {
                Reply::Waiting(Waiter::Request(xid, request))
            } else {
                Reply::Refused(Rejection::DifferentContent)
            };
        }
        if let Err(rejection) = self.state.check_resource(&lock_request) {
            return Reply::Refused(rejection);
        }
        match self.take_or_queue(lock_request) {
            Ok(answer) => self.reply_for(xid, request, &answer),
            Err(Refusal::Unrecorded(rejection) | Refusal::Recorded(rejection)) => {
                Reply::Refused(rejection)
            }
        }
    }

    fn ticket_outside(&self, xid: Xid, request: RequestId) -> Option<TicketId> {
        let locks = &self.state.locks;
        let is_same_request = |id: &TicketId| {
            let ticket = locks.ticket(*id);
            ticket.is_some_and(|ticket| ticket.lock_request.request() == request)
        };
        locks.tickets_of(xid).find(is_same_request)
    }

    /// Withdraws a lock check that was made outside any global transaction.
    pub(super) fn withdraw_outside(&mut self, xid: Xid, request: RequestId) -> Reply {
        if let Some(ticket) = self.ticket_outside(xid, request) {
            self.withdraw_ticket(ticket);
        }
        Reply::Ok
    }

    fn repeated(&self, xid: Xid, request: RequestId, content: u64) -> Option<Reply> {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::RequestIdsForgotten) {
            return None;
        }
        let transaction = self.state.transactions.get(xid)?;
        if transaction.saga().is_some_and(|s| s.request == request) {
            return Some(Reply::Refused(Rejection::DifferentContent));
        }
        let known = transaction.request(request)?;
        if known.answer == Answer::Withdrawn {
            return Some(Reply::Refused(Rejection::Withdrawn));
        }
        if known.content != content {
            return Some(Reply::Refused(Rejection::DifferentContent));
        }
        Some(self.reply_for(xid, request, &known.answer))
    }

    fn reply_for(&self, xid: Xid, request: RequestId, answer: &Answer) -> Reply {
        let token = || self.state.transactions.get(xid)?.token();
        if let Some(token) = (request == TakeLock::REQUEST).then(token).flatten() {
            return Reply::LockHeld { token };
        }
        match answer {
            Answer::Waiting(_) => Reply::Waiting(Waiter::Request(xid, request)),
            Answer::Registered {
                branch,
                give_up_ms,
                keep_open,
            } => Reply::Registered {
                branch: *branch,
                give_up_ms: *give_up_ms,
                keep_open: *keep_open,
            },
            Answer::HeldElsewhere(branch) => {
                let transaction = self.state.transactions.get(xid);
                Reply::HeldElsewhere(
                    transaction
                        .map(|t| t.holder_of(*branch))
                        .unwrap_or_default(),
                )
            }
            Answer::LocksFree => Reply::LocksFree,
            Answer::Refused(rejection) => Reply::Refused(rejection.clone()),
            Answer::Withdrawn => Reply::Refused(Rejection::Withdrawn),
        }
    }

    /// Holds back a request that arrived before its transaction's begin, until that begin arrives.
    pub(super) fn park(&mut self, xid: Xid, request: RequestId, command: Command) -> Reply {
        if self.state.has_lost_begin(xid) {
            return Reply::Refused(Rejection::NotBegun);
        }
        let waiting = Reply::Waiting(Waiter::Request(xid, request));
        let now = self.state.now;
        if let Some(parked) = self.state.parked.get(&xid)
            && parked.commands.iter().any(|known| repeats(known, &command))
        {
            return waiting;
        }
        if self.state.parked_requests >= MAX_PARKED_REQUESTS {
            let limit = MAX_PARKED_REQUESTS as u64;
            return Reply::Refused(Rejection::TooManyWaiting { limit });
        }
        let state = &mut *self.state;
        let payload = command.payload_bytes();
        if let Err(rejection) = state.check_payload_capacity(payload) {
            return Reply::Refused(rejection);
        }
        state.parked_requests += 1;
        state.payload_bytes += payload;
        let parked = state.parked.entry(xid).or_insert_with(|| {
            let until = now.plus(PARK_MS);
            state.deadlines.arm(until, Timer::Parked(xid));
            Parked {
                until,
                commands: Vec::new(),
            }
        });
        parked.commands.push(command);
        waiting
    }

    /// Checks whether the transaction can accept this registration or lock check, apart from lock
    /// conflicts. The first check that fails determines the refusal.
    fn admit(&mut self, lock_request: &LockRequest) -> Result<(), Refusal> {
        let resource_check = self.state.check_resource(lock_request);
        let capacity_check = self
            .state
            .check_payload_capacity(lock_request.payload_bytes());
        let limit = self.state.branch_limit();
        let transaction = self
            .known(lock_request.xid())
            .map_err(Refusal::Unrecorded)?;
        limit.admits(transaction, 1).map_err(Refusal::Unrecorded)?;
        if let Some(limit) = limit.requests_reached(transaction) {
            return Err(Refusal::Unrecorded(Rejection::TooManyBranches { limit }));
        }
        if let Some(decision) = transaction.decision() {
            return Err(Refusal::Unrecorded(Rejection::AlreadyDecided(decision)));
        }
        if transaction.lock.is_some() && lock_request.resource_kind() != ResourceKind::Locks {
            return Err(Refusal::Unrecorded(IS_A_LOCK));
        }
        if transaction.commit_asked() {
            return Err(Refusal::Recorded(Rejection::CommitAsked));
        }
        resource_check.map_err(Refusal::Recorded)?;
        capacity_check.map_err(Refusal::Unrecorded)
    }

    fn take_or_queue(&mut self, lock_request: LockRequest) -> Result<Answer, Refusal> {
        if self.state.locks.is_free(&lock_request, None) {
            let (answer, new_waits) = self.grant(lock_request, None);
            self.settle(BTreeSet::new(), new_waits);
            return Ok(answer);
        }
        if let Some(rejection) = self.undo_conflict(&lock_request) {
            return Err(Refusal::Recorded(rejection));
        }
        let wait_ms = lock_request.wait_limit_ms().min(MAX_LOCK_WAIT_MS);
        if wait_ms == 0 {
            return Err(Refusal::Recorded(self.timed_out(&lock_request, None)));
        }
        if let Some(cycle) = self.cycle(&lock_request, None) {
            return Err(Refusal::Recorded(Rejection::Deadlock { cycle }));
        }
        if self.state.locks.waiting() >= MAX_WAITING_REQUESTS {
            let limit = MAX_WAITING_REQUESTS as u64;
            return Err(Refusal::Unrecorded(Rejection::TooManyWaiting { limit }));
        }
        let since = self.state.now;
        let until = since.plus(u64::from(wait_ms));
        let id = self.state.locks.enqueue(Ticket {
            lock_request,
            since,
            until,
        });
        self.state.deadlines.arm(until, Timer::LockWait(id));
        Ok(Answer::Waiting(id))
    }

    fn cycle(&self, lock_request: &LockRequest, ticket: Option<TicketId>) -> Option<Vec<Xid>> {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::CyclesAllowed) {
            return None;
        }
        let xid = lock_request.xid();
        let transaction = self.state.transactions.get(xid);
        let holds =
            |t: &Transaction| t.parent.is_some() || t.branches.iter().any(|b| !b.locks.is_empty());
        // Skip the search if no transaction can be waiting for this one: it holds no lock, is in no
        // queue and is not nested.
        let waited_for =
            transaction.is_some_and(holds) || self.state.locks.tickets_of(xid).next().is_some();
        if !waited_for {
            return None;
        }
        let nested = |of: Xid| {
            self.state
                .nested
                .get(&of)
                .map(|n| n.iter().copied().collect())
                .unwrap_or_default()
        };
        self.state.locks.cycle(lock_request, ticket, nested)
    }

    fn timed_out(&self, lock_request: &LockRequest, ticket: Option<TicketId>) -> Rejection {
        Rejection::LockWaitTimedOut {
            // If no other transaction blocks the request, it is queued behind another request of
            // its own transaction, so name that transaction as the holder.
            holder: self
                .state
                .locks
                .first_blocker(lock_request, ticket)
                .unwrap_or(lock_request.xid()),
        }
    }

    /// Grants a request that has no conflicts. Also returns the transactions that may now be
    /// waiting for the new holder.
    fn grant(
        &mut self,
        lock_request: LockRequest,
        queued: Option<Timestamp>,
    ) -> (Answer, BTreeSet<Xid>) {
        let LockRequest::Register(register, application) = lock_request else {
            return (Answer::LocksFree, BTreeSet::new());
        };
        let RegisterBranch {
            xid,
            resource,
            locks,
            payload,
            ..
        } = register;
        // Intern the resource name, so that all branches share one copy.
        let resource = self.state.interned_name(resource);
        self.state.payload_bytes += payload.len() as u64;
        let now = self.now();
        let transaction = self.transaction_mut(xid);
        let left = transaction.deadline.since(now);
        let give_up_ms = u32::try_from(left).unwrap_or(u32::MAX);
        let id = BranchId(transaction.branches.len() as u32 + 1);
        let keep_open = register.can_keep_open && transaction.can_begin_open();
        let mut branch = Branch::new(id, resource, register.mode, payload, transaction.after(now));
        branch.times.queued = queued.map(|since| transaction.after(since));
        let new_waits = if self.state.locks.hold(xid, id, &branch.resource, &locks) {
            self.state.locks.new_waits(xid, &branch.resource, &locks)
        } else {
            BTreeSet::new()
        };
        let branches = &mut self.transaction_mut(xid).branches;
        reserve_one(branches);
        branches.push(Branch {
            agent: register.agent,
            application,
            locks,
            ..branch
        });
        if keep_open {
            self.keep_open(xid, id);
        } else if register.mode == Mode::Lock {
            self.lock_is_granted(xid, id);
        } else {
            self.prepare_kept_open(xid);
        }
        let answer = Answer::Registered {
            branch: id,
            give_up_ms,
            keep_open,
        };
        (answer, new_waits)
    }

    /// Grants those waiting requests in `candidates` that no longer have to wait.
    pub(super) fn serve(&mut self, candidates: BTreeSet<TicketId>) {
        self.settle(candidates, BTreeSet::new());
    }

    /// Grants every request in `candidates` that can be granted, and refuses requests that are now
    /// deadlocked. `suspects` are the transactions whose wait-for edges have changed.
    fn settle(&mut self, mut candidates: BTreeSet<TicketId>, mut suspects: BTreeSet<Xid>) {
        loop {
            if let Some(id) = candidates.pop_first() {
                self.grant_if_free(id, &mut candidates, &mut suspects);
            } else if let Some(xid) = suspects.pop_first() {
                let Some((id, cycle)) = self.find_deadlock(xid) else {
                    continue;
                };
                let Some(left) = self.leave_queues(id) else {
                    continue;
                };
                let refused = Rejection::Deadlock { cycle };
                self.note_waited(&left.ticket, Some(&refused));
                self.answer(
                    xid,
                    left.ticket.lock_request.request(),
                    Answer::Refused(refused),
                );
                candidates.extend(left.next);
                suspects.extend(left.suspects);
                suspects.insert(xid);
            } else {
                return;
            }
        }
    }

    fn grant_if_free(
        &mut self,
        id: TicketId,
        candidates: &mut BTreeSet<TicketId>,
        suspects: &mut BTreeSet<Xid>,
    ) {
        let ticket = self.state.locks.ticket(id);
        if !ticket.is_some_and(|ticket| self.state.locks.is_free(&ticket.lock_request, Some(id))) {
            return;
        }
        let Some(left) = self.leave_queues(id) else {
            return;
        };
        self.note_waited(&left.ticket, None);
        let lock_request = left.ticket.lock_request;
        let (xid, request) = (lock_request.xid(), lock_request.request());
        let (answer, new_waits) = self.grant(lock_request, Some(left.ticket.since));
        candidates.extend(left.next);
        suspects.extend(left.suspects);
        // Now that the transaction holds these rows, its other requests for them bypass the queue.
        candidates.extend(self.state.locks.tickets_of(xid));
        suspects.extend(new_waits);
        self.answer(xid, request, answer);
    }

    /// Returns a deadlocked request of an undecided transaction, and the cycle that it is part of.
    fn find_deadlock(&self, xid: Xid) -> Option<(TicketId, Vec<Xid>)> {
        let transaction = self.state.transactions.get(xid);
        if !xid.is_outside() && transaction?.status != Status::Active {
            return None;
        }
        self.state.locks.tickets_of(xid).find_map(|id| {
            let ticket = self.state.locks.ticket(id)?;
            Some((id, self.cycle(&ticket.lock_request, Some(id))?))
        })
    }

    fn leave_queues(&mut self, id: TicketId) -> Option<Dequeued> {
        let left = self.state.locks.dequeue(id)?;
        let timer = Timer::LockWait(id);
        self.state.deadlines.disarm(left.ticket.until, timer);
        Some(left)
    }

    fn answer(&mut self, xid: Xid, request: RequestId, answer: Answer) {
        let reply = self.reply_for(xid, request, &answer);
        if !xid.is_outside()
            && let Some(record) = self.transaction_mut(xid).request_mut(request)
        {
            record.answer = answer;
        }
        let waiter = Waiter::Request(xid, request);
        self.effects.push(Effect::Answer { waiter, reply });
    }

    /// Removes a waiting lock request from its queues, and sends `answer` to its caller.
    fn end_wait(&mut self, id: TicketId, answer: Answer) {
        if let Some(left) = self.leave_queues(id) {
            self.wait_ended(left, answer);
        }
    }

    /// Answers a request that has left the row lock queues, and grants the requests behind it that
    /// are no longer blocked.
    fn wait_ended(&mut self, left: Dequeued, answer: Answer) {
        let Dequeued {
            ticket,
            next,
            mut suspects,
        } = left;
        let xid = ticket.lock_request.xid();
        suspects.insert(xid);
        let refused = if let Answer::Refused(why) = &answer {
            why
        } else {
            &Rejection::Withdrawn
        };
        self.note_waited(&ticket, Some(refused));
        self.answer(xid, ticket.lock_request.request(), answer);
        self.settle(next, suspects);
    }

    /// Refuses a waiting request.
    pub(super) fn refuse_ticket(&mut self, id: TicketId, rejection: Rejection) {
        self.end_wait(id, Answer::Refused(rejection));
    }

    /// Removes a waiting request that its agent has withdrawn.
    pub(super) fn withdraw_ticket(&mut self, id: TicketId) {
        self.end_wait(id, Answer::Withdrawn);
    }

    /// Checks for deadlocks after a transaction gave up a lock or a queue position. Until now, its
    /// later requests for the same rows could bypass the requests in between. Now they wait for
    /// those requests, which may close a cycle.
    pub(super) fn refuse_cycles_of(&mut self, xid: Xid) {
        self.settle(BTreeSet::new(), BTreeSet::from([xid]));
    }

    /// Refuses a request whose lock wait timed out. The timer is already disarmed.
    pub(super) fn on_lock_wait_timeout(&mut self, id: TicketId) {
        let Some(ticket) = self.state.locks.ticket(id) else {
            return;
        };
        let rejection = self.timed_out(&ticket.lock_request, Some(id));
        if let Some(left) = self.state.locks.dequeue(id) {
            self.wait_ended(left, Answer::Refused(rejection));
        }
    }

    /// Refuses the requests that were waiting for a transaction's begin, which never arrived. The
    /// timer is already disarmed.
    pub(super) fn on_park_timeout(&mut self, xid: Xid) {
        let Some(parked) = self.state.parked.remove(&xid) else {
            return;
        };
        self.state.parked_requests -= parked.commands.len();
        self.state.payload_bytes -= parked.payload_bytes();
        for command in parked.commands {
            let request = match command {
                Command::RegisterBranch(c) => c.request,
                Command::RegisterOwned(c) => c.register.request,
                Command::HoldBranch(c) => c.request,
                Command::CheckLocks(c) => c.request,
                Command::WithdrawBranch(c) => c.request,
                Command::StartSaga(c) => c.request,
                _ => unreachable!("nothing else is parked"),
            };
            self.effects.push(Effect::Answer {
                waiter: Waiter::Request(xid, request),
                reply: Reply::Refused(Rejection::NotBegun),
            });
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.state.now
    }
}

/// The refusal of a branch registration or a lock check.
enum Refusal {
    /// The refusal is not remembered, so a retry may succeed.
    Unrecorded(Rejection),
    /// The refusal is remembered, so a retry gets the same reply.
    Recorded(Rejection),
}
