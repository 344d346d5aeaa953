//! [Ordinary work](crate::engine::transaction::ordinary) on SQLite.
//!
//! No branch can commit while an ordinary transaction holds the write lock. So if nothing is
//! undecided when it begins, its statements run unchanged, and it never asks the coordinator.

use sqlx::{Sqlite, SqliteConnection};
use tokio::time::sleep;

use super::{AtConnection, AtPool, capture::Capture};
use crate::{
    clock,
    engine::{
        dialect::Driver as _,
        phase_two::finish::UNDOABLE,
        transaction::ordinary::{LOOKING, text::Verb},
    },
    error::Error,
    limits,
    registrar::{RefusalCode, Refused},
};

/// The transactions whose undo records are open.
async fn writers(connection: &mut SqliteConnection) -> Result<Vec<i64>, sqlx::Error> {
    let exists = sqlx::query("SELECT 1 FROM main.sqlite_schema WHERE name = 'undo_log'");
    if exists.fetch_optional(&mut *connection).await?.is_none() {
        return Ok(Vec::new());
    }
    let query = format!("SELECT DISTINCT xid FROM main.undo_log WHERE log_status = {UNDOABLE}");
    let query = sqlx::query_scalar(sqlx::AssertSqlSafe(query));
    query.fetch_all(connection).await
}

impl AtPool {
    /// Waits for all undecided transactions. One that rolls back or writes again needs the write lock,
    /// so a caller that `has_lock` waits only briefly.
    pub(super) async fn wait_for_all(
        &self,
        connection: &mut SqliteConnection,
        has_lock: bool,
    ) -> Result<(), Error> {
        let failed = || Error::database(LOOKING);
        let mut awaited = writers(connection).await.map_err(failed())?;
        let until = clock::now()
            + if has_lock {
                limits::UNDO_GRACE
            } else {
                self.lock_wait()
            };
        loop {
            if self.undecided_among(awaited.clone(), None).await.is_empty() {
                return Ok(());
            }
            if clock::now() >= until {
                let message = "Accede cannot tell which rows this statement writes, so it waits \
                               for all global transactions in this database; retry it";
                return Err(Refused::new(RefusalCode::HolderBlocked, message).into());
            }
            sleep(limits::BLOCKED_AGAIN).await;
            let open = writers(connection).await.map_err(failed())?;
            awaited.retain(|xid| open.contains(xid));
        }
    }
}

impl AtConnection {
    /// Follows the BEGIN of an ordinary transaction.
    pub(super) async fn begin_ordinary(&mut self) -> Result<(), sqlx::Error> {
        if writers(self.pooled.get()).await?.is_empty() {
            self.stop_tracking().await
        } else {
            Ok(())
        }
    }

    /// Precedes a PRAGMA, DDL or another command.
    pub(super) async fn before_command(&mut self, verb: Verb) -> Result<(), sqlx::Error> {
        // Branches rely on the settings of their connections.
        self.pooled.retire();
        if !self.autocommits {
            return match verb {
                Verb::Definition | Verb::Script => self.run_rest_unplanned().await,
                _ => Ok(()),
            };
        }
        // The agent's own BEGIN is repeated if the database is busy, but this statement is not.
        let wait = format!(
            "PRAGMA busy_timeout = {}",
            self.pool.lock_wait().as_millis()
        );
        Sqlite::send(self.pooled.get(), wait).await?;
        Capture::remove(self.pooled.get()).await
    }

    /// Makes sure that no row of the database is undecided, so that statements need no plans.
    pub(super) async fn run_rest_unplanned(&mut self) -> Result<(), sqlx::Error> {
        if self.own_branch().own.begun().is_tracked {
            self.pool.wait_for_all(self.pooled.get(), true).await?;
            self.stop_tracking().await?;
        }
        Ok(())
    }

    async fn stop_tracking(&mut self) -> Result<(), sqlx::Error> {
        let branch = self.branch.as_mut().expect("only called for a branch");
        branch.plans_nothing = true;
        let begun = branch.own.begun();
        begun.is_tracked = false;
        match std::mem::take(&mut begun.session.capture).log_root {
            Some(_) => Capture::remove(self.pooled.get()).await,
            None => Ok(()),
        }
    }
}
