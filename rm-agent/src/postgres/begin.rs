//! Begins a local transaction on a connection that may have died since its last use.

use std::{borrow::Cow, sync::Arc};

use sqlx::{Row as _, postgres::PgRow};

use super::{
    AtConnection, AtPool, Statement,
    branch::IS_PREPARED,
    connection::{PooledConnection, Session},
    plan::Plan,
    undone::SNAPSHOT,
};
use crate::{clock, engine::transaction::modes::Modes, error::Error, limits};

/// The statement that begins a local transaction outside any global one.
fn begin_outside_sql(pool: &AtPool, only_reads: bool, modes: Modes) -> String {
    let begin = with_modes(pool.begin_sql(), modes);
    if only_reads {
        // The database itself then rejects any write.
        format!("{begin}; SET TRANSACTION READ ONLY")
    } else {
        begin.into_owned()
    }
}

/// Adds the transaction modes to the `BEGIN` in `begin`, because they must precede any other
/// statement.
fn with_modes(begin: &'static str, modes: Modes) -> Cow<'static, str> {
    if modes == Modes::default() {
        return begin.into();
    }
    let words = [
        Some("BEGIN"),
        modes.isolation,
        modes.read_only.then_some("READ ONLY"),
        modes.deferrable.then_some("DEFERRABLE"),
    ];
    let words: Vec<&str> = words.into_iter().flatten().collect();
    begin.replacen("BEGIN", &words.join(" "), 1).into()
}

impl AtConnection {
    pub(super) async fn plan_statement(
        &mut self,
        statement: &Statement,
    ) -> Result<Arc<Plan>, Error> {
        self.pool.renew_metadata();
        let own = self.own_planner().await?;
        let planner = own.as_deref().unwrap_or(self.pool.planner());
        let sql = statement.sql.as_str();
        if !self.is_ordinary() {
            return planner.plan(sql, self.pooled.get()).await;
        }
        let plan = planner.plan_ordinary(sql, self.pooled.get()).await?;
        if matches!(*plan, Plan::Read) {
            self.note_settings(statement);
        }
        Ok(plan)
    }

    /// Sends BEGIN and the lock timeout in one message. If the session's state is not cached, the
    /// message also queries the backend process id, which is needed to check whether the branch is
    /// blocked, and whether the INSERT for undo records is prepared.
    pub(super) async fn begin_as_branch(&mut self) -> Result<(), sqlx::Error> {
        let is_ordinary = self.is_ordinary();
        let lock_wait = self.own_branch().lock_wait();
        let lock_timeout = lock_wait.max(limits::MIN_LOCK_TIMEOUT).as_millis();
        // Behind a transaction pooler, the session may differ from that of the last transaction.
        if !self.pool.sessions_stay() {
            *self.pooled.session() = Session::default();
        }
        let begin = with_modes(self.pool.begin_sql(), self.modes);
        let snapshot = if self.own_branch().basis.needs_snapshot() {
            format!("; {SNAPSHOT}")
        } else {
            String::new()
        };
        let message = |session: Session| match session.backend {
            // Ordinary work keeps its own timeout, and may still have to send SET TRANSACTION.
            _ if is_ordinary => format!("{begin}{snapshot}"),
            Some(_) => format!("{begin}; SET LOCAL lock_timeout = {lock_timeout}{snapshot}"),
            None => format!(
                "{begin}; SELECT pg_backend_pid(), {IS_PREPARED}, \
                 current_setting('default_transaction_isolation') NOT LIKE 'read %', \
                 set_config('lock_timeout', '{lock_timeout}', true){snapshot}"
            ),
        };
        let answer = first_message(&mut self.pooled, &self.pool, message).await?;
        self.keep_snapshot(&answer);
        let session = self.pooled.session();
        if let Some(row) = answer.first().filter(|row| row.len() > 1) {
            session.backend = row.try_get::<i32, _>(0).ok().map(i64::from);
            session.undo_prepared = row.try_get(1)?;
            session.keeps_snapshots = row.try_get(2)?;
        }
        let level = self
            .modes
            .isolation
            .map(|level| !level.ends_with("COMMITTED"));
        let keeps_snapshot = level.unwrap_or(session.keeps_snapshots);
        let (backend, begun) = (session.backend, clock::now());
        let branch = self.own_branch();
        branch.own.keeps_snapshot = keeps_snapshot;
        branch.begun = Some(begun);
        branch.backend = backend;
        Ok(())
    }
}

/// Opens a local transaction that is not a branch.
pub(super) async fn begin_non_branch(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    only_reads: bool,
    modes: Modes,
) -> Result<(), sqlx::Error> {
    // The application's changes to its session are not tracked, so forget the session's cached
    // state, except that the outbox INSERT is prepared. If the application deallocates that
    // statement, one commit fails, as it would for sqlx's own prepared statements.
    *pooled.session() = Session {
        message_prepared: pooled.session().message_prepared,
        ..Session::default()
    };
    let begin = begin_outside_sql(pool, only_reads, modes);
    first_message(pooled, pool, |_| begin.clone()).await?;
    Ok(())
}

/// Sends the message that opens the local transaction.
async fn first_message(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    message: impl Fn(Session) -> String + Sync,
) -> Result<Vec<PgRow>, sqlx::Error> {
    let send = pooled.first(pool.sqlx_pool(), |connection, session| {
        let text = sqlx::AssertSqlSafe(message(*session));
        Box::pin(sqlx::raw_sql(text).fetch_all(connection))
    });
    send.await
}
