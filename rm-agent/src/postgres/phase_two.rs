//! Phase two on PostgreSQL: deletes undo records after a commit, restores rows after a rollback,
//! and cleans up leftovers.
//!
//! Everything here is idempotent and may run in two processes concurrently. The lock on the undo
//! row lets one of them proceed, and the other then sees the result.

mod apply;
mod batch;
mod blocker;
mod constraints;
mod lock;
mod migration;
mod report;
mod row_history;
mod rows;
mod sets;
mod table;
mod type_oids;
mod xa;

use futures_util::future::BoxFuture;
use sqlx::{Postgres, Row as _, error::ErrorKind, postgres::PgRow};

pub(crate) use batch::roll_back_batch;
#[cfg(test)]
pub(super) use batch::{MARK, RECORDS};

use self::{
    apply::{Failure, UndoStrategy},
    migration::{ALTERED_MEANWHILE, UndoContext},
};
use super::{
    AtPool, codes, connection::PooledConnection, pooler::PHASE_TWO_SETTINGS, standby,
    values::is_rejected_value,
};
pub(crate) use crate::engine::phase_two::finish::{BranchKey, PhaseTwoError, UndoPolicy};
use crate::{
    engine::phase_two::{
        Verdict, connect,
        finish::{LATE_COMMIT_MARKER, PhaseTwo, UNDONE, XaPhaseTwo},
        judge,
        row_waits::RowWaits,
    },
    error::sql_state,
};

impl From<sqlx::Error> for PhaseTwoError {
    fn from(error: sqlx::Error) -> Self {
        failure(&error)
    }
}

/// The database's message alone. sqlx appends a line number of PostgreSQL's source code.
fn message(error: &sqlx::Error) -> String {
    match error.as_database_error() {
        Some(database) => database.message().to_owned(),
        None => error.to_string(),
    }
}

/// Classifies a database error for phase two: unavailable, stuck or failed.
pub(super) fn failure(error: &sqlx::Error) -> PhaseTwoError {
    let reason = message(error);
    let Some(state) = sql_state(error) else {
        return PhaseTwoError::of_driver(error);
    };
    let constraint = error
        .as_database_error()
        .is_some_and(|database| database.kind() != ErrorKind::Other);
    match state.as_str() {
        _ if codes::is_outage(error) || accede_connect::is_refused_login(error) => {
            PhaseTwoError::Unavailable { reason }
        }
        _ if reason.contains(ALTERED_MEANWHILE) => PhaseTwoError::Failed {
            reason: format!("{ALTERED_MEANWHILE}; the agent will retry"),
        },
        codes::LOCK_NOT_AVAILABLE | codes::DEADLOCK_DETECTED => PhaseTwoError::locked(),
        code if constraint || is_rejected_value(error) || code.starts_with("42") => {
            PhaseTwoError::stuck(format!(
                "the database rejected the undo: {reason}; fix the cause and repair with \
                 retry, or restore the rows manually and repair with accept"
            ))
        }
        _ => PhaseTwoError::Failed { reason },
    }
}

/// The SQL condition that selects the rows of these branches, with one index lookup per key. A join
/// might scan the whole table, which mostly holds dead rows of finished branches. `OFFSET 0` keeps
/// the planner from turning the lookup into a join.
pub(super) fn is_of_branches(table: &str, branches: &[BranchKey]) -> String {
    let (xids, numbers) = columns_of(branches);
    let [xids, numbers] = [array(&xids), array(&numbers)];
    format!(
        "ctid = ANY (ARRAY(
            SELECT u.ctid
            FROM unnest({xids}::bigint[], {numbers}::integer[]) AS k(xid, branch_id)
            CROSS JOIN LATERAL (
                SELECT u.ctid FROM {table} u
                WHERE u.xid = k.xid AND u.branch_id = k.branch_id OFFSET 0
            ) u))"
    )
}

/// An SQL array literal.
fn array(numbers: &[impl ToString]) -> String {
    let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    format!("'{{{}}}'", numbers.join(","))
}

/// Splits branch keys into their XIDs and their branch numbers.
fn columns_of(branches: &[BranchKey]) -> (Vec<i64>, Vec<i32>) {
    let columns = |key: &BranchKey| (key.xid_column(), key.branch_column());
    branches.iter().map(columns).unzip()
}

impl PhaseTwo for Postgres {
    fn roll_back(
        pool: &AtPool,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>> {
        Box::pin(roll_back(pool, branch, was_done, policy))
    }

    fn roll_back_batch<'a>(
        pool: &'a AtPool,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>> {
        Box::pin(roll_back_batch(pool, branches))
    }

    fn prepares(pool: &AtPool) -> Option<&dyn XaPhaseTwo> {
        Some(pool)
    }
}

/// Undoes a branch. The result is durable on return; a repeated call finds the branch marked as
/// undone in `undo_log` and does nothing. `was_done` means that the branch reported its local
/// commit, so its undo record must exist.
pub(crate) async fn roll_back(
    pool: &AtPool,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
) -> Result<(), PhaseTwoError> {
    let mut waits = RowWaits::new();
    let current = waits.current.clone();
    let attempts = async {
        loop {
            match try_strategies(pool, key, was_done, policy, &mut waits).await {
                Err(error) if waits.try_again(&error).await => {}
                result => return result,
            }
        }
    };
    current.watch(pool, key, Box::pin(attempts)).await
}

async fn try_strategies(
    pool: &AtPool,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
    waits: &mut RowWaits,
) -> Result<(), PhaseTwoError> {
    let mut obstacle = None;
    for strategy in UndoStrategy::ALL {
        match roll_back_once(pool, key, was_done, policy, strategy, waits).await {
            // Prefer the error of the replay strategy: it retraces the branch's own steps, so only
            // another writer's change can make it violate a constraint.
            Err(Failure::Obstructed(why)) if strategy == UndoStrategy::Replay => {
                obstacle = Some(why)
            }
            Err(Failure::Obstructed(why)) => _ = obstacle.get_or_insert(why),
            result => return Ok(result?),
        }
    }
    obstacle.map_or(Ok(()), Err)
}

/// Releases a connection after an error, and closes it if the database is unavailable. After a
/// switchover, a connection to the old primary stays open but is read-only, whereas its replacement
/// may reach the new primary.
pub(super) async fn release_after_error(pooled: &mut PooledConnection, why: &PhaseTwoError) {
    if matches!(why, PhaseTwoError::Unavailable { .. }) {
        pooled.close().await;
    } else {
        // If the ROLLBACK fails, the connection is closed, which rolls back as well.
        let _ = pooled.roll_back().await;
    }
}

/// Begins a local transaction for an undo. `settings` is appended to the first message.
async fn begin(pool: &AtPool, settings: &str) -> Result<PooledConnection, PhaseTwoError> {
    let mut pooled = connect(pool.undoer()).await?;
    let begin = format!(
        "{}; {}; SET CONSTRAINTS ALL DEFERRED{settings}",
        pool.begin_sql(),
        *PHASE_TWO_SETTINGS
    );
    let begin = sqlx::raw_sql(sqlx::AssertSqlSafe(begin));
    begin.execute(pooled.get()).await?;
    Ok(pooled)
}

async fn roll_back_once(
    pool: &AtPool,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
    strategy: UndoStrategy,
    waits: &mut RowWaits,
) -> Result<(), Failure> {
    let settings = if waits.awaits_row() {
        String::new()
    } else {
        format!("; {}", lock::shorten_timeout(waits))
    };
    let mut pooled = begin(pool, &settings).await?;
    match roll_back_inside(&mut pooled, key, was_done, policy, strategy, waits).await {
        Ok(end) => {
            standby::commit(pooled.get(), end).await?;
            pooled.clean();
            Ok(())
        }
        Err(failure) => {
            let (Failure::Obstructed(why) | Failure::Final(why)) = &failure;
            release_after_error(&mut pooled, why).await;
            Err(failure)
        }
    }
}

/// Reads the `xmin` of an undo record.
fn written_by(row: &PgRow, column: usize) -> Result<u32, sqlx::Error> {
    Ok(u32::try_from(row.try_get::<i64, _>(column)?).unwrap_or_default())
}

/// Performs the undo, except for the final message with the COMMIT, which it returns.
async fn roll_back_inside(
    pooled: &mut PooledConnection,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
    strategy: UndoStrategy,
    waits: &mut RowWaits,
) -> Result<String, Failure> {
    // Insert a marker row in place of the undo record, unless the record exists. The INSERT waits
    // for a branch that is committing right now, because both rows have the same key. If the marker
    // is inserted first, the branch's late commit fails.
    let fresh = sqlx::query(
        "INSERT INTO undo_log (xid, branch_id, rollback_info, log_status, log_created)
         VALUES ($1, $2, '', $3, clock_timestamp()) ON CONFLICT (xid, branch_id) DO NOTHING",
    )
    .bind(key.xid_column())
    .bind(key.branch_column())
    .bind(LATE_COMMIT_MARKER)
    .execute(&mut *pooled.get())
    .await?
    .rows_affected()
        == 1;
    let row = if fresh {
        None
    } else {
        let row = sqlx::query(
            "SELECT rollback_info, log_status, xmin::text::int8, pg_catalog.pg_backend_pid()::int8
             FROM undo_log WHERE xid = $1 AND branch_id = $2 FOR UPDATE",
        )
        .bind(key.xid_column())
        .bind(key.branch_column())
        .fetch_optional(&mut *pooled.get())
        .await?;
        Some(row.ok_or_else(|| PhaseTwoError::Failed {
            reason: "the undo record disappeared while it was being read".to_owned(),
        })?)
    };
    let (row, written_by, session) = match &row {
        Some(row) => (
            Some((row.try_get(1)?, row.try_get(0)?)),
            written_by(row, 2)?,
            row.try_get(3)?,
        ),
        None => (None, 0, 0),
    };
    match judge(key, row, was_done, policy)? {
        Verdict::Nothing => return Ok("COMMIT".to_owned()),
        Verdict::KeepRows => {}
        Verdict::Undo(record) => {
            waits.current.begin_attempt(session, &record);
            let undoing = UndoContext {
                forced: policy == UndoPolicy::Forced,
                without_triggers: record.without_triggers,
                written_by,
            };
            lock::lock_first_rows(pooled.get(), &record, undoing, waits).await?;
            rows::undo(pooled.get(), (key, record), undoing, strategy, waits).await?;
        }
    }
    Ok(format!(
        "UPDATE undo_log SET log_status = {UNDONE}, \
         log_created = clock_timestamp() WHERE xid = {} AND branch_id = {}; COMMIT",
        key.xid_column(),
        key.branch_column(),
    ))
}
