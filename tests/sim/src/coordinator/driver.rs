//! Moves commands from the coordinator's queue into the log, and sends the results to the callers
//! that wait for them.

use std::path::Path;

use accede_core::{
    Command, Effect, Epoch, LockKey, LockMode, Outcome, Reply, RequestId, RowLock, TakeOffice,
    Timestamp, Waiter, WallTime, codec,
};
use accede_log::fs::Fs;

use super::{
    Applied, BATCH, Caller, Coordinator, CoordinatorEvent, CrashKind, EntryOutput, ME, Process,
    TICK_MS, WALL_AT_START, is_final, read, send_orders,
};
use crate::{
    environment::Env,
    event_queue::Event,
    message::{Peer, Request, Response},
    oracle::Observation,
};

/// The maximum number of callers that wait for the same response. A new caller evicts the oldest.
const CALLERS_PER_WAITER: usize = 16;

impl Process {
    /// Returns the coordinator's time, which continues from the last entry and never goes backward.
    fn at(&mut self, now: u64) -> Timestamp {
        let (base, since) = self.clock;
        self.last_at = self.last_at.max(base.plus(now - since));
        self.last_at
    }
}

impl Coordinator {
    /// Appends a new leader's first entry. The leader serves nothing until that entry is applied.
    pub(super) fn become_leader(&mut self, env: &mut Env) {
        if let Some(process) = &mut self.process {
            process.is_leader = false;
            let last = process.last_at;
            process.clock = (last, env.now);
        }
        self.write(
            env,
            &TakeOffice::default().with_level(),
            true,
            Vec::new(),
            Vec::new(),
        );
    }

    /// Simulates losing and regaining leadership. Waiting callers are told that the result is
    /// unknown.
    pub(crate) fn reelect(&mut self, env: &mut Env) {
        let Some(process) = self.process.as_mut().filter(|p| p.is_leader && !p.writing) else {
            return;
        };
        env.faults += 1;
        env.note(ME, None, || "loses and regains leadership".to_owned());
        let waiting = std::mem::take(&mut process.waiters).into_values().flatten();
        let queued = std::mem::take(&mut process.queue)
            .into_iter()
            .map(|c| (c.peer, c.tag));
        for (peer, tag) in waiting.chain(queued).collect::<Vec<_>>() {
            env.answer(peer, tag, Response::Unknown);
        }
        process.orders.clear();
        process.expire_due = false;
        process.armed = None;
        self.become_leader(env);
    }

    pub(super) fn batch(&mut self, env: &mut Env) {
        let Some(process) = &mut self.process else {
            return;
        };
        process.batch_planned = false;
        if process.writing || !process.is_leader {
            return;
        }
        let count = process.queue.len().min(BATCH);
        let callers: Vec<Caller> = process.queue.drain(..count).collect();
        let own = std::mem::take(&mut process.expire_due);
        let first = own.then_some(Command::Expire);
        let commands: Vec<Command> = first
            .into_iter()
            .chain(callers.iter().map(|c| c.command.clone()))
            .collect();
        let reads = std::mem::take(&mut process.reads);
        self.prepare_early(env, &commands);
        self.write(env, &commands, own, callers, reads);
    }

    /// Appends the commands as one entry, and schedules its responses and effects for when it is
    /// durable.
    fn write(
        &mut self,
        env: &mut Env,
        commands: &[Command],
        own: bool,
        callers: Vec<Caller>,
        reads: Vec<(Peer, u64, Request)>,
    ) {
        let Some(process) = &mut self.process else {
            return;
        };
        let mut index = env.oracle.facts.last_index;
        let mut applied = Applied::default();
        if !commands.is_empty() {
            let wall = WallTime((WALL_AT_START + env.now).saturating_add_signed(self.wall_offset));
            let bytes = codec::encode_batch(process.at(env.now), wall, commands);
            match process.log.propose(bytes.clone().into()) {
                Ok((at, result)) => (index, applied) = (at, result),
                Err(failure) => {
                    env.note(ME, None, || format!("cannot write: {failure}"));
                    return self.die(env, CrashKind::PowerLost);
                }
            }
            for command in commands {
                env.note(ME, command.xid(), || {
                    format!("entry {index}: {}", describe(command))
                });
            }
            if let Some(witness) = env.oracle.entry(env.now, index, &bytes) {
                env.observe(&Observation::BothApplied {
                    leader: &applied,
                    witness: &witness,
                    index,
                });
            }
        }
        let Some(process) = &mut self.process else {
            return;
        };
        let state = &process.log.machine().state;
        let reads = reads.into_iter().map(|(peer, tag, ask)| {
            let about = if let Request::Outcome(xid) = ask {
                Some(xid)
            } else {
                None
            };
            (peer, tag, about, read(state, &ask))
        });
        let entry = EntryOutput {
            index,
            applied,
            own,
            callers,
            reads: reads.collect(),
        };
        process.writing = true;
        if process.log.snapshot_wanted() && !self.snapshot(env) {
            return;
        }
        let event = CoordinatorEvent::EntryOutput(Box::new(entry));
        env.later(
            env.plan.flush_ms,
            Event::Coordinator(self.incarnation, event),
        );
    }

    /// Writes a snapshot. Returns false if the write failed, which crashes the process.
    fn snapshot(&mut self, env: &mut Env) -> bool {
        let Some(process) = &mut self.process else {
            return false;
        };
        if let Err(failure) = process.log.snapshot() {
            env.note(ME, None, || format!("cannot write a snapshot: {failure}"));
            self.die(env, CrashKind::PowerLost);
            return false;
        }
        let files = self
            .disk
            .list(Path::new("/data"))
            .unwrap_or_default()
            .iter()
            // Do not count the saved copies of torn writes, whose number is limited separately.
            .filter(|name| !name.starts_with("damaged-"))
            .count();
        env.note(ME, None, || format!("writes a snapshot; {files} files"));
        env.observe(&Observation::Snapshot { files });
        true
    }

    /// Sends the responses and effects of an entry that is durable and applied.
    pub(super) fn send_results(&mut self, env: &mut Env, entry: EntryOutput) {
        let Some(process) = &mut self.process else {
            return;
        };
        process.writing = false;
        let EntryOutput {
            index,
            applied,
            own,
            callers,
            reads,
        } = entry;
        let mut callers = callers.into_iter();
        for (position, (reply, effects)) in applied.results.into_iter().enumerate() {
            if env.injects_fault(env.rates.crash_between_answers) {
                let crash_kind = if env.random.chance(500) {
                    CrashKind::Killed
                } else {
                    CrashKind::PowerLost
                };
                return self.die(env, crash_kind);
            }
            if own && position == 0 {
                self.own_reply(env, &reply);
            } else if let Some(caller) = callers.next() {
                self.settle(env, index, caller, reply);
            }
            for effect in effects {
                self.execute_effect(env, index, effect);
            }
        }
        for (peer, tag, xid, answer) in reads {
            env.observe(&Observation::Answered {
                index,
                xid,
                answer: &answer,
            });
            env.answer(peer, tag, answer);
        }
        let Some(process) = &mut self.process else {
            return;
        };
        send_orders(&mut process.orders, env);
        self.report_memory(env);
        self.arm(env);
        if self
            .process
            .as_ref()
            .is_some_and(|p| !p.queue.is_empty() || !p.reads.is_empty())
        {
            self.schedule_batch(env);
        }
    }

    fn own_reply(&mut self, env: &mut Env, reply: &Reply) {
        let Some(process) = &mut self.process else {
            return;
        };
        match reply {
            Reply::InOffice(Epoch(epoch)) => {
                process.is_leader = true;
                process.orders.clear();
                let outstanding = process.log.machine().state.resume();
                env.note(ME, None, || {
                    format!(
                        "is the leader, epoch {epoch}; {} orders are outstanding",
                        outstanding.len()
                    )
                });
                for effect in outstanding {
                    self.execute_effect(env, *epoch, effect);
                }
                if let Some(process) = &mut self.process {
                    process.orders.inherit();
                }
            }
            Reply::MoreIsDue => {
                process.expire_due = true;
                self.schedule_batch(env);
            }
            _ => {}
        }
    }

    /// Sends a reply to its caller. If the reply says to wait, records the caller for the final
    /// reply.
    fn settle(&mut self, env: &mut Env, index: u64, caller: Caller, reply: Reply) {
        let Caller {
            peer,
            tag,
            command,
            attach,
        } = caller;
        let Some(process) = &mut self.process else {
            return;
        };
        if let Command::FinishBranch(finish) = &command {
            // Pass the attempt and epoch too, so that a saga step's late success is not taken as
            // the answer to the order to compensate that step.
            let finished = finish.outcome == Outcome::Finished;
            let key = (finish.xid, finish.branch);
            process
                .orders
                .answered(key, finish.attempt, finish.epoch, finished);
        }
        if let (Command::LeaseWorker(asked), Reply::Leased(lease)) = (&command, &reply)
            && (peer.address, asked.worker) == (ME, None)
        {
            return self.begin_early(env, asked.process, lease);
        }
        if let (Some(sent), Reply::Leased(lease)) =
            (process.sent_through.remove(&(peer.process, tag)), &reply)
        {
            let sent_before = sent
                .max(lease.begun_through)
                .map_or(0, accede_core::Xid::get);
            process.calls.note_session(lease.worker, sent_before);
        }
        if let Some(resources) = attach {
            return self.attach(env, peer, tag, resources);
        }
        match reply {
            Reply::Waiting(waiter) => {
                let callers = process.waiters.entry(waiter).or_default();
                callers.retain(|caller| *caller != (peer, tag));
                if callers.len() >= CALLERS_PER_WAITER {
                    callers.pop_front();
                }
                callers.push_back((peer, tag));
            }
            reply => send_reply(env, index, command.xid(), (peer, tag), reply),
        }
    }

    /// Executes a side effect that the state machine requested, such as sending an order or a
    /// reply. Executing the same effect twice is harmless.
    fn execute_effect(&mut self, env: &mut Env, index: u64, effect: Effect) {
        let Some(process) = self.process.as_mut().filter(|process| process.is_leader) else {
            return;
        };
        match effect {
            Effect::Order(order) => {
                env.observe(&Observation::Ordered(&order));
                let state = &process.log.machine().state;
                let may_be_prepared = order.held && state.may_hide_prepares(order.xid);
                process.orders.put(order, may_be_prepared);
            }
            Effect::DropOrder { xid, branch } => process.orders.drop_order(xid, branch),
            Effect::Answer { waiter, reply } => {
                let xid = match waiter {
                    Waiter::Request(xid, _) | Waiter::Commit(xid) => xid,
                };
                debug_assert!(is_final(&reply));
                for caller in process.waiters.remove(&waiter).into_iter().flatten() {
                    send_reply(env, index, Some(xid), caller, reply.clone());
                }
            }
            Effect::Decided { xid, decision } => {
                env.note(ME, Some(xid), || format!("is decided: {decision:?}"));
            }
            Effect::Ended { xid, decision } => {
                env.note(ME, Some(xid), || format!("has ended: {decision:?}"));
            }
            Effect::StepOver { xid, branch, how } => {
                let how = how.as_str();
                env.note(ME, Some(xid), || format!("step {}: {how}", branch.0));
            }
            Effect::Stuck { xid, branch } => {
                env.note(ME, Some(xid), || format!("branch {} is stuck", branch.0));
            }
        }
    }

    fn report_memory(&self, env: &mut Env) {
        let Some(process) = &self.process else {
            return;
        };
        let waiters = process.waiters.len();
        let counts = env.oracle.facts.witness.counts();
        // A caller waits for a row lock, for its transaction's begin to arrive, or for the commit
        // or saga of an undecided transaction.
        let limit = counts.waiting as usize + 2 * counts.active as usize + MAX_PARKED;
        env.observe(&Observation::Memory {
            what: "waiters",
            count: waiters,
            limit,
        });
        let open = counts.active
            + counts.delegated
            + counts.pre_committed
            + counts.committing
            + counts.rolling_back
            + counts.stuck;
        let branches = accede_core::limits::MAX_BRANCHES.min(MAX_SIM_BRANCHES);
        let (count, limit) = (process.orders.open(), open as usize * branches);
        env.observe(&Observation::Memory {
            what: "open orders",
            count,
            limit,
        });
    }

    pub(super) fn timer(&mut self, env: &mut Env) {
        let Some(process) = &mut self.process else {
            return;
        };
        if process.armed.is_none_or(|armed| armed > env.now) {
            return;
        }
        process.armed = None;
        let now = process.at(env.now);
        let deadline = process.log.machine().state.next_deadline();
        if process.is_leader && deadline.is_some_and(|deadline| deadline <= now) {
            process.expire_due = true;
            self.schedule_batch(env);
        } else {
            self.arm(env);
        }
    }

    /// Sets the timer for the next deadline, unless it is already set to fire by then.
    fn arm(&mut self, env: &mut Env) {
        let Some(process) = self
            .process
            .as_mut()
            .filter(|p| p.is_leader && !p.expire_due)
        else {
            return;
        };
        let Some(deadline) = process.log.machine().state.next_deadline() else {
            return;
        };
        let (base, since) = process.clock;
        let at = (since + deadline.since(base)).max(env.now);
        if process.armed.is_none_or(|armed| armed > at) {
            process.armed = Some(at);
            env.event_queue.schedule(
                at,
                Event::Coordinator(self.incarnation, CoordinatorEvent::Timer),
            );
        }
    }

    pub(super) fn tick(&mut self, env: &mut Env) {
        env.later(
            TICK_MS,
            Event::Coordinator(self.incarnation, CoordinatorEvent::Tick),
        );
        if let Some(process) = self.process.as_mut().filter(|process| process.is_leader) {
            process.orders.sweep_early(&process.log.machine().state);
            process.orders.resend_unanswered(env.now);
            send_orders(&mut process.orders, env);
            let mut outcomes = process.orders.call_actions(env);
            outcomes.extend(process.orders.give_up_on_holders());
            for command in outcomes {
                self.queue(env, Caller::leader(command));
            }
            if !env.calm && env.random.chance(200) {
                self.lease_as_leader(env);
            }
        }
    }
}

/// Formats a command for the trace.
fn describe(command: &Command) -> String {
    match command {
        Command::RegisterBranch(c) => {
            let local = if c.holds_local_locks {
                ", holds local locks"
            } else {
                ""
            };
            let RequestId { process, sequence } = c.request;
            format!(
                "register request {}.{sequence} on {}, rows {}, waits {} ms{local}",
                process.0 % 1000,
                c.resource,
                row_locks(&c.locks),
                c.wait_limit_ms
            )
        }
        Command::CheckLocks(c) => format!("check {} on {}", rows(&c.locks), c.resource),
        Command::WithdrawBranch(c) => {
            format!(
                "withdraw request {}.{}",
                c.request.process.0 % 1000,
                c.request.sequence
            )
        }
        other => format!("{other:?}"),
    }
}

fn row_locks(locks: &[RowLock]) -> String {
    let named = locks.iter().map(|lock| {
        let row = rows(std::slice::from_ref(&lock.key));
        match &lock.mode {
            LockMode::Exclusive => row,
            LockMode::Shared => format!("{row} shared"),
            LockMode::Escrow(deltas) => {
                let deltas = deltas.iter();
                let deltas = deltas.map(|c| format!("{:+} to {}", c.delta, c.value));
                format!("{row} ({})", deltas.collect::<Vec<_>>().join(" "))
            }
        }
    });
    named.collect::<Vec<_>>().join(" ")
}

fn rows(keys: &[LockKey]) -> String {
    let rows: Vec<String> = keys
        .iter()
        .map(|key| String::from_utf8_lossy(key).replace("row ", ""))
        .collect();
    rows.join(" ")
}

/// An upper bound on the lock requests that wait for their transaction's begin to arrive, in a
/// simulation of this size.
const MAX_PARKED: usize = 200;
/// An upper bound on a transaction's branches in a simulation of this size.
const MAX_SIM_BRANCHES: usize = 32;

/// Sends a reply, and reports it to the invariants, which check that it stays true from now on.
fn send_reply(
    env: &mut Env,
    index: u64,
    xid: Option<accede_core::Xid>,
    (peer, tag): (Peer, u64),
    reply: Reply,
) {
    env.note(ME, xid, || {
        format!("responds to {}: {reply:?}", peer.address)
    });
    let answer = Response::Reply(reply);
    env.observe(&Observation::Answered {
        index,
        xid,
        answer: &answer,
    });
    env.answer(peer, tag, answer);
}
