//! Accepts the coordinator's phase-two orders and responds to them.
//!
//! Only one order at a time runs for a branch. A duplicate that arrives in the meantime gets the
//! response "in progress". The final response carries the numbers of the newest order that asked
//! for the same action, so that the coordinator recognizes it.

use std::{collections::HashMap, sync::Arc};

use accede_link::{
    session::{BranchFrames, Session},
    trace,
};
use accede_proto::{
    Xid,
    v1::{
        Action, BranchFinished, Empty, Mode, Order, PhaseTwoFailure, StepOrder, StepRan,
        branch_finished::{Evidence, Result as End},
        branch_request::Body as RequestBody,
    },
};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tracing::Span;

use super::{
    database::{BranchKey, PhaseTwoError, UndoPolicy},
    limits::MAX_PAYLOAD_BYTES_IN_FLIGHT,
    participant::Participant,
    resource::{Resource, add},
};
use crate::{
    engine::phase_two::finish::{Ended, Job},
    registrar::held,
};

/// The attempt number and epoch of an order, which its response must echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OrderId {
    attempt: u32,
    epoch: u64,
}

struct InFlightOrder {
    mode: Mode,
    job: Job,
    payload: Bytes,
    step: Option<Arc<StepOrder>>,
    order_id: OrderId,
    /// A newer order that asks for something else, such as a rollback while a saga step is running.
    /// It runs next, unless the current order finishes the branch.
    next: Option<(Job, OrderId, Option<Arc<StepOrder>>)>,
}

impl InFlightOrder {
    /// The size, in bytes, of the order's payload and of the saga step results that it carries.
    fn bytes(&self) -> usize {
        let outputs = self.step.iter().flat_map(|step| &step.results);
        self.payload.len() + outputs.map(|output| output.result.len()).sum::<usize>()
    }

    fn work(&self, branch: BranchKey) -> Work {
        Work {
            branch,
            mode: self.mode,
            job: self.job,
            payload: self.payload.clone(),
            step: self.step.clone(),
            span: Span::none(),
        }
    }

    /// Whether the order commits or rolls back a prepared XA transaction.
    fn ends_prepared(&self) -> bool {
        self.mode == Mode::Xa && matches!(self.job, Job::Commit | Job::RollBack { .. })
    }
}

/// The work that one order asks for on one branch.
#[derive(Clone, Debug)]
pub(super) struct Work {
    pub(super) branch: BranchKey,
    pub(super) mode: Mode,
    pub(super) job: Job,
    /// The payload with which the branch was registered.
    pub(super) payload: Bytes,
    /// The saga-specific part of the order. Set only for a saga step.
    pub(super) step: Option<Arc<StepOrder>>,
    /// The tracing span, which ends with the work. Disabled unless the order is traced.
    pub(super) span: Span,
}

/// The branches with an order in flight, and the total size of their payloads.
struct InFlightOrders {
    resource: Arc<Resource>,
    branches: HashMap<BranchKey, InFlightOrder>,
    payload_bytes: usize,
}

impl InFlightOrders {
    fn insert(&mut self, branch: BranchKey, new: InFlightOrder) {
        self.payload_bytes += new.bytes();
        if new.ends_prepared() {
            self.resource.behind.send_modify(|behind| *behind += 1);
        }
        self.branches.insert(branch, new);
    }

    fn remove(&mut self, branch: BranchKey) -> Option<InFlightOrder> {
        let removed = self.branches.remove(&branch)?;
        self.payload_bytes -= removed.bytes();
        if removed.ends_prepared() {
            self.resource.behind.send_modify(|behind| *behind -= 1);
        }
        Some(removed)
    }
}

/// Accepts, tracks and responds to the phase-two orders for one resource.
pub(super) struct Orders {
    resource: Arc<Resource>,
    participant: Participant,
    limit: usize,
    in_flight: Mutex<InFlightOrders>,
    work: mpsc::UnboundedSender<Work>,
    session: watch::Receiver<Option<Session<BranchFrames>>>,
}

/// An order that is being executed. Dropping the task without calling `end` counts as a failure.
pub(super) struct Task {
    orders: Arc<Orders>,
    pub(super) work: Work,
    ended: bool,
}

impl Orders {
    /// Returns the order tracker and the receiving end of its work queue. The queue can be
    /// unbounded because at most `limit` orders are in flight.
    pub(super) fn new(
        resource: Arc<Resource>,
        participant: Participant,
        limit: usize,
        session: watch::Receiver<Option<Session<BranchFrames>>>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Work>) {
        let (work, queue) = mpsc::unbounded_channel();
        let in_flight = InFlightOrders {
            resource: Arc::clone(&resource),
            branches: HashMap::new(),
            payload_bytes: 0,
        };
        let orders = Self {
            resource,
            participant,
            limit,
            in_flight: Mutex::new(in_flight),
            work,
            session,
        };
        (Arc::new(orders), queue)
    }

    pub(super) fn resource(&self) -> &Arc<Resource> {
        &self.resource
    }

    pub(super) fn participant(&self) -> &Participant {
        &self.participant
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.lock().branches.len()
    }

    /// Accepts an order without blocking.
    pub(super) fn accept(&self, order: &Order, traceparent: Option<&str>) {
        let order_id = OrderId {
            attempt: order.attempt,
            epoch: order.epoch,
        };
        let Some(xid) = Xid::from_u64(order.xid) else {
            return self.answer_now(order, failed("the order has an invalid XID"));
        };
        let mode = order.mode();
        if !self.participant.supports_mode(mode) {
            let reason = "this agent finishes the resource's branches in another mode; update it";
            return self.answer_now(order, failed(reason));
        }
        let job = match job(order) {
            Ok(job) => job,
            Err(reason) => return self.answer_now(order, failed(reason)),
        };
        let branch = BranchKey {
            xid,
            branch: order.branch,
        };
        if order.is_deadlock {
            // Others are waiting for the victim's locks, so its holder need not wait for a worker.
            let roll_back = held::Order::RollBack { is_deadlock: true };
            self.resource.held.pass_on((xid, order.branch), roll_back);
        }
        let mut in_flight = self.in_flight.lock();
        if let Some(running) = in_flight.branches.get_mut(&branch) {
            if running.job == job {
                running.order_id = order_id;
                running.next = None;
            } else {
                running.next = Some((job, order_id, order.step.clone().map(Arc::new)));
            }
            drop(in_flight);
            return self.answer_now(order, End::InProgress(Empty {}));
        }
        let new = InFlightOrder {
            mode,
            job,
            payload: order.payload.clone(),
            step: order.step.clone().map(Arc::new),
            order_id,
            next: None,
        };
        let payload_bytes = in_flight.payload_bytes + new.bytes();
        if in_flight.branches.len() >= self.limit || payload_bytes > MAX_PAYLOAD_BYTES_IN_FLIGHT {
            let count = in_flight.branches.len();
            drop(in_flight);
            let full = PhaseTwoFailure {
                reason: format!("the agent already has {count} orders in progress"),
                ..PhaseTwoFailure::default()
            };
            return self.answer_now(order, End::Unavailable(full));
        }
        let mut work = new.work(branch);
        in_flight.insert(branch, new);
        drop(in_flight);
        work.span = trace::continued(
            traceparent,
            || tracing::info_span!("order", %xid, branch = order.branch, otel.kind = "server"),
        );
        if self.work.send(work).is_err() {
            // The agent is shutting down. The coordinator will resend the order to another agent.
            self.in_flight.lock().remove(branch);
        }
    }

    pub(super) fn task(self: &Arc<Self>, work: Work) -> Task {
        Task {
            orders: Arc::clone(self),
            work,
            ended: false,
        }
    }

    /// Responds to an order without blocking. If the send queue is full, the response is dropped
    /// and the coordinator repeats the order.
    fn answer_now(&self, order: &Order, end: End) {
        let body = self.finished(
            order.xid,
            order.branch,
            OrderId {
                attempt: order.attempt,
                epoch: order.epoch,
            },
            end,
        );
        let body = RequestBody::Finished(body);
        let session = self.session.borrow();
        let sent = session
            .as_ref()
            .map(|session| session.try_send_slot().and_then(|slot| slot.send(body)));
        if let Some(Err(error)) = sent {
            tracing::debug!(%error, "could not send the response to an order");
        }
    }

    async fn answer(&self, body: RequestBody) {
        let session = self.session.borrow().clone();
        if let Some(session) = session
            && let Err(error) = session.send(body).await
        {
            tracing::debug!(%error, "could not send the response to an order");
        }
    }

    fn finished(&self, xid: u64, branch: u32, order_id: OrderId, end: End) -> BranchFinished {
        BranchFinished {
            xid,
            branch,
            attempt: order_id.attempt,
            epoch: order_id.epoch,
            result: Some(end),
            resource: self.resource.name.as_ref().to_owned(),
            ..BranchFinished::default()
        }
    }

    /// Removes a branch from the orders in flight, or starts the newer order that is waiting for
    /// it. Returns the attempt and epoch to respond with, or `None` if no response is due.
    fn end(&self, branch: BranchKey, finished: bool) -> Option<OrderId> {
        let mut in_flight = self.in_flight.lock();
        let mut running = in_flight.remove(branch)?;
        match running.next.take() {
            // If the branch is now finished, the newer order that was waiting needs no work either.
            // A successful saga step or pre-commit does not finish the branch.
            Some((_, order_id, _)) if finished => Some(order_id),
            Some((job, order_id, step)) => {
                running.job = job;
                running.order_id = order_id;
                running.step = step;
                if self.work.send(running.work(branch)).is_ok() {
                    in_flight.insert(branch, running);
                }
                None
            }
            None => Some(running.order_id),
        }
    }

    fn count(&self, job: Job, result: &Result<Ended, PhaseTwoError>) {
        let counters = &self.resource.counters;
        let counter = match (result, job) {
            (Ok(Ended::PreCommitted | Ended::Prepared), _) => return,
            (Ok(Ended::Refused(_)), _) => &counters.failed,
            (
                Ok(_),
                Job::Commit | Job::PreCommit | Job::Run | Job::Prepare | Job::CommitOnePhase,
            ) => &counters.committed,
            (Ok(_), Job::RollBack { .. }) => &counters.rolled_back,
            (Err(PhaseTwoError::Unavailable { .. }), _) => &counters.unavailable,
            (Err(PhaseTwoError::Stuck { .. }), _) => &counters.stuck,
            (Err(_), _) => &counters.failed,
        };
        add(counter, 1);
    }
}

impl Task {
    pub(super) fn participant(&self) -> &Participant {
        &self.orders.participant
    }

    /// Records the result and responds to the order. A success must already be durable.
    pub(super) async fn end(self, result: Result<Ended, PhaseTwoError>) {
        self.end_with(result, Evidence::Unspecified).await;
    }

    /// Like [`end`](Self::end), for a commit that [audits](super::audit) follow.
    pub(super) async fn end_with(
        mut self,
        result: Result<Ended, PhaseTwoError>,
        evidence: Evidence,
    ) {
        self.ended = true;
        let (branch, job) = (self.work.branch, self.work.job);
        let BranchKey {
            xid,
            branch: number,
        } = branch;
        let resource = &self.orders.resource.name;
        self.orders.count(job, &result);
        if evidence == Evidence::Proven {
            self.orders.resource.journal.note(branch);
        }
        match &result {
            Ok(Ended::PreCommitted) => {
                tracing::debug!(%xid, branch = number, %resource, "branch pre-committed");
            }
            Ok(Ended::Refused(reason)) => {
                tracing::info!(%xid, branch = number, %resource, ?job, reason, "order refused");
            }
            Ok(_) => tracing::debug!(%xid, branch = number, %resource, ?job, "branch finished"),
            Err(error) => {
                tracing::warn!(
                    %xid,
                    branch = number,
                    %resource,
                    ?job,
                    %error,
                    "could not finish the branch"
                );
            }
        }
        if let Some(order_id) = self.orders.end(branch, result == Ok(Ended::Finished)) {
            let end = wire(result);
            let mut response = self.orders.finished(xid.as_u64(), number, order_id, end);
            response.set_evidence(evidence);
            self.orders.answer(RequestBody::Finished(response)).await;
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if !self.ended {
            // The future was dropped or panicked. Without a response, the coordinator repeats the
            // order.
            self.orders.end(self.work.branch, false);
        }
    }
}

/// Converts the action that an order asks for to a `Job`. Fails if it does not fit the order's
/// mode.
fn job(order: &Order) -> Result<Job, &'static str> {
    let policy = match order.action() {
        Action::Commit => return Ok(Job::Commit),
        Action::Run if order.mode() == Mode::Saga && order.step.is_some() => return Ok(Job::Run),
        Action::Run => return Err("the order asks to run a branch that is not a saga step"),
        Action::Prepare if order.mode() == Mode::Xa => return Ok(Job::Prepare),
        Action::CommitOnePhase if order.mode() == Mode::Xa => return Ok(Job::CommitOnePhase),
        Action::RollBack => UndoPolicy::Check,
        Action::RollBackForced => UndoPolicy::Forced,
        Action::Accept => UndoPolicy::AcceptCurrent,
        Action::PreCommit if order.mode() == Mode::ThreePhase => return Ok(Job::PreCommit),
        Action::Unspecified | Action::PreCommit | Action::Prepare | Action::CommitOnePhase => {
            return Err("the order names an action that this agent does not support in that mode");
        }
    };
    Ok(Job::RollBack {
        was_done: order.was_done,
        policy,
    })
}

fn failed(reason: &str) -> End {
    End::Failed(PhaseTwoFailure {
        reason: reason.to_owned(),
        ..PhaseTwoFailure::default()
    })
}

fn wire(result: Result<Ended, PhaseTwoError>) -> End {
    match result {
        Ok(Ended::Finished) => End::Finished(Empty {}),
        Ok(Ended::PreCommitted) => End::PreCommitted(Empty {}),
        Ok(Ended::Prepared) => End::Prepared(Empty {}),
        Ok(Ended::Ran(result)) => End::Ran(StepRan { result }),
        Ok(Ended::Refused(reason)) => End::Refused(PhaseTwoFailure {
            reason,
            ..PhaseTwoFailure::default()
        }),
        Err(PhaseTwoError::Unavailable { reason }) => End::Unavailable(PhaseTwoFailure {
            reason,
            ..PhaseTwoFailure::default()
        }),
        Err(PhaseTwoError::Failed { reason }) => failed(&reason),
        Err(PhaseTwoError::Stuck {
            reason,
            difference,
            repair_statement,
        }) => End::Stuck(PhaseTwoFailure {
            reason,
            difference,
            repair_statement,
        }),
    }
}
