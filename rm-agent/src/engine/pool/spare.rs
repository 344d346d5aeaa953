//! Finds a connection for a transaction whose own waiters have taken all others.
//!
//! A local transaction keeps its connection while it waits for its turn at a row. The row's owner may
//! need one more before it can end, so it borrows from the pool for saga steps.

use std::{convert::Infallible, future::pending};

use accede_proto::Xid;
use tokio::time::sleep;

use super::{AtPool, admission::has_branch};
use crate::{clock, engine::dialect::Dialect, limits, registrar::turns::Turns};

impl<DB: Dialect> AtPool<DB> {
    /// Awaits the `usual` connection, and also a `spare` one once others wait for `xid`. Work without an
    /// XID gets one during an [outage](super::outage).
    pub(super) async fn or_spare<T, E, S: Future<Output = Result<T, sqlx::Error>>>(
        &self,
        xid: Option<Xid>,
        usual: impl Future<Output = Result<T, E>>,
        spare: impl FnOnce() -> S,
    ) -> Result<T, E> {
        // Boxed, because it would otherwise enlarge the future of every statement.
        let borrow = async {
            Box::pin(async {
                let Some((xid, turns)) = xid.zip(self.registrar().turns()) else {
                    self.until_full_during_outage().await;
                    return match spare().await {
                        Ok(connection) => connection,
                        Err(_) => pending().await,
                    };
                };
                self.until_awaited(xid, turns).await;
                tokio::select! {
                    Ok(connection) = spare() => connection,
                    never = self.dismiss_waiters(turns) => match never {},
                }
            })
            .await
        };
        tokio::select! {
            biased;
            acquired = usual => acquired,
            borrowed = borrow => Ok(borrowed),
        }
    }

    async fn until_awaited(&self, xid: Xid, turns: &Turns) {
        let connections = self.sqlx_pool().options().get_max_connections() as usize;
        let patience_ends = clock::now() + limits::BLOCKED_AFTER / 2;
        loop {
            let waiters = turns.waiters(self.resource());
            let is_full = waiters + 1 >= connections || clock::now() >= patience_ends;
            if waiters > 0 && is_full && turns.is_awaited(xid).await {
                return;
            }
            if has_branch(Some(xid)) {
                sleep(limits::OWNER_BLOCKED_AGAIN).await
            } else {
                sleep(limits::BLOCKED_AFTER / 2).await
            }
        }
    }

    /// If no connection is spare either, lets waiters go ahead until the coordinator refuses one.
    async fn dismiss_waiters(&self, turns: &Turns) -> Infallible {
        sleep(limits::SPARE_CONNECTION_WAIT).await;
        while turns.dismiss_waiter(self.resource()) {
            sleep(limits::BLOCKED_AGAIN).await;
        }
        pending().await
    }
}
