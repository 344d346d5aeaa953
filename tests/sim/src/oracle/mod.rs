//! The oracle, which tracks the ground truth and checks the invariants against it.
//!
//! The oracle has its own replica, the witness, which applies every durable entry in order and
//! never restarts. Any response that was sent is binding. A request that was lost or timed out may
//! or may not have taken effect.

mod locks;
mod messages;

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{
    BranchId, Command, Decision, Effect, Effects, Entry, Reply, Resource, State, Transaction,
    Waiter, WallTime, Xid,
    alone::{Knows, Phase},
    codec,
};

pub(crate) use self::messages::Origin;
use self::{locks::Locks, messages::Messages};
use crate::{
    coordinator::Applied,
    database::{Database, Image},
    invariants::{Invariant, all},
    message::Response,
    sender::MessageId,
};

/// An observed violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The simulated time, in milliseconds.
    pub at_ms: u64,
    /// What was observed.
    pub what: String,
}

/// A command that was committed to the log and applied.
pub(crate) struct Step<'a> {
    pub(crate) command: &'a Command,
    pub(crate) reply: &'a Reply,
    pub(crate) effects: &'a [Effect],
    pub(crate) wall: WallTime,
    /// The command's transaction, as it was before the command.
    pub(crate) before: Option<&'a Transaction>,
}

/// An event that the oracle observes and passes to every invariant.
pub(crate) enum Observation<'a> {
    /// A command took effect.
    Applied(&'a Step<'a>),
    /// The leader and the oracle's own replica (the witness) applied the same log entry.
    BothApplied {
        leader: &'a Applied,
        witness: &'a Applied,
        index: u64,
    },
    /// The coordinator sent a response.
    Answered {
        index: u64,
        xid: Option<Xid>,
        answer: &'a Response,
    },
    /// The coordinator issued an order, which is either sent or queued for an agent.
    Ordered(&'a accede_core::Order),
    /// The coordinator has recovered its state from the data directory.
    Recovered { state: &'a State, last_index: u64 },
    /// A snapshot was written, and the data directory now holds this many files.
    Snapshot { files: usize },
    /// A client generated an XID.
    XidMade(Xid),
    /// A client received its transaction's decision.
    ClientDecision(Xid, Decision),
    /// A branch committed locally.
    LocalCommit {
        database: &'a Resource,
        xid: Xid,
        branch: BranchId,
        images: &'a [Image],
        /// The rows that the branch read under a shared lock.
        read: &'a [usize],
    },
    /// A 3PC, TCC or XA branch changed its phase.
    Promise {
        xid: Xid,
        branch: BranchId,
        from: Phase,
        to: Phase,
    },
    /// A local transaction ran in this held branch.
    HeldWork {
        xid: Xid,
        branch: BranchId,
        database: usize,
        writes: bool,
    },
    /// A held branch that only read has ended, without a trace in its database.
    ReadOnly { xid: Xid, branch: BranchId },
    /// A participant received a decision that is impossible in its phase, whatever faults occur.
    Contradiction {
        xid: Xid,
        branch: BranchId,
        phase: Phase,
        knows: Knows,
    },
    /// A branch was undone. `found` has the values of its rows before the undo.
    Undone {
        database: &'a Resource,
        xid: Xid,
        branch: BranchId,
        images: &'a [Image],
        found: &'a [Option<i64>],
    },
    /// A branch's undo record was deleted, so its changes are permanent.
    Kept { xid: Xid, branch: BranchId },
    /// A branch could not be undone for this reason.
    CannotUndo {
        xid: Xid,
        branch: BranchId,
        why: String,
    },
    /// An attempt of a call between services has written.
    CallWrote(accede_core::calls::CallAttempt),
    /// The work of a callback action has ended.
    ActionWorked(&'a accede_core::EndAction),
    /// A service has confirmed or canceled a callback action on this order.
    ActionSettled(&'a accede_core::Order),
    /// An agent ran a saga step for the first time.
    StepDone { xid: Xid, branch: BranchId },
    /// An agent compensated a saga step, or blocked a step that had not run from running later.
    Compensated { xid: Xid, branch: BranchId },
    /// A subscription's handler processed a message, which may be a duplicate.
    Delivered {
        subscription: &'a Resource,
        message: MessageId,
    },
    /// A local transaction writes a message. `waits` is true if a lock of the relay blocks it.
    Writes { message: MessageId, waits: bool },
    /// A locking read of these rows succeeded, and the reader still holds its local locks.
    Read {
        database: &'a Resource,
        xid: Xid,
        rows: &'a [usize],
    },
    /// The size of a process's in-memory table, and the bound on that size.
    Memory {
        what: &'static str,
        count: usize,
        limit: usize,
    },
    /// The run should have finished by now, but this work remains.
    Unfinished(&'a str),
    /// The run has ended with no work in progress.
    Over(&'a [Database]),
}

/// The ground truth, which every invariant can read.
pub(crate) struct Facts {
    /// The oracle's replica of the state, with every durable entry applied.
    pub(crate) witness: State,
    /// The index of the last log entry that the oracle's own replica applied.
    pub(crate) last_index: u64,
    /// The decision of each decided transaction.
    pub(crate) decisions: BTreeMap<Xid, Decision>,
    /// Transactions that ended.
    pub(crate) ended: BTreeSet<Xid>,
    /// Row locks and their queues, tracked independently of the state machine.
    pub(crate) locks: Locks,
    /// The messages that each subscription should receive.
    pub(crate) messages: Messages,
}

impl Facts {
    /// Whether a branch is registered and has not ended.
    pub(crate) fn is_open(&self, xid: Xid, branch: BranchId) -> bool {
        let transaction = self.witness.transaction(xid).into_iter();
        let mut branches = transaction.flat_map(Transaction::branches);
        branches.any(|known| known.id() == branch && !known.status().is_over())
    }
}

/// Tracks the ground truth, runs the invariants, and keeps the first violation.
pub(crate) struct Oracle {
    pub(crate) facts: Facts,
    invariants: Vec<Box<dyn Invariant>>,
    violation: Option<Violation>,
    /// The named locks that the oracle's own replica still has in its state.
    named_locks: BTreeSet<Xid>,
    pub(crate) transactions: u64,
}

impl Oracle {
    pub(crate) fn new(databases: &[Database]) -> Self {
        let facts = Facts {
            witness: State::new(),
            last_index: 0,
            decisions: BTreeMap::new(),
            ended: BTreeSet::new(),
            locks: Locks::default(),
            messages: Messages::default(),
        };
        Self {
            facts,
            invariants: all(databases),
            violation: None,
            named_locks: BTreeSet::new(),
            transactions: 0,
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a violation, unless an earlier one is already recorded.
    pub(crate) fn broken(&mut self, at_ms: u64, invariant: &'static str, what: String) {
        self.violation.get_or_insert(Violation {
            invariant,
            at_ms,
            what,
        });
    }

    pub(crate) fn observe(&mut self, now: u64, observation: &Observation<'_>) {
        for invariant in &mut self.invariants {
            if let Err(what) = invariant.check(&self.facts, observation) {
                let invariant = invariant.name();
                self.violation.get_or_insert(Violation {
                    invariant,
                    at_ms: now,
                    what,
                });
            }
        }
        if let Observation::Delivered {
            subscription,
            message,
        } = observation
        {
            self.facts.messages.delivered(subscription, *message);
        }
    }

    /// Applies a durable log entry to the oracle's own replica, and returns the result.
    pub(crate) fn entry(&mut self, now: u64, index: u64, bytes: &[u8]) -> Option<Applied> {
        let batch = match codec::decode_batch(bytes) {
            Ok(batch) => batch,
            Err(error) => {
                self.broken(now, "log_keeps_entries", format!("entry {index}: {error}"));
                return None;
            }
        };
        let mut applied = Applied::default();
        for command in batch.commands {
            let mut effects = Effects::new();
            let xid = command.xid();
            let before = xid
                .and_then(|xid| self.facts.witness.transaction(xid))
                .cloned();
            let (at, wall) = (batch.at, batch.wall);
            let entry = Entry {
                index,
                at,
                wall,
                command: command.clone(),
            };
            let reply = self.facts.witness.apply(entry, &mut effects);
            let step = Step {
                command: &command,
                reply: &reply,
                effects: &effects,
                wall,
                before: before.as_ref(),
            };
            self.applied(now, &step);
            applied.add(reply, effects);
        }
        applied.next_deadline = self.facts.witness.next_deadline();
        self.facts.last_index = index;
        Some(applied)
    }

    fn applied(&mut self, now: u64, step: &Step<'_>) {
        if let (Command::Begin(_) | Command::BeginUnderLock(_), None, Reply::Ok) =
            (step.command, step.before, step.reply)
        {
            self.transactions += 1;
        }
        for effect in step.effects {
            if let Effect::Ended { xid, .. } = effect {
                self.facts.ended.insert(*xid);
            }
        }
        let Facts {
            locks,
            messages,
            witness,
            ended,
            ..
        } = &mut self.facts;
        // A named lock that is released normally emits no `Ended` effect and leaves the state at
        // once, so treat its disappearance as its end.
        if let (Command::TakeLock(take), Some(_)) = (step.command, step.before) {
            self.named_locks.insert(take.xid);
        }
        let forgotten = |xid: &Xid| witness.transaction(*xid).is_none();
        ended.extend(self.named_locks.extract_if(.., forgotten));
        locks.follow(witness, step);
        messages.follow(witness, step);
        self.observe(now, &Observation::Applied(step));
        for effect in step.effects {
            if let Effect::Decided { xid, decision } = effect {
                self.facts.decisions.entry(*xid).or_insert(*decision);
            }
        }
    }
}

/// Returns the responses to lock requests that a command produced, in order: first its own, then
/// those to waiting requests. Lock requests are registrations, lock checks and named locks.
pub(crate) fn request_answers<'a>(
    step: &'a Step<'_>,
) -> impl Iterator<Item = (Xid, accede_core::RequestId, &'a Reply)> {
    let own = match step.command {
        Command::RegisterBranch(c) => Some((c.xid, c.request, step.reply)),
        Command::CheckLocks(c) => Some((c.xid, c.request, step.reply)),
        Command::TakeLock(c) => Some((c.xid, accede_core::TakeLock::REQUEST, step.reply)),
        _ => None,
    };
    let others = step.effects.iter().filter_map(|effect| match effect {
        Effect::Answer {
            waiter: Waiter::Request(xid, request),
            reply,
        } => Some((*xid, *request, reply)),
        _ => None,
    });
    own.into_iter().chain(others)
}
