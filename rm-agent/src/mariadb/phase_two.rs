//! Phase two on MariaDB: deletes undo records after a commit, restores rows after a rollback, and
//! cleans up leftovers.
//!
//! Everything here is idempotent and may run in two processes concurrently. The lock on the undo
//! row lets one of them proceed, and the other then sees the result.

mod added;
mod apply;
mod batch;
mod blocker;
mod references;
mod renamed;
mod report;
mod rows;
mod table;
mod together;
mod write;
mod xa;

use std::time::Duration;

use accede_connect::is_refused_login;
use futures_util::{TryStreamExt as _, future::BoxFuture};
use sqlx::{Executor as _, MySql, Row as _, mysql::MySqlRow};

use super::{
    AtPool, builder::lock_waits, codes, connection::PooledConnection, error_number,
    own_tables::enter, session::send,
};
use crate::engine::{
    phase_two::{
        Verdict, connect,
        finish::{
            BranchKey, LATE_COMMIT_MARKER, PhaseTwo, PhaseTwoError, UNDONE, UndoPolicy, XaPhaseTwo,
        },
        judge,
        row_waits::RowWaits,
    },
    tables::own_tables::OwnTables as _,
};
use crate::limits;

/// Classifies a database error for phase two.
pub(super) fn failure(error: &sqlx::Error) -> PhaseTwoError {
    let reason = error.to_string();
    let Some(number) = error_number(error) else {
        return PhaseTwoError::of_driver(error);
    };
    match number {
        _ if codes::is_outage(error) || is_refused_login(error) => {
            PhaseTwoError::Unavailable { reason }
        }
        codes::LOCK_WAIT_TIMEOUT | codes::LOCK_NOWAIT | codes::LOCK_DEADLOCK => {
            PhaseTwoError::locked()
        }
        // Errors about privileges, tables, columns, values or constraints need an operator.
        codes::BAD_NULL
        | codes::BAD_FIELD
        | codes::DUP_ENTRY
        | codes::TABLEACCESS_DENIED
        | codes::COLUMNACCESS_DENIED
        | codes::NO_SUCH_TABLE
        | codes::DATA_OUT_OF_RANGE
        | codes::NO_DEFAULT_FOR_FIELD
        | codes::TRUNCATED_WRONG_VALUE_FOR_FIELD
        | codes::DATA_TOO_LONG
        | codes::ROW_IS_REFERENCED_2
        | codes::NO_REFERENCED_ROW_2
        | codes::CONSTRAINT_FAILED
        | codes::CHECK_CONSTRAINT_VIOLATED => PhaseTwoError::stuck(format!(
            "the database rejected the undo: {reason}; fix the cause and repair with retry, \
             or restore the rows manually and repair with accept"
        )),
        _ => PhaseTwoError::Failed { reason },
    }
}

/// Sends SQL that begins with START TRANSACTION, and returns the last row that it produces.
pub(super) async fn open(
    pooled: &mut PooledConnection,
    message: String,
) -> Result<Option<MySqlRow>, PhaseTwoError> {
    let mut steps = pooled
        .get()
        .fetch_many(sqlx::raw_sql(sqlx::AssertSqlSafe(message)));
    let mut begun = false;
    let mut shown = None;
    loop {
        match steps.try_next().await {
            Ok(Some(step)) => {
                begun = true;
                shown = step.right().or(shown);
            }
            Ok(None) => return Ok(shown),
            Err(error) if !begun => return Err(lock_wait_failure(&error)),
            Err(error) => return Err(failure(&error)),
        }
    }
}

/// Like [`failure`], for a statement that no branch's local locks can block. A lock timeout then
/// usually means that a Galera node is behind in applying other nodes' commits.
pub(super) fn lock_wait_failure(error: &sqlx::Error) -> PhaseTwoError {
    match error_number(error) {
        Some(codes::LOCK_WAIT_TIMEOUT) => PhaseTwoError::Unavailable {
            reason:
                "timed out waiting for a lock, or for the node to apply commits from the rest of \
             its cluster"
                    .to_owned(),
        },
        _ => failure(error),
    }
}

impl PhaseTwo for MySql {
    fn roll_back(
        pool: &AtPool,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>> {
        pool.durably(roll_back(pool, branch, was_done, policy))
    }

    fn roll_back_batch<'a>(
        pool: &'a AtPool,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>> {
        pool.durably(batch::roll_back_batch(pool, branches))
    }

    fn prepares(pool: &AtPool) -> Option<&dyn XaPhaseTwo> {
        Some(pool)
    }
}

/// Durably undoes a branch. A repeated call finds the branch marked as undone and does nothing.
/// `was_done` means that the branch reported its local commit, so its undo record must exist.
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
            let mut pooled = connect(pool.phase_two()).await?;
            let undone =
                roll_back_inside(pool, &mut pooled, key, was_done, policy, &mut waits).await;
            match end_undo(pool, pooled, undone).await {
                Err(error) if waits.try_again(&error).await => {}
                result => return result,
            }
        }
    };
    current.watch(pool, key, Box::pin(attempts)).await
}

/// The statement that sets how long an undo waits for a row lock.
fn set_lock_timeout(timeout: Duration) -> String {
    let settings = lock_waits(timeout, limits::PHASE_TWO_STATEMENT_TIMEOUT);
    format!("SET SESSION {settings}")
}

/// Restores the usual lock timeout. Then sends the SQL that ends the undo, or rolls back after an
/// error.
async fn end_undo(
    pool: &AtPool,
    mut pooled: PooledConnection,
    end: Result<String, PhaseTwoError>,
) -> Result<(), PhaseTwoError> {
    if let Err(error @ PhaseTwoError::Unavailable { .. }) = end {
        pooled.close().await;
        return Err(error);
    }
    let usual = set_lock_timeout(limits::PHASE_TWO_LOCK_TIMEOUT);
    let sql = format!("{usual}; {}", end.as_deref().unwrap_or("ROLLBACK"));
    let ended = send(pooled.get(), sql).await;
    pool.undos().expire_count();
    match &ended {
        Ok(_) => pooled.clean(),
        // Close the connection, because resetting it would lose this library's phase-two settings.
        Err(_) => pooled.close().await,
    }
    end.and(ended.map(drop).map_err(|error| failure(&error)))
}

/// Runs a branch's undo except for the final SQL that commits it, which it returns for the caller
/// to send.
async fn roll_back_inside(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
    waits: &mut RowWaits,
) -> Result<String, PhaseTwoError> {
    // Insert a marker into `undo_log` that makes a late commit of the branch fail. The insert waits
    // for a branch that is committing right now, whose undo row holds the key until its transaction
    // ends. An existing row is locked exclusively from the start, so that two agents cannot
    // deadlock on it. The random token distinguishes the marker from an existing row.
    let token = rand::random::<u128>().to_be_bytes();
    let (xid, branch) = (key.xid_column(), key.branch_column());
    let insert = format!(
        "INSERT INTO undo_log (xid, branch_id, rollback_info, log_status, log_created) \
         VALUES ({xid}, {branch}, X'{:032x}', {LATE_COMMIT_MARKER}, SYSDATE(6))",
        u128::from_be_bytes(token),
    );
    let columns = "rollback_info, log_status, CAST(CONNECTION_ID() AS SIGNED)";
    let enter = enter(&insert, "undo_log", key, columns);
    let mut begin = format!("START TRANSACTION; {enter}");
    if !waits.awaits_row() {
        begin = format!(
            "{begin}; {}",
            set_lock_timeout(waits.timeout_while_holding())
        );
    }
    let row = open(pooled, begin)
        .await?
        .ok_or_else(|| failure(&sqlx::Error::RowNotFound))?;
    let record: Vec<u8> = row.try_get(0).map_err(|error| failure(&error))?;
    let status: i16 = row.try_get(1).map_err(|error| failure(&error))?;
    let session: i64 = row.try_get(2).map_err(|error| failure(&error))?;
    let is_ours = status == LATE_COMMIT_MARKER && record == token;
    let row = (!is_ours).then_some((status, &record[..]));
    match judge(key, row, was_done, policy)? {
        Verdict::Nothing => return Ok("COMMIT".to_owned()),
        Verdict::KeepRows => {}
        Verdict::Undo(record) => {
            waits.current.begin_attempt(session, &record);
            let forced = policy == UndoPolicy::Forced;
            rows::lock_first_rows(pooled.get(), &record, waits).await?;
            rows::undo(pooled.get(), pool.planner(), record, forced, waits).await?;
        }
    }
    Ok(mark_undone(&[key]))
}

/// The SQL that marks these branches as undone, so that a repeat does nothing, and commits.
///
/// It also numbers the undo for [`undone`](super::undone). That comes last, because all other undos
/// wait for the counter.
fn mark_undone(branches: &[BranchKey]) -> String {
    format!(
        "UPDATE accede_meta SET undos = undos + 1; \
         UPDATE undo_log FORCE INDEX (PRIMARY) SET log_status = {UNDONE}, \
         log_created = SYSDATE(6), undone_by = (SELECT undos FROM accede_meta) WHERE {}; COMMIT",
        MySql::is_of_branches("undo_log", branches)
    )
}
