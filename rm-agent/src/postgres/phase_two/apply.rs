//! Writes the before images back.
//!
//! One net change is undone per row, in reverse order, so a row may conflict with a unique value
//! that another row still holds, or reference a row that is not restored yet. The undo then starts
//! over and retraces the branch's intermediate states. If that also fails, as with records from
//! older versions, each row is retried until its conflict is gone.

use sqlx::{Executor as _, PgConnection};

use super::{
    super::values::MAX_PARAMETERS,
    PhaseTwoError, row_history,
    rows::Step,
    sets::{Change, Part, Restored, Work, run},
    table::CurrentTable,
};
use crate::{
    at::{image::RowImage, merge::is_undone, statement::LockStrength},
    engine::phase_two::row_waits::OnLocked,
    error::sql_state,
    limits::{UNDO_STATEMENT_BYTES, UNDO_STATEMENT_ROWS},
};

/// The order and granularity in which rows are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UndoStrategy {
    /// Undoes each row's net change, in reverse order.
    NetChange,
    /// Takes the rows back through every intermediate state that they had in the branch, so that
    /// constraints hold at each step.
    Replay,
    /// Like [`NetChange`](Self::NetChange), but retries a row that violates a constraint after the
    /// others.
    RetryEach,
}

impl UndoStrategy {
    /// All strategies, in the order in which they are tried.
    pub(super) const ALL: [Self; 3] = [Self::NetChange, Self::Replay, Self::RetryEach];
}

/// Why rows could not be restored.
#[derive(Debug)]
pub(super) enum Failure {
    /// The row conflicts with another row, which a later step may still restore.
    Obstructed(PhaseTwoError),
    /// A failure other than a conflict between rows, which another undo strategy would not avoid.
    Final(PhaseTwoError),
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        // SQLSTATE class 23 is an integrity constraint violation.
        if sql_state(&error).is_some_and(|state| state.starts_with("23")) {
            Self::Obstructed(error.into())
        } else {
            Self::Final(error.into())
        }
    }
}

impl From<PhaseTwoError> for Failure {
    fn from(error: PhaseTwoError) -> Self {
        Self::Final(error)
    }
}

impl From<Failure> for PhaseTwoError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Obstructed(error) | Failure::Final(error) => error,
        }
    }
}

/// Restores the rows in `steps`, which must be in undo order. `ends` holds, for each statement of
/// the branch, the sequence number (`order`) of its last row change.
pub(super) async fn apply_all(
    connection: &mut PgConnection,
    tables: &mut [CurrentTable],
    steps: Vec<Step>,
    ends: &[u32],
    forced: bool,
    strategy: UndoStrategy,
) -> Result<(), Failure> {
    match strategy {
        UndoStrategy::NetChange => apply(connection, tables, &steps, forced).await,
        UndoStrategy::Replay => {
            row_history::replay_in_reverse(connection, tables, &steps, ends, forced).await
        }
        UndoStrategy::RetryEach => apply_with_retries(connection, tables, steps, forced).await,
    }
}

/// Restores each row in its own savepoint, and retries the rows that violate a constraint after the
/// other rows.
async fn apply_with_retries(
    connection: &mut PgConnection,
    tables: &mut [CurrentTable],
    mut steps: Vec<Step>,
    forced: bool,
) -> Result<(), Failure> {
    while !steps.is_empty() {
        let before = steps.len();
        let mut first = None;
        let mut blocked = Vec::new();
        for step in steps {
            connection.execute("SAVEPOINT accede_step").await?;
            match apply(connection, tables, std::slice::from_ref(&step), forced).await {
                Ok(()) => connection.execute("RELEASE accede_step").await?,
                Err(Failure::Obstructed(error)) => {
                    first.get_or_insert(error);
                    blocked.push(step);
                    connection.execute("ROLLBACK TO accede_step").await?
                }
                Err(failure) => return Err(failure),
            };
        }
        if let Some(error) = first
            && blocked.len() == before
            && !delete_one_temporarily(connection, tables, &mut blocked).await?
        {
            return Err(Failure::Obstructed(error));
        }
        // A row that violated a constraint often needs the next row restored first, so retry in
        // reverse order.
        blocked.reverse();
        steps = blocked;
    }
    Ok(())
}

/// Breaks a cycle of rows that swapped unique values: deletes one unreferenced row, which its step
/// later inserts again with the same bytes. Returns false if no row can be deleted.
async fn delete_one_temporarily(
    connection: &mut PgConnection,
    tables: &mut [CurrentTable],
    steps: &mut [Step],
) -> Result<bool, Failure> {
    for step in steps {
        let (Some(current), Some(_)) = (&step.current, &step.target) else {
            continue;
        };
        let table = &mut tables[step.table];
        table.read_cascades(connection).await?;
        connection.execute("SAVEPOINT accede_step").await?;
        match table.delete(connection, current).await {
            Ok(saved_row) => {
                connection.execute("RELEASE accede_step").await?;
                step.saved_row = saved_row;
                step.current = None;
                return Ok(true);
            }
            Err(Failure::Obstructed(_)) => {
                connection.execute("ROLLBACK TO accede_step").await?;
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(false)
}

/// Restores the rows in order. Consecutive rows of one table that need the same operation share a
/// statement.
async fn apply(
    connection: &mut PgConnection,
    tables: &[CurrentTable],
    steps: &[Step],
    forced: bool,
) -> Result<(), Failure> {
    let mut steps = steps;
    while let Some(first) = steps.first() {
        let table = &tables[first.table];
        let work = Work::of(&table.undo, &first.change());
        let columns = table.undo.key.len() + table.undo.columns.len();
        let most = UNDO_STATEMENT_ROWS.min((MAX_PARAMETERS - 1) / (2 * columns + 1));
        let mut bytes = 0;
        let is_alike = |step: &&Step| {
            bytes += step.target.as_ref().map_or(0, RowImage::size);
            std::ptr::eq(*step, first)
                || bytes <= UNDO_STATEMENT_BYTES
                    && step.table == first.table
                    && Work::of(&table.undo, &step.change()) == work
        };
        let count = steps.iter().take(most).take_while(is_alike).count();
        let (alike, others) = steps.split_at(count.max(1));
        table.apply(connection, alike, work, forced).await?;
        steps = others;
    }
    Ok(())
}

impl CurrentTable {
    async fn apply(
        &self,
        connection: &mut PgConnection,
        steps: &[Step],
        work: Option<Work>,
        forced: bool,
    ) -> Result<(), Failure> {
        for step in steps {
            self.check_lost(step)?;
        }
        let changes: Vec<Change<'_>> = steps.iter().map(Step::change).collect();
        let Some(work) = work else {
            let mut changes = changes.into_iter();
            return changes.try_for_each(|change| self.check(change, None, forced));
        };
        if let Work::Delete { .. } = work {
            let rows: Vec<&RowImage> = changes.iter().filter_map(|c| c.now).collect();
            self.check_cascades(connection, &rows, &[]).await?;
        }
        self.change(connection, work, &changes, forced).await
    }

    /// Applies one operation (`work`) to all of these rows, and verifies that each row ends up in
    /// its wanted state.
    pub(super) async fn change(
        &self,
        connection: &mut PgConnection,
        work: Work,
        changes: &[Change<'_>],
        forced: bool,
    ) -> Result<(), Failure> {
        let part = Part {
            table: self,
            work,
            changes: changes.to_vec(),
        };
        let done = run(connection, &[part]).await?.pop().unwrap_or_default();
        for change in changes {
            let image = change.wanted.or(change.now);
            let restored = image.and_then(|image| done.get(&self.undo.key_of(image)));
            self.check(*change, restored, forced)?;
        }
        Ok(())
    }

    /// Deletes a row that will be inserted again. Returns the whole row as text if the images lack
    /// some of its columns.
    async fn delete(
        &self,
        connection: &mut PgConnection,
        current: &RowImage,
    ) -> Result<Option<String>, Failure> {
        // The undo has locked this row only for an update, so new rows could still reference it.
        let row = (current, LockStrength::Update);
        self.read(connection, &[row], OnLocked::Wait).await?;
        self.check_cascades(connection, &[current], &[]).await?;
        let change = Change {
            now: Some(current),
            wanted: None,
            rest: None,
            saved_row: None,
        };
        let part = Part {
            table: self,
            work: Work::Delete {
                comes_back: self.unrecorded().next().is_some(),
            },
            changes: vec![change],
        };
        let done = run(connection, &[part]).await?.pop().unwrap_or_default();
        Ok(done.into_values().find_map(|(_, saved_row)| saved_row))
    }

    pub(super) fn check_lost(&self, step: &Step) -> Result<(), PhaseTwoError> {
        if step.target.is_none() || !self.is_lost(step) {
            return Ok(());
        }
        Err(PhaseTwoError::stuck(format!(
            "a row of {} that the branch changed no longer exists, and the undo record holds \
             only some of its columns; restore it manually, then repair with accept",
            self.name
        )))
    }

    /// Verifies that the undo left a row in its wanted state. `done` is the row as the statement
    /// left it; `None` if there was nothing to write, or if the statement did not find the row.
    pub(super) fn check(
        &self,
        change: Change<'_>,
        done: Option<&Restored>,
        forced: bool,
    ) -> Result<(), Failure> {
        let as_wanted = match (change.wanted, done, change.now) {
            (None, done, now) => done.is_some() || now.is_none(),
            (Some(wanted), Some(restored), _) => self.matches_target(wanted, change.rest, restored),
            (Some(wanted), None, Some(now)) => {
                // Nothing was written, so the row may differ from its wanted state only in computed
                // columns.
                Work::of(&self.undo, &change).is_none()
                    && is_undone(&self.undo.columns, wanted, now)
            }
            (Some(_), None, None) => false,
        };
        // A forced undo accepts a trigger's changes to a row, but not a trigger that skips the
        // write.
        let is_written = done.is_some() || Work::of(&self.undo, &change).is_none();
        if as_wanted || forced && is_written {
            return Ok(());
        }
        Err(PhaseTwoError::stuck(format!(
            "a row of {} does not match its before image after the undo: a trigger or a \
             generated column changed it; disable the trigger and repair with retry, or accept \
             the rows",
            self.name
        ))
        .into())
    }

    /// Whether a restored row equals `wanted`, and the columns that are not in the undo record
    /// still have the hash `was`.
    pub(super) fn matches_target(
        &self,
        wanted: &RowImage,
        was: Option<&str>,
        (got, rest): &Restored,
    ) -> bool {
        let touched = matches!((was, rest), (Some(was), Some(now)) if was != now);
        !touched && is_undone(&self.undo.columns, wanted, got)
    }
}
