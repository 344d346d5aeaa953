//! A model database with rows, local locks and the AT undo log. Commits are durable, and local
//! transactions end when their agent's connection does.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    sync::Arc,
};

use accede_core::{
    BranchId, ColumnDelta, DatabaseId, LockMode, Mode, Resource, RowLock, Xid, alone::Phase,
};

use crate::work::{CHILD, Change, PARENT, key_of, reference_lock};

/// The allowed values of the last row in each database.
pub(crate) const BOUNDS: RangeInclusive<i64> = 0..=40;

/// Identifies a local transaction.
pub(crate) type LocalId = u64;
/// Identifies a branch in the undo log.
pub(crate) type BranchKey = (Xid, BranchId);

/// The before and after images of one row in an undo record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) row: usize,
    pub(crate) before: Option<i64>,
    pub(crate) after: Option<i64>,
    /// The amount added in escrow. The undo subtracts it from the row's value at that time.
    pub(crate) delta: Option<i64>,
}

impl Image {
    /// Returns the value that the undo writes to a row that currently holds `found`.
    pub(crate) fn restored(&self, found: Option<i64>) -> Option<i64> {
        match self.delta {
            Some(delta) => found.map(|value| value - delta),
            None => self.before,
        }
    }
}

fn escrow(delta: i64, value: i64) -> LockMode {
    LockMode::Escrow(Arc::new(vec![ColumnDelta {
        column: "value".into(),
        delta,
        value,
        lower: *BOUNDS.start(),
        upper: *BOUNDS.end(),
    }]))
}

/// A row of the undo log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Undo(Vec<Image>),
    /// A rollback marker: the branch was undone or never committed, and may not commit later.
    Marker {
        made_at: u64,
    },
}

/// The phase of a 3PC, TCC or XA branch, and when the branch entered it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Promise {
    pub(crate) mode: Mode,
    pub(crate) phase: Phase,
    pub(crate) since: u64,
}

impl Promise {
    /// Whether the branch is prepared but has neither committed nor aborted.
    fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Prepared | Phase::PreCommitted)
    }
}

#[derive(Debug, Default)]
struct Row {
    value: Option<i64>,
    holder: Option<LocalId>,
    queue: VecDeque<LocalId>,
}

#[derive(Debug)]
struct Local {
    /// The agent, its restart count and its job number, to notify when a local lock is granted.
    owner: (usize, u32, u64),
    began_at: u64,
    changed: BTreeMap<usize, Option<i64>>,
    /// The escrow additions to rows that the transaction has not changed in any other way.
    escrow: BTreeMap<usize, i64>,
    /// Rows read under a shared lock.
    read: BTreeSet<usize>,
}

/// The agent, its restart count and the number of its job that got a local lock after waiting.
pub(crate) type Granted = (usize, u32, u64);

/// Why a local commit definitely failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotCommitted {
    /// The branch's deadline for committing locally has passed.
    GaveUp,
    /// The branch was rolled back before it committed.
    FencedOff,
}

/// Why a branch could not be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotFinished {
    /// A local transaction holds locks on the rows.
    Locked,
    /// The undo record is missing although the branch reported its commit.
    NoRecord,
    /// A row has changed since the branch wrote it.
    Dirty {
        row: usize,
        expected: Option<i64>,
        found: Option<i64>,
    },
    /// The undo would move a row's value outside its allowed range.
    OutOfBounds { row: usize, value: i64 },
    /// The undo would violate the foreign key.
    Unreferenced,
}

/// The recorded state of a saga step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fence {
    /// The step has run.
    Done,
    /// The step was compensated, or must never run.
    FencedOff,
}

/// Returns the resource name under which a database's 3PC, TCC, saga and message branches register.
pub(crate) fn action_of(database: usize) -> Resource {
    Resource::from(format!("promise{database}"))
}

/// A model database.
#[derive(Debug)]
pub(crate) struct Database {
    pub(crate) resource: Resource,
    pub(crate) id: DatabaseId,
    pub(crate) up: bool,
    rows: Vec<Row>,
    pub(crate) undo: BTreeMap<BranchKey, Record>,
    /// The resource under which this database's 3PC, TCC, saga and message branches register.
    pub(crate) action: Resource,
    pub(crate) promises: BTreeMap<BranchKey, Promise>,
    /// The fences of saga steps, which block duplicates and steps that arrive after their
    /// compensation.
    steps: BTreeMap<BranchKey, Fence>,
    locals: BTreeMap<LocalId, Local>,
    last_local: LocalId,
}

impl Database {
    /// Runs a saga step at most once. Returns the step's fence, and whether this call ran the step.
    pub(crate) fn run_step(&mut self, key: BranchKey) -> (Fence, bool) {
        let fresh = !self.steps.contains_key(&key);
        (*self.steps.entry(key).or_insert(Fence::Done), fresh)
    }

    /// Compensates a saga step and blocks it from running later. Returns its previous fence.
    pub(crate) fn compensate(&mut self, key: BranchKey) -> Option<Fence> {
        self.steps.insert(key, Fence::FencedOff)
    }

    pub(crate) fn new(number: usize, rows: usize) -> Self {
        let row = |value| Row {
            value: Some(value),
            ..Row::default()
        };
        Self {
            resource: Resource::from(format!("db{number}")),
            action: action_of(number),
            steps: BTreeMap::new(),
            id: [number as u8 + 1; 16],
            up: true,
            rows: (1..rows)
                .map(|n| row(100 * n as i64))
                .chain([row(*BOUNDS.end() / 2)])
                .collect(),
            undo: BTreeMap::new(),
            promises: BTreeMap::new(),
            locals: BTreeMap::new(),
            last_local: 0,
        }
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn value(&self, row: usize) -> Option<i64> {
        self.rows.get(row).and_then(|row| row.value)
    }

    pub(crate) fn open_locals(&self) -> usize {
        self.locals.len()
    }

    pub(crate) fn begin(&mut self, owner: (usize, u32, u64), now: u64) -> LocalId {
        self.last_local += 1;
        let local = Local {
            owner,
            began_at: now,
            changed: BTreeMap::new(),
            escrow: BTreeMap::new(),
            read: BTreeSet::new(),
        };
        self.locals.insert(self.last_local, local);
        self.last_local
    }

    /// Acquires a local lock and returns true, or queues the transaction for it and returns false.
    pub(crate) fn lock(&mut self, id: LocalId, row: usize) -> bool {
        let row = &mut self.rows[row];
        match row.holder {
            Some(holder) if holder == id => true,
            None => {
                row.holder = Some(id);
                true
            }
            Some(_) => {
                if !row.queue.contains(&id) {
                    row.queue.push_back(id);
                }
                false
            }
        }
    }

    /// Executes one statement on a locked row. Returns false if it violates a constraint.
    pub(crate) fn change(&mut self, id: LocalId, row: usize, change: Change) -> bool {
        if self.breaks_reference(id, row, change) {
            return false;
        }
        let committed = self.rows[row].value;
        let bounded = self.is_bounded(row);
        let Some(local) = self.locals.get_mut(&id) else {
            return false;
        };
        let now = local.changed.get(&row).copied().unwrap_or(committed);
        let then = match (change, now) {
            // No row matches: the statement changes nothing.
            (Change::Add(_) | Change::Escrow(_) | Change::Delete, None) => return true,
            (Change::Read, _) => {
                // A transaction that reads a row gives up escrow on it, so that others cannot add
                // to the row.
                local.read.insert(row);
                local.escrow.remove(&row);
                return true;
            }
            (Change::Add(delta) | Change::Escrow(delta), Some(value)) => Some(value + delta),
            (Change::Delete, Some(_)) => None,
            (Change::Insert(value), None) => Some(value),
            (Change::Insert(_), Some(_)) => return false,
        };
        if bounded && then.is_some_and(|value| !BOUNDS.contains(&value)) {
            return false;
        }
        let first = local.changed.insert(row, then).is_none() && !local.read.contains(&row);
        match (change, local.escrow.get_mut(&row)) {
            (Change::Escrow(delta), Some(sum)) => *sum += delta,
            (Change::Escrow(delta), None) if first => drop(local.escrow.insert(row, delta)),
            _ => drop(local.escrow.remove(&row)),
        }
        true
    }

    /// Returns a row's value as this local transaction sees it.
    fn seen(&self, id: LocalId, row: usize) -> Option<i64> {
        let own = self
            .locals
            .get(&id)
            .and_then(|local| local.changed.get(&row));
        own.copied().unwrap_or(self.rows[row].value)
    }

    /// Whether the statement would leave a child row without its parent, now or if another open
    /// local transaction commits. A real database would wait for that transaction instead.
    fn breaks_reference(&self, id: LocalId, row: usize, change: Change) -> bool {
        let (other_row, harmful) = match (row, change) {
            (CHILD, Change::Insert(_)) => (PARENT, None),
            (PARENT, Change::Delete) if self.seen(id, PARENT).is_some() => (CHILD, Some(())),
            _ => return false,
        };
        let presence = |value: Option<i64>| value.map(drop);
        let others = self.locals.iter().filter(|(other, _)| **other != id);
        let mut to_be = others.filter_map(|(_, local)| local.changed.get(&other_row));
        presence(self.seen(id, other_row)) == harmful
            || to_be.any(|value| presence(*value) == harmful)
    }

    /// Whether this is the last row, the only one that has a limited range and takes escrow locks.
    pub(crate) fn is_bounded(&self, row: usize) -> bool {
        row + 1 == self.rows.len()
    }

    /// Returns the sorted row locks that the branch needs for its statements so far.
    pub(crate) fn row_locks(&self, id: LocalId) -> Vec<RowLock> {
        let Some(local) = self.locals.get(&id) else {
            return Vec::new();
        };
        let changed = local.changed.iter().map(|(row, value)| RowLock {
            key: key_of(*row),
            mode: match (local.escrow.get(row), value) {
                (Some(delta), Some(value)) => escrow(*delta, *value),
                _ => LockMode::Exclusive,
            },
        });
        let read = local.read.iter();
        let only_read = read.filter(|row| !local.changed.contains_key(row));
        let read = only_read.map(|row| RowLock {
            key: key_of(*row),
            mode: LockMode::Shared,
        });
        let inserts_or_deletes = |row: usize| {
            let value = local.changed.get(&row);
            value.is_some_and(|value| value.is_some() != self.rows[row].value.is_some())
        };
        let reference = reference_lock(inserts_or_deletes(PARENT), inserts_or_deletes(CHILD));
        let mut locks: Vec<RowLock> = changed.chain(read).chain(reference).collect();
        locks.sort_unstable();
        locks
    }

    /// Returns the rows that a local transaction has read under a shared lock.
    pub(crate) fn read(&self, id: LocalId) -> Vec<usize> {
        let local = self.locals.get(&id);
        local.map_or_else(Vec::new, |local| local.read.iter().copied().collect())
    }

    /// Commits a branch with its undo record, in one local transaction.
    pub(crate) fn commit(
        &mut self,
        id: LocalId,
        key: BranchKey,
        give_up_at: u64,
        now: u64,
    ) -> (Result<Vec<Image>, NotCommitted>, Vec<Granted>) {
        let result = if now >= give_up_at {
            Err(NotCommitted::GaveUp)
        } else if self.undo.contains_key(&key) {
            Err(NotCommitted::FencedOff)
        } else {
            let local = self.locals.get(&id);
            let (changed, escrow) = local
                .map(|local| (local.changed.clone(), local.escrow.clone()))
                .unwrap_or_default();
            let mut images = Vec::new();
            for (row, after) in changed {
                images.push(Image {
                    row,
                    before: std::mem::replace(&mut self.rows[row].value, after),
                    after,
                    delta: escrow.get(&row).copied(),
                });
            }
            self.undo.insert(key, Record::Undo(images.clone()));
            Ok(images)
        };
        (result, self.end(id))
    }

    /// Ends a local transaction and discards its uncommitted changes. Returns the waiters that get
    /// its local locks.
    pub(crate) fn end(&mut self, id: LocalId) -> Vec<Granted> {
        self.locals.remove(&id);
        let mut granted = Vec::new();
        for row in &mut self.rows {
            row.queue.retain(|queued| *queued != id);
            if row.holder == Some(id) {
                row.holder = row.queue.pop_front();
                let next = row.holder.and_then(|next| self.locals.get(&next));
                granted.extend(next.map(|local| local.owner));
            }
        }
        granted
    }

    /// Ends the local transactions of one agent, or of all agents if `agent` is `None`.
    pub(crate) fn end_all(&mut self, agent: Option<usize>) -> Vec<Granted> {
        let of_agent = |local: &Local| agent.is_none_or(|agent| local.owner.0 == agent);
        let ids: Vec<LocalId> = self
            .locals
            .iter()
            .filter(|(_, l)| of_agent(l))
            .map(|(id, _)| *id)
            .collect();
        let mut granted: Vec<Granted> = ids.into_iter().flat_map(|id| self.end(id)).collect();
        let alive: BTreeSet<Granted> = self.locals.values().map(|local| local.owner).collect();
        granted.retain(|owner| alive.contains(owner));
        granted
    }

    /// Returns the phase of a 3PC, TCC or XA branch.
    pub(crate) fn phase(&self, key: BranchKey) -> Phase {
        let promise = self.promises.get(&key);
        promise.map_or(Phase::Working, |promise| promise.phase)
    }

    /// Prepares a 3PC, TCC or XA branch, unless its deadline has passed or a rollback came first.
    pub(crate) fn promise(
        &mut self,
        key: BranchKey,
        mode: Mode,
        give_up_at: u64,
        now: u64,
    ) -> Result<(), NotCommitted> {
        if now >= give_up_at {
            return Err(NotCommitted::GaveUp);
        }
        if self.promises.contains_key(&key) {
            return Err(NotCommitted::FencedOff);
        }
        self.set_phase(key, mode, Phase::Prepared, now);
        Ok(())
    }

    /// Records the new phase of a 3PC, TCC or XA branch.
    pub(crate) fn set_phase(&mut self, key: BranchKey, mode: Mode, phase: Phase, since: u64) {
        let promise = Promise { mode, phase, since };
        self.promises.insert(key, promise);
    }

    /// Returns a branch that is prepared but has neither committed nor aborted, if there is one.
    pub(crate) fn open_promise(&self) -> Option<(BranchKey, Phase)> {
        let mut promises = self.promises.iter();
        let (key, promise) = promises.find(|(_, promise)| promise.is_open())?;
        Some((*key, promise.phase))
    }

    /// Returns the unfinished 3PC branches whose phase last changed earlier than `before`.
    pub(crate) fn timed_out_promises(&self, before: u64) -> Vec<BranchKey> {
        let of_three_phase = |p: &Promise| p.mode == Mode::ThreePhase;
        let promises = self.promises.iter();
        let old = promises.filter(|(_, promise)| {
            of_three_phase(promise) && promise.is_open() && promise.since < before
        });
        old.map(|(key, _)| *key).collect()
    }

    /// Runs phase two of a commit by deleting the undo record. Returns whether the record existed.
    pub(crate) fn drop_record(&mut self, key: BranchKey) -> bool {
        let there = matches!(self.undo.get(&key), Some(Record::Undo(_)));
        if there {
            self.undo.remove(&key);
        }
        there
    }

    /// Runs phase two of a rollback. Returns the restored images, or none if there was nothing to
    /// undo.
    pub(crate) fn roll_back(
        &mut self,
        key: BranchKey,
        was_done: bool,
        forced: bool,
        now: u64,
    ) -> Result<Vec<Image>, NotFinished> {
        let images = match self.undo.get(&key) {
            None if was_done => return Err(NotFinished::NoRecord),
            None | Some(Record::Marker { .. }) => {
                self.undo
                    .entry(key)
                    .or_insert(Record::Marker { made_at: now });
                return Ok(Vec::new());
            }
            Some(Record::Undo(images)) => images.clone(),
        };
        if images
            .iter()
            .any(|image| self.rows[image.row].holder.is_some())
            || self.meets_open_reference(&images)
        {
            return Err(NotFinished::Locked);
        }
        for image in &images {
            let Image {
                row, before, after, ..
            } = image;
            let found = self.rows[*row].value;
            if image.delta.is_some() {
                let value = image.restored(found);
                if let Some(value) = value.filter(|value| !BOUNDS.contains(value)) {
                    return Err(NotFinished::OutOfBounds { row: *row, value });
                }
                continue;
            }
            if found != *after && found != *before && !forced {
                return Err(NotFinished::Dirty {
                    row: *row,
                    expected: *after,
                    found,
                });
            }
        }
        let restored = |row: usize| {
            let found = self.rows[row].value;
            let image = images.iter().find(|image| image.row == row);
            image.map_or(found, |image| image.restored(found))
        };
        let holds = |parent: Option<i64>, child: Option<i64>| parent.is_some() || child.is_none();
        if holds(self.rows[PARENT].value, self.rows[CHILD].value)
            && !holds(restored(PARENT), restored(CHILD))
        {
            return Err(NotFinished::Unreferenced);
        }
        for image in &images {
            let row = &mut self.rows[image.row];
            row.value = image.restored(row.value);
        }
        self.undo.insert(key, Record::Marker { made_at: now });
        Ok(images)
    }

    /// Whether the undo would insert or delete the parent or the child row while an open local
    /// transaction has inserted or deleted the other row, and so holds the foreign key's lock.
    fn meets_open_reference(&self, images: &[Image]) -> bool {
        let mut moves = [false; 2];
        let mut open = [false; 2];
        for row in [PARENT, CHILD] {
            let mut own = images.iter().filter(|image| image.row == row);
            moves[row] = own.any(|image| image.before.is_some() != image.after.is_some());
            let was = self.rows[row].value.is_some();
            let mut locals = self
                .locals
                .values()
                .filter_map(|local| local.changed.get(&row));
            open[row] = locals.any(|value| value.is_some() != was);
        }
        moves[PARENT] && open[CHILD] || moves[CHILD] && open[PARENT]
    }

    /// Returns the branches whose rollback marker in the undo log is older than both `made_before`
    /// and every open local transaction.
    pub(crate) fn old_markers(&self, made_before: u64) -> Vec<BranchKey> {
        let oldest = self.locals.values().map(|local| local.began_at).min();
        let limit = oldest.map_or(made_before, |began_at| began_at.min(made_before));
        let old =
            |record: &Record| matches!(record, Record::Marker { made_at } if *made_at < limit);
        self.undo
            .iter()
            .filter(|(_, record)| old(record))
            .map(|(key, _)| *key)
            .collect()
    }

    /// Deletes a branch's row from the undo log if it is a rollback marker, not an undo record.
    pub(crate) fn drop_marker(&mut self, key: BranchKey) {
        if matches!(self.undo.get(&key), Some(Record::Marker { .. })) {
            self.undo.remove(&key);
        }
    }
}
