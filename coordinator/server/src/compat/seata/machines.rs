//! Seata's state machine sagas. The engine in the application runs the states and their compensations.
//! The coordinator only makes it resume after a failure or a timeout.
//!
//! The engine can switch between compensating and going forward, but a decision is final. So a machine
//! is an undecided transaction with a single step, which lasts until the engine reports an outcome.
//! Each attempt of the step asks the engine to continue in its current direction.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_core::{
    Action, AmendKeyed, BeginKeyed, BranchId, Command, FinishBranch, Keyed, OnTrouble, Order,
    Outcome, Payload, Resource, RollBack, RollBackReason, State, StepPlan, Transaction, Xid,
    limits::{MAX_TIMEOUT_MS, NO_TIMEOUT_MS},
};
use accede_proto::v1;
use accede_seata::{self as seata, BranchStatus, BranchType, Finished, GlobalStatus, names};
use tokio::time::sleep;

use super::{Identity, Peer, orders::failed, resources::named, xid, xid_text};
use crate::{
    clock,
    context::ServerContext,
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::{convert::Checked, refusal},
};

/// The prefix that Seata's saga engine, which runs in the application, adds to the transaction name
/// of a state machine.
pub(super) const NAME_PREFIX: &str = "$Saga_";
const STEP: BranchId = BranchId(1);
/// The rollback reason that marks a Seata state machine saga as already compensated by the
/// application, so that it needs no further order.
const COMPENSATED: &str = "the state machine failed, and its engine has compensated it";

/// The logged data of a Seata state machine saga, stored in the options of its transaction.
#[derive(Clone, Copy)]
struct Machine {
    /// The Seata status of the saga. It stays `Begin` until the application's saga engine asks for
    /// recovery.
    status: GlobalStatus,
    is_plain: bool,
    timeout_ms: u32,
}

impl Machine {
    fn of(transaction: &Transaction) -> Option<Self> {
        let keyed = transaction.keyed().filter(|_| is_machine(transaction))?;
        let [status, is_plain, timeout @ ..] = &keyed.options[..] else {
            return None;
        };
        Some(Self {
            status: GlobalStatus::reported(*status),
            is_plain: *is_plain == 1,
            timeout_ms: u32::from_be_bytes(timeout.try_into().ok()?),
        })
    }

    fn options(self) -> Payload {
        let head = [self.status as u8, self.is_plain.into()];
        [&head[..], &self.timeout_ms.to_be_bytes()].concat()[..].into()
    }

    fn set_status(self, xid: Xid, status: GlobalStatus) -> Command {
        Command::AmendKeyed(AmendKeyed {
            xid,
            options: Self { status, ..self }.options(),
            in_turn: false,
        })
    }
}

pub(crate) fn is_machine(transaction: &Transaction) -> bool {
    transaction.keyed().is_some() && transaction.name().starts_with(NAME_PREFIX)
}

/// Generates the branch id for a state of a Seata state machine saga. Seata's saga engine sorts
/// states that began at the same time by this id, as text. So ids rise, and all have 19 digits.
/// They follow the wall clock, because the next one may come from another leader.
fn next_state_id() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_max(10_u64.pow(18) + (clock::wall().0 << 12), Relaxed);
    LAST.fetch_add(1, Relaxed)
}

fn compensated(xid: Xid) -> Command {
    let detail = COMPENSATED.to_owned();
    Command::RollBack(RollBack { xid, detail })
}

/// Sends an order for a Seata state machine saga to the saga engine in the application, but only
/// once the saga has timed out, needs recovery or is rolling back.
pub(crate) fn open(context: &Arc<ServerContext>, order: Order) {
    let shown = String::new();
    context
        .callbacks
        .start(context, order, shown, |context, order| async move {
            let Some(wait) = wait_before(&context, &order) else {
                return Outcome::Finished;
            };
            sleep(wait).await;
            {
                // Hold the lock on the coordinator's state, so that any effect that supersedes this
                // order runs afterward.
                let state = context.state.read();
                let step = state.transaction(order.xid).and_then(|t| t.branch(STEP));
                let is_current = step.is_some_and(|step| {
                    (step.attempt(), step.action()) == (order.attempt, order.action)
                        && step.next_attempt_at().is_none()
                        && !step.status().is_over()
                });
                if is_current {
                    context
                        .orders
                        .open(Order::clone(&order), None, None, 0, false, false);
                }
            }
            // Never return an outcome from this task: the Seata connection logs the client's
            // response. The next order, or the end of the transaction, aborts the task.
            pending().await
        });
}

/// Returns how long to delay an order for a Seata state machine saga: until its timeout if it is
/// running normally, and otherwise not at all. Returns `None` if the order need not be sent,
/// because there is nothing left to undo.
fn wait_before(context: &ServerContext, order: &Order) -> Option<Duration> {
    let state = context.state.read();
    let transaction = state.transaction(order.xid)?;
    let machine = Machine::of(transaction)?;
    let age = transaction.after(context.clock.at()).ms();
    match (order.action, transaction.reason()) {
        (Action::Accept, _) => None,
        (_, Some(RollBackReason::Requested(detail))) if detail == COMPENSATED => None,
        (Action::Run, _) if machine.status == GlobalStatus::Begin => Some(Duration::from_millis(
            u64::from(machine.timeout_ms).saturating_sub(age),
        )),
        _ => Some(Duration::ZERO),
    }
}

/// Builds the Seata request that tells the application to resume or compensate a state machine
/// saga. Seata's saga engine recovers forward only from a status that names a timeout.
pub(super) fn order(state: &State, order: &v1::Order, resource: String) -> Option<seata::Order> {
    let machine = Machine::of(state.transaction(Xid::new(order.xid)?)?)?;
    let status = match (order.action(), machine.status) {
        (v1::Action::Run, GlobalStatus::Begin) => GlobalStatus::TimeoutRollbacking,
        (v1::Action::Run, status) => status,
        _ => GlobalStatus::Rollbacking,
    };
    Some(seata::Order {
        commits: status == GlobalStatus::CommitRetrying,
        xid: xid_text(order.xid, machine.is_plain),
        branch: (-1_i64).cast_unsigned(),
        kind: BranchType::StateMachine,
        resource,
        data: format!("{status:?}").into(),
    })
}

/// Returns the resource id under which an application's Seata saga engine registers with the
/// coordinator.
pub(super) fn engine(application: &str, group: &str) -> String {
    format!("{application}#{group}")
}

impl Peer {
    /// Returns the resource name of the Seata saga engine in this client's application. If the
    /// connection has not named its application, this is the only saga engine that has ever
    /// registered; with none or several, the request is refused.
    async fn engine_resource(&self) -> Checked<Resource> {
        if let Some(Identity {
            application, group, ..
        }) = self.await_identity().await
        {
            return Ok(named(application, &engine(application, group)).name.into());
        }
        let is_engine = |name: &str| {
            let (application, action) = name.strip_prefix(names::PREFIX)?.split_once('/')?;
            Some(action.starts_with(&engine(application, "")))
        };
        let state = self.context.state.read();
        let mut engines = state.actions().filter(|name| is_engine(name) == Some(true));
        match (engines.next(), engines.next()) {
            (Some(only), None) => Ok(Resource::from(&**only)),
            _ => Err(refusal::invalid(
                "seata-go has not registered on this connection, so it is unknown which application \
                 would resume the state machine; give this service one coordinator address"
                    .to_owned(),
            )
            .into()),
        }
    }

    pub(super) async fn begin_machine(
        &self,
        name: String,
        timeout_ms: u32,
        is_plain: bool,
    ) -> Checked<Xid> {
        let machine = Machine {
            status: GlobalStatus::Begin,
            is_plain,
            timeout_ms,
        };
        let step = StepPlan {
            name: "state machine".into(),
            resource: self.engine_resource().await?,
            callback: true,
            input: Payload::default(),
            after: Vec::new(),
            attempt_timeout_ms: MAX_TIMEOUT_MS,
            on_trouble: OnTrouble::Forward,
        };
        let begin = |process, xid| {
            let begin = BeginKeyed {
                process,
                xid,
                name: name.into(),
                timeout_ms: NO_TIMEOUT_MS,
                keyed: Keyed {
                    // The key cannot collide with a DTM gid, which never contains a semicolon.
                    key: format!(";{xid}").into(),
                    content: 0,
                    options: machine.options(),
                    in_turn: false,
                },
                branches: Vec::new(),
                plan: Some(vec![step]),
            };
            Ok(Command::BeginKeyed(begin.into()))
        };
        self.worker.begin_by(self.name(), false, begin).await
    }

    /// Returns a branch id for one state of a Seata state machine saga. The application's saga
    /// engine uses the id as a key in its own tables; the coordinator creates no branch for it.
    pub(super) fn register_state(&self, text: &str) -> Checked<u64> {
        let (xid, state) = (xid(text)?, self.context.state.read());
        if state.transaction(xid).is_some_and(|t| !is_machine(t)) {
            return Err(refusal::invalid(format!(
                "transaction {xid} was not begun by the state machine engine, so a rollback would \
                 not compensate this state; start the machine outside of the transaction"
            ))
            .into());
        }
        Ok(next_state_id())
    }

    pub(super) async fn report_machine(
        &self,
        text: &str,
        status: GlobalStatus,
    ) -> Checked<GlobalStatus> {
        let xid = xid(text)?;
        let read = move |state: &State| {
            let transaction = state.transaction(xid).filter(|t| t.decision().is_none())?;
            let attempt = transaction.branch(STEP)?.attempt();
            Some((Machine::of(transaction)?, attempt, state.epoch()))
        };
        let Some((machine, attempt, epoch)) = read(&self.context.state.read()) else {
            return Ok(status);
        };
        let finish = |outcome| {
            Command::FinishBranch(FinishBranch {
                xid,
                branch: STEP,
                attempt,
                epoch,
                outcome,
            })
        };
        let commands = match status {
            GlobalStatus::Committed => vec![finish(Outcome::Ran(Payload::default()))],
            GlobalStatus::Rollbacked | GlobalStatus::Finished => vec![compensated(xid)],
            _ => {
                let reason = format!("{} reported {status:?}; see its log", self.name());
                vec![machine.set_status(xid, status), finish(failed(reason))]
            }
        };
        for command in commands {
            let logged = self.context.execute(command).await;
            logged.map_err(|error| refusal::of_submit_error(&error))?;
        }
        Ok(status)
    }

    pub(super) fn machine_answered(&self, order: &v1::Order, answer: &Finished) {
        let known = Xid::new(order.xid).and_then(|xid| {
            Some((
                xid,
                Machine::of(self.context.state.read().transaction(xid)?)?,
            ))
        });
        let Some((xid, machine)) = known else { return };
        let log = |command| {
            self.context
                .queue
                .submit([Job::Command(command, ReplyTo::Nobody)])
        };
        let status = answer.failure.is_none().then_some(answer.status);
        let goes_forward = machine.status == GlobalStatus::CommitRetrying;
        let next = match (order.action(), status) {
            (v1::Action::Run, Some(BranchStatus::Committed)) => {
                return self.log_outcome(order, Outcome::Ran(Payload::default()));
            }
            (v1::Action::Run, Some(BranchStatus::RolledBack | BranchStatus::PhaseOneFailed)) => {
                return log(compensated(xid));
            }
            (_, Some(BranchStatus::RolledBack)) => {
                return self.log_outcome(order, Outcome::Finished);
            }
            (v1::Action::Run, Some(BranchStatus::RetryCommit)) if !goes_forward => {
                log(machine.set_status(xid, GlobalStatus::CommitRetrying));
                "will resume the state machine after its timeout"
            }
            (v1::Action::Run, Some(BranchStatus::RetryRollback)) if goes_forward => {
                log(machine.set_status(xid, GlobalStatus::RollbackRetrying));
                "could not compensate the state machine; see its log"
            }
            _ => "could not finish the state machine; see its log",
        };
        self.log_outcome(order, failed(format!("{} {next}", self.name())));
    }
}
