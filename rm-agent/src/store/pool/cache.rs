//! Lends out connections and caches them between transactions.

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
use crate::store::transaction::nesting;
use crate::{clock, error::Error, limits};

/// A pool, and those of its connections that are kept at hand.
///
/// sqlx asks every connection that is given back whether it lives, which is a round
/// trip for each transaction. One whose last message was just answered needs no such
/// question, and the next transaction may have it at once. It goes back to the pool,
/// which tests it, ends what is too old and serves the task that waits there:
///
/// - when a transaction waits for a connection,
/// - after [`limits::LOANS`] transactions, so that others of the pool have their turn,
/// - after [`limits::AT_HAND`] without use.
pub(in crate::store) struct ConnectionCache<DB: Poolable> {
    pool: Pool<DB>,
    /// Off when the application has settings of its own for connections that are given back.
    is_enabled: bool,
    /// The application takes connections of the pool, too.
    is_shared: bool,
    /// For transactions that have no branch yet.
    admission: Arc<Admission>,
    idle_connections: Mutex<IdleConnections<DB>>,
}

struct IdleConnections<DB: Poolable> {
    /// The one used last is at the end, and is taken first.
    cached: Vec<CachedConnection<DB>>,
    /// Transactions that wait for a connection of the pool.
    waiting: usize,
    /// A task looks after `cached`.
    has_reaper: bool,
}

struct CachedConnection<DB: Poolable> {
    connection: PoolConnection<DB>,
    session: DB::Session,
    checkouts: u32,
    since: Instant,
}

impl<DB: Poolable> ConnectionCache<DB> {
    pub(in crate::store) fn new(pool: Pool<DB>, is_enabled: bool) -> Arc<Self> {
        Self::of(pool, is_enabled, true)
    }

    /// For a pool that only the agent uses.
    pub(in crate::store) fn private(pool: Pool<DB>, is_enabled: bool) -> Arc<Self> {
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

    pub(in crate::store) fn pool(&self) -> &Pool<DB> {
        &self.pool
    }

    /// A connection at hand, or one of the pool.
    ///
    /// # Errors
    /// Those of [`Pool::acquire`].
    pub(in crate::store) async fn acquire_connection(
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

    /// The same for a transaction. One that has a branch, for whose row locks others may wait, goes
    /// past those that have none.
    ///
    /// # Errors
    /// Those of [`Pool::acquire`].
    pub(in crate::store) async fn acquire_for_transaction(
        self: &Arc<Self>,
        xid: Option<Xid>,
    ) -> Result<PooledConnection<DB>, sqlx::Error> {
        let began = clock::now();
        if has_branch(xid) {
            let pooled = self.acquire_connection().await?;
            if clock::now().saturating_duration_since(began) >= limits::BLOCKED_AFTER {
                self.admission.reserve_permit();
            }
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

    /// A transaction waits for a connection of the pool.
    pub(in crate::store) fn has_waiters(&self) -> bool {
        self.idle_connections.lock().waiting > 0
    }

    /// A connection that was lent; if there was none in time, why.
    ///
    /// # Errors
    /// [`Error::NoConnection`], and what the database said.
    pub(in crate::store) async fn explained(
        &self,
        acquired: Result<PooledConnection<DB>, sqlx::Error>,
        resource: &Arc<str>,
    ) -> Result<PooledConnection<DB>, Error> {
        match acquired {
            Err(sqlx::Error::PoolTimedOut) => Err(self.timeout_error(resource).await),
            acquired => acquired.map_err(Error::database("acquiring a connection")),
        }
    }

    /// Why there was none in time. The pool itself only says that time is up.
    async fn timeout_error(&self, resource: &Arc<str>) -> Error {
        let most = self.pool.options().get_max_connections();
        let reason = if self.pool.size() >= most {
            format!("all {most} are in use; end transactions sooner, or raise max_connections")
        } else {
            let options = self.pool.connect_options();
            let connecting = DB::Connection::connect_with(&options);
            match tokio::time::timeout(limits::CONNECT_PROBE, connecting).await {
                Ok(Ok(_)) => "the database was unreachable but is reachable now; retry".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the database does not respond".to_owned(),
            }
        };
        Error::NoConnection {
            resource: Arc::clone(resource),
            waited: self.pool.options().get_acquire_timeout(),
            reason,
        }
    }

    /// Keeps a connection at hand that is at rest, or gives it back to the pool.
    pub(in crate::store) fn check_in(
        self: &Arc<Self>,
        connection: PoolConnection<DB>,
        session: DB::Session,
        checkouts: u32,
    ) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            // sqlx cannot take it back without one.
            return drop(connection.detach());
        };
        if !self.is_enabled || checkouts >= limits::LOANS {
            return self.give_back(connection);
        }
        let mut idle_connections = self.idle_connections.lock();
        if idle_connections.waiting > 0 {
            // To the pool, after the lock.
            drop(idle_connections);
            return self.give_back(connection);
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
    pub(in crate::store) fn give_back(&self, connection: PoolConnection<DB>) {
        if self.is_shared {
            nesting::leave(connection);
        }
    }

    /// Gives back what nobody has used for a while; false if nothing is left.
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
            self.give_back(cached.connection);
        }
        has_reaper
    }
}

impl<DB: Poolable> Drop for ConnectionCache<DB> {
    fn drop(&mut self) {
        // Perhaps without a runtime; closed like the idle ones of a pool that is dropped.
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

/// Counts a transaction that waits for the pool.
struct Waiting<'a, DB: Poolable>(&'a ConnectionCache<DB>);

impl<DB: Poolable> Drop for Waiting<'_, DB> {
    fn drop(&mut self) {
        self.0.idle_connections.lock().waiting -= 1;
    }
}
