//! Tests a pooled connection before it is used.

use std::{io, sync::Arc, time::Instant};

use accede_connect::limits::PING_TIMEOUT;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::{Connection, pool::PoolConnectionMetadata};
use tokio::time::timeout;

use crate::{clock, limits};

/// When the database's server last changed, or seemed to. Older connections may be dead, or may
/// still reach the former server, so they are dropped without a test.
#[derive(Clone, Debug, Default)]
pub struct Retirement(Arc<Mutex<Option<Instant>>>);

impl Retirement {
    /// Retires the connections that are open now.
    pub(crate) fn retire_all(&self) {
        *self.0.lock() = Some(clock::now());
    }

    /// Whether a connection that was opened at this time must not be used again.
    #[must_use]
    pub fn includes(&self, opened: Instant) -> bool {
        self.0.lock().is_some_and(|at| opened < at)
    }

    /// Fails for a connection that must go. After `Ok(false)`, sqlx would wait for it to close.
    pub(super) fn test<'a, C: Connection>(
        &self,
        connection: &'a mut C,
        metadata: &PoolConnectionMetadata,
    ) -> BoxFuture<'a, Result<bool, sqlx::Error>> {
        let is_idle = metadata.idle_for > limits::POOL_TEST_AFTER;
        let (retirement, opened) = (self.clone(), clock::now() - metadata.age);
        Box::pin(async move {
            if !retirement.includes(opened) {
                if !is_idle {
                    return Ok(true);
                }
                match timeout(PING_TIMEOUT, connection.ping()).await {
                    Ok(answer) => return answer.map(|()| true),
                    Err(_) => retirement.retire_all(),
                }
            }
            Err(io::Error::other("the database's server has changed or stayed silent").into())
        })
    }
}
