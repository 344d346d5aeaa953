//! Undoes a batch of branches in one local transaction.
//!
//! Rows that a branch updated or inserted, and that are unchanged since, are restored with one
//! statement per group of similar rows. The batch waits for no locks and needs none of the
//! precautions of [`rows`](super::rows): a branch that differs or fails is undone in its own local
//! transaction instead.

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    sync::Arc,
};

use sqlx::{PgConnection, Row as _};

use super::{
    BranchKey, PhaseTwoError, begin, columns_of,
    migration::UndoContext,
    release_after_error,
    sets::{Change, Work},
    table::CurrentTable,
    written_by,
};
use crate::{
    at::{
        codec::{UndoRecord, UndoRow, UndoTable},
        image::{RowImage, Value},
    },
    engine::phase_two::{
        finish::{UNDOABLE, UNDONE},
        row_waits::OnLocked,
    },
    limits,
    postgres::{
        AtPool,
        catalog::{Described, describe},
        connection::PooledConnection,
        standby,
    },
};

/// Undoes those of the branches that qualify for a batch, and returns them. Durable on return.
pub(crate) async fn roll_back_batch(
    pool: &AtPool,
    branches: &[BranchKey],
) -> Result<Vec<BranchKey>, PhaseTwoError> {
    let settings = format!(
        "; SET LOCAL lock_timeout = {}; SET LOCAL statement_timeout = {}",
        limits::TOGETHER_LOCK_TIMEOUT.as_millis(),
        limits::TOGETHER_STATEMENT_TIMEOUT.as_millis()
    );
    let mut pooled = begin(pool, &settings).await?;
    match roll_back_inside(&mut pooled, branches).await {
        Ok(undone) if !undone.is_empty() => {
            standby::commit(pooled.get(), "COMMIT".to_owned()).await?;
            pooled.clean();
            Ok(undone)
        }
        Ok(nothing) => {
            // If the ROLLBACK fails, the connection is closed, which rolls back as well.
            let _ = pooled.roll_back().await;
            Ok(nothing)
        }
        Err(why) => {
            release_after_error(&mut pooled, &why).await;
            Err(why)
        }
    }
}

async fn roll_back_inside(
    pooled: &mut PooledConnection,
    branches: &[BranchKey],
) -> Result<Vec<BranchKey>, PhaseTwoError> {
    let mut batch = Batch::default();
    let mut ctids = Vec::new();
    for recorded in read_records(pooled.get(), branches).await? {
        batch.describe(pooled.get(), &recorded.record).await?;
        batch.take(recorded.branch, recorded.record, recorded.written_by);
        ctids.push((recorded.branch, recorded.ctid));
    }
    for group in &mut batch.groups {
        group.rows.retain(|row| batch.undone.contains(&row.branch));
        for number in group.lock(pooled.get()).await? {
            batch.undone.remove(&group.rows[number].branch);
        }
    }
    let undone = batch.undone;
    for group in &mut batch.groups {
        group.rows.retain(|row| undone.contains(&row.branch));
        group.undo(pooled.get()).await?;
    }
    ctids.retain(|(branch, _)| undone.contains(branch));
    if !ctids.is_empty() {
        let ctids: Vec<&str> = ctids.iter().map(|(_, ctid)| ctid.as_str()).collect();
        mark(pooled.get(), &ctids).await?;
    }
    Ok(undone.into_iter().collect())
}

/// An undo record, with the `ctid` of its row in `undo_log`.
struct Recorded {
    branch: BranchKey,
    ctid: String,
    record: UndoRecord,
    written_by: u32,
}

/// Looks up and locks undo records by key, like [`is_of_branches`](super::is_of_branches). Here FOR
/// UPDATE keeps the planner from turning the lookup into a join.
pub(in crate::postgres) const RECORDS: &str = "
SELECT u.* FROM unnest($1::bigint[], $2::integer[]) AS k(xid, branch_id)
CROSS JOIN LATERAL (
    SELECT u.xid, u.branch_id, u.ctid::text, u.rollback_info, u.xmin::text::int8 AS written_by
    FROM undo_log u
    WHERE u.xid = k.xid AND u.branch_id = k.branch_id
      AND u.log_status = $3 AND octet_length(u.rollback_info) <= $4
    FOR UPDATE SKIP LOCKED
) u";

/// Locks and reads the undo records that exist, are short, and are not locked by another
/// transaction.
async fn read_records(
    connection: &mut PgConnection,
    branches: &[BranchKey],
) -> Result<Vec<Recorded>, PhaseTwoError> {
    let (xids, numbers) = columns_of(branches);
    let rows = sqlx::query(RECORDS)
        .bind(xids)
        .bind(numbers)
        .bind(UNDOABLE)
        .bind(limits::TOGETHER_UNDO_BYTES)
        .fetch_all(connection)
        .await?;
    let mut records = Vec::with_capacity(rows.len());
    for row in &rows {
        let (xid, number): (i64, i32) = (row.try_get(0)?, row.try_get(1)?);
        let named = |key: &&BranchKey| (key.xid_column(), key.branch_column()) == (xid, number);
        let decoded = UndoRecord::decode(row.try_get(3)?);
        // An unreadable record is reported later, when its branch is undone individually.
        if let (Some(branch), Ok(record)) = (branches.iter().find(named), decoded)
            && !record.without_triggers
        {
            records.push(Recorded {
                branch: *branch,
                ctid: row.try_get(2)?,
                record,
                written_by: written_by(row, 4)?,
            });
        }
    }
    Ok(records)
}

/// Marks records as undone. Their rows are locked, so their `ctid`s cannot have changed.
pub(in crate::postgres) const MARK: &str = "
UPDATE undo_log SET log_status = $2, log_created = clock_timestamp()
WHERE ctid = ANY ($1::text[]::tid[])";

/// Marks the undo records as undone, so that a repeated rollback order does nothing.
async fn mark(connection: &mut PgConnection, ctids: &[&str]) -> Result<(), PhaseTwoError> {
    let marked = sqlx::query(MARK).bind(ctids).bind(UNDONE);
    let marked = marked.execute(connection).await?.rows_affected();
    if marked == ctids.len() as u64 {
        return Ok(());
    }
    let reason = "an undo record disappeared while its branch was being undone".to_owned();
    Err(PhaseTwoError::Failed { reason })
}

/// A table's schema and name.
type Name = (Arc<str>, Arc<str>);

/// Branches that are undone in one local transaction.
#[derive(Default)]
struct Batch {
    /// The branches that still qualify for the batch.
    undone: HashSet<BranchKey>,
    groups: Vec<RowGroup>,
    /// The total number of rows in the batch.
    rows: usize,
    /// The rows in the batch. Two branches that changed the same row must be undone in order, so
    /// they cannot share a batch.
    keys: HashSet<(Name, Vec<Value>)>,
    described: HashMap<Name, Option<Described>>,
}

/// Rows of one table that one statement undoes: they have the same recorded columns and need the
/// same UPDATE or DELETE.
struct RowGroup {
    table: CurrentTable,
    work: Work,
    rows: Vec<Row>,
}

/// A row that a branch inserted or updated.
struct Row {
    branch: BranchKey,
    /// `None` if the branch inserted the row.
    before: Option<RowImage>,
    after: RowImage,
    /// A hash of the columns that the images do not contain.
    rest: Option<String>,
}

/// The UPDATE or DELETE that undoes a row; `None` if a batch cannot handle the row.
fn work_of(table: &UndoTable, row: &UndoRow) -> Option<Work> {
    let change = Change {
        now: Some(row.after.as_ref()?),
        wanted: row.before.as_ref(),
        rest: None,
        saved_row: None,
    };
    Work::of(table, &change).filter(|_| !row.escrow)
}

impl Batch {
    /// Reads the definitions of those of the record's tables that are not cached yet.
    async fn describe(
        &mut self,
        connection: &mut PgConnection,
        record: &UndoRecord,
    ) -> Result<(), PhaseTwoError> {
        for table in &record.tables {
            if let Entry::Vacant(unknown) = self.described.entry(name_of(table)) {
                unknown.insert(describe(connection, &table.schema, &table.name).await?);
            }
        }
        Ok(())
    }

    /// Adds a branch to the batch if its record is simple enough.
    fn take(&mut self, branch: BranchKey, record: UndoRecord, written_by: u32) {
        let more: usize = record.tables.iter().map(|table| table.rows.len()).sum();
        // Rows of several tables may reference each other, and must then be deleted in a certain
        // order.
        let may_delete = record.tables.len() == 1;
        // If rows had intermediate states, constraints may require a replay of them.
        let is_simple = record.ends.is_empty()
            && self.rows + more <= limits::TOGETHER_ROWS
            && record.tables.iter().all(|table| {
                let mut rows = table.rows.iter();
                rows.all(|row| self.is_simple(table, row, may_delete))
            });
        if !is_simple {
            return;
        }
        self.rows += more;
        self.undone.insert(branch);
        for table in record.tables {
            // A table that a migration has changed is reported later, when the branch is undone
            // individually.
            if self.add(branch, table, written_by).is_none() {
                self.undone.remove(&branch);
            }
        }
    }

    fn is_simple(&mut self, table: &UndoTable, row: &UndoRow, may_delete: bool) -> bool {
        let (Some(work), Some(after)) = (work_of(table, row), &row.after) else {
            return false;
        };
        (may_delete || !matches!(work, Work::Delete { .. }))
            && self.keys.insert((name_of(table), table.key_of(after)))
    }

    /// Adds a table's rows to the batch, grouped by the statement that undoes them. Returns `None`
    /// if a migration has changed the table.
    fn add(&mut self, branch: BranchKey, table: UndoTable, written_by: u32) -> Option<()> {
        let undoing = UndoContext {
            forced: false,
            without_triggers: false,
            written_by,
        };
        let (now, width) = (self.described.get(&name_of(&table))?, table.columns.len());
        let mut table = CurrentTable::new(table, now.as_ref(), undoing).ok()?;
        if table.undo.columns.len() != width
            || !table.migrated.later.is_empty()
            || !table.migrated.with_old_oids.is_empty()
        {
            return None;
        }
        for row in std::mem::take(&mut table.undo.rows) {
            let (Some(work), Some(after)) = (work_of(&table.undo, &row), row.after) else {
                continue;
            };
            let row = Row {
                branch,
                before: row.before,
                after,
                rest: None,
            };
            let mut groups = self.groups.iter_mut();
            match groups.find(|group| group.work == work && group.table.undo == table.undo) {
                Some(group) => group.rows.push(row),
                None => self.groups.push(RowGroup {
                    table: table.clone(),
                    work,
                    rows: vec![row],
                }),
            }
        }
        Some(())
    }
}

fn name_of(table: &UndoTable) -> Name {
    (Arc::clone(&table.schema), Arc::clone(&table.name))
}

impl RowGroup {
    /// Locks the rows. Returns the indexes of those that the batch cannot undo, because they were
    /// changed or deleted since, are locked by another transaction, or their deletion could affect
    /// other data.
    async fn lock(&mut self, connection: &mut PgConnection) -> Result<Vec<usize>, PhaseTwoError> {
        if let Work::Delete { .. } = self.work {
            self.table.read_cascades(connection).await?;
            if !self.table.cascades().is_empty() || self.table.unrecorded().next().is_some() {
                return Ok((0..self.rows.len()).collect());
            }
        }
        let table = &self.table;
        let mut found = HashMap::new();
        for rows in self.rows.chunks(limits::TOGETHER_STATEMENT_ROWS) {
            let rows = rows.iter();
            let rows = Vec::from_iter(rows.map(|row| table.row_to_lock(&row.after, [&row.before])));
            found.extend(table.read(connection, &rows, OnLocked::Skip).await?);
        }
        let mut others = Vec::new();
        for (number, row) in self.rows.iter_mut().enumerate() {
            match found.remove(&table.undo.key_of(&row.after)) {
                Some(found) if found.current.as_ref() == Some(&row.after) => row.rest = found.rest,
                _ => others.push(number),
            }
        }
        Ok(others)
    }

    /// Restores the rows, and verifies the result.
    async fn undo(&self, connection: &mut PgConnection) -> Result<(), PhaseTwoError> {
        for rows in self.rows.chunks(limits::TOGETHER_STATEMENT_ROWS) {
            let changes = rows.iter().map(|row| Change {
                now: Some(&row.after),
                wanted: row.before.as_ref(),
                rest: row.rest.as_deref(),
                saved_row: None,
            });
            let changes: Vec<Change<'_>> = changes.collect();
            let work = self.work.clone();
            self.table.change(connection, work, &changes, false).await?;
        }
        Ok(())
    }
}
