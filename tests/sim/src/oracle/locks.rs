//! A reference model of row lock holders and queues, independent of the state machine's own tables.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{
    BranchId, ColumnDelta, Command, Decision, LockKey, LockMode, Reply, RequestId, Resource,
    RowLock, State, Xid,
};

use super::{Step, request_answers};

type Key = (Resource, LockKey);

/// A request for row locks.
#[derive(Clone, Debug)]
pub(crate) struct LockRequest {
    pub(crate) xid: Xid,
    pub(crate) request: RequestId,
    pub(crate) resource: Resource,
    pub(crate) locks: Vec<RowLock>,
    /// Whether the request acquires the locks, rather than only checking that they are free.
    pub(crate) takes: bool,
    /// Whether the request holds local locks while it waits.
    pub(crate) local: bool,
}

/// A granted lock request, with any transactions that should have prevented the grant.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) wanted: LockRequest,
    /// Transactions that held one of the rows in a conflicting mode.
    pub(crate) held_by: BTreeSet<Xid>,
    /// Transactions that were ahead of the request in a queue.
    pub(crate) overtook: BTreeSet<Xid>,
}

/// The holders and the queues of all row locks.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    held: BTreeMap<(Xid, BranchId), (Resource, Vec<RowLock>)>,
    holders: BTreeMap<Key, BTreeMap<(Xid, BranchId), LockMode>>,
    /// The waiting requests, oldest first.
    waiting: Vec<LockRequest>,
    /// Lock requests that arrived before their transaction's begin, and are waiting for it.
    parked: Vec<LockRequest>,
    /// The parent of each undecided nested transaction.
    nested: BTreeMap<Xid, Xid>,
    /// Requests that were granted, so that a duplicate response is not counted again.
    granted: BTreeSet<(Xid, RequestId)>,
    /// The requests that the last command granted.
    pub(crate) grants: Vec<Grant>,
    /// Whether the last command changed the wait-for graph.
    pub(crate) changed: bool,
}

impl Locks {
    /// Updates the model with a command that `state` has just applied.
    pub(crate) fn follow(&mut self, state: &State, step: &Step<'_>) {
        self.grants.clear();
        let held = self.held.len();
        self.release(state);
        self.changed = held != self.held.len();
        let begin = match step.command {
            Command::Begin(begin) => Some(begin),
            Command::BeginUnderLock(under) => Some(&under.begin),
            _ => None,
        };
        if let Some(begin) = begin
            && let Some(parent) = begin.parent
            && step.before.is_none()
            && step.reply == &Reply::Ok
        {
            self.nested.insert(begin.xid, parent);
            self.changed = true;
        }
        let answered: Vec<_> = request_answers(step)
            .map(|(xid, request, reply)| (xid, request, reply.clone()))
            .collect();
        self.unpark(state);
        let mut own = lock_request_of(step);
        for (xid, request, reply) in answered {
            let asks = own.take_if(|wanted| wanted.request == request && wanted.xid == xid);
            self.answered(state, (xid, request), &reply, asks);
        }
    }

    /// Releases row locks at the commit decision, or otherwise when their branch ends. A named lock
    /// stays held past its commit while transactions begun under it are still running.
    fn release(&mut self, state: &State) {
        let over = |xid: Xid, branch: BranchId| {
            let Some(transaction) = state.transaction(xid) else {
                return true;
            };
            let record = transaction.branches().get(branch.0 as usize - 1);
            transaction.decision() == Some(Decision::Commit) && transaction.token().is_none()
                || record.is_none_or(|branch| branch.status().is_over())
        };
        let gone: Vec<(Xid, BranchId)> = self
            .held
            .keys()
            .filter(|(xid, branch)| over(*xid, *branch))
            .copied()
            .collect();
        for holder in gone {
            let Some((resource, locks)) = self.held.remove(&holder) else {
                continue;
            };
            for lock in locks {
                if let Some(holders) = self.holders.get_mut(&(resource.clone(), lock.key)) {
                    holders.remove(&holder);
                }
            }
        }
        self.nested.retain(|xid, _| {
            state
                .transaction(*xid)
                .is_some_and(|t| t.decision().is_none())
        });
    }

    /// Moves lock requests that arrived before their transaction's begin to the end of the queue,
    /// once it has begun. A request that is answered immediately then leaves the queue again.
    fn unpark(&mut self, state: &State) {
        let begun = |wanted: &LockRequest| state.transaction(wanted.xid).is_some();
        if self.parked.iter().any(begun) {
            let (begun, parked) = std::mem::take(&mut self.parked)
                .into_iter()
                .partition(begun);
            self.parked = parked;
            self.waiting.extend::<Vec<LockRequest>>(begun);
        }
    }

    fn answered(
        &mut self,
        state: &State,
        (xid, request): (Xid, RequestId),
        reply: &Reply,
        asks: Option<LockRequest>,
    ) {
        let position = self
            .waiting
            .iter()
            .position(|w| (w.xid, w.request) == (xid, request));
        if let Reply::Waiting(_) = reply {
            let known = position.is_some() || self.parked.iter().any(|w| w.request == request);
            if let (Some(wanted), false) = (asks, known) {
                if state.transaction(xid).is_some() {
                    self.waiting.push(wanted);
                    self.changed = true;
                } else {
                    self.parked.push(wanted);
                }
            }
            return;
        }
        self.parked.retain(|wanted| wanted.request != request);
        let before = position.unwrap_or(self.waiting.len());
        let wanted = position
            .map(|position| self.waiting.remove(position))
            .or(asks);
        let Some(wanted) = wanted else {
            return;
        };
        let granted = match reply {
            Reply::Registered { branch, .. } => Some(Some(*branch)),
            Reply::LocksFree => Some(None),
            // The branch that holds a named lock is its transaction's first. There is none if the
            // lock's current holder has only acquired it again.
            Reply::LockHeld { .. } => state
                .transaction(xid)
                .and_then(|lock| lock.branches().first())
                .map(|name| Some(name.id())),
            _ => None,
        };
        if let Some(branch) = granted
            && self.granted.insert((xid, request))
        {
            if matches!(reply, Reply::LockHeld { .. }) {
                // One command may grant a named lock, revoke it along with its enclosing lock, and
                // grant the name again, so drop revoked locks before recording this grant.
                self.release(state);
            }
            self.take(&wanted, branch);
            let grant = self.check_grant(wanted, before);
            self.grants.push(grant);
        }
        self.changed = true;
    }

    /// Records that a branch holds the requested locks.
    fn take(&mut self, wanted: &LockRequest, branch: Option<BranchId>) {
        let Some(branch) = branch else {
            return;
        };
        let holder = (wanted.xid, branch);
        self.held
            .insert(holder, (wanted.resource.clone(), wanted.locks.clone()));
        for lock in &wanted.locks {
            let holders = self
                .holders
                .entry((wanted.resource.clone(), lock.key.clone()))
                .or_default();
            holders.insert(holder, lock.mode.clone());
        }
    }

    fn check_grant(&self, wanted: LockRequest, before: usize) -> Grant {
        let mut overtook = BTreeSet::new();
        for earlier in self.waiting[..before]
            .iter()
            .filter(|w| w.xid != wanted.xid)
        {
            let mut common = wanted
                .locks
                .iter()
                .filter(|lock| earlier.is_before(&wanted.resource, lock));
            // A transaction that holds a row may lock it again ahead of the queue.
            if common.any(|lock| !self.held_before(&wanted, &lock.key)) {
                overtook.insert(earlier.xid);
            }
        }
        let excluding = wanted.locks.iter().flat_map(|lock| {
            let holds = self.holds_of(&wanted.resource, &lock.key);
            holds.filter(|(_, theirs)| !are_compatible(&lock.mode, theirs))
        });
        let held_by = excluding
            .map(|((xid, _), _)| *xid)
            .filter(|holder| *holder != wanted.xid)
            .collect();
        Grant {
            wanted,
            held_by,
            overtook,
        }
    }

    /// Whether another branch of the same transaction holds the row.
    fn held_before(&self, wanted: &LockRequest, key: &LockKey) -> bool {
        let holds = self.holds_of(&wanted.resource, key);
        let own = holds.filter(|((xid, _), _)| *xid == wanted.xid).count();
        own > usize::from(wanted.takes)
    }

    fn holds_of(
        &self,
        resource: &Resource,
        key: &LockKey,
    ) -> impl DoubleEndedIterator<Item = (&(Xid, BranchId), &LockMode)> {
        let holders = self.holders.get(&(resource.clone(), key.clone()));
        holders.into_iter().flatten()
    }

    /// Returns the other transactions that block the waiting request at this index.
    fn blockers(&self, position: usize) -> BTreeSet<Xid> {
        let wanted = &self.waiting[position];
        let mut blockers = BTreeSet::new();
        for lock in &wanted.locks {
            let holds = || self.holds_of(&wanted.resource, &lock.key);
            let crowded = matches!(&lock.mode, LockMode::Escrow(mine)
                if !stays_in_bounds(wanted.xid, &mine[0], holds()));
            let in_the_way = holds().filter(|(_, theirs)| {
                !are_compatible(&lock.mode, theirs)
                    || crowded && matches!(theirs, LockMode::Escrow(_))
            });
            blockers.extend(in_the_way.map(|((xid, _), _)| *xid));
            if holds().any(|((xid, _), _)| *xid == wanted.xid) {
                continue;
            }
            let same_row: Vec<&LockRequest> = self.waiting[..position]
                .iter()
                .filter(|w| w.wants(&wanted.resource, &lock.key))
                .collect();
            // If its transaction has an earlier request for the row, `wanted` overtakes the
            // requests between the two, except for readers that are granted together with the
            // earlier request.
            let own = same_row.iter().position(|w| w.xid == wanted.xid && w.takes);
            let end = own.map_or(same_row.len(), |own| {
                let later = same_row[own..].iter();
                own + later
                    .take_while(|w| w.reads(&wanted.resource, &lock.key))
                    .count()
            });
            let before = same_row[..end].iter();
            let before = before.filter(|w| w.is_before(&wanted.resource, lock));
            blockers.extend(before.map(|w| w.xid));
        }
        blockers.remove(&wanted.xid);
        blockers
    }

    /// Returns a request that is waiting although nothing blocks it, if there is one.
    pub(crate) fn forgotten(&self) -> Option<&LockRequest> {
        let own_is_before = |position: usize| {
            let wanted = &self.waiting[position];
            let shares = |w: &LockRequest| {
                let mut locks = wanted.locks.iter();
                locks.any(|lock| w.wants(&wanted.resource, &lock.key))
            };
            self.waiting[..position]
                .iter()
                .any(|w| w.xid == wanted.xid && shares(w))
        };
        let lost =
            |position: &usize| self.blockers(*position).is_empty() && !own_is_before(*position);
        (0..self.waiting.len())
            .find(lost)
            .map(|position| &self.waiting[position])
    }

    /// Returns a request that holds local locks and waits for this transaction or for an undecided
    /// ancestor of it. A decided ancestor does not wait for its nested transactions.
    pub(crate) fn held_up_by(&self, state: &State, xid: Xid) -> Option<&LockRequest> {
        let undecided = |xid: &Xid| {
            let known = state.transaction(*xid);
            known.is_some_and(|transaction| transaction.decision().is_none())
        };
        let around = |xid: &Xid| self.nested.get(xid).copied().filter(undecided);
        // Collect the transaction and its undecided ancestors. Nesting never reaches 16 levels, and
        // the limit ends the walk if the parents form a cycle.
        let waits: BTreeSet<Xid> = std::iter::successors(Some(xid), around).take(16).collect();
        let held_up = |position: &usize| {
            self.waiting[*position].local && !self.blockers(*position).is_disjoint(&waits)
        };
        (0..self.waiting.len())
            .find(held_up)
            .map(|position| &self.waiting[position])
    }

    /// Finds a transaction that is rolling back, and a request that holds local locks while it
    /// waits for one of that transaction's rows.
    pub(crate) fn blocked_undo(&self, state: &State) -> Option<(Xid, &LockRequest)> {
        let rolls_back = |xid: &Xid| {
            let known = state.transaction(*xid);
            known.is_some_and(|transaction| transaction.decision() == Some(Decision::RollBack))
        };
        let mut waiting = self.waiting.iter().enumerate();
        waiting.find_map(|(position, wanted)| {
            let blockers = wanted.local.then(|| self.blockers(position))?;
            Some((blockers.into_iter().find(rolls_back)?, wanted))
        })
    }

    /// Returns the transactions that are deadlocked, if there are any.
    pub(crate) fn cycle(&self) -> Option<Vec<Xid>> {
        let mut waits: BTreeMap<Xid, BTreeSet<Xid>> = BTreeMap::new();
        for position in 0..self.waiting.len() {
            waits
                .entry(self.waiting[position].xid)
                .or_default()
                .extend(self.blockers(position));
        }
        for (nested, parent) in &self.nested {
            waits.entry(*parent).or_default().insert(*nested);
        }
        // Repeatedly remove transactions that wait for no other. Any that remain contain a cycle.
        loop {
            let known: BTreeSet<Xid> = waits.keys().copied().collect();
            let size = waits.values().map(BTreeSet::len).sum::<usize>();
            for blockers in waits.values_mut() {
                blockers.retain(|xid| known.contains(xid));
            }
            waits.retain(|_, blockers| !blockers.is_empty());
            if waits.values().map(BTreeSet::len).sum::<usize>() == size {
                break;
            }
        }
        (!waits.is_empty()).then(|| waits.into_keys().collect())
    }
}

impl LockRequest {
    fn wants(&self, resource: &Resource, key: &LockKey) -> bool {
        self.resource == *resource && self.locks.iter().any(|lock| lock.key == *key)
    }

    /// Whether the request needs at most a shared lock on this row.
    fn reads(&self, resource: &Resource, key: &LockKey) -> bool {
        let mut own = self.locks.iter().filter(|own| own.key == *key);
        self.resource == *resource && own.all(|own| own.mode == LockMode::Shared)
    }

    /// Whether a later request for `lock` must wait behind this request.
    fn is_before(&self, resource: &Resource, lock: &RowLock) -> bool {
        let mut own = self.locks.iter().filter(|own| own.key == lock.key);
        let both_read = |own: &RowLock| own.mode == LockMode::Shared && lock.mode == own.mode;
        self.resource == *resource && own.any(|own| !both_read(own))
    }
}

fn lock_request_of(step: &Step<'_>) -> Option<LockRequest> {
    match step.command {
        Command::TakeLock(take) => lock_request_in(&Command::RegisterBranch(
            take.as_branch(step.before?.name()),
        )),
        command => lock_request_in(command),
    }
}

fn lock_request_in(command: &Command) -> Option<LockRequest> {
    let (xid, request, resource, locks, takes) = match command {
        Command::RegisterBranch(c) => (c.xid, c.request, &c.resource, c.locks.clone(), true),
        Command::CheckLocks(c) => {
            let locks = c.locks.iter().cloned().map(RowLock::from);
            (c.xid, c.request, &c.resource, locks.collect(), false)
        }
        _ => return None,
    };
    let local = match command {
        Command::RegisterBranch(c) => c.holds_local_locks,
        Command::CheckLocks(c) => c.holds_local_locks,
        _ => false,
    };
    Some(LockRequest {
        xid,
        request,
        resource: resource.clone(),
        locks,
        takes,
        local,
    })
}

fn are_compatible(one: &LockMode, other: &LockMode) -> bool {
    matches!(
        (one, other),
        (LockMode::Shared, LockMode::Shared) | (LockMode::Escrow(_), LockMode::Escrow(_))
    )
}

/// Whether an escrow change keeps the row in bounds even in the worst case, given that each
/// transaction may undo any number of its latest changes.
fn stays_in_bounds<'a>(
    xid: Xid,
    mine: &ColumnDelta,
    holds: impl DoubleEndedIterator<Item = (&'a (Xid, BranchId), &'a LockMode)>,
) -> bool {
    let mut undone: BTreeMap<Xid, Vec<i64>> = BTreeMap::from([(xid, vec![0, mine.delta])]);
    for ((holder, _), mode) in holds.rev() {
        if let LockMode::Escrow(deltas) = mode {
            let sums = undone.entry(*holder).or_insert_with(|| vec![0]);
            sums.push(sums[sums.len() - 1] + deltas[0].delta);
        }
    }
    let alone = undone.len() == 1;
    let down: i64 = undone.values().filter_map(|sums| sums.iter().max()).sum();
    let up: i64 = undone.values().filter_map(|sums| sums.iter().min()).sum();
    alone || mine.lower <= mine.value - down && mine.value - up <= mine.upper
}
