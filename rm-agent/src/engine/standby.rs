//! Makes sure that the synchronous standby has what the primary shows.
//!
//! A commit becomes visible even if its wait for the standby was canceled or cut short. A failover
//! would then lose it. The standby receives the log in order, so a later commit that it acknowledges
//! vouches for everything before.
//!
//! The agent cannot see a canceled wait: PostgreSQL reports it only with a warning, which sqlx does
//! not pass on, and MariaDB not at all. Whoever cancels a wait reacts to a slow commit, so each slow
//! commit is confirmed in that way.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::Pool;

use super::{dialect::Dialect, pool::connection::PooledConnection, tables::own_tables::answered};
use crate::{clock, limits};

/// A database server that can have a synchronous standby.
pub(crate) trait Replicated: Dialect {
    /// From how long on a commit may have had its wait canceled.
    const SLOW_COMMIT: Duration;

    /// Makes a commit that changes nothing and waits for the standby. Returns whether there is one.
    fn commit_nothing(connection: &mut Self::Connection) -> BoxFuture<'_, sqlx::Result<bool>>;
}

fn has_taken(began: Instant, duration: Duration) -> bool {
    clock::now().saturating_duration_since(began) >= duration
}

/// Waits until the synchronous standby has all that is visible now. Returns whether there is one.
pub(crate) async fn confirm<DB: Replicated>(connection: &mut DB::Connection) -> sqlx::Result<bool> {
    for _ in 0..limits::STANDBY_CONFIRMATIONS {
        let began = clock::now();
        let has_standby = DB::commit_nothing(connection).await?;
        if !has_standby || !has_taken(began, limits::SLOW_COMMIT) {
            return Ok(has_standby);
        }
    }
    let why = "the synchronous standby acknowledges commits too slowly to tell that it has them";
    Err(std::io::Error::new(std::io::ErrorKind::TimedOut, why).into())
}

/// Whether a commit or a prepare that was sent at `began`, and has succeeded, needs a confirmation.
pub(crate) fn was_slow<DB: Replicated>(began: Instant) -> bool {
    has_taken(began, DB::SLOW_COMMIT)
}

/// Confirms a commit that [was slow](was_slow), on its own connection.
pub(crate) async fn confirm_if_slow<DB: Replicated>(
    connection: &mut DB::Connection,
    began: Instant,
) -> sqlx::Result<()> {
    if was_slow::<DB>(began) {
        Box::pin(confirm::<DB>(connection)).await?;
    }
    Ok(())
}

/// Remembers for a while that a server has no standby, so that it is asked only now and then.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    is_absent_until: Mutex<Option<Instant>>,
}

impl Standby {
    /// Whether the server had no standby when it was last asked, however long ago.
    pub(crate) fn was_absent(&self) -> bool {
        self.is_absent_until.lock().is_some()
    }

    /// Like [`confirm`], on a connection of `pool`.
    pub(crate) async fn wait<DB: Replicated>(&self, pool: &Pool<DB>) -> sqlx::Result<()> {
        let known_until = *self.is_absent_until.lock();
        if known_until.is_some_and(|until| clock::now() < until) {
            return Ok(());
        }
        let mut pooled = PooledConnection::<DB>::new(pool.acquire().await?);
        pooled.mark_dirty();
        let has_standby = answered(confirm::<DB>(pooled.get())).await?;
        pooled.clean();
        *self.is_absent_until.lock() =
            (!has_standby).then(|| clock::now() + limits::NO_STANDBY_KEPT);
        Ok(())
    }
}
