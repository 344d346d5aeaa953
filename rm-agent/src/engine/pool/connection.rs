//! A borrowed connection, which is never reused with a transaction still open.

use std::{sync::Arc, task::Poll};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use sqlx::{Either, Pool, SqlStr, pool::PoolConnection};
use sqlx_core::describe::Describe;
use tokio::sync::OwnedSemaphorePermit;

use super::{admission::Permit, cache::ConnectionCache};
use crate::engine::{
    dialect::{Driver, Steps},
    transaction::{state::State, statement::Statement},
};
use crate::{error::Error, limits};

/// The database-specific part of returning a connection to its pool.
pub(crate) trait Poolable: Driver {
    /// Session state that is remembered between checkouts while the connection stays in the cache.
    type Session: Default + Send;

    /// Whether the driver remains usable after a call on the connection was canceled.
    const CONTINUES: bool = true;
    /// Whether the database may end a transaction on its own, and then reject a rollback.
    const ENDS_BY_ITSELF: bool = false;

    /// Makes the driver usable again after a canceled call, or says why that failed. Needed only if
    /// [`CONTINUES`](Self::CONTINUES) is false.
    fn resync(_: &mut Self::Connection) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Whether the error means that the connection is lost, so that another one may succeed.
    fn is_lost(_: &sqlx::Error) -> bool {
        false
    }

    /// Whether the session belongs to a proxy's client.
    fn is_lent(_: &Self::Session) -> bool {
        false
    }

    /// Whether a session setting was left changed, so that the connection must not be reused.
    fn is_poisoned(_: &Self::Session) -> bool {
        false
    }

    /// Updates the session state after the transaction has ended.
    fn rest(_: &mut Self::Session) {}

    /// Ends whatever transaction is open, so that the connection may be reused.
    fn roll_back<'c>(
        connection: &'c mut Self::Connection,
        session: &'c mut Self::Session,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>>;
}

/// A checked-out connection. When dropped, it is reused only if it is marked as having no open
/// transaction or pending response, and closed otherwise.
pub(crate) struct PooledConnection<DB: Poolable> {
    connection: Option<PoolConnection<DB>>,
    clean: bool,
    /// Whether anything was sent since the connection was last known to have no open transaction.
    touched: bool,
    connection_cache: Option<Arc<ConnectionCache<DB>>>,
    session: DB::Session,
    /// The number of checkouts since the connection left sqlx's pool.
    checkouts: u32,
    /// The permit that a transaction without a branch needs to use a connection. It is released
    /// after the connection.
    permit: Option<Permit>,
    /// The permit that a branch needs while the coordinator is down.
    outage_permit: Option<OwnedSemaphorePermit>,
    /// Whether a call on the connection was canceled midway.
    interrupted: bool,
}

impl<DB: Poolable> PooledConnection<DB> {
    /// Wraps a connection that returns directly to sqlx's pool.
    pub(crate) fn new(connection: PoolConnection<DB>) -> Self {
        Self {
            connection: Some(connection),
            clean: true,
            touched: false,
            connection_cache: None,
            session: DB::Session::default(),
            checkouts: 0,
            permit: None,
            outage_permit: None,
            interrupted: false,
        }
    }

    /// Wraps a connection that returns to this cache. `checkouts` counts its checkouts since it
    /// left sqlx's pool.
    pub(crate) fn acquired(
        connection_cache: &Arc<ConnectionCache<DB>>,
        connection: PoolConnection<DB>,
        session: DB::Session,
        checkouts: u32,
    ) -> Self {
        let mut pooled = Self::new(connection);
        pooled.connection_cache = Some(Arc::clone(connection_cache));
        pooled.session = session;
        pooled.checkouts = checkouts;
        pooled
    }

    /// Attaches the permit with which a transaction without a branch got this connection. It is
    /// released after the connection.
    pub(crate) fn with_permit(mut self, permit: Permit) -> Self {
        self.permit = Some(permit);
        self
    }

    pub(super) fn with_outage_permit(mut self, permit: Option<OwnedSemaphorePermit>) -> Self {
        self.outage_permit = permit;
        self
    }

    /// The remembered session state, which is empty if the connection came straight from the pool.
    pub(crate) fn session(&mut self) -> &mut DB::Session {
        &mut self.session
    }

    /// The number of checkouts since the connection left sqlx's pool.
    pub(crate) fn checkouts(&self) -> u32 {
        self.checkouts
    }

    /// Returns the connection for sending, and marks it as used.
    pub(crate) fn get(&mut self) -> &mut DB::Connection {
        self.touched = true;
        self.connection
            .as_mut()
            .expect("not used after `drop`, `close`, `abandon` or a failed `renew`")
    }

    /// Returns the connection without marking it as used.
    pub(crate) fn peek(&self) -> &DB::Connection {
        self.connection
            .as_ref()
            .expect("not used after `drop`, `close`, `abandon` or a failed `renew`")
    }

    /// Sends the SQL that begins a local transaction. The connection may have died while idle. No
    /// work has been done on it yet, so it is then replaced with another one.
    pub(crate) async fn first<T>(
        &mut self,
        pool: &Pool<DB>,
        mut send: impl for<'c> FnMut(
            &'c mut DB::Connection,
            &DB::Session,
        ) -> BoxFuture<'c, Result<T, sqlx::Error>>,
    ) -> Result<T, sqlx::Error> {
        let mut renewals = pool.size();
        loop {
            self.mark_dirty();
            self.touched = true;
            let connection = self
                .connection
                .as_mut()
                .expect("not used after `drop`, `close`, `abandon` or a failed `renew`");
            match send(connection, &self.session).await {
                Err(error) if renewals > 0 && DB::is_lost(&error) => {
                    renewals -= 1;
                    self.renew(pool).await?;
                }
                result => return result,
            }
        }
    }

    /// Runs a statement unchanged. Marks the connection as interrupted if the stream is dropped
    /// before the response is complete.
    pub(crate) fn fetch_many(&mut self, statement: Statement<DB>) -> Steps<'_, DB> {
        self.touched = true;
        let interrupted = &mut self.interrupted;
        let connection = self
            .connection
            .as_mut()
            .expect("not used after `drop`, `close`, `abandon` or a failed `renew`");
        let mut steps = DB::fetch_many(connection, statement);
        if DB::CONTINUES {
            return steps;
        }
        stream::poll_fn(move |context| {
            let step = steps.poll_next_unpin(context);
            // Besides a pending read, two cases leave the driver waiting for a response: the stream
            // is not polled past a statement's result, or the driver has rejected the number of
            // parameters.
            *interrupted = matches!(
                step,
                Poll::Pending
                    | Poll::Ready(Some(Ok(Either::Left(_)) | Err(sqlx::Error::Protocol(_))))
            );
            step
        })
        .boxed()
    }

    /// Prepares a statement of the application. Canceling the call marks the connection as
    /// interrupted.
    pub(crate) async fn prepare_with(
        &mut self,
        sql: SqlStr,
        parameters: &[DB::TypeInfo],
    ) -> Result<DB::Statement, sqlx::Error> {
        let was_clean = self.begin_call().await?;
        let prepared = DB::prepare_with(self.get(), sql, parameters).await;
        self.end_call(was_clean);
        prepared
    }

    /// Describes a statement of the application. Canceling the call marks the connection as
    /// interrupted.
    pub(crate) async fn describe(&mut self, sql: SqlStr) -> Result<Describe<DB>, sqlx::Error> {
        let was_clean = self.begin_call().await?;
        let described = DB::describe(self.get(), sql).await;
        self.end_call(was_clean);
        described
    }

    /// Marks the connection as interrupted until [`end_call`](Self::end_call), which must be passed
    /// the value returned here.
    pub(crate) async fn begin_call(&mut self) -> Result<bool, Error> {
        self.resume().await?;
        self.interrupted = true;
        Ok(std::mem::replace(&mut self.clean, false))
    }

    pub(crate) fn end_call(&mut self, was_clean: bool) {
        (self.interrupted, self.clean) = (false, was_clean);
    }

    /// Makes sure that the driver can send again after a canceled call. Costs nothing otherwise.
    ///
    /// # Errors
    /// [`Error::Broken`] if it cannot. The connection is then closed, which rolls back.
    pub(crate) async fn resume(&mut self) -> Result<(), Error> {
        let resumed = if self.is_closed() {
            let reason = "its connection is closed".to_owned();
            return Err(Error::Broken { reason });
        } else if self.can_send() {
            return Ok(());
        } else if DB::is_poisoned(&self.session) {
            Err("it left a setting changed".to_owned())
        } else {
            DB::resync(self.get()).await
        };
        if let Err(why) = resumed {
            self.close().await;
            let reason = format!("its connection was closed after a canceled statement: {why}");
            return Err(Error::Broken { reason });
        }
        self.interrupted = false;
        Ok(())
    }

    /// Records that a call on the connection was canceled midway.
    pub(crate) fn interrupt(&mut self) {
        self.interrupted = true;
    }

    /// Records an interruption if the transaction's state shows that a call was canceled.
    pub(crate) fn note_interruption(&mut self, state: &State) {
        self.interrupted |= *state == State::Busy;
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.clean
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.connection.is_none()
    }

    /// Whether the driver can send another message.
    pub(crate) fn can_send(&self) -> bool {
        (DB::CONTINUES || !self.interrupted) && !DB::is_poisoned(&self.session)
    }

    /// Makes sure that nobody uses the connection after its current borrower.
    pub(crate) fn retire(&mut self) {
        self.checkouts = self.checkouts.max(limits::LOANS);
        if let Some(connection) = &mut self.connection {
            connection.close_on_drop();
        }
    }

    /// Records that a transaction may be open.
    pub(crate) fn mark_dirty(&mut self) {
        self.clean = false;
    }

    /// Records that no transaction is open and no response is pending.
    pub(crate) fn clean(&mut self) {
        self.clean = true;
        self.touched = false;
        self.interrupted = false;
        DB::rest(&mut self.session);
    }

    /// Rolls back; on success the connection may be reused.
    ///
    /// # Errors
    /// Fails if the connection is lost, in which case the database rolls back on its own.
    pub(crate) async fn roll_back(&mut self) -> Result<(), sqlx::Error> {
        if !self.can_send() {
            self.close().await;
            return Ok(());
        }
        if !self.clean && self.connection.is_some() {
            self.touched = true;
            if let Some(connection) = self.connection.as_mut() {
                let rolled_back = DB::roll_back(connection, &mut self.session).await;
                if DB::ENDS_BY_ITSELF && rolled_back.is_err() {
                    self.close().await;
                    return Ok(());
                }
                rolled_back?;
            }
            self.clean();
        }
        Ok(())
    }

    /// Closes the broken connection and acquires another.
    ///
    /// # Errors
    /// Those of [`Pool::acquire`].
    pub(crate) async fn renew(&mut self, pool: &Pool<DB>) -> Result<(), sqlx::Error> {
        if DB::is_lent(&self.session) {
            // The statement would run in another session, and as another user.
            return Err(sqlx::Error::Io(std::io::ErrorKind::NotConnected.into()));
        }
        // Close before acquiring, because the pool may allow only one connection.
        self.close().await;
        self.connection = Some(accede_link::context::suspend(pool.acquire()).await?);
        self.clean();
        self.session = DB::Session::default();
        self.checkouts = 0;
        Ok(())
    }

    /// Closes the connection, which rolls back.
    pub(crate) async fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            let _ = connection.close().await;
        }
        DB::rest(&mut self.session);
    }

    /// Moves the connection out, with any open transaction, and leaves `self` empty.
    pub(crate) fn take(&mut self) -> Self {
        Self {
            connection: self.connection.take(),
            clean: std::mem::replace(&mut self.clean, true),
            touched: true,
            connection_cache: self.connection_cache.take(),
            session: std::mem::take(&mut self.session),
            checkouts: self.checkouts,
            permit: self.permit.take(),
            outage_permit: self.outage_permit.take(),
            interrupted: self.interrupted,
        }
    }

    /// For destructors: rolls back in the background if there is a runtime,
    /// else the connection is closed, which rolls back too.
    pub(crate) fn abandon(&mut self) {
        if self.clean {
            return;
        }
        let mut pooled = self.take();
        if pooled.connection.is_none() {
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let rollback =
                    tokio::time::timeout(limits::DROP_ROLLBACK_TIMEOUT, pooled.roll_back());
                if !matches!(rollback.await, Ok(Ok(()))) {
                    tracing::debug!("closing a connection whose rollback did not finish");
                }
            });
        }
    }
}

impl<DB: Poolable> Drop for PooledConnection<DB> {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else {
            return;
        };
        if !self.clean {
            connection.close_on_drop();
        } else if let (Some(connection_cache), false) = (&self.connection_cache, self.touched) {
            let session = std::mem::take(&mut self.session);
            connection_cache.check_in(connection, session, self.checkouts + 1);
        } else if let Some(connection_cache) = &self.connection_cache {
            connection_cache.return_to_pool(connection);
        }
    }
}

impl<DB: Poolable> std::fmt::Debug for PooledConnection<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Held")
            .field("clean", &self.clean)
            .field("loans", &self.checkouts)
            .finish_non_exhaustive()
    }
}
