//! Locks the rows of an undo record and reads their current values.
//!
//! A row gets the lock that the branch's own write took. FOR UPDATE on every row would wait for
//! each open insert of a child row, and new inserts overtake it, so they could starve the undo.

use std::collections::HashMap;

use sqlx::{AssertSqlSafe, PgConnection, Row as _};

use super::{
    super::{catalog::describe, values::Bound},
    PhaseTwoError,
    migration::UndoContext,
    table::{CurrentTable, changed},
};
use crate::{
    at::{
        codec::{UndoRecord, UndoRow},
        image::{RowImage, Value},
        statement::LockStrength,
    },
    engine::phase_two::{
        images_of,
        row_waits::{OnLocked, RowWaits},
    },
    limits::UNDO_STATEMENT_ROWS,
};

/// The result of looking up a row by its key.
#[derive(Default)]
pub(super) struct LockedRow {
    pub(super) current: Option<RowImage>,
    /// Columns that were added after the branch hold values other than their defaults.
    pub(super) has_new_values: bool,
    /// A row that has replaced the one looked for: its key is equal for the database, but written
    /// differently (1.5 and 1.50).
    pub(super) equal: Option<RowImage>,
    /// A hash of the columns that the images do not have.
    pub(super) rest: Option<String>,
}

/// An image with the key of a row, and the lock to take on that row.
pub(super) type RowToLock<'a> = (&'a RowImage, LockStrength);

/// The statement that limits the lock waits of an undo that holds a row.
pub(super) fn shorten_timeout(waits: &RowWaits) -> String {
    let timeout = waits.timeout_while_holding().as_millis();
    format!("SET LOCAL lock_timeout = {timeout}")
}

/// Locks the rows that may have been busy in earlier attempts.
pub(super) async fn lock_first_rows(
    connection: &mut PgConnection,
    record: &UndoRecord,
    undoing: UndoContext,
    waits: &mut RowWaits,
) -> Result<(), PhaseTwoError> {
    for (undo, on_locked) in waits.first_rows(record) {
        let now = describe(connection, &undo.schema, &undo.name).await?;
        let table = CurrentTable::new(undo, now.as_ref(), undoing)?;
        let to_lock = table.rows_to_lock(&table.undo.rows)?;
        let read = table.read(connection, &to_lock, on_locked);
        waits
            .lock(&table.undo.name, &table.undo.rows, on_locked, read)
            .await?;
        let shorten = sqlx::raw_sql(AssertSqlSafe(shorten_timeout(waits)));
        shorten.execute(&mut *connection).await?;
    }
    Ok(())
}

impl CurrentTable {
    /// Locks these rows. Returns each row's current state, in the order of `rows`.
    pub(super) async fn lock(
        &self,
        connection: &mut PgConnection,
        rows: &[UndoRow],
        waits: &mut RowWaits,
    ) -> Result<Vec<LockedRow>, PhaseTwoError> {
        let to_lock = self.rows_to_lock(rows)?;
        let on_locked = waits.on_locked();
        let read = self.read(connection, &to_lock, on_locked);
        let mut found = waits.lock(&self.undo.name, rows, on_locked, read).await?;
        let of_row =
            |row: &RowToLock<'_>| found.remove(&self.undo.key_of(row.0)).unwrap_or_default();
        let mut all: Vec<LockedRow> = to_lock.iter().map(of_row).collect();
        if !found.is_empty() {
            let missing = all.iter_mut().zip(to_lock);
            for (locked_row, row) in missing.filter(|(found, _)| found.current.is_none()) {
                let found = self.read(connection, &[row], on_locked).await?;
                locked_row.equal = found.into_values().find_map(|found| found.current);
            }
        }
        Ok(all)
    }

    fn rows_to_lock<'a>(&self, rows: &'a [UndoRow]) -> Result<Vec<RowToLock<'a>>, PhaseTwoError> {
        let to_lock = |(image, row): (&'a RowImage, &UndoRow)| {
            let between = row.history.iter().flat_map(|history| &history.states);
            let states = between.map(|state| &state.image);
            self.row_to_lock(image, states.chain([&row.before, &row.after]))
        };
        Ok(images_of(rows)?
            .into_iter()
            .zip(rows)
            .map(to_lock)
            .collect())
    }

    /// Chooses the lock for a row that the undo takes through these states.
    pub(super) fn row_to_lock<'a, 's>(
        &self,
        image: &'a RowImage,
        states: impl IntoIterator<Item = &'s Option<RowImage>>,
    ) -> RowToLock<'a> {
        let has_same_keys = |state: &RowImage| {
            let mut keys = self.key_columns.iter();
            keys.all(|&position| state.values[position] == image.values[position])
        };
        let mut states = states.into_iter();
        if states.all(|state| state.as_ref().is_some_and(has_same_keys)) {
            (image, LockStrength::NoKeyUpdate)
        } else {
            (image, LockStrength::Update)
        }
    }

    /// Locks and reads these rows. The result is indexed by each row's current key, whose bytes may
    /// differ from the image's.
    pub(super) async fn read(
        &self,
        connection: &mut PgConnection,
        rows: &[RowToLock<'_>],
        locked: OnLocked,
    ) -> Result<HashMap<Vec<Value>, LockedRow>, PhaseTwoError> {
        let mut found = HashMap::with_capacity(rows.len());
        for strength in [LockStrength::Update, LockStrength::NoKeyUpdate] {
            let alike = rows.iter().filter(|row| row.1 == strength);
            let images: Vec<&RowImage> = alike.map(|row| row.0).collect();
            found.extend(
                self.read_alike(connection, &images, strength, locked)
                    .await?,
            );
        }
        Ok(found)
    }

    async fn read_alike(
        &self,
        connection: &mut PgConnection,
        images: &[&RowImage],
        strength: LockStrength,
        locked: OnLocked,
    ) -> Result<HashMap<Vec<Value>, LockedRow>, PhaseTwoError> {
        let mut found = HashMap::with_capacity(images.len());
        for images in images.chunks(UNDO_STATEMENT_ROWS) {
            let mut bound = Bound::default();
            let sql = format!(
                "SELECT {} AS accede_image, {} AS accede_rest, {} AS accede_own FROM {} \
                 WHERE {} ORDER BY {} {}{}",
                self.image_output(),
                self.rest_output(),
                self.has_later_values(&mut bound),
                self.name,
                self.keys_condition(&mut bound, images),
                self.key_names().join(", "),
                strength.sql(),
                locked.sql(),
            );
            let mut by_key = HashMap::with_capacity(images.len());
            for row in &bound.fetch(connection, sql).await? {
                let (current, rest) = self.restored(row)?;
                let key = self.undo.key_of(&current);
                let locked_row = LockedRow {
                    current: Some(current),
                    has_new_values: row.try_get(2)?,
                    rest,
                    equal: None,
                };
                // The key's unique index was dropped, so a write by key would also hit an unrelated
                // row.
                if by_key.insert(key, locked_row).is_some() {
                    return Err(changed(&self.name, "its key is no longer unique"));
                }
            }
            found.extend(by_key);
        }
        Ok(found)
    }
}
