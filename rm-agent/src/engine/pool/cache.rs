//! Hands out connections and caches them between transactions.

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use accede_link::context::suspend;
use accede_proto::Xid;
use parking_lot::Mutex;
use sqlx::{Connection as _, Pool, pool::PoolConnection};

use super::{
    admission::{Admission, has_branch},
    connection::{Poolable, PooledConnection},
};
use crate::{at::advice::choose, clock, engine::transaction::nesting, error::Error, limits};

/// An sqlx pool with a cache of recently used connections in front of it.
///
/// sqlx pings every connection that is released, which costs a round trip per transaction. A
/// connection that has just received a response needs no ping, so the next transaction can reuse it
/// directly. Only sqlx's pool tests connections, closes old ones and serves the tasks waiting in
/// it, so a connection returns there:
///
/// - when a transaction is waiting for a connection,
/// - after [`limits::LOANS`] transactions, so that the pool's other connections are used too,
/// - after being idle for [`limits::AT_HAND`].
pub(crate) struct ConnectionCache<DB: Poolable> {
    pool: Pool<DB>,
    /// Whether connections are cached. False if the application has its own pool options, whose
    /// hooks must run on every release.
    is_enabled: bool,
    /// Whether the application also acquires connections directly from the pool.
    is_shared: bool,
    /// Queues transactions that have no branch yet, so that those with a branch get connections
    /// first.
    admission: Arc<Admission>,
    idle_connections: Mutex<IdleConnections<DB>>,
}

struct IdleConnections<DB: Poolable> {
    /// A stack, with the most recently used connection on top.
    cached: Vec<CachedConnection<DB>>,
    /// The number of transactions that are waiting for a connection from the pool.
    waiting: usize,
    /// Whether the task that releases idle connections is running.
    has_reaper: bool,
}

struct CachedConnection<DB: Poolable> {
    connection: PoolConnection<DB>,
    session: DB::Session,
    checkouts: u32,
    since: Instant,
}

impl<DB: Poolable> ConnectionCache<DB> {
    pub(crate) fn new(pool: Pool<DB>, is_enabled: bool) -> Arc<Self> {
        Self::of(pool, is_enabled, true)
    }

    /// Creates a cache for a pool that only the agent uses.
    pub(crate) fn private(pool: Pool<DB>, is_enabled: bool) -> Arc<Self> {
        Self::of(pool, is_enabled, false)
    }

    fn of(pool: Pool<DB>, is_enabled: bool, is_shared: bool) -> Arc<Self> {
        let idle_connections = IdleConnections {
            cached: Vec::new(),
            waiting: 0,
            has_reaper: false,
        };
        Arc::new(Self {
            admission: Admission::new(pool.options().get_max_connections()),
            pool,
            is_enabled,
            is_shared,
            idle_connections: Mutex::new(idle_connections),
        })
    }

    pub(crate) fn pool(&self) -> &Pool<DB> {
        &self.pool
    }

    /// Takes a cached connection, or else acquires one from the pool.
    ///
    /// # Errors
    /// Those of [`Pool::acquire`].
    pub(crate) async fn acquire_connection(
        self: &Arc<Self>,
    ) -> Result<PooledConnection<DB>, sqlx::Error> {
        let cached = {
            let mut idle_connections = self.idle_connections.lock();
            let cached = idle_connections.cached.pop();
            idle_connections.waiting += usize::from(cached.is_none());
            cached
        };
        if let Some(cached) = cached {
            return Ok(PooledConnection::acquired(
                self,
                cached.connection,
                cached.session,
                cached.checkouts,
            ));
        }
        let _waiting = Waiting(self);
        let connection = suspend(self.pool.acquire()).await?;
        Ok(PooledConnection::acquired(
            self,
            connection,
            DB::Session::default(),
            0,
        ))
    }

    /// Acquires a connection for a transaction. A transaction that already has a branch skips the
    /// admission queue, because others may be waiting for its row locks.
    ///
    /// # Errors
    /// Those of [`Pool::acquire`].
    pub(crate) async fn acquire_for_transaction(
        self: &Arc<Self>,
        xid: Option<Xid>,
    ) -> Result<PooledConnection<DB>, sqlx::Error> {
        let began = clock::now();
        if has_branch(xid) {
            let pooled = self.acquire_connection().await?;
            self.reserve_after_wait(began);
            return Ok(pooled);
        }
        let (permit, pooled) = match self.admission.take_free() {
            Some(permit) => (permit, self.acquire_connection().await?),
            None => {
                let within = self.pool.options().get_acquire_timeout();
                self.idle_connections.lock().waiting += 1;
                let waiting = Waiting(self);
                let permit = self.admission.take(within).await;
                drop(waiting);
                let permit = permit.ok_or(sqlx::Error::PoolTimedOut)?;
                let left = within.saturating_sub(clock::now().saturating_duration_since(began));
                let acquired = tokio::time::timeout(left, self.acquire_connection()).await;
                (permit, acquired.map_err(|_| sqlx::Error::PoolTimedOut)??)
            }
        };
        Ok(pooled.with_permit(permit))
    }

    /// Acquires a connection from the pool itself, for a call that needs no local transaction.
    ///
    /// # Errors
    /// Those of [`Pool::acquire`].
    pub(crate) async fn acquire_uncached(
        &self,
        xid: Option<Xid>,
    ) -> Result<PoolConnection<DB>, sqlx::Error> {
        let began = clock::now();
        let connection = suspend(self.pool.acquire()).await?;
        if has_branch(xid) {
            self.reserve_after_wait(began);
        }
        Ok(connection)
    }

    /// If a transaction that has a branch had to wait, keeps a connection free for the next one.
    fn reserve_after_wait(&self, began: Instant) {
        if clock::now().saturating_duration_since(began) >= limits::BLOCKED_AFTER {
            self.admission.reserve_permit();
        }
    }

    /// The number of cached connections, which sqlx's pool counts as in use.
    pub(crate) fn cached(&self) -> usize {
        self.idle_connections.lock().cached.len()
    }

    /// Whether a transaction is waiting for a connection from the pool.
    pub(crate) fn has_waiters(&self) -> bool {
        self.idle_connections.lock().waiting > 0
    }

    /// Adds the cause of a timeout to the result of acquiring a connection.
    ///
    /// # Errors
    /// [`Error::NoConnection`], or the database's error.
    pub(crate) async fn explained(
        &self,
        acquired: Result<PooledConnection<DB>, sqlx::Error>,
        resource: &Arc<str>,
    ) -> Result<PooledConnection<DB>, Error> {
        match acquired {
            Err(sqlx::Error::PoolTimedOut) => Err(self.timeout_error(resource).await),
            acquired => acquired.map_err(Error::database("acquiring a connection")),
        }
    }

    /// Finds out why no connection was available in time. sqlx itself reports only the timeout.
    async fn timeout_error(&self, resource: &Arc<str>) -> Error {
        let most = self.pool.options().get_max_connections();
        let reason = if self.pool.size() >= most {
            let or_raise = choose(", or raise max_connections", "");
            format!("all {most} are in use; end transactions sooner{or_raise}")
        } else {
            let options = self.pool.connect_options();
            let connecting = DB::Connection::connect_with(&options);
            match tokio::time::timeout(limits::CONNECT_PROBE, connecting).await {
                Ok(Ok(_)) => "the database was unreachable but is reachable now; retry".to_owned(),
                Ok(Err(error)) => accede_connect::explain(&error),
                Err(_) => "the database does not respond".to_owned(),
            }
        };
        Error::NoConnection {
            resource: Arc::clone(resource),
            waited: self.pool.options().get_acquire_timeout(),
            reason,
        }
    }

    /// Caches a clean connection, or returns it to the pool.
    pub(crate) fn check_in(
        self: &Arc<Self>,
        connection: PoolConnection<DB>,
        session: DB::Session,
        checkouts: u32,
    ) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            // sqlx needs a runtime to take a connection back.
            return drop(connection.detach());
        };
        if !self.is_enabled || checkouts >= limits::LOANS || self.pool.is_closed() {
            return self.return_to_pool(connection);
        }
        let mut idle_connections = self.idle_connections.lock();
        if idle_connections.waiting > 0 {
            // Release the lock before returning the connection to the pool.
            drop(idle_connections);
            return self.return_to_pool(connection);
        }
        idle_connections.cached.push(CachedConnection {
            connection,
            session,
            checkouts,
            since: clock::now(),
        });
        if !std::mem::replace(&mut idle_connections.has_reaper, true) {
            runtime.spawn(reap_idle_connections(Arc::downgrade(self)));
        }
    }

    /// Gives a connection without an open transaction back to the pool.
    pub(crate) fn return_to_pool(&self, connection: PoolConnection<DB>) {
        if self.is_shared {
            nesting::leave(connection);
        }
    }

    /// Returns long-idle connections to the pool. The result is whether any remain cached.
    fn give_back_unused(&self) -> bool {
        let now = clock::now();
        let mut idle_connections = self.idle_connections.lock();
        let unused =
            |cached: &CachedConnection<DB>| now.duration_since(cached.since) >= limits::AT_HAND;
        let count = idle_connections
            .cached
            .iter()
            .take_while(|cached| unused(cached))
            .count();
        let unused: Vec<CachedConnection<DB>> = idle_connections.cached.drain(..count).collect();
        idle_connections.has_reaper = !idle_connections.cached.is_empty();
        let has_reaper = idle_connections.has_reaper;
        drop(idle_connections);
        for cached in unused {
            self.return_to_pool(cached.connection);
        }
        has_reaper
    }
}

impl<DB: Poolable> Drop for ConnectionCache<DB> {
    fn drop(&mut self) {
        // There may be no runtime, so close the connections as sqlx does when a pool is dropped.
        for cached in self.idle_connections.get_mut().cached.drain(..) {
            drop(cached.connection.detach());
        }
    }
}

async fn reap_idle_connections<DB: Poolable>(connection_cache: Weak<ConnectionCache<DB>>) {
    loop {
        tokio::time::sleep(limits::AT_HAND).await;
        match connection_cache.upgrade() {
            Some(connection_cache) if connection_cache.give_back_unused() => {}
            _ => return,
        }
    }
}

/// Counts a transaction as waiting for the pool until this guard is dropped.
struct Waiting<'a, DB: Poolable>(&'a ConnectionCache<DB>);

impl<DB: Poolable> Drop for Waiting<'_, DB> {
    fn drop(&mut self) {
        self.0.idle_connections.lock().waiting -= 1;
    }
}
