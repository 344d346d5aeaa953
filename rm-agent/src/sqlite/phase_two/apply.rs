//! Writes the before images back.
//!
//! One net change is undone per row, in reverse order. Intermediate states are not replayed, so a
//! row may conflict with a unique value that another row still holds; it is retried after the
//! others. These connections do not enforce foreign keys, which are verified at the end.

use std::fmt::Write as _;

use sqlx::{AssertSqlSafe, Row as _, SqliteConnection, sqlite::SqliteArguments};

use super::{
    super::{
        NOT_UNIQUE, error_number,
        rows::{self, bind, key_condition},
    },
    PhaseTwoError, failure,
    rows::{CurrentTable, Step},
};
use crate::at::{image::RowImage, merge::is_undone};

/// Why a row could not be restored.
enum Failure {
    /// Another row conflicts with this one. A later step may restore that row and resolve the
    /// conflict.
    Obstructed(PhaseTwoError),
    /// An error other than a conflict between rows. A retry within this undo would not help.
    Final(PhaseTwoError),
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        match error_number(&error) {
            Some(number) if NOT_UNIQUE.contains(&number) => Self::Obstructed(failure(&error)),
            _ => Self::Final(failure(&error)),
        }
    }
}

impl From<PhaseTwoError> for Failure {
    fn from(error: PhaseTwoError) -> Self {
        Self::Final(error)
    }
}

/// The temporary triggers that keep the application's AFTER triggers from running on this
/// connection.
pub(super) struct SuppressedTriggers(Vec<String>);

/// Keeps the AFTER triggers of these tables from running, because their writes during the branch
/// are undone as separate rows. A temporary trigger runs first, and stops further triggers without
/// reverting the change. Each statement's change count verifies that this worked.
pub(super) async fn suppress_triggers(
    connection: &mut SqliteConnection,
    tables: &[CurrentTable],
) -> Result<SuppressedTriggers, PhaseTwoError> {
    let mut suppressed = Vec::new();
    let mut script = String::new();
    for table in tables
        .iter()
        .filter(|table| !table.table.triggers.is_empty())
    {
        for event in ["INSERT", "UPDATE", "DELETE"] {
            let name = format!("accede_quiet_{}_{event}", table.table.root);
            let _ = writeln!(
                script,
                "CREATE TEMP TRIGGER {name} AFTER {event} ON {} \
                 BEGIN SELECT RAISE(IGNORE); END;",
                table.name
            );
            suppressed.push(name);
        }
    }
    run(connection, script).await?;
    Ok(SuppressedTriggers(suppressed))
}

async fn run(connection: &mut SqliteConnection, script: String) -> Result<(), PhaseTwoError> {
    sqlx::raw_sql(AssertSqlSafe(script))
        .execute(connection)
        .await
        .map(drop)
        .map_err(|error| failure(&error))
}

impl SuppressedTriggers {
    /// Lets the application's triggers run again.
    pub(super) async fn end(self, connection: &mut SqliteConnection) -> Result<(), PhaseTwoError> {
        let drops = self
            .0
            .iter()
            .map(|name| format!("DROP TRIGGER temp.{name};\n"));
        run(connection, drops.collect()).await
    }
}

/// Restores the rows in `steps`, which are in undo order. A failed statement has no effect, so a
/// row that conflicts with another is retried until the conflict is gone.
pub(super) async fn apply_all(
    connection: &mut SqliteConnection,
    tables: &[CurrentTable],
    mut steps: Vec<Step>,
    forced: bool,
) -> Result<(), PhaseTwoError> {
    while !steps.is_empty() {
        let before = steps.len();
        let mut first = None;
        let mut left = Vec::new();
        for step in steps {
            match tables[step.table].apply(connection, &step, forced).await {
                Ok(()) => {}
                Err(Failure::Obstructed(error)) => {
                    first.get_or_insert(error);
                    left.push(step);
                }
                Err(Failure::Final(error)) => return Err(error),
            }
        }
        if let Some(error) = first
            && left.len() == before
            && !park_one(connection, tables, &mut left).await?
        {
            return Err(error);
        }
        // A row that violated a constraint often needs the next row restored first, so retry in
        // reverse order.
        left.reverse();
        steps = left;
    }
    Ok(())
}

/// Rows that swapped unique values block each other. This deletes one of them, to be inserted again
/// later with the same values.
async fn park_one(
    connection: &mut SqliteConnection,
    tables: &[CurrentTable],
    steps: &mut [Step],
) -> Result<bool, PhaseTwoError> {
    for step in steps {
        let (Some(current), Some(_)) = (&step.current, &step.target) else {
            continue;
        };
        let table = &tables[step.table];
        // Deleting and reinserting the row would lose the values of columns that were added after
        // the branch ran.
        if table.has_new_columns {
            continue;
        }
        match table.delete(connection, current).await {
            Ok(()) => {
                step.current = None;
                return Ok(true);
            }
            Err(Failure::Obstructed(_)) => {}
            Err(Failure::Final(error)) => return Err(error),
        }
    }
    Ok(false)
}

impl CurrentTable {
    async fn apply(
        &self,
        connection: &mut SqliteConnection,
        step: &Step,
        forced: bool,
    ) -> Result<(), Failure> {
        match (&step.current, &step.target) {
            (None, None) => return Ok(()),
            (Some(current), None) => self.delete(connection, current).await?,
            (Some(current), Some(target)) => self.update(connection, current, target).await?,
            (None, Some(target)) => self.insert(connection, target).await?,
        }
        let Some(image) = step.target.as_ref().or(step.current.as_ref()) else {
            return Ok(());
        };
        let got = self.read(connection, image).await?;
        let matches_target = match (&step.target, &got) {
            (None, None) => true,
            (Some(target), Some(got)) => is_undone(&self.undo.columns, target, got),
            _ => false,
        };
        if matches_target || forced {
            return Ok(());
        }
        Err(PhaseTwoError::stuck(format!(
            "a row of {} does not match its before image after the undo: a trigger or a \
             generated column changed it; drop the trigger and repair with retry, or accept \
             the rows",
            self.name
        ))
        .into())
    }

    /// The columns that can be written.
    fn written(&self) -> impl Iterator<Item = usize> {
        (0..self.undo.columns.len()).filter(|&position| !self.undo.columns[position].generated)
    }

    /// Runs a statement that must change exactly one row.
    async fn execute(
        &self,
        connection: &mut SqliteConnection,
        sql: String,
        arguments: SqliteArguments,
    ) -> Result<(), Failure> {
        let before = total_changes(connection).await?;
        sqlx::query_with(AssertSqlSafe(sql), arguments)
            .execute(&mut *connection)
            .await?;
        let changed = total_changes(connection).await? - before;
        if changed == 1 {
            return Ok(());
        }
        Err(PhaseTwoError::stuck(format!(
            "undoing one row of {} changes {changed} rows because of a trigger; drop the \
             trigger and repair with retry, or restore the rows manually and repair with \
             accept",
            self.name
        ))
        .into())
    }

    async fn update(
        &self,
        connection: &mut SqliteConnection,
        current: &RowImage,
        target: &RowImage,
    ) -> Result<(), Failure> {
        let mut arguments = SqliteArguments::default();
        let mut assignments = Vec::new();
        for position in self.written() {
            let value = bind(&mut arguments, &target.values[position])?;
            let name = rows::name(&self.table, position);
            assignments.push(format!("{name} = {value}"));
        }
        let key = self.table.key_of(current);
        let condition = key_condition(&self.table, &key, &mut arguments)?;
        let sql = format!(
            "UPDATE OR ABORT {} SET {} WHERE {condition}",
            self.name,
            assignments.join(", "),
        );
        self.execute(connection, sql, arguments).await
    }

    async fn insert(
        &self,
        connection: &mut SqliteConnection,
        target: &RowImage,
    ) -> Result<(), Failure> {
        let mut arguments = SqliteArguments::default();
        let (mut names, mut values) = (Vec::new(), Vec::new());
        for position in self.written() {
            values.push(bind(&mut arguments, &target.values[position])?);
            names.push(rows::name(&self.table, position));
        }
        // OR ABORT overrides the constraints' own conflict clauses, so that no other row is
        // deleted.
        let sql = format!(
            "INSERT OR ABORT INTO {} ({}) VALUES ({})",
            self.name,
            names.join(", "),
            values.join(", ")
        );
        self.execute(connection, sql, arguments).await
    }

    async fn delete(
        &self,
        connection: &mut SqliteConnection,
        current: &RowImage,
    ) -> Result<(), Failure> {
        let mut arguments = SqliteArguments::default();
        let key = self.table.key_of(current);
        let condition = key_condition(&self.table, &key, &mut arguments)?;
        let sql = format!("DELETE FROM {} WHERE {condition}", self.name);
        self.execute(connection, sql, arguments).await
    }
}

async fn total_changes(connection: &mut SqliteConnection) -> Result<i64, sqlx::Error> {
    sqlx::query("SELECT total_changes()")
        .fetch_one(connection)
        .await?
        .try_get(0)
}
