//! Seata's phase two: turns orders into Seata requests, and their responses into outcomes.

use std::{collections::HashMap, sync::Arc};

use accede_core::{
    After, Attempt, BranchId, Command, Epoch, FinishBranch, Outcome, Timestamp, Xid,
};
use accede_proto::v1::{Action, Mode, Order};
use accede_seata::{
    self as seata, BranchStatus, BranchType, Client, Finished, Outgoing, Stored, names,
};
use tokio::time::Instant;

use super::{
    Peer,
    branches::{XA_DROPPED, XA_FAILED, XA_READ_ONLY, find},
    machines, xid, xid_text,
};
use crate::{
    clock::{self, millis},
    dispatch::sessions::{BranchAsk, BranchCall},
    limits::{SEATA_ORDERS, SEATA_SILENCE, SEATA_XA_DOUBT},
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::convert::{self, saga::problem},
};

/// The lowest frame id for orders. `seata-go` would confuse lower ids with those of its own
/// requests.
const FIRST_ID: u32 = 1 << 30;

/// The orders that a connection has not answered, by the ids of their frames.
pub(super) struct InFlightOrders<'a> {
    peer: &'a Peer,
    sent: HashMap<u32, Sent>,
    last_id: u32,
}

struct Sent {
    order: Order,
    at: Instant,
    /// The last time, before this order was sent, at which a `seata-go` client finished an XA
    /// branch in the same database. It shows that the database was up then.
    database_seen: Option<Timestamp>,
}

impl<'a> InFlightOrders<'a> {
    pub(super) fn new(peer: &'a Peer) -> Self {
        // Start at a random frame id, because `seata-go` may respond on another connection, where
        // the id must not match a different order.
        Self {
            peer,
            sent: HashMap::new(),
            last_id: rand::random_range(0..FIRST_ID),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.sent.len() < SEATA_ORDERS
    }

    /// Builds the frame for an order and tracks it. Returns `None` if no frame has to be sent.
    pub(super) fn send(&mut self, order: Order) -> Option<(u32, Outgoing)> {
        let (peer, branch) = (self.peer, names::branch_id(order.xid, order.branch));
        // Skip the order if its branch has ended: while it was queued, a resent copy may have
        // finished the branch.
        let agent = find(&peer.context.state.read(), Xid::new(order.xid)?, branch)
            .filter(|branch| !branch.status().is_over())?
            .agent();
        let resource = peer.resources.lock().get(&*order.resource)?.clone();
        let frame = if order.step.is_some() {
            machines::order(&peer.context.state.read(), &order, resource)?
        } else {
            let stored = Stored::read(&order.payload);
            // If this connection registered the branch, use the resource id stored with the branch,
            // because one `seata-go` process may open a database with several logins.
            let is_own = agent == peer.session.agent && !stored.resource.is_empty();
            let resource = if is_own {
                stored.resource.to_owned()
            } else {
                resource
            };
            let kind = kind(&order, stored.data);
            let kind = kind
                .map_err(|outcome| peer.log_outcome(&order, outcome))
                .ok()?;
            seata::Order {
                commits: commits(&order),
                xid: xid_text(order.xid, stored.is_plain),
                branch,
                kind,
                resource,
                data: Vec::from(if kind == BranchType::Xa {
                    ""
                } else {
                    stored.data
                }),
            }
        };
        self.last_id = FIRST_ID + (self.last_id + 1) % FIRST_ID;
        let sent = Sent {
            database_seen: peer.database_seen(&order),
            order,
            at: clock::now(),
        };
        self.sent.insert(self.last_id, sent);
        Some((self.last_id, Outgoing::Order(frame)))
    }

    pub(super) fn finished(&mut self, id: u32, answer: &Finished) {
        let peer = self.peer;
        let sent = self.sent.remove(&id).map(|sent| sent.order);
        if let Some(order) = sent.as_ref().filter(|order| order.step.is_some()) {
            return peer.machine_answered(order, answer);
        }
        // Accept a success report at any time and on any connection. Accept a failure report only
        // as the response to an order that this connection has in flight.
        if let Some(order) = peer
            .order_of(answer)
            .filter(|order| is_success(order, answer))
        {
            if peer.client() == Client::Go {
                peer.learn_from_success(&order, sent.is_some());
            }
            peer.log_outcome(&order, Outcome::Finished);
        } else if let Some(order) = sent {
            peer.log_outcome(&order, peer.failure(&order, answer));
        }
    }

    /// Times out unanswered orders, because `seata-go` does not respond when an order fails.
    pub(super) fn give_up_silent(&mut self) {
        let is_overdue = |_: &u32, sent: &mut Sent| clock::now() - sent.at > SEATA_SILENCE;
        for (_, sent) in self.sent.extract_if(is_overdue) {
            self.peer.log_outcome(&sent.order, self.peer.silence(&sent));
        }
    }

    /// Fails all orders in flight after a malformed frame. Java 1.x clients send half a frame when
    /// phase two throws an unchecked exception.
    pub(super) fn give_up_all(&mut self) {
        for (_, Sent { order, .. }) in self.sent.drain() {
            let reason = format!(
                "{} sent a malformed frame, which happens when phase two throws an exception; \
                 see its log",
                self.peer.name()
            );
            self.peer.log_outcome(&order, failed(reason));
        }
    }
}

/// Builds the outcome for a failed order, which is retried indefinitely, as in Seata. Seata clients
/// do not distinguish an outage from a bug.
pub(super) fn failed(reason: String) -> Outcome {
    Outcome::Unavailable(problem(reason))
}

/// Returns the Seata branch type with which to send an order. If the order need not or cannot be
/// sent to a Seata client, the error is the outcome to record instead.
fn kind(order: &Order, data: &str) -> Result<BranchType, Outcome> {
    let stuck = |reason: &str| Err(Outcome::Stuck(problem(reason.to_owned())));
    match (order.mode(), order.action()) {
        (Mode::At, Action::RollBackForced) => stuck(
            "a Seata client cannot overwrite rows; correct them manually, then retry or accept",
        ),
        (Mode::At, _) => Ok(BranchType::At),
        (_, Action::Accept) => Err(Outcome::Finished),
        (Mode::Xa, _) if data == XA_READ_ONLY => Err(Outcome::Finished),
        (Mode::Xa, Action::Commit) if data == XA_DROPPED => Err(Outcome::Finished),
        (Mode::Xa, Action::Commit | Action::RollBack | Action::RollBackForced) => {
            Ok(BranchType::Xa)
        }
        (Mode::Tcc, _) => Ok(BranchType::Tcc),
        (Mode::Saga, _) => Ok(BranchType::Saga),
        _ => stuck("a Seata client can only finish branches that it registered"),
    }
}

/// Whether the order is sent as a commit. That includes an operator's `Accept` (keep the rows), for
/// which the client must drop the AT undo record as a commit does.
fn commits(order: &Order) -> bool {
    matches!(order.action(), Action::Commit | Action::Accept)
}

fn is_xa_rollback(order: &Order) -> bool {
    order.mode() == Mode::Xa && !commits(order)
}

/// Whether the client has reported that the XA branch was not prepared.
fn has_failed(order: &Order) -> bool {
    [XA_FAILED, XA_DROPPED].contains(&Stored::read(&order.payload).data)
}

fn is_success(order: &Order, answer: &Finished) -> bool {
    let wanted = if commits(order) {
        BranchStatus::Committed
    } else {
        BranchStatus::RolledBack
    };
    answer.failure.is_none() && answer.status == wanted
}

impl Peer {
    /// Returns the latest order for the branch that a client's phase-two response names.
    fn order_of(&self, answer: &Finished) -> Option<Order> {
        let (state, xid) = (self.context.state.read(), xid(&answer.xid).ok()?);
        let branch = find(&state, xid, answer.branch).filter(|branch| branch.attempt().0 > 0)?;
        Some(convert::order(
            &state.transaction(xid)?.order(branch, state.epoch()),
        ))
    }

    fn learn_from_success(&self, order: &Order, was_sent_here: bool) {
        let context = &self.context;
        if order.mode() == Mode::Xa {
            context
                .seata_go
                .note_finished(&order.resource, context.clock.at());
        }
        let key = Xid::new(order.xid).map(|xid| (xid, BranchId(order.branch)));
        if !was_sent_here
            && let Some((sender, _)) = key.and_then(|key| context.orders.only_recipient(key))
        {
            self.share_identity_with(sender);
        }
    }

    fn database_seen(&self, order: &Order) -> Option<Timestamp> {
        let may_matter = is_xa_rollback(order) && self.client() == Client::Go;
        may_matter.then(|| self.context.seata_go.last_finished(&order.resource))?
    }

    /// Whether an unanswered XA rollback counts as finished. `seata-go` is silent if the database
    /// does not know the branch, but also if the database is down and the branch is prepared. So
    /// the database must have finished other branches both before and after this attempt, at a time
    /// when this branch could no longer be prepared.
    fn ends_by_silence(&self, sent: &Sent) -> bool {
        let order = &sent.order;
        let was_up = sent.database_seen.is_some_and(|before| {
            self.is_beyond_doubt(order, before) == Some(true)
                && self.database_seen(order) > Some(before)
        });
        was_up || is_xa_rollback(order) && self.client() == Client::Go && has_failed(order)
    }

    fn silence(&self, sent: &Sent) -> Outcome {
        if self.ends_by_silence(sent) {
            return Outcome::Finished;
        }
        let hint = if is_xa_rollback(&sent.order) && self.client() == Client::Go {
            ". This is normal after a failed statement. The branch counts as rolled back once its \
             database has finished other branches, over a minute after the timeout"
        } else {
            ""
        };
        failed(format!(
            "{} did not respond within {SEATA_SILENCE:?}; see its log{hint}",
            self.name()
        ))
    }

    /// Returns whether, at the time `at`, it is too late for this XA branch to still be prepared.
    /// If so, a database that does not know the branch never will.
    fn is_beyond_doubt(&self, order: &Order, at: Timestamp) -> Option<bool> {
        let state = self.context.state.read();
        let transaction = state.transaction(Xid::new(order.xid)?)?;
        let since = if commits(order) {
            transaction.decided()
        } else {
            Some(transaction.after(transaction.deadline()))
        };
        Some(transaction.after(at).ms() >= since.map_or(0, After::ms) + millis(SEATA_XA_DOUBT))
    }

    fn failure(&self, order: &Order, answer: &Finished) -> Outcome {
        let has_failed = is_xa_rollback(order) && has_failed(order);
        match (answer.status, &answer.failure) {
            (BranchStatus::NotPrepared, _) if has_failed => Outcome::Finished,
            _ if has_failed && !self.client().reports_not_prepared() => Outcome::Finished,
            (_, Some(text)) => {
                let given = self.resources.lock().get(&*order.resource).cloned();
                let text = text.replace(given.as_ref().unwrap_or(&order.resource), &order.resource);
                failed(format!("{} failed: {text}", self.name()))
            }
            (BranchStatus::NotPrepared, _) => self.not_prepared(order).unwrap_or(Outcome::Finished),
            (BranchStatus::Never, _) => Outcome::Stuck(problem(format!(
                "{} cannot finish the branch (in AT mode, because another writer changed its \
                 rows); see its log",
                self.name()
            ))),
            _ => failed(format!(
                "{} could not finish the branch; see its log",
                self.name()
            )),
        }
    }

    /// The outcome when the database does not know an XA branch. An earlier order may have finished
    /// the branch. But its prepare may still arrive or, in MySQL, another process's connection may
    /// still hold it. Returns `None` once too much time has passed for either.
    fn not_prepared(&self, order: &Order) -> Option<Outcome> {
        let id = names::branch_id(order.xid, order.branch);
        let agent = find(&self.context.state.read(), Xid::new(order.xid)?, id)?.agent();
        if commits(order) && order.attempt == 1 && agent == self.session.agent {
            let reason = "the database never prepared the branch, or has lost it; apply its changes \
             manually, then skip it";
            return Some(Outcome::Stuck(problem(reason.to_owned())));
        }
        (!self.is_beyond_doubt(order, self.context.clock.at())?).then(|| {
            Outcome::Unavailable(problem(
                "the database does not know the branch; it will count as finished if that \
                 does not change"
                    .to_owned(),
            ))
        })
    }

    pub(super) fn log_outcome(&self, order: &Order, outcome: Outcome) {
        let Some(xid) = Xid::new(order.xid) else {
            return;
        };
        let (branch, attempt, epoch) = (
            BranchId(order.branch),
            Attempt(order.attempt),
            Epoch(order.epoch),
        );
        let ask = BranchAsk::Finish {
            xid,
            branch,
            attempt,
            epoch,
            finished: outcome == Outcome::Finished,
        };
        let to = ReplyTo::Branches(BranchCall {
            session: Arc::clone(&self.session),
            tag: 0,
            ask,
        });
        let command = Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt,
            epoch,
            outcome,
        });
        self.context.queue.submit([match order.mode() {
            Mode::At => self.context.job(command, to),
            // Log the outcome immediately instead of waiting to share an fsync, because the
            // response to the client's commit waits for it.
            _ => Job::Command(command, to),
        }]);
    }
}
