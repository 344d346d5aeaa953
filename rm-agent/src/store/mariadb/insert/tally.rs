//! Produces the result of an INSERT to which the agent added RETURNING.
//!
//! Only the database can create a query result. The agent runs a no-op UPDATE, which counts the
//! rows it matches and reports the key it is given.

use std::{collections::BTreeMap, sync::Arc};

use sqlx::{Arguments as _, Either, MySqlConnection, mysql::MySqlArguments};

use super::{ADD_RETURNING, Generated, max_rows_per_statement, returned::unchanged_column};
use crate::{
    at::{
        image::{RowImage, Value},
        mysql::{quote, quote_qualified},
        table::Table,
    },
    error::Error,
    limits,
    store::{
        mariadb::{
            Statement, Step,
            catalog::TableInfo,
            keys::RowKeys,
            run::{self, row_error},
        },
        planning::trigger_events::UPDATE,
        transaction::answer::AnswerNotes,
    },
};

#[derive(Debug)]
pub(super) struct TallyPlan {
    /// The column that is assigned to itself in the no-op UPDATE, which produces the INSERT's
    /// result.
    column: String,
    generated: Generated,
    /// The last insert id is the key of a conflicting row, even if that row did not change.
    reports_conflicting_key: bool,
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
    last_conflicting: Option<RowImage>,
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
        if before.is_some() {
            self.last_conflicting = Some(after.clone());
        }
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
        reports_conflicting_key: bool,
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
            reports_conflicting_key,
        })
    }

    pub(super) fn begin(&self) -> Tally {
        let mut tally = Tally::default();
        if let Generated::Mixed(_, generates) = &self.generated {
            tally.generates = generates.clone().into_iter();
        }
        tally
    }

    /// The value that the driver gets as the last insert id.
    fn key(&self, tally: &Tally) -> Option<u64> {
        let conflicting = if self.reports_conflicting_key {
            &tally.last_conflicting
        } else {
            &tally.last_changed
        };
        let (row, position) = match self.generated {
            Generated::Never => return None,
            Generated::Always(position) | Generated::Mixed(position, _) => {
                let new = tally.first_new.as_ref().or(tally.last_new.as_ref());
                (new.or(conflicting.as_ref()), position)
            }
            Generated::Given(position) => {
                (tally.last_new.as_ref().or(conflicting.as_ref()), position)
            }
        };
        let digits = row?.values[position].as_deref()?;
        std::str::from_utf8(digits)
            .ok()?
            .parse()
            .ok()
            .filter(|&key| key != 0)
    }

    /// Gives the result to the proxy, which writes it for its client without the no-op UPDATE.
    pub(super) fn note(&self, tally: &Tally, notes: &AnswerNotes) {
        let found: u64 = tally.rows.values().map(|row| u64::from(row.1)).sum();
        let mut answer = notes.answer.lock();
        answer.affected_rows = found - tally.unchanged * u64::from(!notes.counts_found_rows);
        answer.last_insert_id = self.key(tally).unwrap_or_default();
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        table: &Arc<Table>,
        tally: Tally,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let key = self.key(&tally);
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
