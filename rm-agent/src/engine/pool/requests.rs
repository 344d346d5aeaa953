//! Limits the requests that hold a connection for as long as their handlers run.
//!
//! Such a handler may need a second connection. If requests held all of them, none could finish.

use std::sync::Arc;

use accede_link::context::waiting_xid;
use sqlx::{Database, Pool};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{AtPool, admission::has_branch};
use crate::engine::{dialect::Dialect, transaction::watch::Watch};

/// Leaves a fifth of the pool, and at least one connection, to the handlers.
pub(super) fn permits<DB: Database>(pool: &Pool<DB>) -> Arc<Semaphore> {
    let all = pool.options().get_max_connections() as usize;
    let permits = all.saturating_sub(all.div_ceil(5));
    Arc::new(Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS)))
}

impl<DB: Dialect> AtPool<DB> {
    /// Waits for a request's turn. The owner of a row lock needs no permit, because the admitted
    /// requests may be waiting for it.
    pub(crate) async fn admit_request(&self) -> sqlx::Result<Option<OwnedSemaphorePermit>> {
        let xid = waiting_xid();
        if has_branch(xid) {
            return Ok(None);
        }
        let within = self.sqlx_pool().options().get_acquire_timeout();
        let permit = timeout(within, Arc::clone(&self.inner.requests).acquire_owned());
        let permit = Watch::new(self, xid, None).over(permit).await;
        permit
            .map(Result::ok)
            .map_err(|_| sqlx::Error::PoolTimedOut)
    }
}
