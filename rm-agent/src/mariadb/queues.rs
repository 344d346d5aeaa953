//! Lets a statement go on waiting in a queue for a row lock, as long as that queue moves.
//!
//! PostgreSQL's lock timeout starts again with each commit of the row. InnoDB's limits the whole wait.
//! Only privileged users can see who holds a lock. So a queue counts as moving if another statement
//! of this pool has got its locks on the same table, or in XA, with the same text.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::{Duration, Instant},
};

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use sqlx::{MySql, Row as _};

use super::{
    AtConnection, AtPool, Branch, Statement, codes, connection::PooledConnection, error_number,
    session,
};
use crate::{clock, engine::dialect::Steps, limits, registrar::RowCheck};

/// When a statement that had waited last got its locks, by the hash of its queue's name.
#[derive(Debug, Default)]
pub(super) struct Moves(Mutex<HashMap<u64, Instant>>);

impl Moves {
    fn note_if_waited(&self, queue: &str, began: Instant) {
        if clock::now().saturating_duration_since(began) < limits::BLOCKED_AFTER {
            return;
        }
        let mut moves = self.0.lock();
        if moves.len() >= limits::MAX_REMEMBERED_TABLES {
            moves.clear();
        }
        moves.insert(hash(queue), clock::now());
    }

    fn has_any_since(&self, queue: &str, since: Instant) -> bool {
        let moves = self.0.lock();
        moves.get(&hash(queue)).is_some_and(|moved| *moved > since)
    }
}

fn hash(queue: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    queue.hash(&mut hasher);
    hasher.finish()
}

/// A local transaction that waits for row locks.
pub(super) struct Waiter<'c> {
    pub(super) pool: &'c AtPool,
    pub(super) pooled: &'c mut PooledConnection,
    pub(super) branch: &'c Branch,
}

impl AtConnection {
    pub(super) fn waiter(&mut self) -> Waiter<'_> {
        Waiter {
            pool: &self.pool,
            pooled: &mut self.pooled,
            branch: self.branch.as_ref().expect("only called for a branch"),
        }
    }
}

impl<'c> Waiter<'c> {
    /// Runs a statement unchanged, for as long as it stays in its queue.
    pub(super) fn fetch_many(mut self, statement: Statement) -> Steps<'c, MySql> {
        Box::pin(sqlx_core::try_stream! {
            let queue = statement.sql.as_str();
            loop {
                let began = clock::now();
                let mut steps = self.pooled.fetch_many(statement.clone());
                let error = match steps.try_next().await {
                    Err(error) => error,
                    Ok(mut next) => {
                        self.pool.moves().note_if_waited(queue, began);
                        while let Some(step) = next {
                            r#yield!(step);
                            next = steps.try_next().await?;
                        }
                        return Ok(());
                    }
                };
                drop(steps);
                // The timeout does not take back assignments to user variables.
                if queue.contains(":=") || !self.stays_in_queue(queue, began, Some(&error)).await {
                    return Err(error);
                }
            }
        })
    }

    /// Follows each run of a statement that locks rows. Returns whether to run it again, because it
    /// has timed out in a queue that moves. That needs a global transaction, whose deadline ends the
    /// wait.
    pub(super) async fn stays_in_queue(
        &mut self,
        queue: &str,
        began: Instant,
        error: Option<&sqlx::Error>,
    ) -> bool {
        let Some(error) = error else {
            self.pool.moves().note_if_waited(queue, began);
            return false;
        };
        let waited = clock::now().saturating_duration_since(began);
        // NOWAIT, and a shorter timeout that the application has chosen, give the same error.
        let limit = Duration::from_secs(self.pool.lock_wait().as_secs().max(1));
        error_number(error) == Some(codes::LOCK_WAIT_TIMEOUT)
            && self.branch.xid.is_some()
            && waited >= limit
            && self.pool.moves().has_any_since(queue, began)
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
            xid: self.branch.xid,
            resource: self.pool.resource().into(),
            row_locks: Vec::new(),
            wait_limit: self.branch.wait_limit(),
        };
        self.pool.registrar().check_locks(no_rows).await.is_ok()
    }
}
