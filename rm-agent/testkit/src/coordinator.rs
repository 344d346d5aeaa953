//! An in-process coordinator that consists of only the real state machine. Time advances only when
//! a saga waits for it, so nothing else expires, and the kit performs the retries itself.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use accede_core::{
    Begin, BranchDone, BranchId, Command, Commit, Decision, DoomBranch, Effect, Effects, Entry,
    FinishBranch, Lease, LeaseWorker, NameAction, Order, Outcome, ProcessId, RegisterBranch,
    Rejection, Reply, RequestId, RollBack, StartSaga, State, StepPlan, TakeOffice, Timestamp,
    WallTime, WithdrawBranch, limits,
};
use accede_proto::{Xid, v1::Mode};
use accede_rm_agent::{
    RefusalCode, Refused, Registered, Registrar, Registration, RowCheck, testkit::Done,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::clock;

const PROCESS: ProcessId = ProcessId(1);
/// The timeout of each transaction. No test waits for it.
const TIMEOUT_MS: u32 = 600_000;
/// How many deadlines `advance_time` may skip to before it gives up.
const MAX_TIME_ADVANCES: u32 = 1_000;
/// How many transactions are begun before the lease is renewed, because its XID range is limited.
const BEGUN_PER_LEASE: u64 = 400;

pub(crate) struct Coordinator {
    inner: Mutex<Inner>,
    /// Set while a crashed agent's work is dropped, so that reports from its destructors are
    /// ignored.
    is_muted: AtomicBool,
}

struct Inner {
    state: State,
    now: Timestamp,
    index: u64,
    effects: Effects,
    orders: VecDeque<Order>,
    lease: Lease,
    begun: u64,
    requests: u64,
    /// The request id of each registered branch, which is needed to withdraw the branch.
    registered: Vec<(accede_core::Xid, BranchId, RequestId)>,
}

impl Coordinator {
    pub(crate) fn new() -> Self {
        let mut inner = Inner {
            state: State::new(),
            now: Timestamp(limits::GRACE_MS),
            index: 0,
            effects: Effects::new(),
            orders: VecDeque::new(),
            lease: Lease {
                worker: accede_core::WorkerId(0),
                floor_ms: 0,
                ceiling_ms: 0,
                ttl_ms: 0,
                begun_through: None,
            },
            begun: 0,
            requests: 0,
            registered: Vec::new(),
        };
        for command in TakeOffice::default().with_level() {
            inner.apply(command);
        }
        Self {
            inner: Mutex::new(inner),
            is_muted: AtomicBool::new(false),
        }
    }

    pub(crate) fn name_action(&self, action: &str) {
        let action = action.into();
        self.inner
            .lock()
            .apply(Command::NameAction(NameAction { action }));
    }

    /// Begins a transaction.
    pub(crate) fn begin(&self) -> Xid {
        self.inner.lock().begin()
    }

    /// Requests a commit or a rollback, and returns the actual decision.
    pub(crate) fn decide(&self, xid: Xid, wanted: Decision) -> Decision {
        let mut inner = self.inner.lock();
        let xid = core_xid(xid);
        let roll_back = || {
            let detail = "requested by the test kit".to_owned();
            Command::RollBack(RollBack { xid, detail })
        };
        let first = match wanted {
            Decision::Commit => Command::Commit(Commit { xid }),
            Decision::RollBack => roll_back(),
        };
        match inner.apply(first) {
            Reply::Decided(decision, _) => decision,
            // The commit is waiting for a branch that will never finish phase one.
            _ => match inner.apply(roll_back()) {
                Reply::Decided(decision, _) => decision,
                other => panic!("a rollback was answered by {other:?}"),
            },
        }
    }

    /// Removes and returns the pending orders of a transaction.
    pub(crate) fn orders(&self, xid: Xid) -> Vec<Order> {
        let mut inner = self.inner.lock();
        let (due, others): (VecDeque<Order>, _) = inner
            .orders
            .drain(..)
            .partition(|order| order.xid == core_xid(xid));
        inner.orders = others;
        due.into()
    }

    /// Reports that an order succeeded.
    pub(crate) fn finished(&self, order: &Order, done: Done) {
        let outcome = match done {
            Done::Finished => Outcome::Finished,
            Done::PreCommitted => Outcome::PreCommitted,
        };
        self.answered(order, outcome);
    }

    pub(crate) fn has_ended(&self, xid: Xid) -> bool {
        let inner = self.inner.lock();
        let transaction = inner.state.transaction(core_xid(xid));
        transaction.is_none_or(|transaction| transaction.status().has_ended())
    }

    /// Starts a saga in the transaction, which commits when the last step is done.
    pub(crate) fn start_saga(&self, xid: Xid, steps: Vec<StepPlan>) -> Result<(), String> {
        let mut inner = self.inner.lock();
        let xid = core_xid(xid);
        inner.requests += 1;
        let request = RequestId {
            process: PROCESS,
            sequence: inner.requests,
        };
        let reply = inner.apply(Command::StartSaga(StartSaga {
            xid,
            request,
            steps,
            commit_when_done: true,
        }));
        match reply {
            Reply::Waiting(_) => Ok(()),
            other => Err(format!("the coordinator refused the plan: {other:?}")),
        }
    }

    /// Reports the outcome of an order.
    pub(crate) fn answered(&self, order: &Order, outcome: Outcome) {
        self.inner.lock().apply(Command::FinishBranch(FinishBranch {
            xid: order.xid,
            branch: order.branch,
            attempt: order.attempt,
            epoch: order.epoch,
            outcome,
        }));
    }

    /// Advances time until the transaction has an order or has ended. Returns false if neither
    /// happens.
    pub(crate) fn advance_time(&self, xid: Xid) -> bool {
        let mut inner = self.inner.lock();
        let xid = core_xid(xid);
        for _ in 0..MAX_TIME_ADVANCES {
            if inner.has_orders_or_ended(xid) {
                return true;
            }
            let Some(next) = inner.state.next_deadline() else {
                return false;
            };
            inner.now = inner.now.max(next);
            inner.renew();
            inner.apply(Command::Expire);
        }
        false
    }

    /// Simulates a crash and a restart: pending orders are lost, and the logged state is resumed.
    pub(crate) fn restart(&self) {
        let mut inner = self.inner.lock();
        inner.orders.clear();
        inner.apply(Command::TakeOffice(TakeOffice::default()));
        inner.effects = inner.state.resume();
        inner.queue_orders();
    }

    pub(crate) fn decision(&self, xid: Xid) -> Option<Decision> {
        let inner = self.inner.lock();
        inner.state.transaction(core_xid(xid))?.decision()
    }

    /// Drops an agent's work as if the agent had crashed, so that nothing is reported to the
    /// coordinator.
    pub(crate) fn drop_as_crashed<T>(&self, work: T) {
        self.is_muted.store(true, Ordering::SeqCst);
        drop(work);
        self.is_muted.store(false, Ordering::SeqCst);
    }

    fn apply_unless_muted(&self, command: impl FnOnce(&mut Inner) -> Option<Command>) {
        if self.is_muted.load(Ordering::SeqCst) {
            return;
        }
        let mut inner = self.inner.lock();
        if let Some(command) = command(&mut inner) {
            inner.apply(command);
        }
    }
}

impl Inner {
    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry {
            index: self.index,
            at: self.now,
            // Use the real time, so that XIDs exceed those of earlier runs, whose fence rows are
            // still in the database.
            wall: WallTime(clock::unix_ms()),
            command,
        };
        let reply = self.state.apply(entry, &mut self.effects);
        self.queue_orders();
        reply
    }

    fn queue_orders(&mut self) {
        for effect in self.effects.drain(..) {
            if let Effect::Order(order) = effect {
                self.orders.push_back(order);
            }
        }
    }

    fn renew(&mut self) {
        let known = (self.lease.ceiling_ms > 0).then_some(self.lease.worker);
        let reply = self.apply(Command::LeaseWorker(LeaseWorker {
            process: PROCESS,
            name: "testkit".into(),
            worker: known,
        }));
        if let Reply::Leased(lease) = reply {
            self.lease = lease;
        }
    }

    /// Whether the transaction has a pending order or has ended.
    fn has_orders_or_ended(&self, xid: accede_core::Xid) -> bool {
        let transaction = self.state.transaction(xid);
        self.orders.iter().any(|order| order.xid == xid)
            || transaction.is_none_or(|transaction| transaction.status().has_ended())
    }

    fn begin(&mut self) -> Xid {
        if self.begun.is_multiple_of(BEGUN_PER_LEASE) {
            self.renew();
        }
        self.begun += 1;
        let part = self.lease.floor_ms + self.begun / 512;
        let bits = (part << 22) | ((self.begun % 512) << 13) | u64::from(self.lease.worker.0);
        let xid = accede_core::Xid::new(bits).expect("its time part is not zero");
        let reply = self.apply(Command::Begin(Begin {
            process: PROCESS,
            xid,
            name: "testkit".into(),
            timeout_ms: TIMEOUT_MS,
            parent: None,
        }));
        assert_eq!(reply, Reply::Ok, "a leased XID can begin");
        Xid::from_u64(bits).expect("both XID types have the same range")
    }

    fn register(&mut self, registration: &Registration) -> Result<Registered, Refused> {
        let mode = match registration.mode {
            Mode::Tcc => accede_core::Mode::Tcc,
            Mode::ThreePhase => accede_core::Mode::ThreePhase,
            other => {
                let text = format!("the test kit does not support calls of {other:?}");
                return Err(Refused::new(RefusalCode::Invalid, text));
            }
        };
        self.requests += 1;
        let request = RequestId {
            process: PROCESS,
            sequence: self.requests,
        };
        let xid = core_xid(registration.xid);
        let reply = self.apply(Command::RegisterBranch(RegisterBranch {
            xid,
            request,
            agent: PROCESS,
            resource: registration.resource.clone(),
            mode,
            locks: Vec::new(),
            payload: accede_core::Payload::from(&registration.payload[..]),
            wait_limit_ms: 0,
            holds_local_locks: false,
            can_keep_open: false,
        }));
        match reply {
            Reply::Registered {
                branch, give_up_ms, ..
            } => {
                self.registered.push((xid, branch, request));
                Ok(Registered {
                    branch: branch.0,
                    give_up: Duration::from_millis(give_up_ms.into()),
                    keep_open: false,
                })
            }
            Reply::Refused(rejection) => Err(refused(&rejection)),
            other => Err(Refused::new(RefusalCode::Other, format!("{other:?}"))),
        }
    }
}

fn refused(rejection: &Rejection) -> Refused {
    let code = match rejection {
        Rejection::AlreadyDecided(_) | Rejection::CommitAsked => RefusalCode::AlreadyDecided,
        Rejection::TooLarge { .. } => RefusalCode::TooLarge,
        _ => RefusalCode::Other,
    };
    Refused::new(code, format!("{rejection:?}"))
}

pub(crate) fn core_xid(xid: Xid) -> accede_core::Xid {
    accede_core::Xid::new(xid.as_u64()).expect("no XID is zero")
}

impl Registrar for Coordinator {
    fn register(&self, registration: Registration) -> BoxFuture<'_, Result<Registered, Refused>> {
        Box::pin(async move {
            // Yield before the request and before the response, so that the agent can crash at
            // either point.
            tokio::task::yield_now().await;
            let answer = self.inner.lock().register(&registration);
            tokio::task::yield_now().await;
            answer
        })
    }

    fn check_locks(&self, _: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        // TCC, 3PC and saga branches take no row locks, so the check always passes.
        Box::pin(async { Ok(()) })
    }

    fn done(&self, xid: Xid, branch: u32) {
        self.apply_unless_muted(|_| {
            Some(Command::BranchDone(BranchDone {
                xid: core_xid(xid),
                branch: BranchId(branch),
            }))
        });
    }

    fn withdrawn(&self, xid: Xid, branch: u32) {
        let xid = core_xid(xid);
        self.apply_unless_muted(|inner| {
            let known = inner.registered.iter();
            let request = known
                .rev()
                .find(|known| (known.0, known.1) == (xid, BranchId(branch)))
                .map(|known| known.2)?;
            Some(Command::WithdrawBranch(WithdrawBranch { xid, request }))
        });
    }

    fn blocked(&self, _: Xid) {}

    fn doomed(&self, xid: Xid, branch: u32, detail: String) {
        self.apply_unless_muted(|_| {
            Some(Command::DoomBranch(DoomBranch {
                xid: core_xid(xid),
                branch: BranchId(branch),
                detail,
            }))
        });
    }
}
