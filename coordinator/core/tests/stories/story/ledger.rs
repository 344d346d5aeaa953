//! Checks the invariants after every entry, against an independent model of lock holders, queues
//! and decisions built only from commands and replies.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::*;

use super::{ScenarioResult, name_of};

/// An independent model of decisions, lock holders and waiting requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    decisions: BTreeMap<Xid, Decision>,
    holds: Vec<Hold>,
    /// The requests that are waiting for rows, in order of arrival.
    queue: Vec<LockRequest>,
    /// The requests that are waiting for their transaction to begin.
    parked: Vec<LockRequest>,
    answered: BTreeSet<(Xid, RequestId)>,
    /// The `StartSaga` requests that are waiting for their saga to end.
    plans: BTreeSet<(Xid, RequestId)>,
    /// The `HoldBranch` requests that are waiting for their transaction to begin.
    parked_holds: BTreeSet<(Xid, RequestId)>,
}

#[derive(Clone, Debug)]
struct Hold {
    xid: Xid,
    branch: BranchId,
    rows: Rows,
}

#[derive(Clone, Debug)]
struct LockRequest {
    xid: Xid,
    request: RequestId,
    rows: Rows,
    /// The requester's local transaction holds database locks.
    local: bool,
}

#[derive(Clone, Debug)]
struct Rows {
    resource: Resource,
    locks: Vec<RowLock>,
}

impl Rows {
    fn mode(&self, resource: &Resource, key: &LockKey) -> Option<&LockMode> {
        let mut locks = self.locks.iter();
        let lock = locks.find(|lock| self.resource == *resource && lock.key == *key)?;
        Some(&lock.mode)
    }

    fn each(&self) -> impl Iterator<Item = (&Resource, &RowLock)> {
        self.locks.iter().map(|lock| (&self.resource, lock))
    }
}

impl LockRequest {
    /// Returns whether a later request for this lock must wait behind this request.
    fn is_before(&self, resource: &Resource, lock: &RowLock) -> bool {
        let mode = self.rows.mode(resource, &lock.key);
        mode.is_some_and(|mode| (mode, &lock.mode) != (&LockMode::Shared, &LockMode::Shared))
    }
}

impl Ledger {
    /// Updates the model with one command's reply and effects, and fails if an invariant is
    /// violated.
    pub(super) fn check_entry(
        &mut self,
        state: &State,
        command: &Command,
        reply: &Reply,
        effects: &[Effect],
    ) -> ScenarioResult<()> {
        self.forget_released(state)?;
        self.enter(state, command, reply)?;
        for effect in effects {
            self.enter_effect(state, effect)?;
        }
        // Remove from the model the locks that this log entry both granted and released.
        self.forget_released(state)?;
        for lock_request in &self.queue {
            self.must_be_blocked(lock_request)?;
        }
        for transaction in state.transactions_after(None) {
            self.check_transaction(transaction)?;
        }
        self.check_counts(state)
    }

    /// Removes released locks from the model. A lock may be released only by the commit decision or
    /// the end of its branch.
    fn forget_released(&mut self, state: &State) -> ScenarioResult<()> {
        let (held, released): (_, Vec<_>) = self.holds.drain(..).partition(|hold: &Hold| {
            let branch = branch_of(state, hold.xid, hold.branch);
            branch.is_some_and(|branch| branch.row_locks() > 0)
        });
        self.holds = held;
        for Hold { xid, branch, .. } in released {
            let decision = state.transaction(xid).and_then(Transaction::decision);
            let over = branch_of(state, xid, branch).is_none_or(|b| b.status().is_over());
            if decision != Some(Decision::Commit) && !over {
                let branch = branch.0;
                return Err(format!(
                    "branch {branch} of {xid} loses its rows before it is over"
                ));
            }
        }
        Ok(())
    }

    fn enter(&mut self, state: &State, command: &Command, reply: &Reply) -> ScenarioResult<()> {
        let (xid, request, resource, locks, local) = match command {
            Command::RegisterBranch(c) => {
                let locks = c.locks.clone();
                (c.xid, c.request, &c.resource, locks, c.holds_local_locks)
            }
            Command::CheckLocks(c) => {
                let locks = c.locks.iter().cloned().map(RowLock::from);
                let locks = locks.map(|RowLock { key, mode }| RowLock {
                    key,
                    mode: if c.shared { LockMode::Shared } else { mode },
                });
                let locks = locks.collect();
                (c.xid, c.request, &c.resource, locks, c.holds_local_locks)
            }
            Command::StartSaga(c) => {
                if matches!(reply, Reply::Waiting(_)) {
                    self.plans.insert((c.xid, c.request));
                }
                return Ok(());
            }
            Command::HoldBranch(c) if matches!(reply, Reply::Waiting(_)) => {
                self.parked_holds.insert((c.xid, c.request));
                return Ok(());
            }
            Command::Begin(c) if *reply == Reply::Ok => {
                let (begun, parked) = self
                    .parked
                    .drain(..)
                    .partition(|lock_request| lock_request.xid == c.xid);
                self.parked = parked;
                self.queue.extend::<Vec<LockRequest>>(begun);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let rows = Rows {
            resource: resource.clone(),
            locks,
        };
        let lock_request = LockRequest {
            xid,
            request,
            rows,
            local,
        };
        let known = |w: &LockRequest| w.xid == xid && w.request == request;
        match reply {
            Reply::Waiting(_) if self.queue.iter().chain(&self.parked).any(known) => {}
            Reply::Waiting(_) if state.whereabouts(xid) == Whereabouts::NotBegun => {
                self.parked.push(lock_request);
            }
            Reply::Waiting(_) => self.queue.push(lock_request),
            answer => {
                if self.answered.insert((xid, request)) {
                    self.grant(lock_request, answer, self.queue.len())?;
                }
            }
        }
        Ok(())
    }

    fn enter_effect(&mut self, state: &State, effect: &Effect) -> ScenarioResult<()> {
        match effect {
            Effect::Answer {
                waiter: Waiter::Request(xid, request),
                reply,
            } => self.answer(*xid, *request, reply),
            Effect::Decided { xid, decision } => match self.decisions.insert(*xid, *decision) {
                None => Ok(()),
                Some(_) => Err(format!("{xid} is decided twice")),
            },
            Effect::Order(order) => self.check_order(state, order),
            Effect::Answer { .. }
            | Effect::StepOver { .. }
            | Effect::DropOrder { .. }
            | Effect::Ended { .. }
            | Effect::Stuck { .. } => Ok(()),
        }
    }

    fn answer(&mut self, xid: Xid, request: RequestId, reply: &Reply) -> ScenarioResult<()> {
        let name = name_of(request.sequence);
        let known = |w: &LockRequest| w.xid == xid && w.request == request;
        if self.parked_holds.remove(&(xid, request)) {
            return Ok(());
        }
        if self.plans.remove(&(xid, request)) {
            return match reply {
                Reply::SagaDone(..) | Reply::Decided(Decision::RollBack, _) | Reply::Refused(_) => {
                    Ok(())
                }
                other => Err(format!("{other:?} is not an answer to the plan {name}")),
            };
        }
        if !matches!(
            reply,
            Reply::Registered { .. } | Reply::LocksFree | Reply::Refused(_)
        ) {
            return Err(format!("{reply:?} is not an answer to the request {name}"));
        }
        self.answered.insert((xid, request));
        if let Some(place) = self.queue.iter().position(known) {
            let lock_request = self.queue.remove(place);
            return self.grant(lock_request, reply, place);
        }
        let parked = self.parked.len();
        self.parked.retain(|lock_request| !known(lock_request));
        if self.parked.len() == parked {
            return Err(format!("{name} is answered although nobody waits for it"));
        }
        Ok(())
    }

    /// Checks and records the grant of a request that had `place` other requests ahead of it in the
    /// queue.
    fn grant(
        &mut self,
        lock_request: LockRequest,
        reply: &Reply,
        place: usize,
    ) -> ScenarioResult<()> {
        if !matches!(reply, Reply::Registered { .. } | Reply::LocksFree) {
            return Ok(());
        }
        let (xid, name) = (lock_request.xid, name_of(lock_request.request.sequence));
        for (resource, lock) in lock_request.rows.each() {
            if let Some(holder) = self.conflicting_holders(xid, resource, lock).next() {
                return Err(format!("{name} gets a row that {holder} holds"));
            }
            if self.holds(xid, resource, &lock.key) {
                continue;
            }
            let mut earlier = self.queue[..place].iter();
            if let Some(first) = earlier.find(|w| w.xid != xid && w.is_before(resource, lock)) {
                let first = name_of(first.request.sequence);
                return Err(format!(
                    "{name} is served before {first}, which came earlier"
                ));
            }
        }
        if let Reply::Registered { branch, .. } = reply
            && !lock_request.rows.locks.is_empty()
        {
            self.holds.push(Hold {
                xid,
                branch: *branch,
                rows: lock_request.rows,
            });
        }
        Ok(())
    }

    /// Returns the holders of a row with their modes, once per branch.
    fn holds_of(&self, resource: &Resource, key: &LockKey) -> Vec<(Xid, &LockMode)> {
        let holds = self.holds.iter();
        let holds = holds.filter_map(|hold| Some((hold.xid, hold.rows.mode(resource, key)?)));
        holds.collect()
    }

    fn holds(&self, xid: Xid, resource: &Resource, key: &LockKey) -> bool {
        let holds = self.holds_of(resource, key);
        holds.iter().any(|(holder, _)| *holder == xid)
    }

    /// Returns the holders that conflict with a request of `xid` for this lock.
    fn conflicting_holders(
        &self,
        xid: Xid,
        resource: &Resource,
        lock: &RowLock,
    ) -> impl Iterator<Item = Xid> {
        let holds = self.holds_of(resource, &lock.key);
        let at_risk = may_exceed_bounds(xid, &lock.mode, &holds);
        let others = holds.into_iter().filter(move |(holder, _)| *holder != xid);
        let conflicting = others.filter(move |(_, theirs)| match (&lock.mode, theirs) {
            (LockMode::Shared, LockMode::Shared) => false,
            (LockMode::Escrow(_), LockMode::Escrow(_)) => at_risk,
            _ => true,
        });
        let holders: Vec<Xid> = conflicting.map(|(holder, _)| holder).collect();
        holders.into_iter()
    }

    fn must_be_blocked(&self, lock_request: &LockRequest) -> ScenarioResult<()> {
        let writers = lock_request.rows.each().flat_map(|(resource, lock)| {
            let holds = self.holds_of(resource, &lock.key).into_iter();
            holds.filter(|(_, mode)| **mode != LockMode::Shared)
        });
        let mut writers = writers.map(|(writer, _)| writer);
        let undoes =
            |writer: &Xid| self.decisions.contains_key(writer) && *writer != lock_request.xid;
        if let Some(holder) = writers.find(undoes).filter(|_| lock_request.local) {
            let name = name_of(lock_request.request.sequence);
            return Err(format!(
                "{name} waits with the local locks that {holder} needs"
            ));
        }
        let blocked = lock_request.rows.each().any(|(resource, lock)| {
            if self
                .conflicting_holders(lock_request.xid, resource, lock)
                .next()
                .is_some()
            {
                return true;
            }
            let mut earlier = self
                .queue
                .iter()
                .take_while(|w| w.request != lock_request.request);
            !self.holds(lock_request.xid, resource, &lock.key)
                && earlier.any(|w| w.is_before(resource, lock))
        });
        if blocked {
            Ok(())
        } else {
            Err(format!(
                "{} waits for nothing",
                name_of(lock_request.request.sequence)
            ))
        }
    }

    fn check_transaction(&self, transaction: &Transaction) -> ScenarioResult<()> {
        let (xid, decision) = (transaction.xid(), transaction.decision());
        if decision != self.decisions.get(&xid).copied() {
            return Err(format!(
                "{xid} is {decision:?} but was decided otherwise or unheard"
            ));
        }
        if transaction.reason().is_some() != (decision == Some(Decision::RollBack)) {
            return Err(format!(
                "{xid} has a reason without a rollback, or the reverse"
            ));
        }
        let branches = transaction.branches();
        let over = branches.iter().all(|b| b.status().is_over());
        if transaction.status().has_ended() != (over && decision.is_some()) {
            return Err(format!("{xid} ended too early or not at all"));
        }
        for branch in branches {
            let (id, status) = (branch.id().0, branch.status());
            let counts = status != BranchStatus::Withdrawn;
            if decision == Some(Decision::Commit) && counts && !branch.was_done() {
                return Err(format!("{xid} commits although branch {id} was not done"));
            }
            let frees = decision == Some(Decision::Commit) || status.is_over();
            if frees && branch.row_locks() > 0 {
                return Err(format!("branch {id} of {xid} keeps its rows for too long"));
            }
        }
        Ok(())
    }

    /// Checks that an order matches the decision, and that rollbacks run newest first: AT branches
    /// within each resource, and saga steps across all resources.
    pub(super) fn check_order(&self, state: &State, order: &Order) -> ScenarioResult<()> {
        let (xid, branch) = (order.xid, order.branch.0);
        if order.epoch != state.epoch() {
            return Err(format!(
                "{xid} {branch} is ordered in a former leader's epoch"
            ));
        }
        let asks = match order.action {
            Action::Run => return self.check_step_order(state, order),
            Action::Prepare | Action::CommitOnePhase => {
                return self.check_kept_open_order(state, order);
            }
            Action::Commit | Action::PreCommit => Decision::Commit,
            Action::RollBack | Action::RollBackForced | Action::Accept => Decision::RollBack,
        };
        if self.decisions.get(&xid) != Some(&asks) {
            return Err(format!(
                "{xid} {branch} is ordered to {asks:?} against the decision"
            ));
        }
        let transaction = state.transaction(xid);
        self.check_pre_commit_order(transaction, order)?;
        let mut later = transaction
            .into_iter()
            .flat_map(|t| &t.branches()[branch as usize..]);
        let waits = |b: &Branch| {
            let in_line = match order.mode {
                Mode::At => b.resource() == &order.resource,
                Mode::Saga => true,
                Mode::Xa | Mode::Tcc | Mode::ThreePhase | Mode::Message | Mode::Lock => false,
            };
            in_line && b.mode() == order.mode && !b.status().is_over()
        };
        if asks == Decision::RollBack && later.any(waits) {
            return Err(format!("{xid} {branch} is undone before later ones"));
        }
        Ok(())
    }

    /// Checks that the pre-commit phase ends before any 3PC branch is ordered to commit.
    fn check_pre_commit_order(
        &self,
        transaction: Option<&Transaction>,
        order: &Order,
    ) -> ScenarioResult<()> {
        let pre_committed = transaction.is_some_and(|t| t.status() == Status::PreCommitted);
        let (xid, branch) = (order.xid, order.branch.0);
        match order.action {
            Action::PreCommit if order.mode != Mode::ThreePhase || !pre_committed => Err(format!(
                "{xid} {branch} is told to pre-commit, which is not its turn"
            )),
            Action::Commit if order.mode == Mode::ThreePhase && pre_committed => Err(format!(
                "{xid} {branch} is ordered to commit before the others have heard of it"
            )),
            _ => Ok(()),
        }
    }

    /// Checks an order for a kept-open branch. It must precede the decision, and may be a one-phase
    /// commit only if no other branch is unfinished, or if it commits last and all others are done.
    fn check_kept_open_order(&self, state: &State, order: &Order) -> ScenarioResult<()> {
        let (xid, branch) = (order.xid, order.branch.0);
        let transaction = state.transaction(xid);
        let status = transaction.map(Transaction::status);
        let others = transaction.into_iter().flat_map(Transaction::branches);
        let mut held = transaction.into_iter().flat_map(Transaction::held);
        let is_last = held.any(|held| held.branch() == order.branch && held.commits_last());
        let alone = others
            .filter(|b| b.id() != order.branch)
            .all(|b| b.status().is_over() || is_last && b.status() == BranchStatus::Done);
        let wanted = match order.action {
            Action::CommitOnePhase if alone => Status::Delegated,
            Action::CommitOnePhase => return Err(format!("{xid} {branch} decides for others")),
            _ if is_last => return Err(format!("{xid} {branch} commits last, but must prepare")),
            _ => Status::Active,
        };
        if order.mode == Mode::Xa && status == Some(wanted) {
            Ok(())
        } else {
            Err(format!("{xid} {branch} is ordered to {:?}", order.action))
        }
    }

    /// Checks that a saga step is run only before the decision, after its dependencies, and while
    /// it is not done.
    fn check_step_order(&self, state: &State, order: &Order) -> ScenarioResult<()> {
        let (xid, branch) = (order.xid, order.branch.0);
        if self.decisions.contains_key(&xid) {
            return Err(format!("the step {xid} {branch} is run after the decision"));
        }
        if branch_of(state, xid, order.branch).is_none_or(Branch::was_done) {
            return Err(format!(
                "the step {xid} {branch} is run although it is done"
            ));
        }
        let saga = state.transaction(xid).and_then(Transaction::saga);
        let step = saga.and_then(|saga| saga.step_of(order.branch));
        let saga = saga.zip(step).ok_or("a step of no saga is run")?;
        let done = |at: &u16| saga.0.steps()[usize::from(*at)].result().is_some();
        if saga.1.after().iter().all(done) {
            Ok(())
        } else {
            Err(format!("the step {xid} {branch} is run too early"))
        }
    }

    fn check_counts(&self, state: &State) -> ScenarioResult<()> {
        let counts = state.counts();
        let held: BTreeSet<_> = self
            .holds
            .iter()
            .flat_map(|hold| hold.rows.each())
            .map(|(resource, lock)| (resource, &lock.key))
            .collect();
        if (counts.row_locks, counts.waiting) == (held.len() as u64, self.queue.len() as u64) {
            return Ok(());
        }
        Err(format!(
            "{} rows are held and {} requests wait, but the state counts {} and {}",
            held.len(),
            self.queue.len(),
            counts.row_locks,
            counts.waiting
        ))
    }
}

fn branch_of(state: &State, xid: Xid, branch: BranchId) -> Option<&Branch> {
    let transaction = state.transaction(xid)?;
    transaction.branches().get(branch.0 as usize - 1)
}

/// Returns whether an escrow column could exceed its bounds if each transaction undid any number of
/// its latest changes, including the change that `xid` is requesting.
fn may_exceed_bounds(xid: Xid, wanted: &LockMode, holds: &[(Xid, &LockMode)]) -> bool {
    let LockMode::Escrow(mine) = wanted else {
        return false;
    };
    let mine = &mine[0];
    let mut sums: BTreeMap<Xid, Vec<i64>> = BTreeMap::from([(xid, vec![0, mine.delta])]);
    for (holder, mode) in holds.iter().rev() {
        if let LockMode::Escrow(deltas) = mode {
            let sums = sums.entry(*holder).or_insert_with(|| vec![0]);
            sums.push(sums[sums.len() - 1] + deltas[0].delta);
        }
    }
    let down: i64 = sums.values().filter_map(|sums| sums.iter().max()).sum();
    let up: i64 = sums.values().filter_map(|sums| sums.iter().min()).sum();
    sums.len() > 1 && (mine.value - down < mine.lower || mine.value - up > mine.upper)
}
