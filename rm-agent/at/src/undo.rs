//! Tracks a branch's changes so far, as one net change per row.

mod journal;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use self::journal::Mark;
use self::journal::{Entry, Previous};
use super::{
    check::{check_complete, check_not_cascaded, check_update},
    codec::{UndoRecord, UndoRow},
    escrow::{self, Bounds, Delta},
    image::RowImage,
    lock_key::{self, LockKeys},
    narrow,
    row_history::{RowHistory, affects_constraints},
    slim::SlimRow,
    table::{ReferentialAction, Table},
};
use crate::{error::Error, limits};

/// A row before and after a change; `None` where it does not exist.
pub type RowChange = (Option<RowImage>, Option<RowImage>);

/// Collects the row changes of one branch.
#[derive(Debug, Default)]
pub struct Changes {
    tables: Vec<TableChanges>,
    /// Rows whose primary key the current statement changed. They are added when the statement
    /// ends, because a new key may be the old key of a later row.
    moved: Vec<(Arc<Table>, RowImage)>,
    /// The size of the images in `moved`, in bytes.
    moved_bytes: usize,
    locks: LockKeys,
    order: u32,
    /// The size of the rows in the undo record and in memory.
    bytes: usize,
    /// The information that is needed to revert recorded changes to a savepoint, oldest first. Kept
    /// only while a savepoint exists.
    journal: Vec<Entry>,
    marks: usize,
    /// Only lock keys are collected, because the changes will never be undone.
    locks_only: bool,
    /// A change that cannot be recorded is no error, and only makes the keys incomplete.
    is_lenient: bool,
    /// Rows were changed whose keys are not in `locks`.
    is_incomplete: bool,
    /// A key was removed that foreign keys may reference.
    orphans: bool,
    /// The hashes of the rows that were locked without a change.
    relied_on: Vec<i64>,
    /// The oids of the tables whose images have lacked values since the last `take_unread`.
    unread: BTreeSet<u32>,
    /// Columns that did not change are left out of the record.
    narrow: bool,
    /// Intermediate row states are also kept, as far as constraints may need them.
    keeps_histories: bool,
    /// The sequence number of each statement's last change.
    ends: Vec<u32>,
    /// A row got a new primary key in a table whose deletes cascade through foreign keys. An undo
    /// deletes and reinserts such a row, which may cascade.
    moved_parent: bool,
    /// Copies of the row changes since `observe` was called, from which the caller finds the rows
    /// that foreign keys changed.
    observed: Option<Vec<RowChange>>,
}

#[derive(Debug)]
struct TableChanges {
    table: Arc<Table>,
    rows: BTreeMap<Vec<u8>, SlimRow>,
}

impl Changes {
    /// Collects only lock keys and no images, for a local transaction outside any global
    /// transaction.
    pub fn locks_only() -> Self {
        Self {
            locks_only: true,
            ..Self::default()
        }
    }

    /// Like [`locks_only`](Self::locks_only), for an ordinary write, which is never refused.
    pub fn lenient() -> Self {
        Self {
            is_lenient: true,
            ..Self::locks_only()
        }
    }

    /// Whether rows were changed whose keys are unknown. A rollback to a savepoint does not reset this.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    pub fn mark_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// Whether a key was removed that foreign keys may reference. Undo records do not show references.
    pub fn orphans(&self) -> bool {
        self.orphans
    }

    /// The values by which an undo record lists the rows that were locked without a change.
    pub fn relied_on(&self) -> impl Iterator<Item = i64> {
        self.relied_on.iter().copied().map(lock_key::relied_on)
    }

    /// The oids of the tables in which changes have left large values unread since the last call.
    pub fn take_unread(&mut self) -> BTreeSet<u32> {
        std::mem::take(&mut self.unread)
    }

    /// Adds the keys that `other` has collected.
    pub fn merge_keys(&mut self, other: Self) {
        self.locks.merge(other.locks);
        self.is_incomplete |= other.is_incomplete;
        self.orphans |= other.orphans;
    }

    /// Adds the keys of a changed row, however many there are. It makes no check.
    pub fn add_keys(&mut self, table: &Table, before: Option<&RowImage>, after: Option<&RowImage>) {
        let mut keys = LockKeys::default();
        keys.add(table, before, after);
        let loses_key = before.is_some() && (after.is_none() || keys.exclusive.len() > 1);
        self.orphans |= loses_key && !table.incoming.is_empty();
        self.add_locks(keys);
    }

    pub fn add_locks(&mut self, keys: LockKeys) {
        let new = self.locks.merge(keys);
        if self.marks > 0 && !new.is_empty() {
            self.journal.push(Entry::NewLocks(new));
        }
    }

    fn tolerate(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        if self.is_lenient && result.is_err() {
            self.is_incomplete = true;
            return Ok(());
        }
        result
    }

    /// Sets whether unchanged columns are left out of the record.
    pub fn narrow(mut self, narrow: bool) -> Self {
        self.narrow = narrow;
        self
    }

    /// Keeps each row's intermediate states, for databases with constraints that an undo cannot
    /// disable.
    pub fn keep_histories(mut self) -> Self {
        self.keeps_histories = true;
        self
    }

    /// Records one row's change. Call [`end_statement`](Self::end_statement) after the statement's
    /// last row. `adds_only` means that the statement only adds to escrow columns. On an error, the
    /// branch must roll back.
    pub fn record(
        &mut self,
        table: &Arc<Table>,
        before: Option<RowImage>,
        after: Option<RowImage>,
        adds_only: bool,
    ) -> Result<(), Error> {
        match (&mut self.observed, &before, &after) {
            (Some(observed), ..) => observed.push((before.clone(), after.clone())),
            (None, Some(before), Some(after)) => {
                self.tolerate(check_not_cascaded(table, before, after))?;
            }
            _ => {}
        }
        let recorded = self.record_change(table, before, after, adds_only);
        self.tolerate(recorded)
    }

    /// Like `record`, for a caller that also records the changes that cascade to other rows.
    pub fn record_observed(
        &mut self,
        table: &Arc<Table>,
        before: Option<RowImage>,
        after: Option<RowImage>,
    ) -> Result<(), Error> {
        let recorded = self.record_change(table, before, after, false);
        self.tolerate(recorded)
    }

    /// Starts keeping copies of the recorded changes, until `stop_observing`. In the meantime, a
    /// change that cascades through a foreign key is not refused: the caller must record its
    /// effects.
    pub fn observe(&mut self) {
        self.observed = Some(Vec::new());
    }

    pub fn stop_observing(&mut self) -> Vec<RowChange> {
        self.observed.take().unwrap_or_default()
    }

    fn record_change(
        &mut self,
        table: &Arc<Table>,
        before: Option<RowImage>,
        after: Option<RowImage>,
        adds_only: bool,
    ) -> Result<(), Error> {
        if self.is_lenient {
            self.check_size()?;
        }
        if after.iter().any(|it| it.left_out().next().is_some()) {
            self.unread.insert(table.oid);
        }
        if before == after {
            // The row is unchanged, but the application has seen that it exists, so it must be
            // locked.
            let Some(row) = &before else { return Ok(()) };
            if adds_only && !self.locks_only && escrow::zero_delta(table, row).is_some() {
                self.lock(table, before.as_ref(), after.as_ref());
                return self.add(table, before, after, true);
            }
            self.rely_on(table, row);
            return self.check_size();
        }
        let mut escrow = false;
        if let (Some(before), Some(after), false) = (&before, &after, self.is_lenient) {
            check_update(table, before, after)?;
            escrow = adds_only && !self.locks_only && adds_within_bounds(table, before, after)?;
        }
        self.lock(table, before.as_ref(), after.as_ref());
        if self.locks_only {
            return self.check_size();
        }
        if let (Some(old), Some(new)) = (&before, &after)
            && identity(table, old) != identity(table, new)
        {
            let mut keys = table.incoming.iter();
            self.moved_parent |= keys.any(|key| key.on_delete != ReferentialAction::Refuse);
            self.moved_bytes += new.size();
            self.moved.extend(after.map(|new| (Arc::clone(table), new)));
            return self.add(table, before, None, false);
        }
        self.add(table, before, after, escrow)
    }

    /// Completes a statement after its last row was recorded.
    pub fn end_statement(&mut self) -> Result<(), Error> {
        self.moved_bytes = 0;
        for (table, new) in std::mem::take(&mut self.moved) {
            self.add(&table, None, Some(new), false)?;
        }
        if self.ends.last().is_none_or(|&end| end < self.order) {
            self.ends.push(self.order);
        }
        Ok(())
    }

    fn add(
        &mut self,
        table: &Arc<Table>,
        mut before: Option<RowImage>,
        mut after: Option<RowImage>,
        escrow: bool,
    ) -> Result<(), Error> {
        check_complete(table, before.as_ref(), after.as_ref(), self.narrow)?;
        self.order += 1;
        let order = self.order;
        let position = self.position(table)?;
        let image = before
            .as_ref()
            .or(after.as_ref())
            .expect("a change has at least one image");
        let identity = identity(table, image);
        let constrained =
            self.keeps_histories && affects_constraints(table, before.as_ref(), after.as_ref());
        let rows = &mut self.tables[position].rows;
        if self.marks > 0 {
            self.journal.push(Entry::Row {
                table: position,
                previous: rows
                    .get(&identity)
                    .map(|SlimRow { row, left_out }| Previous {
                        order: row.order,
                        after: row.after.clone(),
                        escrow: row.escrow,
                        left_out: left_out.clone(),
                    }),
                identity: identity.clone(),
            });
        }
        let slim = match rows.entry(identity) {
            std::collections::btree_map::Entry::Vacant(entry) => {
                entry.insert(SlimRow::new(UndoRow {
                    order,
                    before,
                    after,
                    escrow,
                    history: constrained.then(|| RowHistory::from(order)),
                }))
            }
            std::collections::btree_map::Entry::Occupied(entry) => {
                let slim = entry.into_mut();
                self.bytes = self.bytes.saturating_sub(slim.size());
                let was_as_before = slim.row.before == slim.row.after;
                slim.fill(&mut before, &mut after);
                let row = &mut slim.row;
                // An inserted row keeps the sequence number of its insert, so that the undo deletes
                // it after all rows that referenced it later.
                if row.before.is_some() || row.after.is_none() {
                    row.order = order;
                }
                row.after = after;
                row.escrow = escrow && (row.escrow || was_as_before);
                if constrained {
                    let history = row.history.get_or_insert_default();
                    history.advance(order, before.as_ref());
                }
                slim
            }
        };
        if self.narrow {
            slim.leave_out(table);
        }
        self.bytes += slim.size();
        self.check_size()
    }

    fn lock(&mut self, table: &Table, before: Option<&RowImage>, after: Option<&RowImage>) {
        if self.marks == 0 && !self.is_lenient {
            self.locks.add(table, before, after)
        } else {
            self.add_keys(table, before, after)
        }
    }

    /// Takes a shared row lock, so that other transactions cannot change the row until this one is
    /// decided.
    fn rely_on(&mut self, table: &Table, row: &RowImage) {
        let key = lock_key::primary_key(table, row);
        if !self.locks.shared.contains(&key) {
            self.relied_on.push(lock_key::hash(&key));
        }
        self.add_locks(LockKeys {
            shared: [key].into(),
            ..LockKeys::default()
        });
    }

    fn position(&mut self, table: &Arc<Table>) -> Result<usize, Error> {
        let found = self.tables.iter().position(|t| t.table.oid == table.oid);
        match found {
            Some(index) if self.tables[index].table.columns == table.columns => Ok(index),
            Some(_) => Err(Error::TableChanged {
                table: table.display_name(),
            }),
            None => {
                let rows = BTreeMap::new();
                self.tables.push(TableChanges {
                    table: Arc::clone(table),
                    rows,
                });
                Ok(self.tables.len() - 1)
            }
        }
    }

    fn check_size(&self) -> Result<(), Error> {
        let too_large = |what: String, limit: usize| Err(Error::TooLarge { what, limit });
        if self.order as usize > limits::MAX_ROWS_PER_BRANCH {
            return too_large(
                format!("the branch's number of changed rows ({})", self.order),
                limits::MAX_ROWS_PER_BRANCH,
            );
        }
        if self.locks.len() > limits::MAX_ROW_LOCKS {
            return too_large(
                format!("the branch's number of row locks ({})", self.locks.len()),
                limits::MAX_ROW_LOCKS,
            );
        }
        let bytes = self.bytes + self.moved_bytes;
        if bytes > limits::MAX_UNDO_BYTES {
            return too_large(
                format!("the size of the branch's row images ({bytes} bytes)"),
                limits::MAX_UNDO_BYTES,
            );
        }
        Ok(())
    }

    /// Whether there is nothing to undo and no escrow lock to hold.
    pub fn is_empty(&self) -> bool {
        let mut rows = self.tables.iter().flat_map(|table| table.rows.values());
        rows.all(|SlimRow { row, .. }| row.before == row.after && !row.escrow)
    }

    /// Whether an undo would delete a row to restore its primary key, and so might cascade to rows
    /// that reference its other columns.
    pub fn moved_parent(&self) -> bool {
        self.moved_parent
    }

    /// The row locks that the branch needs.
    pub fn locks(&self) -> &LockKeys {
        &self.locks
    }

    /// The exclusive [`locks`](Self::locks) for which an escrow lock is enough, each with its table
    /// and the amounts that the branch added.
    pub fn escrow_rows(&self) -> BTreeMap<Vec<u8>, (&Table, Vec<Delta>)> {
        let mut escrow = BTreeMap::new();
        for TableChanges { table, rows } in &self.tables {
            for row in rows.values().map(|slim| &slim.row).filter(|row| row.escrow) {
                let (Some(before), Some(after)) = (&row.before, &row.after) else {
                    continue;
                };
                let deltas = if before == after {
                    escrow::zero_delta(table, after).map(|nothing| vec![nothing])
                } else {
                    escrow::deltas_of_row(table, before, after)
                };
                let key = lock_key::primary_key(table, after);
                if let Some(deltas) = deltas
                    && self.locks.exclusive.contains(&key)
                {
                    escrow.insert(key, (&**table, deltas));
                }
            }
        }
        escrow
    }

    /// The net changes of each table's rows.
    pub fn rows(&self) -> Vec<(&Table, Vec<&UndoRow>)> {
        let mut all = Vec::new();
        for TableChanges { table, rows } in &self.tables {
            all.push((&**table, rows.values().map(|slim| &slim.row).collect()));
        }
        all
    }

    /// The tables that were changed.
    pub fn tables(&self) -> Vec<Arc<Table>> {
        let tables = self.tables.iter();
        tables.map(|changes| Arc::clone(&changes.table)).collect()
    }

    /// Builds the undo record, moving the images into it.
    pub fn take_record(&mut self) -> UndoRecord {
        let mut tables = std::mem::take(&mut self.tables);
        let mut rows = tables.iter().flat_map(|table| table.rows.values());
        // If any row's intermediate states must be recorded, also keep the rows that the branch
        // inserted and deleted again, because those states may reference them.
        let has_histories = rows.any(|SlimRow { row, .. }| {
            let stays = row.before.is_some() || row.after.is_some();
            stays
                && row
                    .history
                    .as_ref()
                    .is_some_and(|history| !history.states.is_empty())
        });
        for TableChanges { table, rows } in &mut tables {
            rows.retain(|_, SlimRow { row, .. }| {
                row.history
                    .take_if(|history| !has_histories || history.is_implied_by(row.order));
                let may_be_needed = row.before.is_some() || !table.incoming.is_empty();
                row.before != row.after || may_be_needed && row.history.is_some()
            });
        }
        let parts = tables.into_iter().flat_map(|changes| {
            let rows = changes.rows.into_values().collect();
            narrow::record(&changes.table, rows, self.narrow)
        });
        UndoRecord {
            tables: parts.collect(),
            ends: if has_histories {
                std::mem::take(&mut self.ends)
            } else {
                Vec::new()
            },
            without_triggers: false,
        }
    }
}

/// Whether the change only added to escrow columns. Fails if it did and a column left its bounds.
fn adds_within_bounds(table: &Table, before: &RowImage, after: &RowImage) -> Result<bool, Error> {
    let Some(deltas) = escrow::deltas_of_row(table, before, after) else {
        return Ok(false);
    };
    for change in deltas {
        let Bounds { lower, upper } = change.bounds;
        let bounds = lower..=upper;
        // The old value is already out of bounds, because it predates them, so take an exclusive
        // lock instead of an escrow lock.
        if !bounds.contains(&(change.value - change.delta)) {
            return Ok(false);
        }
        if !bounds.contains(&change.value) {
            return Err(Error::OutOfBounds {
                table: table.display_name(),
                column: table.columns[change.column].name.to_string(),
                value: change.value,
                lower,
                upper,
            });
        }
    }
    Ok(true)
}

/// Returns a key that identifies a row exactly within its table, and sorts the same way everywhere.
pub fn identity(table: &Table, image: &RowImage) -> Vec<u8> {
    let mut key = Vec::new();
    for value in table
        .key
        .iter()
        .filter_map(|&column| image.values[column].as_ref())
    {
        key.extend((value.len() as u64).to_be_bytes());
        key.extend(&value[..]);
    }
    key
}

#[cfg(test)]
mod tests;
