//! Builds set-based statements that restore any number of rows in a table.
//!
//! A statement may have several parts, which run in order. The database checks unique constraints
//! on each row change, and foreign keys at the end of the statement.

use std::collections::{HashMap, HashSet};

use sqlx::{PgConnection, Row as _, postgres::PgRow};

use super::{
    super::values::{Bound, padded},
    PhaseTwoError,
    apply::Failure,
    table::CurrentTable,
};
use crate::at::{
    codec::UndoTable,
    image::{RowImage, Value},
    table::quote,
};

/// A row's current state and its target.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) now: Option<&'a RowImage>,
    pub(super) wanted: Option<&'a RowImage>,
    /// A hash of the columns that the images do not contain. The undo must not change them.
    pub(super) rest: Option<&'a str>,
    /// The whole row as text, if it is temporarily deleted and the images lack some of its columns.
    pub(super) saved_row: Option<&'a str>,
}

/// The operation that a statement performs on all of its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Updates the columns at these positions.
    Write(Vec<usize>),
    /// Inserts the rows. With `whole`, also restores the columns that the images do not contain.
    Insert { whole: bool },
    /// Deletes the rows. With `comes_back`, returns each whole row so that it can be inserted
    /// again.
    Delete { comes_back: bool },
}

/// One part of an undo statement: rows of one table that need the same INSERT, UPDATE or DELETE.
pub(super) struct Part<'a> {
    pub(super) table: &'a CurrentTable,
    pub(super) work: Work,
    pub(super) changes: Vec<Change<'a>>,
}

/// A row as a statement left it, and a hash of its unrecorded columns. For a deleted row: its key,
/// and the whole row as text if it will be inserted again.
pub(super) type Restored = (RowImage, Option<String>);

/// For each part of a statement, the resulting rows by key.
pub(super) type RestoredRows = Vec<HashMap<Vec<Value>, Restored>>;

impl Work {
    /// The INSERT, UPDATE or DELETE that brings a row to its wanted state; `None` if nothing has to
    /// be written.
    pub(super) fn of(undo: &UndoTable, change: &Change<'_>) -> Option<Self> {
        match (change.now, change.wanted) {
            (None, None) => None,
            (Some(_), None) => Some(Self::Delete { comes_back: false }),
            (None, Some(_)) => Some(Self::Insert {
                whole: change.saved_row.is_some(),
            }),
            (Some(now), Some(wanted)) => {
                let columns = undo.columns.iter().enumerate();
                let changed: Vec<usize> = columns
                    .filter(|(_, column)| !column.generated)
                    .map(|(at, _)| at)
                    .filter(|&at| now.values[at] != wanted.values[at])
                    .collect();
                (!changed.is_empty()).then_some(Self::Write(changed))
            }
        }
    }
}

/// Names for the columns of a list of values.
fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("accede_{prefix}{number}"))
        .collect()
}

fn rows_of<'a>(
    changes: &[Change<'a>],
    which: fn(&Change<'a>) -> Option<&'a RowImage>,
) -> Vec<&'a RowImage> {
    changes.iter().filter_map(which).collect()
}

impl Part<'_> {
    fn sql(&self, bound: &mut Bound) -> String {
        match &self.work {
            Work::Write(columns) => self.update(columns, bound),
            Work::Insert { whole } => self.insert(*whole, bound),
            Work::Delete { comes_back } => {
                let rows = rows_of(&self.changes, |change| change.now);
                let whole = if *comes_back { "accede_row" } else { "NULL" };
                format!(
                    "DELETE FROM {} AS accede_row WHERE {} RETURNING {} AS accede_image, \
                     {whole}::text AS accede_rest",
                    self.table.name,
                    self.table.keys_condition(bound, &rows),
                    self.table.key_output(),
                )
            }
        }
    }

    fn returning(&self) -> String {
        let (image, rest) = (self.table.image_output(), self.table.rest_output());
        format!("RETURNING {image} AS accede_image, {rest} AS accede_rest")
    }

    fn update(&self, columns: &[usize], bound: &mut Bound) -> String {
        let table = self.table;
        let column = |at: usize| &table.undo.columns[at];
        let rows: Vec<String> = padded(&self.changes)
            .filter_map(|change| change.now.zip(change.wanted))
            .map(|(now, wanted)| {
                let mut values = table.key_values(bound, now);
                let written = columns.iter();
                values.extend(written.map(|&at| bound.add(column(at), &wanted.values[at])));
                format!("({})", values.join(", "))
            })
            .collect();
        let (keys, news) = (
            numbered("k", table.undo.key.len()),
            numbered("v", columns.len()),
        );
        let set = columns.iter().zip(&news);
        let set: Vec<String> = set
            .map(|(&at, new)| format!("{} = {new}", quote(&column(at).name)))
            .collect();
        let names = table.key_names();
        let same = names.iter().zip(&keys);
        let same: Vec<String> = same.map(|(name, key)| format!("{name} = {key}")).collect();
        format!(
            "UPDATE {} SET {} FROM (VALUES {}) AS accede_undone({}) WHERE {} {}",
            table.name,
            set.join(", "),
            rows.join(", "),
            [keys, news].concat().join(", "),
            same.join(" AND "),
            self.returning(),
        )
    }

    fn insert(&self, whole: bool, bound: &mut Bound) -> String {
        let table = self.table;
        let columns = table.undo.columns.iter().enumerate();
        let columns: Vec<usize> = columns
            .filter(|(_, column)| !column.generated)
            .map(|(at, _)| at)
            .collect();
        let rows: Vec<String> = self
            .changes
            .iter()
            .filter_map(|change| Some((change.wanted?, change.saved_row)))
            .map(|(wanted, saved_row)| {
                let written = columns.iter();
                let mut values: Vec<String> = written
                    .map(|&at| bound.add(&table.undo.columns[at], &wanted.values[at]))
                    .collect();
                if let (true, Some(saved_row)) = (whole, saved_row) {
                    values.push(format!(
                        "{}::{}",
                        bound.add_text(Some(saved_row)),
                        table.name
                    ));
                }
                format!("({})", values.join(", "))
            })
            .collect();
        let mut aliases = numbered("v", columns.len());
        let mut values = aliases.clone();
        let names = columns
            .iter()
            .map(|&at| quote(&table.undo.columns[at].name));
        let mut names: Vec<String> = names.collect();
        if whole {
            aliases.push("accede_row".to_owned());
            for name in table.unrecorded().map(quote) {
                values.push(format!("(accede_row).{name}"));
                names.push(name);
            }
        }
        format!(
            "INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM (VALUES {}) \
             AS accede_undone({}) {}",
            table.name,
            names.join(", "),
            values.join(", "),
            rows.join(", "),
            aliases.join(", "),
            self.returning(),
        )
    }
}

/// Runs the writes in `parts` in order, as one SQL statement. No row may be in two parts.
pub(super) async fn run(
    connection: &mut PgConnection,
    parts: &[Part<'_>],
) -> Result<RestoredRows, Failure> {
    let mut bound = Bound::default();
    let mut guarded = HashSet::new();
    let text = |part: &Part<'_>| {
        let write = part.sql(&mut bound);
        if guarded.insert(part.table.name.clone()) {
            format!("{write}, {} AS accede_guard", part.table.guard(&mut bound))
        } else {
            write
        }
    };
    let texts: Vec<String> = parts.iter().map(text).collect();
    let sql = match &texts[..] {
        [] => return Ok(Vec::new()),
        [one] => one.clone(),
        several => {
            let name = |(number, text)| format!("accede_{number} AS ({text})");
            let parts: Vec<String> = several.iter().enumerate().map(name).collect();
            // Each CTE executes when it is first read, so the UNION ALL fixes their order.
            let read =
                |number| format!("SELECT accede_image, accede_rest, {number} FROM accede_{number}");
            let reads: Vec<String> = (0..several.len()).map(read).collect();
            format!("WITH {} {}", parts.join(", "), reads.join(" UNION ALL "))
        }
    };
    let mut done = vec![HashMap::new(); parts.len()];
    for row in &bound.fetch(connection, sql).await? {
        let number = match parts.len() {
            1 => 0,
            _ => usize::try_from(row.try_get::<i32, _>(2)?).unwrap_or_default(),
        };
        let Some((part, done)) = parts.get(number).zip(done.get_mut(number)) else {
            continue;
        };
        let restored = part.table.restored(row)?;
        let key = match part.work {
            Work::Delete { .. } => restored.0.values.clone(),
            _ => part.table.undo.key_of(&restored.0),
        };
        done.insert(key, restored);
    }
    Ok(done)
}

impl CurrentTable {
    /// The SQL condition that selects these rows by key.
    pub(super) fn keys_condition(&self, bound: &mut Bound, rows: &[&RowImage]) -> String {
        let keys: Vec<String> = padded(rows)
            .map(|row| format!("({})", self.key_values(bound, row).join(", ")))
            .collect();
        format!("({}) IN ({})", self.key_names().join(", "), keys.join(", "))
    }

    pub(super) fn restored(&self, row: &PgRow) -> Result<Restored, PhaseTwoError> {
        Ok((self.image(row)?, row.try_get(1)?))
    }

    /// Fails if deleting these rows would make a foreign key change other rows. The rows are
    /// locked FOR UPDATE, so no new reference to them can appear meanwhile. `other_parts` run in
    /// the same statement.
    pub(super) async fn check_cascades(
        &self,
        connection: &mut PgConnection,
        rows: &[&RowImage],
        other_parts: &[Part<'_>],
    ) -> Result<(), Failure> {
        for cascade in self.cascades() {
            let mut bound = Bound::default();
            let referenced: Vec<String> = padded(rows)
                .map(|row| {
                    let columns = cascade.columns.iter();
                    let values =
                        columns.map(|&at| bound.add(&self.undo.columns[at], &row.values[at]));
                    format!("({})", values.collect::<Vec<_>>().join(", "))
                })
                .collect();
            let columns: Vec<String> = cascade
                .child_columns
                .iter()
                .map(|name| quote(name))
                .collect();
            let mut condition = format!("({}) IN ({})", columns.join(", "), referenced.join(", "));
            if cascade.child_name == self.name {
                // Rows that reference themselves or each other are deleted together with those
                // references.
                let own = self.keys_condition(&mut bound, rows);
                condition.push_str(&format!(" AND NOT ({own})"));
            }
            for part in other_parts
                .iter()
                .filter(|part| part.table.name == cascade.child_name)
            {
                if !matches!(part.work, Work::Delete { .. }) {
                    // The same statement inserts or updates rows of the child table, and one of
                    // them may then reference the deleted key.
                    return Err(cascade.obstructed_error(&self.name));
                }
                let rows = rows_of(&part.changes, |change| change.now);
                let gone = part.table.keys_condition(&mut bound, &rows);
                condition.push_str(&format!(" AND NOT ({gone})"));
            }
            let sql = format!("SELECT FROM {} WHERE {condition} LIMIT 1", cascade.child);
            if !bound.fetch(connection, sql).await?.is_empty() {
                return Err(cascade.obstructed_error(&self.name));
            }
        }
        Ok(())
    }
}
