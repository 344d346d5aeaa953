//! Support for Diesel's PostgreSQL connections, in an r2d2 pool.

use accede_link::context;
use diesel::{
    PgConnection,
    connection::SimpleConnection as _,
    r2d2::{Builder, ConnectionManager, Pool, PoolError, PooledConnection},
};

use crate::bypass::{CHECK, Checked};

type Manager = ConnectionManager<PgConnection>;

/// The pool could not provide a connection. None of the caller's statements ran.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No connection was available within the pool's timeout.
    #[error("cannot get a database connection: {0}")]
    Pool(#[from] PoolError),
    /// The connection was lost while the XID was sent to the proxy. A retry gets another
    /// connection. Or the pool bypasses the proxy, and its database has no capture to notice that.
    #[error("cannot send the XID to accede proxy: {0}")]
    Join(#[from] diesel::result::Error),
    /// The Tokio runtime shut down before the work started.
    #[error("cannot run database work: the runtime is shutting down")]
    ShuttingDown,
}

/// A pool whose connections join the transaction, if any, of the task that takes them.
///
/// It does not expose the r2d2 pool, whose `get` would return a connection that still has its
/// previous user's XID. Clones share their connections.
#[derive(Clone)]
pub struct XidPool {
    pool: Pool<Manager>,
    checked: Checked,
}

impl XidPool {
    /// Opens a pool with the builder's settings. `url` names the proxy. Blocks until the pool has
    /// its idle connections.
    ///
    /// # Errors
    /// If they cannot be opened within the builder's timeout.
    pub fn new(builder: Builder<Manager>, url: &str) -> Result<Self, Error> {
        Ok(Self {
            pool: builder.build(Manager::new(url))?,
            checked: Checked::default(),
        })
    }

    /// Runs `work` on a blocking thread, with a connection in the current task's transaction. Use
    /// it instead of `spawn_blocking`, which loses the transaction.
    ///
    /// Dropping the future does not stop `work`. If the transaction has ended by the time that
    /// `work` commits, the proxy refuses the commit.
    ///
    /// # Errors
    /// If there is no connection. The result of `work` is returned inside `Ok`.
    ///
    /// # Panics
    /// If `work` panics.
    pub async fn run<T, F>(&self, work: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&mut PgConnection) -> T + Send + 'static,
    {
        let (pool, caller) = (self.clone(), context::stored());
        let blocking = move || context::sync_scope(caller, || Ok(work(&mut *pool.get()?)));
        match tokio::task::spawn_blocking(blocking).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(Error::ShuttingDown),
        }
    }

    /// Blocks until a connection is free, and returns it in the current transaction. A thread other
    /// than the task's has a current transaction only inside [`context::sync_scope`], so async code
    /// should prefer [`run`](Self::run).
    ///
    /// # Errors
    /// If there is no connection.
    pub fn get(&self) -> Result<PooledConnection<Manager>, Error> {
        let mut connection = self.pool.get()?;
        if self.checked.is_due() {
            for statement in CHECK {
                connection.batch_execute(statement)?;
            }
            self.checked.pass();
        }
        connection.batch_execute(&crate::set_xid_statement())?;
        Ok(connection)
    }
}

// Implemented by hand, because `PgConnection` is not `Debug`.
impl std::fmt::Debug for XidPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("XidPool").field(&self.pool.state()).finish()
    }
}
