//! The shared harness for the scripted, table-driven and randomized tests of every command.
//!
//! After each entry, the harness checks the invariants and verifies that the state survives a
//! snapshot round trip, including its derived parts.

mod blocked;
mod callback_actions;
mod calls;
mod commit;
mod half_messages;
mod held;
mod ids;
pub(crate) mod keyed;
mod locks;
mod loss;
mod many_branches;
mod messages;
mod modes;
mod named_locks;
mod once;
mod one_phase;
mod outages;
mod outside;
mod phase_two;
mod random;
mod repair;
mod resources;
mod retention;
mod roll_back;
mod saga;
mod subscribers;
mod three_phase;
mod timeline;
mod turns;
mod workers;

use alloc::{
    collections::BTreeMap,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};

use crate::{
    row_lock::{LockRequest, RowLocks},
    *,
};

/// A state with one worker (process 1), the databases "a" and "b" and the actions "freeze" and
/// "ship", driven by one leader.
pub(super) struct World {
    pub(super) state: State,
    index: u64,
    at: u64,
    /// Milliseconds by which the leader's wall clock was set back.
    pub(super) clock_set_back: u64,
    pub(super) effects: Effects,
    lease: Lease,
    begun: u64,
    requests: u64,
}

pub(super) const CLIENT: ProcessId = ProcessId(1);
pub(super) const AGENT: ProcessId = ProcessId(2);

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self::at_level_5();
        world.apply(Command::RaiseLevel(codec::LEVEL));
        world
    }

    /// Creates a test coordinator whose log has no `RaiseLevel` entry, so that it follows the rules
    /// of format level 5 and earlier.
    pub(super) fn at_level_5() -> Self {
        let mut world = Self::without_actions();
        for action in ["freeze", "ship"] {
            assert_eq!(world.name_action(action), Reply::Ok);
        }
        world
    }

    pub(super) fn without_actions() -> Self {
        let lease = Lease {
            worker: WorkerId(0),
            floor_ms: 0,
            ceiling_ms: 0,
            ttl_ms: 0,
            begun_through: None,
        };
        let mut world = Self {
            state: State::new(),
            index: 0,
            at: 1_000,
            clock_set_back: 0,
            effects: Vec::new(),
            lease,
            begun: 0,
            requests: 0,
        };
        world.apply(Command::TakeOffice(TakeOffice::default()));
        world.at += limits::GRACE_MS;
        world.renew();
        for (name, id) in [("a", 1), ("b", 2)] {
            let bound = world.apply(Command::BindResource(BindResource {
                resource: name.into(),
                database: [id; 16],
            }));
            assert_eq!(bound, Reply::Ok);
        }
        world
    }

    pub(super) fn name_action(&mut self, action: &str) -> Reply {
        let action = action.into();
        self.apply(Command::NameAction(NameAction { action }))
    }

    /// Applies one command and checks the invariants. `self.effects` then holds only its effects.
    pub(super) fn apply(&mut self, command: Command) -> Reply {
        let reply = self.apply_unchecked(command);
        check_invariants(&self.state);
        reply
    }

    /// Like `apply`, but skips the invariant checks, which are too slow with thousands of
    /// transactions.
    pub(super) fn apply_unchecked(&mut self, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry {
            index: self.index,
            at: Timestamp(self.at),
            wall: WallTime(WallTime::XID_EPOCH.0 + self.at - self.clock_set_back),
            command,
        };
        self.effects.clear();
        self.state.apply(entry, &mut self.effects)
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.at += ms;
    }

    /// Advances time to the next deadline and fires all due timers.
    pub(super) fn expire(&mut self) -> Effects {
        let due = self.state.next_deadline().expect("something is due");
        self.at = self.at.max(due.0);
        self.expire_now()
    }

    pub(super) fn expire_now(&mut self) -> Effects {
        let mut all = Vec::new();
        while self.apply(Command::Expire) == Reply::MoreIsDue {
            all.append(&mut self.effects);
        }
        all.append(&mut self.effects);
        self.effects = all.clone();
        all
    }

    pub(super) fn renew(&mut self) -> Reply {
        let known = (self.lease.ceiling_ms > 0).then_some(self.lease.worker);
        let reply = self.apply(Command::LeaseWorker(LeaseWorker {
            process: CLIENT,
            name: "front".into(),
            worker: known,
        }));
        if let Reply::Leased(lease) = &reply {
            self.lease = lease.clone();
        }
        reply
    }

    pub(super) fn next_xid(&mut self) -> Xid {
        self.begun += 1;
        let bits =
            (self.lease.floor_ms << 22) | (self.begun << 13) | u64::from(self.lease.worker.0);
        Xid::new(bits).expect("the floor is above zero")
    }

    pub(super) fn begin_reply(&mut self, xid: Xid, timeout_ms: u32, parent: Option<Xid>) -> Reply {
        self.apply(Command::Begin(Begin {
            process: CLIENT,
            xid,
            name: "order".into(),
            timeout_ms,
            parent,
        }))
    }

    pub(super) fn begin(&mut self) -> Xid {
        let xid = self.next_xid();
        assert_eq!(self.begin_reply(xid, 60_000, None), Reply::Ok);
        xid
    }

    pub(super) fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId {
            process: AGENT,
            sequence: self.requests,
        }
    }

    pub(super) fn registration(
        &mut self,
        xid: Xid,
        resource: &str,
        keys: &[&str],
    ) -> RegisterBranch {
        RegisterBranch {
            xid,
            request: self.request(),
            agent: AGENT,
            resource: resource.into(),
            mode: Mode::At,
            locks: keys
                .iter()
                .map(|k| LockKey::from(k.as_bytes()).into())
                .collect(),
            payload: Payload::default(),
            wait_limit_ms: 1_000,
            holds_local_locks: true,
            can_keep_open: false,
        }
    }

    /// Builds a registration with a payload and without row locks.
    pub(super) fn action(&mut self, xid: Xid, mode: Mode, action: &str) -> RegisterBranch {
        RegisterBranch {
            mode,
            payload: Payload::from(&b"{}"[..]),
            holds_local_locks: false,
            ..self.registration(xid, action, &[])
        }
    }

    /// Builds a registration that locks one row of database "a" in this mode.
    pub(super) fn in_mode(&mut self, xid: Xid, key: &str, mode: &LockMode) -> RegisterBranch {
        let mut registration = self.registration(xid, "a", &[key]);
        registration.locks[0].mode = mode.clone();
        registration
    }

    /// Builds a lock check by a local transaction that is outside any global one and holds local
    /// locks.
    pub(super) fn check_outside(&mut self, keys: &[&str]) -> CheckLocks {
        let request = self.request();
        CheckLocks {
            xid: Xid::outside(request),
            request,
            resource: "a".into(),
            locks: keys.iter().map(|k| LockKey::from(k.as_bytes())).collect(),
            shared: false,
            wait_limit_ms: 1_000,
            holds_local_locks: true,
        }
    }

    /// Registers a branch, asserts that the request has to wait, and returns the request.
    pub(super) fn queue(&mut self, xid: Xid, resource: &str, keys: &[&str]) -> RegisterBranch {
        let registration = self.registration(xid, resource, keys);
        let reply = self.apply(Command::RegisterBranch(registration.clone()));
        assert_eq!(reply, Reply::Waiting(waiter(&registration)));
        registration
    }

    pub(super) fn try_register(&mut self, xid: Xid, resource: &str, keys: &[&str]) -> Reply {
        let registration = self.registration(xid, resource, keys);
        self.apply(Command::RegisterBranch(registration))
    }

    pub(super) fn register(&mut self, xid: Xid, resource: &str, keys: &[&str]) -> BranchId {
        match self.try_register(xid, resource, keys) {
            Reply::Registered { branch, .. } => branch,
            other => panic!("expected to be registered, got {other:?}"),
        }
    }

    pub(super) fn done(&mut self, xid: Xid, branch: BranchId) -> Reply {
        self.apply(Command::BranchDone(BranchDone { xid, branch }))
    }

    /// Registers a branch and commits it locally.
    pub(super) fn branch(&mut self, xid: Xid, resource: &str, keys: &[&str]) -> BranchId {
        let branch = self.register(xid, resource, keys);
        assert_eq!(self.done(xid, branch), Reply::Ok);
        branch
    }

    pub(super) fn commit(&mut self, xid: Xid) -> Reply {
        self.apply(Command::Commit(Commit { xid }))
    }

    pub(super) fn roll_back(&mut self, xid: Xid) -> Reply {
        self.apply(Command::RollBack(RollBack {
            xid,
            detail: "sold out".into(),
        }))
    }

    /// Reports the outcome of the newest order for a branch.
    pub(super) fn finish(&mut self, xid: Xid, branch: BranchId, outcome: Outcome) -> Reply {
        let attempt = self.branch_of(xid, branch).attempt();
        self.apply(Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt,
            epoch: self.state.epoch(),
            outcome,
        }))
    }

    pub(super) fn branch_of(&self, xid: Xid, branch: BranchId) -> &Branch {
        let transaction = self.state.transaction(xid).expect("it is known");
        &transaction.branches()[branch.0 as usize - 1]
    }

    pub(super) fn status(&self, xid: Xid) -> Status {
        self.state.transaction(xid).expect("it is known").status()
    }

    /// Returns the last command's orders as (XID, branch, action, attempt).
    pub(super) fn orders(&self) -> Vec<(Xid, u32, Action, u32)> {
        orders(&self.effects)
    }

    /// Returns the deferred replies that the last command sent to waiting callers.
    pub(super) fn answers(&self) -> Vec<(Waiter, Reply)> {
        self.effects
            .iter()
            .filter_map(|effect| match effect {
                Effect::Answer { waiter, reply } => Some((*waiter, reply.clone())),
                _ => None,
            })
            .collect()
    }
}

pub(super) fn orders(effects: &Effects) -> Vec<(Xid, u32, Action, u32)> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Order(o) => Some((o.xid, o.branch.0, o.action, o.attempt.0)),
            _ => None,
        })
        .collect()
}

pub(super) fn waiter(registration: &RegisterBranch) -> Waiter {
    Waiter::Request(registration.xid, registration.request)
}

pub(super) fn registered(reply: &Reply) -> bool {
    matches!(reply, Reply::Registered { .. })
}

pub(super) fn problem(reason: &str) -> Problem {
    Problem {
        reason: reason.to_string(),
        difference: String::new(),
        repair_statement: String::new(),
    }
}

/// Asserts the invariants that must hold after every entry.
pub(super) fn check_invariants(state: &State) {
    let mut read_back = State::from_snapshot(&state.to_snapshot())
        .expect("a snapshot that was just written decodes");
    let mut original = state.clone();
    original.locks = original.locks.without_empty_resources();
    read_back.locks = read_back.locks.without_empty_resources();
    assert_eq!(original, read_back, "a snapshot keeps everything");

    let mut expected = Vec::new();
    let mut payloads: u64 = state.parked.values().map(|p| p.payload_bytes()).sum();
    for transaction in state.transactions_after(None) {
        payloads += transaction.saga().map_or(0, |saga| saga.payload_bytes());
        payloads += transaction
            .keyed()
            .map_or(0, |keyed| keyed.options.len() as u64);
        payloads += transaction
            .once
            .as_ref()
            .map_or(0, |once| once.result.len() as u64);
        payloads += transaction
            .held()
            .iter()
            .map(|held| held.holder.len() as u64)
            .sum::<u64>();
        let has_work = state.work_under(transaction.xid()).next().is_some();
        let decided_commit = transaction.decision() == Some(Decision::Commit) && !has_work;
        for branch in transaction.branches() {
            if decided_commit || branch.status().is_over() {
                assert_eq!(
                    branch.row_locks(),
                    0,
                    "locks end with the decision or the branch"
                );
            }
            payloads += branch.payload().len() as u64;
            assert!(
                branch.payload().is_empty() || !branch.status().is_over(),
                "a payload ends with its branch"
            );
            expected.extend(branch.locks.iter().map(|lock| {
                let RowLock { key, mode } = lock.clone();
                (branch.resource().clone(), key, transaction.xid(), mode)
            }));
        }
        assert_eq!(
            transaction.reason().is_some(),
            transaction.decision() == Some(Decision::RollBack)
        );
        let over = transaction.branches().iter().all(|b| b.status().is_over());
        assert_eq!(
            transaction.status().has_ended(),
            transaction.decision().is_some() && over && !has_work
        );
        let stuck = transaction
            .branches()
            .iter()
            .any(|b| b.status() == BranchStatus::Stuck);
        assert_eq!(matches!(transaction.status(), Status::Stuck(_)), stuck);
        check_pre_commit(transaction);
        check_kept_open(transaction);
    }
    assert_eq!(state.counts().payload_bytes, payloads);
    let mut held = state.locks.holds();
    held.sort();
    expected.sort();
    assert_eq!(held, expected, "the lock table and the branches agree");
    check_holds_compatible(&held);
    check_no_deadlock(state);
    for (id, ticket) in state.locks.tickets() {
        assert!(
            !state.locks.is_free(&ticket.lock_request, Some(id)),
            "a grantable request is not left waiting"
        );
        let xid = ticket.lock_request.xid();
        if xid.is_outside() {
            continue;
        }
        let transaction = state.transaction(xid).expect("waiters are known");
        assert_eq!(
            transaction.status(),
            Status::Active,
            "only active transactions have waiting requests"
        );
    }
}

/// Asserts that 3PC branches are in their pre-commit phase exactly while their transaction is
/// pre-committed.
fn check_pre_commit(transaction: &Transaction) {
    let early = transaction.status() == Status::PreCommitted;
    assert_eq!(transaction.pre_commit_until.is_some(), early);
    let mut awaits_ack = false;
    for branch in transaction.branches() {
        let notified = branch.status() == BranchStatus::PreCommitted
            || (branch.status() == BranchStatus::Finishing && branch.action == Action::PreCommit);
        assert!(!notified || branch.mode() == Mode::ThreePhase);
        assert!(
            !notified || early,
            "no branch is in pre-commit outside that phase"
        );
        let open = branch.mode() == Mode::ThreePhase && !branch.status().is_over();
        assert!(
            !early || !open || notified,
            "a 3PC branch is pre-committed before it is ordered to commit"
        );
        awaits_ack |= notified && branch.status() == BranchStatus::Finishing;
    }
    assert_eq!(
        early, awaits_ack,
        "pre-commit lasts while an acknowledgment is outstanding"
    );
}

/// Asserts that branches are open only before the decision: at most one that is not held, and one
/// held one per resource. A delegated transaction has one branch that decides, and others only if
/// that one commits last and they are done.
fn check_kept_open(transaction: &Transaction) {
    let branches = transaction.branches().iter();
    let open: Vec<_> = branches
        .filter(|b| b.status() == BranchStatus::KeptOpen)
        .collect();
    assert!(open.iter().all(|b| b.mode() == Mode::Xa));
    assert!(open.is_empty() || transaction.status() == Status::Active);
    assert!(open.iter().filter(|b| !transaction.is_held(b.id)).count() <= 1);
    let held: Vec<_> = transaction.unfinished_held().collect();
    let resources: std::collections::BTreeSet<_> = held.iter().map(|(_, b)| &b.resource).collect();
    assert_eq!(resources.len(), held.len());
    assert!(held.iter().filter(|(held, _)| held.commits_last).count() <= 1);
    for (held, branch) in &held {
        assert!(!branch.is_preparing() || transaction.commit_asked() && !held.commits_last);
    }
    if transaction.status() == Status::Delegated {
        let (done, live): (Vec<_>, Vec<_>) = transaction
            .unfinished()
            .partition(|b| b.status() == BranchStatus::Done);
        let [one] = live[..] else {
            panic!("one branch decides, not {}", live.len());
        };
        assert_eq!(
            (one.status(), one.action()),
            (BranchStatus::Finishing, Action::CommitOnePhase)
        );
        let is_last = held
            .iter()
            .any(|(held, _)| held.branch == one.id && held.commits_last);
        assert!(done.is_empty() || is_last);
    }
}

fn check_holds_compatible(held: &[(Resource, LockKey, Xid, LockMode)]) {
    for (i, one) in held.iter().enumerate() {
        let same_row = held[i + 1..]
            .iter()
            .take_while(|other| (&one.0, &one.1) == (&other.0, &other.1));
        for other in same_row.filter(|other| one.2 != other.2) {
            let modes = (&one.3, &other.3);
            let compatible = matches!(
                modes,
                (LockMode::Shared, LockMode::Shared) | (LockMode::Escrow(_), LockMode::Escrow(_))
            );
            assert!(compatible, "{one:?} and {other:?} hold one row");
        }
    }
}

/// Asserts that there is no deadlock, independently of the cycle search. It repeatedly ends a
/// transaction that is not waiting and grants its locks; in the end, no request may be left
/// waiting.
fn check_no_deadlock(state: &State) {
    let mut locks = state.locks.clone();
    let mut holds: BTreeMap<Xid, Vec<(BranchId, Resource, Vec<RowLock>)>> = BTreeMap::new();
    for transaction in state.transactions_after(None) {
        let branches = transaction.branches().iter();
        let held = branches.map(|b| (b.id(), b.resource().clone(), b.locks.clone()));
        holds.insert(transaction.xid(), held.collect());
    }
    while let Some(xid) = holds.keys().copied().find(|xid| {
        let nested = state.nested.get(xid).into_iter().flatten();
        let nested_open = nested.into_iter().any(|nested| holds.contains_key(nested));
        !nested_open && locks.tickets_of(*xid).next().is_none()
    }) {
        for (branch, resource, rows) in holds.remove(&xid).unwrap_or_default() {
            locks.release(xid, branch, &resource, &rows);
        }
        let free = |locks: &RowLocks| {
            let mut tickets = locks.tickets();
            let free = tickets.find(|(id, ticket)| locks.is_free(&ticket.lock_request, Some(*id)));
            free.map(|(id, _)| id)
        };
        while let Some(granted) = free(&locks) {
            let left = locks.dequeue(granted).expect("it waits");
            let LockRequest::Register(register, _) = left.ticket.lock_request else {
                continue;
            };
            let of = holds.get_mut(&register.xid).expect("waiters are known");
            let branch = BranchId(1_000 + of.len() as u32);
            locks.hold(register.xid, branch, &register.resource, &register.locks);
            of.push((branch, register.resource, register.locks));
        }
    }
    let waiting: Vec<_> = locks.tickets().collect();
    assert!(waiting.is_empty(), "these wait for each other: {waiting:?}");
}

/// Builds an escrow lock that added `delta` to a column, which now holds `value` and has bounds 0
/// to 10.
pub(super) fn escrow(delta: i64, value: i64) -> LockMode {
    LockMode::Escrow(Arc::new(alloc::vec![ColumnDelta {
        column: "count".into(),
        delta,
        value,
        lower: 0,
        upper: 10,
    }]))
}
