//! Produces the result of an INSERT to which the agent added RETURNING.
//!
//! Only the database can create a query result. The agent runs a no-op UPDATE, which counts the
//! rows it matches and reports the key it is given.

use std::{collections::BTreeMap, sync::Arc};

use sqlx::{Arguments as _, Either, MySqlConnection, Row as _, mysql::MySqlArguments};

use super::{ADD_RETURNING, Generated, max_rows_per_statement, returned::unchanged_column};
use crate::{
    at::{
        image::{RowImage, Value},
        mysql::{insert::IdCalls, quote, quote_qualified},
        table::Table,
    },
    engine::{planning::trigger_events::UPDATE, transaction::answer::AnswerNotes},
    error::Error,
    limits,
    mariadb::{
        Statement, Step,
        catalog::TableInfo,
        keys::RowKeys,
        run::{self, row_error},
        session,
    },
};

#[derive(Debug)]
pub(super) struct TallyPlan {
    /// The column that is assigned to itself in the no-op UPDATE, which produces the INSERT's
    /// result.
    column: String,
    generated: Generated,
    id_calls: IdCalls,
}

/// The rows that an INSERT has affected so far, counted as MariaDB counts them.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Each row by its key, with its contribution to the affected-row count.
    rows: BTreeMap<Vec<Value>, (RowImage, u32)>,
    /// How often a conflicting row stayed as it was.
    unchanged: u64,
    /// For each row still to come, whether the database generates its key. Empty if the rows do not
    /// differ in that.
    generates: std::vec::IntoIter<bool>,
    /// The first new row, not counting those that `generates` excludes.
    first_new: Option<RowImage>,
    last_new: Option<RowImage>,
    last_changed: Option<RowImage>,
    has_conflict: bool,
}

/// Whether a row is unchanged, apart from the `ignored` columns.
pub(super) fn is_same(before: &RowImage, after: &RowImage, ignored: &[usize]) -> bool {
    let mut columns = 0..before.values.len();
    columns.all(|c| ignored.contains(&c) || before.values[c] == after.values[c])
}

impl Tally {
    /// Counts a row. A new row counts once and a changed row twice. An unchanged conflicting row
    /// counts once, because the driver asks for found rows. The `ignored` columns are not compared.
    pub(super) fn add(
        &mut self,
        table: &Table,
        before: Option<&RowImage>,
        after: &RowImage,
        ignored: &[usize],
    ) {
        let (_, count) = self
            .rows
            .entry(run::key(table, after))
            .or_insert_with(|| (after.clone(), 0));
        self.has_conflict |= before.is_some();
        let may_be_first = self.generates.next().unwrap_or(true);
        *count += match before {
            None => {
                if may_be_first {
                    self.first_new.get_or_insert_with(|| after.clone());
                }
                self.last_new = Some(after.clone());
                1
            }
            Some(before) if is_same(before, after, ignored) => {
                self.unchanged += 1;
                1
            }
            Some(_) => {
                self.last_changed = Some(after.clone());
                2
            }
        };
    }
}

impl TallyPlan {
    pub(super) fn new(
        generated: Generated,
        info: &TableInfo,
        id_calls: IdCalls,
    ) -> Result<Self, Error> {
        let mut triggers = info.triggers.iter();
        if let Some(trigger) = triggers.find(|trigger| trigger.may_fire(UPDATE)) {
            return Err(Error::Table {
                table: info.table.display_name(),
                part: format!(
                    "its trigger {} would fire when the agent counts the rows",
                    trigger.name
                ),
                advice: ADD_RETURNING.to_owned(),
            });
        }
        Ok(Self {
            column: quote(&info.table.columns[unchanged_column(info)?].name),
            generated,
            id_calls,
        })
    }

    pub(super) fn begin(&self) -> Tally {
        let mut tally = Tally::default();
        if let Generated::Mixed(_, generates) = &self.generated {
            tally.generates = generates.clone().into_iter();
        }
        tally
    }

    /// The value that the driver gets as the last insert id, unless that is 0.
    async fn last_insert_id(
        &self,
        connection: &mut MySqlConnection,
        tally: &Tally,
    ) -> Result<Option<u64>, sqlx::Error> {
        let calls = self.id_calls;
        let has_run = calls.runs_always || calls.runs_on_conflict && tally.has_conflict;
        if !has_run {
            return Ok(self.key(tally));
        }
        // After `LAST_INSERT_ID(value)`, the session holds just what the server would have reported:
        // the first generated key, or else that value. The rows need not contain the value.
        let row = session::send(connection, "SELECT LAST_INSERT_ID() LIMIT 1".to_owned()).await?;
        let id: u64 = row.ok_or(sqlx::Error::RowNotFound)?.try_get_unchecked(0)?;
        Ok((id != 0).then_some(id))
    }

    /// The last insert id of a statement that has not called `LAST_INSERT_ID(value)`.
    fn key(&self, tally: &Tally) -> Option<u64> {
        let changed = tally.last_changed.as_ref();
        let (row, position) = match self.generated {
            Generated::Never => return None,
            Generated::Always(position) | Generated::Mixed(position, _) => {
                let new = tally.first_new.as_ref().or(tally.last_new.as_ref());
                (new.or(changed), position)
            }
            Generated::Given(position) => (tally.last_new.as_ref().or(changed), position),
        };
        let digits = row?.values[position].as_deref()?;
        std::str::from_utf8(digits)
            .ok()?
            .parse()
            .ok()
            .filter(|&key| key != 0)
    }

    /// Gives the result to the proxy, which writes it for its client without the no-op UPDATE.
    pub(super) async fn note(
        &self,
        connection: &mut MySqlConnection,
        tally: &Tally,
        notes: &AnswerNotes,
    ) -> Result<(), sqlx::Error> {
        let id = self.last_insert_id(connection, tally).await?;
        let found: u64 = tally.rows.values().map(|row| u64::from(row.1)).sum();
        let mut answer = notes.answer.lock();
        answer.affected_rows = found - tally.unchanged * u64::from(!notes.counts_found_rows);
        answer.last_insert_id = id.unwrap_or_default();
        Ok(())
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        table: &Arc<Table>,
        tally: Tally,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let key = self.last_insert_id(connection, &tally).await?;
        let mut total = sqlx::mysql::MySqlQueryResult::default();
        let mut rows: Vec<(RowImage, u32)> = tally.rows.into_values().collect();
        let mut rounds = 0;
        while !rows.is_empty() {
            rounds += 1;
            if rounds > limits::MAX_MEETINGS {
                return Err(Error::TooLarge {
                    what: format!(
                        "the number of times the statement hits the same row of {}",
                        table.display_name()
                    ),
                    limit: limits::MAX_MEETINGS,
                }
                .into());
            }
            let images: Vec<RowImage> = rows.iter().map(|(row, _)| row.clone()).collect();
            for images in images.chunks(max_rows_per_statement(table)) {
                let keys = RowKeys::of(table, images);
                let mut arguments = MySqlArguments::default();
                keys.bind(&mut arguments)?;
                let mut sql = format!(
                    "UPDATE {} SET {column} = {column} WHERE {}",
                    quote_qualified(&table.schema, &table.name),
                    keys.condition(None),
                    column = self.column,
                );
                if let Some(key) = key {
                    arguments.add(key).map_err(sqlx::Error::Encode)?;
                    sql += " AND LAST_INSERT_ID(?) <> 0";
                }
                let counting = Statement::own(sql, arguments);
                let steps = counting.run(connection, true, |_| Ok(())).await?;
                let found: u64 = steps
                    .iter()
                    .map(|step| match step {
                        Either::Left(done) => done.rows_affected(),
                        Either::Right(_) => 0,
                    })
                    .sum();
                if found != images.len() as u64 {
                    return Err(row_error(table, "the inserted rows were not found"));
                }
                total.extend(steps.into_iter().filter_map(Either::left));
            }
            for (_, count) in &mut rows {
                *count -= 1;
            }
            rows.retain(|(_, count)| *count > 0);
        }
        Ok(vec![Either::Left(total)])
    }
}
