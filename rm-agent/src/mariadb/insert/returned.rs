//! Takes the images of inserted rows from the statement's RETURNING clause.
//!
//! RETURNING shows only the after image. The first assignment of ON DUPLICATE KEY UPDATE sees the
//! conflicting row, locked and in the version being updated. It saves that before image in a
//! variable, which RETURNING reads for the same row.

use std::{collections::BTreeMap, sync::Arc};

use sqlx::{MySqlConnection, Row as _, mysql::MySqlRow};

use super::{
    ADD_RETURNING, Branch, Generated, Keys, add_keys,
    tally::{TallyPlan, is_same},
};
use crate::{
    at::{
        image::{RowImage, Value},
        mysql::{
            insert::{InsertParts, OnConflict, OwnValue},
            quote,
            statement::Write,
            types::Class,
        },
        table::Table,
    },
    error::Error,
    mariadb::{
        Statement, Step,
        catalog::TableInfo,
        images,
        plan::refuse,
        run::{self, Progress, row_error},
        session::{self, CAPTURED},
    },
};

/// The plan for an INSERT whose RETURNING clause is extended to return row images.
#[derive(Debug)]
pub(super) struct Returned {
    sql: String,
    table: Arc<Table>,
    /// The table as the images of conflicting rows show it.
    lean: Arc<Table>,
    /// The RETURNING clause has two more columns: one reads an upsert's before image from the
    /// variable that saved it, and one resets that variable.
    captures: bool,
    /// Columns with `ON UPDATE`. RETURNING shows new values for them even if the row did not
    /// change, so the row is read again afterward.
    auto_updated: Vec<usize>,
    /// Produces the row count and last insert id for the user, if the statement had no RETURNING of
    /// its own.
    tally: Option<TallyPlan>,
}

/// A conflicting or inserted row: its before image, and the image that RETURNING returned.
type ImagePair = (Option<RowImage>, RowImage);

impl Returned {
    pub(super) fn new(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
        lean: &Arc<Table>,
    ) -> Result<Self, Error> {
        let table = Arc::clone(&info.table);
        let mut text = sql[..write.head.span.end].trim_end().to_owned();
        let captures = if let OnConflict::Update(place) = parts.conflict {
            text.insert_str(place, &capture(&write.reference, info, lean)?);
            true
        } else {
            false
        };
        let mut outputs = match &write.returning {
            Some(list) => vec![sql[list.clone()].trim().to_owned()],
            None => Vec::new(),
        };
        let key = quote(&table.columns[table.key[0]].name);
        let before = format!("IF({key} IS NULL, NULL, {CAPTURED})");
        let images = images::outputs_if(&table, lean, &format!("{before} IS NOT NULL"));
        let images = images.into_iter().enumerate();
        outputs.extend(images.map(|(number, output)| format!("{output} AS accede_after{number}")));
        if captures {
            outputs.push(format!("{before} AS accede_before"));
            outputs.push(format!("({CAPTURED} := NULL) AS accede_taken"));
        }
        let mut auto_updated = info.set_on_update.clone();
        auto_updated.retain(|&position| captures && !assigns(write, &table, position));
        let assigns_key = assigns_key(write, parts, &table);
        if assigns_key && !auto_updated.is_empty() {
            return Err(refuse(
                "ON DUPLICATE KEY UPDATE assigns the primary key of a table with an \
                 automatically updated column",
                "use UPDATE and INSERT",
            ));
        }
        if assigns_key && write.returning.is_none() {
            return Err(refuse(
                "ON DUPLICATE KEY UPDATE assigns the primary key, and there is no RETURNING",
                ADD_RETURNING,
            ));
        }
        let tally = match write.returning {
            Some(_) => None,
            None => Some(TallyPlan::new(
                Generated::of(parts, info)?,
                info,
                parts.id_calls,
            )?),
        };
        Ok(Self {
            sql: format!("{text}\nRETURNING {}", outputs.join(", ")),
            table,
            lean: Arc::clone(lean),
            captures,
            auto_updated,
            tally,
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
        mut keys: Option<&mut Keys>,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let table = &self.table;
        if self.captures {
            session::empty_capture(connection, branch).await?;
        }
        let inserting = statement.with_text(self.sql.clone(), statement.arguments());
        let width = images::outputs(table).len() + if self.captures { 2 } else { 0 };
        statement.note(|answer| answer.added_columns = width);
        // The proxy needs the response for its warnings, even if its client gets no rows.
        let keep = self.tally.is_none() || statement.notes.is_some();
        let mut tally = self
            .tally
            .as_ref()
            .map(TallyPlan::begin)
            .unwrap_or_default();
        let mut conflicting: BTreeMap<Vec<Value>, ImagePair> = BTreeMap::new();
        let steps = inserting
            .run(connection, keep, |row| {
                let first = row.len().saturating_sub(width);
                let mut after = images::image(row, first, table)?;
                let before = if self.captures {
                    captured(row, &self.lean)?
                } else {
                    None
                };
                if before.is_some() {
                    images::mark_left_out(&self.lean, &mut after.values);
                }
                if let Some(keys) = keys.as_deref_mut() {
                    add_keys(keys, table, &after);
                }
                if self.tally.is_some() {
                    tally.add(table, before.as_ref(), &after, &self.auto_updated);
                }
                // A conflicting row that the upsert left unchanged counts as missed, not as found,
                // so its row lock is checked afterward.
                let stayed = |before: &RowImage| is_same(before, &after, &self.auto_updated);
                if !before.as_ref().is_some_and(stayed) {
                    progress.found.add(table, before.as_ref().or(Some(&after)));
                }
                if !self.auto_updated.is_empty() {
                    conflicting
                        .entry(run::key(table, &after))
                        .or_insert((before, after));
                    return Ok(());
                }
                branch
                    .changes
                    .record(table, before, Some(after), false)
                    .map_err(Error::from)?;
                // End the recorded statement after each row, because the INSERT's next row may
                // conflict with this row's new key and change it again.
                branch.changes.end_statement().map_err(Error::from)?;
                Ok(())
            })
            .await?;
        progress.wrote = true;
        branch.own.captures = false;
        self.record(connection, branch, conflicting).await?;
        match (&self.tally, &statement.notes) {
            (None, _) => Ok(steps),
            (Some(plan), None) => plan.run(connection, table, tally).await,
            (Some(plan), Some(notes)) => {
                plan.note(connection, &tally, notes).await?;
                Ok(Vec::new())
            }
        }
    }
}

impl Returned {
    /// Reads the final state of these rows, and records their changes.
    async fn record(
        &self,
        connection: &mut MySqlConnection,
        branch: &mut Branch,
        conflicting: BTreeMap<Vec<Value>, ImagePair>,
    ) -> Result<(), sqlx::Error> {
        let table = &self.table;
        let rows: Vec<RowImage> = conflicting
            .values()
            .map(|(_, shown)| shown.clone())
            .collect();
        if rows.is_empty() {
            return Ok(());
        }
        let mut now = run::read_by_key(connection, &self.lean, &rows).await?;
        for (key, (before, shown)) in conflicting {
            let mut after = now
                .remove(&key)
                .ok_or_else(|| row_error(table, "it was not found after the insert"))?;
            after.complete_from(&shown);
            branch
                .changes
                .record(table, before, Some(after), false)
                .map_err(Error::from)?;
        }
        Ok(())
    }
}

fn assigns(write: &Write, table: &Table, position: usize) -> bool {
    let name = &table.columns[position].name;
    write.assigned.iter().any(|n| n.eq_ignore_ascii_case(name))
}

/// Whether the statement may change the primary key of a conflicting row.
pub(super) fn assigns_key(write: &Write, parts: &InsertParts, table: &Table) -> bool {
    // `key = VALUES(key)` is allowed: the row usually conflicted on that same value. Otherwise its
    // key changes, and that is recorded.
    let keeps = |position: &&usize| {
        let name = &table.columns[**position].name;
        let mut own = parts.own.iter();
        own.any(|own| matches!(own, OwnValue::OfNewRow(c) if c.eq_ignore_ascii_case(name)))
    };
    let mut key = table.key.iter().filter(|position| !keeps(position));
    key.any(|&position| assigns(write, table, position))
}

/// The expression that encodes a row's image as one string for [`read_image`]; NULL if too large.
pub(super) fn image_text(reference: &str, table: &Table) -> String {
    let parts = table.columns.iter().enumerate().map(|(position, column)| {
        if table.left_out.contains(&position) {
            return "'-'".to_owned();
        }
        let value = images::output(column, Some(reference));
        format!("IF({value} IS NULL, '-', COALESCE(HEX({value}), '!'))")
    });
    let parts: Vec<String> = parts.collect();
    format!("CONCAT_WS(',', {})", parts.join(", "))
}

/// Builds the assignment that saves a row's before image and changes nothing.
fn capture(reference: &str, info: &TableInfo, lean: &Table) -> Result<String, Error> {
    let table = &*info.table;
    let qualified = |name: &str| format!("{reference}.{}", quote(name));
    let position = unchanged_column(info)?;
    let column = qualified(&table.columns[position].name);
    let same = match Class::from_number(table.columns[position].type_oid) {
        // Assign the column to itself as a number, which does not change its value.
        Some(Class::Number) => format!("CAST({column} + 0 AS UNSIGNED)"),
        _ => column.clone(),
    };
    Ok(format!(
        " {column} = IF(({CAPTURED} := COALESCE({}, '!')) IS NULL, {same}, {same}),",
        image_text(reference, lean)
    ))
}

/// A column that can be assigned to itself without any effect, preferably a number. It must be a
/// key column, because in a nullable column the bytes stored under a NULL would change.
pub(super) fn unchanged_column(info: &TableInfo) -> Result<usize, Error> {
    let table = &*info.table;
    let rank = |&position: &usize| {
        let class = Class::from_number(table.columns[position].type_oid);
        let kind = match class {
            Some(Class::Signed | Class::Unsigned) => 0,
            Some(Class::Decimal) => 1,
            Some(Class::Text | Class::Bytes) => 2,
            Some(Class::Temporal | Class::Literal | Class::Float) => 3,
            Some(Class::Number | Class::Weight | Class::Json) | None => 4,
        };
        (kind, info.auto_increment == Some(position))
    };
    let fit = table.key.iter().copied().filter(|position| {
        !table.columns[*position].generated && !info.set_on_update.contains(position)
    });
    fit.min_by_key(rank).ok_or_else(|| Error::Table {
        table: table.display_name(),
        part: "the database computes its primary key".to_owned(),
        advice: "use INSERT and UPDATE".to_owned(),
    })
}

/// The saved before image of this row; `None` if the row is new.
fn captured(row: &MySqlRow, table: &Table) -> Result<Option<RowImage>, sqlx::Error> {
    let text: Option<Vec<u8>> = row.try_get_unchecked(row.len().saturating_sub(2))?;
    text.map(|text| read_image(&text, table)).transpose()
}

/// Decodes a string that [`image_text`] produced.
pub(super) fn read_image(text: &[u8], table: &Table) -> Result<RowImage, sqlx::Error> {
    let malformed = || row_error(table, "its before image has an unknown format");
    let mut values: Vec<Value> = Vec::with_capacity(table.columns.len());
    for part in text.split(|&byte| byte == b',') {
        values.push(match part {
            b"-" => None,
            b"!" => {
                return Err(Error::TooLarge {
                    what: format!("the size in bytes of a row of {}", table.display_name()),
                    limit: crate::limits::MAX_UNDO_BYTES,
                }
                .into());
            }
            digits => Some(images::unhex(digits).ok_or_else(malformed)?),
        });
    }
    if values.len() == table.columns.len() {
        images::mark_left_out(table, &mut values);
        Ok(RowImage { values })
    } else {
        Err(malformed())
    }
}
