//! Prepares a branch at the end of phase one.

use std::time::Duration;

use accede_proto::Xid;
use bytes::Bytes;
use sqlx::{Postgres, Row as _};

use super::{super::codes, open::Local, prepared_off};
use crate::{
    engine::{
        phase_two::finish::BranchKey,
        tables::own_tables::OwnTables as _,
        transaction::watch::Watch,
        xa::{
            COMMITTED,
            name::of_branch,
            open::{self, Joined},
        },
    },
    error::{Error, sql_state},
    postgres::{
        AtPool, Branch,
        branch::{FENCE_STATEMENT, in_time, prepare_fence},
        commit::{self, ID},
        connection::{PooledConnection, Session, XaSession},
    },
    registrar::RowLocks,
};

/// Asks the database whether the transaction has written or locked anything, for example in a
/// function.
pub(in crate::postgres) async fn has_written(
    pooled: &mut PooledConnection,
) -> Result<bool, sqlx::Error> {
    let rows = sqlx::raw_sql("SELECT pg_current_xact_id_if_assigned() IS NOT NULL")
        .fetch_all(pooled.get())
        .await?;
    rows.first().map_or(Ok(true), |row| row.try_get(0))
}

/// Registers the branch, writes its fence and prepares it. The steps are ordered so that the
/// coordinator learns the true state even if one of them fails or is cancelled.
pub(in crate::postgres) async fn prepare(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    xid: Xid,
    branch: &Branch,
    row_locks: RowLocks,
) -> Result<(), Error> {
    let resource = pool.resource();
    let joined = open::register(pool, xid, row_locks, Bytes::new(), branch.wait_limit());
    let joined = match joined.await {
        Ok(joined) => joined,
        Err(refused) => {
            let _ = pooled.roll_back().await;
            return Err(refused.into());
        }
    };
    let known = pool.xa_known();
    let fence = known.fence(pool).await?;
    let prefix = known.prefix(pool).await?;
    let begun = branch.begun.expect("an open branch has begun");
    let left = branch.left(joined.sent, joined.give_up);
    if joined.stays_open() {
        let local = Local::new(pooled.take(), (begun, branch.backend), left);
        joined.keep(pool, local);
        return Ok(());
    }
    let Joined {
        key, mut outcome, ..
    } = joined;
    // A failed message leaves the session's state unknown. Clear the cached state, so that the next
    // transaction queries it again.
    let session = std::mem::take(pooled.session());
    let message = format!(
        "{}; SELECT {ID}; PREPARE TRANSACTION '{}'",
        write_fence(fence, key, resource, session.xa, left),
        of_branch(prefix, key),
    );
    outcome.sent = true;
    let prepare = commit::send(pooled.get(), xid, message);
    let prepared = Watch::new(pool, Some(xid), branch.backend)
        .over(prepare)
        .await;
    pool.learn_from(&prepared);
    let settled = outcome.settle(pooled, prepared).await;
    settled.map_err(|error| explain(error, resource))?;
    if pool.sessions_stay() {
        *pooled.session() = session_after_fence(session);
    }
    Ok(())
}

/// Translates a failed PREPARE TRANSACTION into an error that names `max_prepared_transactions`.
pub(in crate::postgres) fn explain(error: Error, resource: &str) -> Error {
    let Error::Database { doing, source } = error else {
        return error;
    };
    match sql_state(&source).as_deref() {
        Some(codes::OBJECT_NOT_IN_PREREQUISITE_STATE) => prepared_off(resource),
        Some(codes::OUT_OF_MEMORY) => Error::PreparedFull {
            resource: resource.into(),
            source,
        },
        _ => Error::Database { doing, source },
    }
}

/// The SQL that writes the fence. Uses a prepared statement unless the session's state is unknown.
pub(in crate::postgres) fn write_fence(
    table: &str,
    key: BranchKey,
    resource: &str,
    session: XaSession,
    left: Duration,
) -> String {
    if let XaSession::Known { fence_prepared, .. } = session {
        return execute_fence(table, key, resource, fence_prepared, left);
    }
    format!(
        "INSERT INTO {table} (xid, branch_id, status, resource, created) \
         VALUES ({}, {}, {COMMITTED}, {}, {})",
        key.xid_column(),
        key.branch_column(),
        Postgres::text(resource),
        in_time(left)
    )
}

/// The SQL that writes the fence with a prepared statement, and first prepares that if necessary.
pub(in crate::postgres) fn execute_fence(
    table: &str,
    key: BranchKey,
    resource: &str,
    is_prepared: bool,
    left: Duration,
) -> String {
    let (xid, branch) = (key.xid_column(), key.branch_column());
    let resource = Postgres::text(resource);
    let prepare = if is_prepared {
        String::new()
    } else {
        prepare_fence(table, COMMITTED)
    };
    format!(
        "{prepare}EXECUTE {FENCE_STATEMENT}({xid}, {branch}, {resource}, '{} ms')",
        left.as_millis()
    )
}

/// Returns a session's cached state after it has written a fence: if the state is known, the fence
/// INSERT is now prepared.
pub(super) fn session_after_fence(session: Session) -> Session {
    let xa = match session.xa {
        XaSession::Unknown => XaSession::Unknown,
        XaSession::Known { backend, .. } => XaSession::Known {
            backend,
            fence_prepared: true,
        },
    };
    Session { xa, ..session }
}
