//! Lets a statement go on waiting in a queue for a row lock, as long as that queue moves.
//!
//! PostgreSQL's lock timeout starts again with each commit of the row. InnoDB's limits the whole wait.
//! Only privileged users can see who holds a lock. So a queue counts as moving if another statement
//! of this pool has had its turn on the same table.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use sqlx::Row as _;

use super::{AtConnection, codes, error_number, session};
use crate::{clock, limits, registrar::RowCheck};

/// When a statement that had waited last got its locks, by table.
#[derive(Debug, Default)]
pub(super) struct Turns(Mutex<HashMap<Arc<str>, Instant>>);

impl Turns {
    fn note(&self, table: &Arc<str>) {
        let mut turns = self.0.lock();
        if turns.len() >= limits::MAX_REMEMBERED_TABLES {
            turns.clear();
        }
        turns.insert(Arc::clone(table), clock::now());
    }

    fn has_any_since(&self, table: &str, since: Instant) -> bool {
        self.0.lock().get(table).is_some_and(|turn| *turn > since)
    }
}

impl AtConnection {
    /// Follows each run of a statement that locks rows of `table`. Returns whether to run it again,
    /// because it has timed out in a queue that moves. That needs a global transaction, whose
    /// deadline ends the wait.
    pub(super) async fn stays_in_queue(
        &mut self,
        table: &Arc<str>,
        began: Instant,
        error: Option<&sqlx::Error>,
    ) -> bool {
        let waited = clock::now().saturating_duration_since(began);
        let Some(error) = error else {
            if waited >= limits::BLOCKED_AFTER {
                self.pool.turns().note(table);
            }
            return false;
        };
        // NOWAIT, and a shorter timeout that the application has chosen, give the same error.
        let limit = Duration::from_secs(self.pool.lock_wait().as_secs().max(1));
        error_number(error) == Some(codes::LOCK_WAIT_TIMEOUT)
            && self.xid().is_some()
            && waited >= limit
            && self.pool.turns().has_any_since(table, began)
            && Box::pin(self.can_wait_again()).await
    }

    /// Whether the timeout has rolled back only the statement, and the global transaction is still
    /// active. The proxy does not know its deadline, so this asks the coordinator.
    async fn can_wait_again(&mut self) -> bool {
        let query = "SELECT CAST(@@innodb_rollback_on_timeout + 0 AS SIGNED) LIMIT 1";
        let setting = session::send(self.pooled.get(), query.to_owned()).await;
        if !matches!(setting, Ok(Some(row)) if row.try_get(0).ok() == Some(0_i64)) {
            return false;
        }
        let no_rows = RowCheck {
            xid: self.xid(),
            resource: self.pool.resource().into(),
            row_locks: Vec::new(),
            wait_limit: self.own_branch().wait_limit(),
        };
        self.pool.registrar().check_locks(no_rows).await.is_ok()
    }
}
