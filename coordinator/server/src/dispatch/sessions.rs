//! What is needed to send replies to client and agent sessions: an output stream, and the expected
//! response type of each open request.

use std::sync::Arc;

use accede_core::{Attempt, BranchId, Epoch, ProcessId, Rejection, Reply, Resource, TableId, Xid};
use accede_proto::v1::{
    BeginRefused, BegunThrough, BranchEvent, Empty, Held, Holder, Outcome, TransactionEvent,
    branch_event, transaction_event,
};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::{
    clock,
    dispatch::orders::Orders,
    telemetry::metrics::{Metrics, Timed},
    victims::DeadlockVictims,
    wire::{
        convert::{self, messages::RefusedEarly},
        output::Output,
        refusal,
        submit_error::{Answer, SubmitError},
    },
    written_tables::WrittenTables,
};

/// A transaction manager's session.
pub(crate) struct TransactionSession {
    pub(crate) process: ProcessId,
    pub(crate) output: Arc<Output<TransactionEvent>>,
    pub(crate) cluster: Bytes,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) victims: Arc<DeadlockVictims>,
    /// The client tells each leader which begins it may have sent to another.
    pub(crate) declares_resends: bool,
    /// The calls in its transactions carry proofs.
    pub(crate) require_proof: bool,
}

/// The kind of a transaction manager's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionAsk {
    /// Begin this transaction.
    Begin(Xid),
    /// Commit or roll back this transaction. A commit includes its arrival time.
    Decide(Xid, Option<Instant>),
    /// Renew the lease.
    Renew,
    /// Run a saga, or return its outcome.
    Saga(Xid),
    /// Take a named lock, claim an idempotency key or allocate sequence numbers.
    Service(Option<Xid>),
}

/// An open request of a transaction manager.
pub(crate) struct TransactionCall {
    pub(crate) session: Arc<TransactionSession>,
    pub(crate) tag: u64,
    pub(crate) ask: TransactionAsk,
}

impl TransactionSession {
    pub(crate) fn push(&self, tag: u64, body: transaction_event::Body) {
        self.output.push(TransactionEvent {
            tag,
            body: Some(body),
        });
    }

    /// Responds to a rollback, or to a commit that arrived at the time `asked`.
    pub(crate) fn push_decided(&self, tag: u64, outcome: Outcome, asked: Option<Instant>) {
        if let Some(asked) = asked {
            self.metrics
                .times
                .record(Timed::Commit, clock::now() - asked);
        }
        self.push_outcome(tag, outcome);
    }

    pub(crate) fn push_outcome(&self, tag: u64, outcome: Outcome) {
        let outcome = self.victims.mark(outcome);
        self.push(tag, transaction_event::Body::Outcome(outcome));
    }

    pub(crate) fn refuse(&self, tag: u64, refusal: accede_proto::v1::Refusal) {
        self.metrics.refused(refusal.code());
        self.push(tag, transaction_event::Body::Refusal(refusal));
    }

    pub(crate) fn refuse_begin(&self, xid: u64, refusal: accede_proto::v1::Refusal) {
        self.metrics.refused(refusal.code());
        let refused = BeginRefused {
            xid,
            refusal: Some(refusal),
        };
        self.push(0, transaction_event::Body::BeginRefused(refused));
    }
}

impl TransactionCall {
    pub(crate) fn answer(self, answer: Answer) {
        let Self { session, tag, ask } = self;
        match ask {
            TransactionAsk::Begin(xid) => begun(&session, xid, answer),
            TransactionAsk::Decide(xid, asked) => match answer {
                Ok(Reply::Decided(decision, reason)) => {
                    let outcome = convert::decided(xid, decision, reason.as_ref());
                    session.push_decided(tag, outcome, asked);
                }
                other => session.refuse(tag, refusal::of_answer(other, Some(xid), None)),
            },
            TransactionAsk::Saga(xid) => {
                let ended = match answer {
                    Ok(reply) => convert::saga::ended(xid, reply).map_err(Ok),
                    error => Err(error),
                };
                match ended {
                    Ok(ended) => session.push(tag, transaction_event::Body::Saga(ended)),
                    Err(other) => {
                        session.refuse(tag, refusal::of_answer(other, Some(xid), None));
                    }
                }
            }
            TransactionAsk::Service(xid) => match convert::services::event(xid, answer) {
                Ok(event) => session.push(tag, event),
                Err(refusal) => session.refuse(tag, *refusal),
            },
            TransactionAsk::Renew => match answer {
                Ok(Reply::Leased(lease)) => {
                    let lease = convert::lease(&lease, &session.cluster);
                    session.push(tag, transaction_event::Body::Lease(lease));
                }
                other => session.refuse(tag, refusal::of_answer(other, None, None)),
            },
        }
    }
}

fn begun(session: &TransactionSession, xid: Xid, answer: Answer) {
    match answer {
        Ok(Reply::Ok) => {
            session.metrics.begun.increment(1);
            let begun = BegunThrough { xid: xid.get() };
            session.output.push_newest(TransactionEvent {
                tag: 0,
                body: Some(transaction_event::Body::BegunThrough(begun)),
            });
        }
        // The begin may not have been logged, so end the session. The client resends the begin on
        // its next connection.
        Err(SubmitError::Unknown(_) | SubmitError::NotLeader | SubmitError::ShuttingDown) => {
            session.output.fail(Status::unavailable(
                "the begin could not be logged; reconnect and announce it again",
            ));
        }
        other => session.refuse_begin(xid.get(), refusal::of_answer(other, Some(xid), None)),
    }
}

/// A resource manager's session.
pub(crate) struct BranchSession {
    /// A number that distinguishes successive sessions of the same agent process.
    pub(crate) number: u64,
    pub(crate) agent: ProcessId,
    pub(crate) output: Arc<Output<BranchEvent>>,
    pub(crate) orders: Arc<Orders>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) victims: Arc<DeadlockVictims>,
    pub(crate) written_tables: Arc<WrittenTables>,
}

/// The kind of a resource manager's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BranchAsk {
    /// Register a branch that has written these tables, or check row locks.
    Join(Xid, Resource, Vec<TableId>),
    /// Record how phase one ended.
    Note(Xid),
    /// Publish messages. The field lists the request's messages that were already refused during
    /// validation, before the rest were logged.
    Publish(RefusedEarly),
    /// Store a half message, which is published only if its sender's local work commits.
    PrepareMessage,
    /// Record the outcome of an order.
    Finish {
        xid: Xid,
        branch: BranchId,
        attempt: Attempt,
        epoch: Epoch,
        finished: bool,
    },
}

/// An open request of a resource manager.
pub(crate) struct BranchCall {
    pub(crate) session: Arc<BranchSession>,
    pub(crate) tag: u64,
    pub(crate) ask: BranchAsk,
}

impl BranchSession {
    pub(crate) fn push(&self, tag: u64, body: branch_event::Body) {
        self.output.push(BranchEvent {
            tag,
            body: Some(body),
        });
    }

    /// Responds at the time `until`, or at once if there is none.
    pub(crate) fn push_at(
        self: Arc<Self>,
        until: Option<Instant>,
        tag: u64,
        body: branch_event::Body,
    ) {
        match until {
            None => self.push(tag, body),
            Some(until) => drop(tokio::spawn(async move {
                sleep_until(until).await;
                self.push(tag, body);
            })),
        }
    }

    pub(crate) fn refuse(&self, tag: u64, refusal: accede_proto::v1::Refusal) {
        self.metrics.refused(refusal.code());
        self.push(tag, branch_event::Body::Refusal(refusal));
    }
}

impl BranchCall {
    pub(crate) fn answer(self, answer: Answer) {
        let Self { session, tag, ask } = self;
        let xid = match &ask {
            BranchAsk::Join(xid, ..) | BranchAsk::Note(xid) => Some(*xid),
            BranchAsk::Publish(_) | BranchAsk::PrepareMessage => None,
            BranchAsk::Finish {
                xid,
                branch,
                attempt,
                epoch,
                finished,
            } => {
                // Any reply means that the state machine has seen the order's outcome, so stop
                // tracking the order. A retry arrives as a new order.
                if answer.is_ok() {
                    session
                        .orders
                        .answered(*xid, *branch, *attempt, *epoch, *finished);
                }
                Some(*xid)
            }
        };
        if tag == 0 {
            return;
        }
        match (ask, answer) {
            (
                BranchAsk::Join(.., tables),
                Ok(Reply::Registered {
                    branch,
                    give_up_ms,
                    keep_open,
                }),
            ) => {
                let registered = convert::registered(branch, give_up_ms, keep_open);
                let registered = branch_event::Body::Registered(registered);
                let until = (session.written_tables).note_registration(
                    session.agent,
                    &tables,
                    clock::now(),
                );
                session.push_at(until, tag, registered);
            }
            (
                BranchAsk::Join(..),
                Ok(Reply::Held {
                    branch,
                    give_up_ms,
                    holds_elsewhere,
                }),
            ) => {
                let held = Held {
                    branch: branch.0,
                    give_up_ms,
                    holds_elsewhere,
                    holder: None,
                };
                session.push(tag, branch_event::Body::Held(held));
            }
            (BranchAsk::Join(..), Ok(Reply::HeldElsewhere(holder))) => {
                let data = Bytes::copy_from_slice(&holder);
                let held = Held {
                    holder: Some(Holder { data }),
                    ..Held::default()
                };
                session.push(tag, branch_event::Body::Held(held));
            }
            (BranchAsk::Join(..), Ok(Reply::LocksFree)) => {
                session.push(
                    tag,
                    branch_event::Body::LocksFree(accede_proto::v1::LocksFree {}),
                );
            }
            (BranchAsk::Note(_) | BranchAsk::Finish { .. }, Ok(Reply::Ok)) => {
                session.push(tag, branch_event::Body::Accepted(Empty {}));
            }
            (BranchAsk::Publish(refused), Ok(Reply::Published(outcomes))) => {
                let published = convert::messages::published(refused, outcomes);
                session.push(tag, branch_event::Body::Published(published));
            }
            (BranchAsk::PrepareMessage, Ok(Reply::MessagePrepared(xid))) => {
                let prepared = accede_proto::v1::MessagePrepared { xid: xid.get() };
                session.push(tag, branch_event::Body::MessagePrepared(prepared));
            }
            (BranchAsk::Join(joining, resource, _), other) => {
                if matches!(other, Ok(Reply::Refused(Rejection::Deadlock { .. }))) {
                    session.victims.note(joining);
                }
                session.refuse(tag, refusal::of_answer(other, xid, Some(&resource)));
            }
            (_, other) => session.refuse(tag, refusal::of_answer(other, xid, None)),
        }
    }
}
