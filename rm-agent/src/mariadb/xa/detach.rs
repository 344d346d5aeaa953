//! Probes whether a session can detach from a transaction when it prepares it.
//!
//! MySQL always detaches. MariaDB keeps the transaction until the session ends, and then has a
//! race:
//!
//! 1. The session ends, and the server makes the transaction's name available to other sessions.
//! 2. One of them commits it or rolls it back, and the server reports success.
//! 3. Only now does InnoDB release the transaction. It stays prepared, and is not listed until a
//!    restart.
//!
//! With `pseudo_slave_mode`, InnoDB releases it before `XA PREPARE` returns. That variable is meant
//! for replaying binary logs, so it is used only where a probe shows that it works.

use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection};

use crate::{
    engine::{phase_two::ledger::read_meta, xa::BARRED},
    error::Error,
    limits,
    mariadb::{AtPool, server::Server},
};

/// Prepares a transaction and detaches it from the session. MySQL, which always detaches, ignores
/// the part in the comment.
pub(super) const PREPARE_DETACHED: &str =
    "/*M!SET STATEMENT pseudo_slave_mode = 1 FOR*/ XA PREPARE";

/// Prepares a transaction in one session, and rolls it back in another while the first is still
/// open.
///
/// # Errors
///
/// [`Error::Database`] if the probe cannot run.
pub(super) async fn probe(at: &AtPool) -> Result<bool, Error> {
    let failed = || Error::database("probing how XA transactions are prepared");
    let database = read_meta(at.phase_two()).await?.database_id.simple();
    // Detach the connections from the pool, so that no session state of the probe returns to it.
    let mut one = at.phase_two().acquire().await.map_err(failed())?.detach();
    if at.planner().server(&mut one).await? == Server::MySql {
        return Ok(true);
    }
    let mut other = at.phase_two().acquire().await.map_err(failed())?.detach();
    let found = hand_over(&mut one, &mut other, &format!("'accede-probe:{database}'")).await;
    let _ = tokio::join!(one.close(), other.close());
    let found = found.map_err(failed())?;
    if let Err(reason) = &found {
        tracing::warn!(
            resource = at.resource(),
            %reason,
            "this MariaDB server keeps a prepared transaction attached to its session, and \
             can lose a commit or rollback that arrives while the session is ending; such a \
             branch becomes stuck"
        );
    }
    Ok(found.is_ok())
}

/// Prepares a test transaction and tries to roll it back from another session. The inner error says
/// why the server did not detach the transaction.
async fn hand_over(
    one: &mut MySqlConnection,
    other: &mut MySqlConnection,
    name: &str,
) -> sqlx::Result<sqlx::Result<()>> {
    // All agents use the same name for the probe's transaction, under a lock, so that each can
    // remove a prepared transaction that a killed agent left behind.
    let wait = limits::XA_PROBE_WAIT.as_secs();
    let turn = format!("SELECT 1 FROM DUAL WHERE GET_LOCK({name}, {wait})");
    sqlx::raw_sql(AssertSqlSafe(turn))
        .fetch_one(&mut *one)
        .await?;
    let roll_back = format!("XA ROLLBACK {name}");
    let _ = run(other, &roll_back).await;
    // The probe's fence row has the XID 0, which no real transaction has.
    let write = format!(
        "XA START {name}; INSERT INTO accede_fence (xid, branch_id, status, resource, created) \
         VALUES (0, CONNECTION_ID() % 1000000000, {BARRED}, 'probe', SYSDATE(6)); XA END {name}"
    );
    run(one, &write).await?;
    let mut found = run(one, &format!("{PREPARE_DETACHED} {name}")).await;
    if found.is_ok() {
        let is_free = "SELECT 1 FROM accede_fence WHERE xid = 0 FOR UPDATE NOWAIT";
        found = run(other, &format!("{roll_back}; {is_free}")).await;
    }
    if found.is_err() {
        let _ = run(one, &roll_back).await;
    }
    Ok(found)
}

async fn run(connection: &mut MySqlConnection, text: &str) -> sqlx::Result<()> {
    sqlx::raw_sql(AssertSqlSafe(text.to_owned()))
        .execute(connection)
        .await
        .map(drop)
}
