//! Writes the before images back.
//!
//! One net change is undone per row, in reverse order. Intermediate states are not replayed, so a
//! row may conflict with a unique value that another row still holds, or reference a row that is
//! not restored yet. Such a row is retried after the others. Rows that depend on each other are
//! restored with foreign key checks off, and the keys are verified at the end.

use std::collections::VecDeque;

use futures_util::TryStreamExt as _;
use sqlx::{Executor as _, MySqlConnection, mysql::MySqlArguments};

use super::{
    super::{
        Statement, codes, error_number, failure::is_statement_level_error, images, plan::Planner,
    },
    PhaseTwoError, failure, references,
    rows::Step,
    table::CurrentTable,
    write::{ForeignKeys, Values},
};
use crate::{
    at::{
        image::RowImage,
        merge::is_undone,
        mysql::quote,
        table::{IncomingKey, ReferentialAction},
    },
    engine::phase_two::row_waits::OnLocked,
    limits::UNDO_STATEMENT_ROWS,
};

/// The size at which no further undo statement is added to a multi-statement query.
const MESSAGE_BYTES: usize = 256 * 1024;

/// Why a row could not be restored.
enum Failure {
    /// Another row conflicts with this one. A later step may restore that row and resolve the
    /// conflict.
    Obstructed(PhaseTwoError),
    /// Any other error. A retry within this undo would not help.
    Final(PhaseTwoError),
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        match error_number(&error) {
            // A duplicate unique value, or a foreign key violation in either direction.
            Some(
                codes::DUP_ENTRY
                | codes::NO_REFERENCED_ROW
                | codes::ROW_IS_REFERENCED
                | codes::ROW_IS_REFERENCED_2
                | codes::NO_REFERENCED_ROW_2,
            ) => Self::Obstructed(failure(&error)),
            _ => Self::Final(failure(&error)),
        }
    }
}

impl From<PhaseTwoError> for Failure {
    fn from(error: PhaseTwoError) -> Self {
        Self::Final(error)
    }
}

/// Restores the rows, one step per row, in undo order. A failed statement has no effect, so a step
/// that conflicts with another row is retried until the conflict is gone.
pub(super) async fn apply_all(
    connection: &mut MySqlConnection,
    planner: &Planner,
    tables: &mut [CurrentTable],
    steps: Vec<Step>,
    forced: bool,
) -> Result<(), PhaseTwoError> {
    let (mut waiting, mut done) = (steps, Vec::new());
    // The error that made the undo turn foreign key checks off, and how many rows were restored
    // before that.
    let mut ignored = None;
    while !waiting.is_empty() {
        let before = waiting.len();
        let keys = match ignored {
            None => ForeignKeys::Checked,
            Some(_) => ForeignKeys::Ignored,
        };
        let mut first = None;
        let mut left = Vec::new();
        let mut steps = VecDeque::from(waiting);
        let mut max_steps = UNDO_STATEMENT_ROWS;
        while !steps.is_empty() {
            let several = in_one_message(tables, steps.make_contiguous(), keys, max_steps);
            let (count, failure) = apply_several(connection, tables, several, keys).await;
            done.extend(steps.drain(..count));
            max_steps = UNDO_STATEMENT_ROWS.min(2 * max_steps);
            match failure {
                None => {}
                Some(Failure::Obstructed(error)) => {
                    first.get_or_insert(error);
                    left.extend(steps.pop_front());
                    // The next rows may conflict with the same row, so go back to sending one
                    // statement at a time.
                    max_steps = 1;
                }
                Some(Failure::Final(error)) => return Err(error),
            }
        }
        if let Some(error) = first
            && left.len() == before
        {
            if ignored.is_none() {
                ignored = Some((error, done.len()));
            } else if !park_one(connection, tables, &mut left).await? {
                return Err(error);
            }
        }
        // A blocked row often depends on the next one, so retry in reverse order.
        left.reverse();
        waiting = left;
    }
    for (position, table) in tables.iter_mut().enumerate() {
        let of_table = |step: &&Step| step.table == position;
        table
            .check(connection, done.iter().filter(of_table), forced)
            .await?;
        if let Some((why, checked)) = &ignored {
            let steps: Vec<&Step> = done[*checked..].iter().filter(of_table).collect();
            if !references::foreign_keys_hold(connection, planner, table, &steps).await? {
                return Err(why.clone());
            }
        }
    }
    Ok(())
}

/// Rows that swapped unique values block each other. This deletes one of them, to be inserted again
/// later with the same values, while foreign keys are ignored.
async fn park_one(
    connection: &mut MySqlConnection,
    tables: &[CurrentTable],
    steps: &mut [Step],
) -> Result<bool, PhaseTwoError> {
    for step in steps {
        let (Some(current), Some(_)) = (&step.current, &step.target) else {
            continue;
        };
        let table = &tables[step.table];
        // Inserting the row again would lose the values of its unsupported columns.
        if table.has_unknown() {
            continue;
        }
        let Some(whole) = table.read_whole(connection, current).await? else {
            continue;
        };
        let mut values = Values::Bound(MySqlArguments::default());
        let sql = table.delete(current, &mut values);
        let sql = sql.map_err(|error| failure(&error))?;
        match table
            .execute(connection, sql, values, ForeignKeys::Ignored)
            .await
        {
            Ok(()) => {
                step.was = step.current.take();
                step.parked = Some(whole);
                return Ok(true);
            }
            Err(Failure::Obstructed(_)) => {}
            Err(Failure::Final(error)) => return Err(error),
        }
    }
    Ok(false)
}

/// As many of the first undo steps as can be sent together in one multi-statement query.
fn in_one_message<'a>(
    tables: &[CurrentTable],
    steps: &'a [Step],
    keys: ForeignKeys,
    max_steps: usize,
) -> &'a [Step] {
    let is_guarded = |step: &Step| {
        let table = &tables[step.table];
        keys == ForeignKeys::Checked && table.guards(step).next().is_some()
    };
    let first = &steps[0];
    let guarded = is_guarded(first);
    let mut bytes = 0;
    let fits = |step: &&Step| {
        bytes += step.target.as_ref().map_or(0, RowImage::size);
        // A step that could trigger a foreign key action must first check for referencing rows.
        // Such steps can share that check only if all of them delete from the same table.
        let is_alike = if guarded {
            step.table == first.table && step.target.is_none() && first.target.is_none()
        } else {
            !is_guarded(step)
        };
        is_alike && bytes <= MESSAGE_BYTES
    };
    let count = steps.iter().take(max_steps).take_while(fits).count();
    &steps[..count.max(1)]
}

/// Restores these rows in order, in one multi-statement query. Returns how many succeeded, and the
/// first failure.
async fn apply_several(
    connection: &mut MySqlConnection,
    tables: &[CurrentTable],
    steps: &[Step],
    keys: ForeignKeys,
) -> (usize, Option<Failure>) {
    let [first, _, ..] = steps else {
        let done = match steps.first() {
            Some(step) => tables[step.table].apply(connection, step, keys).await,
            None => Ok(()),
        };
        return (usize::from(done.is_ok()), done.err());
    };
    if keys == ForeignKeys::Checked {
        match tables[first.table]
            .check_references(connection, steps)
            .await
        {
            Ok(()) => {}
            // Another step of this batch may delete the referencing row, so apply the steps one at
            // a time.
            Err(Failure::Obstructed(_)) => {
                let done = tables[first.table].apply(connection, first, keys).await;
                return (usize::from(done.is_ok()), done.err());
            }
            Err(failure) => return (0, Some(failure)),
        }
    }
    let table = &tables[first.table];
    let together = table.restore_together(steps);
    if let Some((sql, count)) = together.filter(|(sql, _)| sql.len() <= 4 * MESSAGE_BYTES) {
        let sql = sqlx::AssertSqlSafe(keys.apply_to(&sql));
        match connection.execute(sqlx::raw_sql(sql)).await {
            Ok(done) => {
                let failure = table.changed_exactly(count, done.rows_affected()).err();
                return (if failure.is_none() { count } else { 0 }, failure);
            }
            // The statement has had no effect. One for each row shows which is in the way, if any.
            Err(error) if is_statement_level_error(&error) => {}
            Err(error) => return (0, Some(error.into())),
        }
    }
    let mut message = String::new();
    let mut sent = 0;
    // Stay far below the usual `max_allowed_packet`. The server closes the connection if it is
    // exceeded.
    for step in steps {
        if message.len() > MESSAGE_BYTES {
            break;
        }
        sent += 1;
        match tables[step.table].statement(step, &mut Values::Inline) {
            Ok(sql) => {
                message.push_str(&keys.apply_to(&sql));
                message.push(';');
            }
            Err(failure) => return (0, Some(failure)),
        }
    }
    let mut results = connection.fetch_many(sqlx::raw_sql(sqlx::AssertSqlSafe(message)));
    for (count, step) in steps[..sent].iter().enumerate() {
        let done = match results.try_next().await {
            Ok(Some(result)) => result.left().map_or(0, |done| done.rows_affected()),
            Ok(None) => 0,
            Err(error) => return (count, Some(error.into())),
        };
        if let Err(failure) = tables[step.table].changed_exactly(1, done) {
            return (count, Some(failure));
        }
    }
    // Drain the response, so that the next statement reads its own.
    while let Ok(Some(_)) = results.try_next().await {}
    (sent, None)
}

impl CurrentTable {
    async fn apply(
        &self,
        connection: &mut MySqlConnection,
        step: &Step,
        keys: ForeignKeys,
    ) -> Result<(), Failure> {
        if keys == ForeignKeys::Checked {
            let step = std::slice::from_ref(step);
            self.check_references(connection, step).await?;
        }
        let mut values = Values::Bound(MySqlArguments::default());
        let sql = self.statement(step, &mut values)?;
        self.execute(connection, sql, values, keys).await
    }

    /// Verifies that every row has the expected values after the undo.
    async fn check(
        &self,
        connection: &mut MySqlConnection,
        steps: impl Iterator<Item = &Step> + Clone,
        forced: bool,
    ) -> Result<(), PhaseTwoError> {
        let images = steps.clone().filter_map(|step| {
            let current = step.current.as_ref().map(|found| &found.image);
            step.target.as_ref().or(current)
        });
        let images: Vec<&RowImage> = images.collect();
        let found = self.lock_rows(connection, &images, OnLocked::Wait).await?;
        for step in steps {
            let Some(target) = &step.target else {
                let gone = step.current.as_ref().is_none_or(|current| {
                    let found = found.get(&self.undo.key_of(&current.image));
                    found.is_none_or(|found| found.image != current.image)
                });
                if gone {
                    continue;
                }
                let reason = format!("a row of {} still exists after its undo", self.name);
                return Err(PhaseTwoError::stuck(reason));
            };
            let was = step.current.as_ref().or(step.was.as_ref());
            let matches_target = found.get(&self.undo.key_of(target)).is_some_and(|got| {
                let touched = was.is_some_and(|was| was.rest != got.rest);
                !touched && is_undone(&self.undo.columns, target, &got.image)
            });
            if !matches_target && !forced {
                return Err(PhaseTwoError::stuck(format!(
                    "a row of {} does not match its before image after the undo: a trigger or \
                     a generated column changed it, or its column cannot hold the required \
                     number; disable the trigger and repair with retry, or accept the rows. If a \
                     JSON document on MySQL has a DECIMAL of over 17 digits, repair with apply, \
                     which rounds that number",
                    self.name
                )));
            }
        }
        Ok(())
    }

    /// Runs a statement that must change exactly one row.
    async fn execute(
        &self,
        connection: &mut MySqlConnection,
        sql: String,
        values: Values,
        keys: ForeignKeys,
    ) -> Result<(), Failure> {
        let statement = Statement::own(keys.apply_to(&sql), values.into_arguments());
        self.changed_exactly(1, connection.execute(statement).await?.rows_affected())
    }

    fn changed_exactly(&self, expected: usize, rows: u64) -> Result<(), Failure> {
        if rows == expected as u64 {
            return Ok(());
        }
        let expected = match expected {
            1 => "one row".to_owned(),
            several => format!("{several} rows"),
        };
        Err(PhaseTwoError::stuck(format!(
            "undoing {expected} of {} changed {rows} rows; restore them manually, then repair \
             with accept",
            self.name
        ))
        .into())
    }

    /// Builds the statement that restores one row.
    fn statement(&self, step: &Step, values: &mut Values) -> Result<String, Failure> {
        Ok(match (&step.current, &step.target) {
            (Some(current), Some(target)) => self.update(current, target, values)?,
            (Some(current), None) => self.delete(current, values)?,
            (None, Some(_)) if self.is_lost(step) => {
                return Err(PhaseTwoError::stuck(format!(
                    "a row of {} that the branch changed no longer exists, and the undo \
                     record holds only some of its columns; restore it manually, then repair \
                     with accept",
                    self.name
                ))
                .into());
            }
            (None, Some(target)) => self.insert(step.parked.as_ref(), target, values)?,
            (None, None) => {
                return Err(PhaseTwoError::stuck("the undo record has an empty row").into());
            }
        })
    }

    /// The foreign keys whose actions would change other rows if this row were restored.
    fn guards<'a>(&'a self, step: &'a Step) -> impl Iterator<Item = &'a IncomingKey> {
        let would_change = move |key: &&IncomingKey| match (&step.current, &step.target) {
            (None, _) => false,
            (Some(_), None) => key.on_delete != ReferentialAction::Refuse,
            (Some(now), Some(target)) => {
                let mut columns = key.columns.iter();
                key.on_update != ReferentialAction::Refuse
                    && columns.any(|&p| {
                        let new = target.values.get(p);
                        new.is_some_and(|new| new != now.value(p))
                    })
            }
        };
        self.incoming().iter().filter(would_change)
    }

    /// Fails if other rows reference these rows through a foreign key that would change them. The
    /// same foreign keys must apply to all steps.
    async fn check_references(
        &self,
        connection: &mut MySqlConnection,
        steps: &[Step],
    ) -> Result<(), Failure> {
        let Some(first) = steps.first() else {
            return Ok(());
        };
        for key in self.guards(first) {
            let mut arguments = MySqlArguments::default();
            let mut rows = Vec::new();
            for current in steps.iter().filter_map(|step| step.current.as_ref()) {
                if key.columns.iter().any(|&p| current.value(p).is_none()) {
                    continue;
                }
                let mut terms = Vec::new();
                for (&position, child) in key.columns.iter().zip(&key.child_columns) {
                    let type_oid = self.table().columns[position].type_oid;
                    images::bind(&mut arguments, type_oid, current.value(position))?;
                    terms.push(format!("{} = ?", quote(child)));
                }
                rows.push(terms.join(" AND "));
            }
            if rows.is_empty() {
                continue;
            }
            let sql = format!(
                "SELECT 1 FROM {} WHERE {} LIMIT 1 FOR UPDATE",
                key.child,
                rows.join(" OR ")
            );
            let referencing = connection
                .fetch_optional(Statement::own(sql, arguments))
                .await?;
            if referencing.is_some() {
                let when = if first.target.is_none() {
                    "deleted"
                } else {
                    "updated"
                };
                return Err(Failure::Obstructed(PhaseTwoError::stuck(format!(
                    "rows of {} reference a row of {} that the branch wrote, and the foreign \
                     key {} would change them when it is {when}; remove them and repair with \
                     retry, or accept the rows",
                    key.child, self.name, key.constraint
                ))));
            }
        }
        Ok(())
    }
}
