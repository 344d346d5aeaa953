//! The connection pool that replaces sqlx's own.

pub(crate) mod admission;
pub(crate) mod builder;
pub(crate) mod cache;
pub(crate) mod connection;
pub(crate) mod crowd;
mod outage;
mod plain;
pub(crate) mod replaceable;
mod requests;
pub(crate) mod retirement;
#[cfg(feature = "schema")]
pub(crate) mod single;
mod single_statement;
mod spare;
pub(crate) mod start_check;

use std::{
    fmt,
    sync::{Arc, Once},
    time::Duration,
};

use accede_connect::{Login, Probe, Server};
use accede_link::{
    context::{TransactionContext, waiting_xid},
    process,
};
use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{Pool, SqlSafeStr, pool::PoolConnection};
use tokio::{
    sync::{Notify, Semaphore},
    time::sleep,
};

use super::{
    PoolSettings,
    dialect::Dialect,
    phase_two::finish::PhaseTwoError,
    planning::metadata_cache::MetadataCache,
    pool::{
        builder::{AtPoolBuilder, Connections, Rotation},
        cache::ConnectionCache,
        connection::PooledConnection,
        crowd::Crowd,
        outage::Outage,
        retirement::Retirement,
    },
    reads::Reads,
    searches::Searches,
    transaction::{
        AtConnection, AtPoolConnection, AtTransaction,
        modes::Modes,
        retry,
        watch::{Waiters, Watch, Watched},
    },
    xa::Ending,
};
use crate::{
    at::access::{Access, written_table},
    context::Kind,
    engine::transaction::watch::Waiting,
    error::{Error, sqlx_form::for_application},
    limits,
    registrar::Registrar,
};

/// A connection pool for one database whose transactions take part in global transactions. Clones
/// are cheap and share the connections.
///
/// `&AtPool` is an sqlx executor. Inside a global transaction, a statement executed directly on the
/// pool is its own branch, and is retried automatically after a transient refusal.
pub struct AtPool<DB: Dialect> {
    inner: Arc<Inner<DB>>,
}

struct Inner<DB: Dialect> {
    resource: Arc<str>,
    /// Connections for the application.
    connection_cache: Arc<ConnectionCache<DB>>,
    /// Connections for saga steps, and [spare] ones.
    step_cache: Arc<ConnectionCache<DB>>,
    phase_two: Pool<DB>,
    /// A cache over the connections of `phase_two`.
    phase_two_cache: Arc<ConnectionCache<DB>>,
    registrar: Arc<dyn Registrar>,
    lock_wait: Duration,
    pool_settings: PoolSettings,
    waiters: Waiters,
    /// The permits for [`AtPool::admit_request`].
    requests: Arc<Semaphore>,
    outage: Outage,
    crowd: Crowd,
    /// Wakes the relay when this process writes a message, so that it need not wait for its next
    /// poll.
    written: Notify,
    reads: Reads,
    searches: Searches,
    accesses: MetadataCache<Arc<str>, Arc<Access>>,
    server: Option<Server>,
    retirement: Retirement,
    _rotations: Vec<Rotation>,
    own: DB::Pool,
}

impl<DB: Dialect> Clone for AtPool<DB> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<DB: Dialect> fmt::Debug for AtPool<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtPool")
            .field("resource", &self.inner.resource)
            .field("pool", self.sqlx_pool())
            .finish_non_exhaustive()
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Returns a builder for a pool that connects to `url`.
    ///
    /// The URL has the form `postgres://user:password@host:port/database`,
    /// `mysql://user:password@host:port/database` or `sqlite:///path/to/file.db`.
    pub fn builder(url: &str) -> AtPoolBuilder<DB> {
        AtPoolBuilder::new(DB::read_url(url.trim()))
    }

    /// Returns a builder for a pool that connects with these options.
    ///
    /// To also use your own `PoolOptions`, call [`AtPoolBuilder::pool_options`]. To copy both from an
    /// sqlx pool, use `AtPoolBuilder::from(&pool)`.
    pub fn builder_with(
        options: <DB::Connection as sqlx::Connection>::Options,
    ) -> AtPoolBuilder<DB> {
        AtPoolBuilder::new(Ok(Login::fixed(options)))
    }

    pub(crate) fn new(
        resource: Arc<str>,
        connections: Connections<DB>,
        retirement: Retirement,
        registrar: Arc<dyn Registrar>,
        lock_wait: Duration,
        pool_settings: PoolSettings,
    ) -> Self {
        let inner = Inner {
            resource,
            requests: requests::permits(connections.application.pool()),
            crowd: Crowd::default(),
            outage: Outage::new(connections.application.pool()),
            connection_cache: connections.application,
            step_cache: connections.steps,
            phase_two_cache: ConnectionCache::private(connections.phase_two.clone(), true),
            phase_two: connections.phase_two,
            registrar,
            lock_wait,
            pool_settings,
            waiters: Waiters::default(),
            written: Notify::new(),
            reads: Reads::default(),
            searches: Searches::default(),
            accesses: MetadataCache::new(limits::MAX_REMEMBERED_STATEMENTS),
            retirement,
            server: connections.server,
            _rotations: connections.rotations,
            own: connections.own,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Returns the resource name, which identifies this database to operators.
    #[must_use]
    pub fn resource(&self) -> &str {
        &self.inner.resource
    }

    /// Returns the underlying sqlx pool, for work that must never join a global transaction, such
    /// as migrations.
    ///
    /// Its writes survive a global rollback, so using it inside a global transaction logs a warning.
    /// Wrap such a use in [`suspend`](crate::suspend) if it is intended.
    #[must_use]
    #[track_caller]
    pub fn plain(&self) -> &Pool<DB> {
        plain::warn_in_transaction(Some(std::panic::Location::caller()));
        self.watch_plain_use();
        self.sqlx_pool()
    }

    /// Like [`plain`](Self::plain), but without the warning about use inside a global transaction.
    /// The agent must acquire connections from this pool inside `suspend`.
    pub(crate) fn sqlx_pool(&self) -> &Pool<DB> {
        self.inner.connection_cache.pool()
    }

    /// The number of the application's connections that are open, idle or not.
    #[must_use]
    pub fn size(&self) -> u32 {
        self.sqlx_pool().size()
    }

    /// The number of the application's connections that are open and not in use.
    #[must_use]
    pub fn num_idle(&self) -> usize {
        self.sqlx_pool().num_idle() + self.inner.connection_cache.cached()
    }

    /// Whether [`close`](Self::close) has been called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.sqlx_pool().is_closed()
    }

    /// Closes the application's connections once they are no longer in use, and refuses new work. The
    /// agent keeps its own, with which it finishes open branches.
    pub async fn close(&self) {
        let kinds = [Kind::Ordinary, Kind::ReadOnly];
        let others = kinds.map(|kind| DB::connection_cache(self, kind));
        for cache in others.into_iter().flatten() {
            cache.pool().close().await;
        }
        self.sqlx_pool().close().await;
    }

    /// The small pool on which saga steps run.
    pub(crate) fn steps(&self) -> &Pool<DB> {
        self.inner.step_cache.pool()
    }

    /// Notified when a local transaction of this pool writes a message.
    pub(crate) fn written(&self) -> &Notify {
        &self.inner.written
    }

    /// The small pool on which phase two runs.
    pub(crate) fn phase_two(&self) -> &Pool<DB> {
        &self.inner.phase_two
    }

    /// Acquires a phase-two connection, which returns to its cache when dropped.
    pub(crate) async fn acquire_for_phase_two(
        &self,
    ) -> Result<PooledConnection<DB>, PhaseTwoError> {
        let acquired = self.inner.phase_two_cache.acquire_connection().await;
        acquired.map_err(|error| PhaseTwoError::no_connection(&error))
    }

    /// The database-specific part of this pool's state.
    pub(crate) fn own(&self) -> &DB::Pool {
        &self.inner.own
    }

    pub(crate) fn first_reads(&self) -> &Reads {
        &self.inner.reads
    }

    pub(crate) fn searches(&self) -> &Searches {
        &self.inner.searches
    }

    pub(crate) fn accesses(&self) -> &MetadataCache<Arc<str>, Arc<Access>> {
        &self.inner.accesses
    }

    pub(crate) fn registrar(&self) -> &Arc<dyn Registrar> {
        &self.inner.registrar
    }

    pub(crate) fn lock_wait(&self) -> Duration {
        self.inner.lock_wait
    }

    /// Whether undo records hold columns that did not change.
    pub(crate) fn full_images(&self) -> bool {
        self.inner.pool_settings.full_images
    }

    /// Whether a transaction is waiting for a connection.
    pub(crate) fn has_waiters(&self) -> bool {
        self.inner.connection_cache.has_waiters()
    }

    /// Converts the database's refusal of `sql` into [`Error::WriteOutsideTransaction`], for a
    /// transaction that is read-only because it has neither an XID nor a mark. `alone` means that the
    /// statement ran without an explicit transaction.
    pub(crate) fn explain_refused_write(
        &self,
        error: sqlx::Error,
        sql: &str,
        alone: bool,
    ) -> sqlx::Error {
        if !DB::refuses_write(&error, alone) {
            return error;
        }
        self.refuse_write(written_table(sql, DB::SYNTAX))
    }

    /// Counts a write that has neither an XID nor a mark, and returns its error.
    pub(crate) fn refuse_write(&self, table: Option<String>) -> sqlx::Error {
        process::count_refused_write();
        let resource = Arc::clone(&self.inner.resource);
        let refusal = Error::WriteOutsideTransaction { resource, table };
        // Nobody may see the result of a task that has lost its context.
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| tracing::warn!("{refusal}. This is logged only once"));
        refusal.into()
    }

    /// Checks that the database is reachable and has Accede's tables.
    ///
    /// # Errors
    /// [`Error::Schema`] names what is missing and the command that creates it. [`Error::Database`]
    /// means that the database is unreachable; retry later.
    pub async fn check(&self) -> Result<(), Error> {
        DB::check(self).await
    }

    pub(crate) fn retirement(&self) -> &Retirement {
        &self.inner.retirement
    }

    /// Returns a live check of the database, if it has a server.
    pub(crate) fn probe(&self) -> Option<Probe> {
        self.inner.server.clone().map(Probe::new)
    }

    /// Checks that the database can store fences.
    pub(crate) async fn check_fences(&self) -> Result<(), Error> {
        DB::check_fences(self).await
    }

    /// The kind of local transaction that the current task would begin.
    pub(crate) fn kind(&self) -> Kind {
        Kind::of_task_in(self.inner.pool_settings.requires_transaction)
    }

    /// Begins a transaction: a branch of the current task's global transaction, or ordinary work if
    /// there is none. In a task that may have lost its transaction, it is read-only.
    ///
    /// Inside a [`global_lock`](crate::global_lock) scope, the local transaction checks global row
    /// locks.
    ///
    /// # Errors
    /// [`sqlx::Error::PoolTimedOut`] if no connection can be acquired in time.
    pub async fn begin(&self) -> Result<AtTransaction<DB>, sqlx::Error> {
        self.begin_as(self.kind(), Ending::Recorded).await
    }

    /// Like [`begin`](Self::begin), with the isolation level and access mode of a `BEGIN` statement,
    /// such as `BEGIN ISOLATION LEVEL SERIALIZABLE`.
    ///
    /// The statement is parsed rather than sent, so each database's spelling works on all of them.
    /// SQLite is always serializable, and uses only `IMMEDIATE` and `EXCLUSIVE`.
    ///
    /// # Errors
    /// [`Error::Statement`] if a branch's statement does anything else, and [`sqlx::Error::PoolTimedOut`] if no
    /// connection can be acquired in time.
    pub async fn begin_with(
        &self,
        statement: impl SqlSafeStr,
    ) -> Result<AtTransaction<DB>, sqlx::Error> {
        let statement = statement.into_sql_str();
        let modes = match Modes::parse(statement.as_str()) {
            Err(_) if matches!(self.kind(), Kind::Ordinary) => None,
            modes => Some(modes?),
        };
        let mut transaction = self.begin().await?;
        match modes {
            Some(modes) => transaction.0.modes = modes,
            None => {
                drop(sqlx::Executor::execute(&mut transaction, sqlx::raw_sql(statement)).await?)
            }
        }
        Ok(transaction)
    }

    /// Takes a connection from the pool, on which each statement commits by itself.
    ///
    /// # Errors
    /// [`sqlx::Error::PoolTimedOut`] if no connection can be acquired in time.
    pub async fn acquire(&self) -> Result<AtPoolConnection<DB>, sqlx::Error> {
        Ok(AtPoolConnection::of(self.begin().await?))
    }

    /// Begins a branch of the global transaction `xid`, regardless of the current task's
    /// transaction.
    ///
    /// # Errors
    /// [`sqlx::Error::PoolTimedOut`] if no connection can be acquired in time.
    pub async fn begin_in(&self, xid: Xid) -> Result<AtTransaction<DB>, sqlx::Error> {
        let kind = Kind::Branch(TransactionContext::new(xid));
        self.begin_as(kind, Ending::Recorded).await
    }

    /// Begins a local transaction that respects the row locks of global transactions without
    /// joining one.
    ///
    /// It commits, and returns rows from `SELECT … FOR UPDATE`, only once no global transaction can
    /// undo those rows. [`global_lock`](crate::global_lock) does the same for a whole task. Inside
    /// a global transaction, this begins an ordinary branch.
    ///
    /// # Errors
    /// [`sqlx::Error::PoolTimedOut`] if no connection can be acquired in time.
    pub async fn begin_checked(&self) -> Result<AtTransaction<DB>, sqlx::Error> {
        self.begin_as(Kind::checked(), Ending::Recorded).await
    }

    /// Begins a plain local transaction, even inside a global transaction.
    ///
    /// # Errors
    /// [`sqlx::Error::PoolTimedOut`] if no connection can be acquired in time.
    pub async fn begin_plain(&self) -> Result<AtTransaction<DB>, sqlx::Error> {
        self.begin_as(Kind::Plain, Ending::Recorded).await
    }

    /// The lock wait timeout for a local transaction that begins now.
    pub(crate) fn lock_wait_limit(&self) -> Duration {
        self.kind().lock_wait_limit(self.lock_wait())
    }

    /// Acquires a connection for a branch, or for work outside a global transaction.
    pub(crate) async fn acquire_for(
        &self,
        kind: Kind,
    ) -> Result<PooledConnection<DB>, sqlx::Error> {
        // A plain local transaction can also hold up the global one in which it runs.
        let xid = kind.xid().or_else(waiting_xid);
        let connection_cache =
            DB::connection_cache(self, kind).unwrap_or(&self.inner.connection_cache);
        let acquire_connection = async {
            let acquired = self
                .free_connections_during(connection_cache.acquire_for_transaction(xid))
                .await;
            connection_cache
                .explained(acquired, &self.inner.resource)
                .await
        };
        let spare = || self.inner.step_cache.acquire_connection();
        let permit = self.admit_during_outage(kind).await.map_err(Error::from)?;
        let acquire_connection = self.or_spare(xid, acquire_connection, spare);
        let acquired = Watch::new(self, xid, None).over(acquire_connection).await;
        let pooled = acquired.map_err(|error| for_application(error.into()))?;
        Ok(pooled.with_outage_permit(permit))
    }

    /// Acquires a connection for a call that needs no local transaction.
    pub(crate) async fn acquire_direct(&self) -> Result<PoolConnection<DB>, sqlx::Error> {
        self.acquire_direct_for(waiting_xid()).await
    }

    async fn acquire_direct_for(
        &self,
        xid: Option<Xid>,
    ) -> Result<PoolConnection<DB>, sqlx::Error> {
        let acquire = self.inner.connection_cache.acquire_uncached(xid);
        let spare = || self.inner.step_cache.acquire_uncached(None);
        let acquire = self.or_spare(xid, acquire, spare);
        Watch::new(self, xid, None).over(acquire).await
    }

    /// Acquires one of the application's connections, for work that ends by writing a row to
    /// Accede's tables.
    pub(crate) async fn acquire_connection(&self) -> Result<PooledConnection<DB>, Error> {
        let connection_cache =
            DB::connection_cache(self, Kind::Checked(None)).unwrap_or(&self.inner.connection_cache);
        self.free_connections_during(self.acquire_from(connection_cache))
            .await
    }

    /// Acquires a connection for a saga step.
    pub(crate) async fn acquire_for_step(&self) -> Result<PooledConnection<DB>, Error> {
        self.acquire_from(&self.inner.step_cache).await
    }

    /// Acquires a connection from this cache, and explains a timeout.
    async fn acquire_from(
        &self,
        connection_cache: &Arc<ConnectionCache<DB>>,
    ) -> Result<PooledConnection<DB>, Error> {
        let acquired = connection_cache.acquire_connection().await;
        connection_cache
            .explained(acquired, &self.inner.resource)
            .await
    }

    /// Waits for a connection. During a long wait, periodically asks the database-specific code to
    /// release idle connections that it holds, such as those with a prepared branch.
    async fn free_connections_during<T>(&self, acquire_connection: impl Future<Output = T>) -> T {
        let mut acquire_connection = std::pin::pin!(acquire_connection);
        loop {
            tokio::select! {
                biased;
                acquired = &mut acquire_connection => return acquired,
                () = sleep(limits::XA_PARKED_YIELD) => DB::free_connections(self),
            }
        }
    }

    /// The future is boxed, so that the compiler need not look into it to prove a caller's `Send`.
    pub(crate) fn begin_as(
        &self,
        kind: Kind,
        ending: Ending,
    ) -> BoxFuture<'_, Result<AtTransaction<DB>, sqlx::Error>> {
        Box::pin(async move {
            let pooled = self.acquire_for(kind).await?;
            let connection = AtConnection::new(self.clone(), pooled, kind, ending);
            Ok(AtTransaction(Box::new(connection)))
        })
    }

    /// Runs `work` in a transaction, which commits if `work` returns `Ok` and rolls back otherwise.
    ///
    /// The whole transaction is retried a bounded number of times after a transient failure: the
    /// holder of a row lock is rolling back or needs this branch to give way, or the database
    /// reported a deadlock or a serialization failure. `work` must therefore be safe to run more
    /// than once.
    ///
    /// ```no_run
    /// # async fn example(pool: accede_rm_agent::postgres::AtPool) -> Result<(), sqlx::Error> {
    /// pool.run(|tx| {
    ///     Box::pin(async move {
    ///         sqlx::query("UPDATE stock SET count = count - 1 WHERE product = 7")
    ///             .execute(tx)
    ///             .await?;
    ///         Ok::<_, sqlx::Error>(())
    ///     })
    /// })
    /// .await
    /// # }
    /// ```
    ///
    /// Use [`run_with`](Self::run_with) if `work` needs to borrow data.
    ///
    /// # Errors
    /// The last error from `work` or from the commit.
    pub async fn run<T, E, F>(&self, mut work: F) -> Result<T, E>
    where
        F: for<'t> FnMut(&'t mut AtTransaction<DB>) -> BoxFuture<'t, Result<T, E>>,
        E: From<sqlx::Error>,
    {
        self.run_with(&(), |transaction, ()| work(transaction))
            .await
    }

    /// Like [`run`](Self::run), but passes a borrowed value to `work`. Use a tuple for several
    /// values.
    ///
    /// ```no_run
    /// # async fn example(pool: accede_rm_agent::postgres::AtPool, name: String) -> Result<(), sqlx::Error> {
    /// pool.run_with(&name, |tx, name| {
    ///     Box::pin(async move {
    ///         sqlx::query("DELETE FROM basket WHERE customer = $1")
    ///             .bind(name)
    ///             .execute(tx)
    ///             .await?;
    ///         Ok::<_, sqlx::Error>(())
    ///     })
    /// })
    /// .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// The last error from `work` or from the commit.
    pub async fn run_with<S: ?Sized, T, E, F>(&self, with: &S, work: F) -> Result<T, E>
    where
        F: for<'t> FnMut(&'t mut AtTransaction<DB>, &'t S) -> BoxFuture<'t, Result<T, E>>,
        E: From<sqlx::Error>,
    {
        retry::repeat(self.lock_wait_limit(), || self.begin(), with, work).await
    }
}

impl<DB: Dialect> Watched for AtPool<DB> {
    fn registrar(&self) -> &Arc<dyn Registrar> {
        &self.inner.registrar
    }

    fn resource(&self) -> &str {
        &self.inner.resource
    }

    fn waiters(&self) -> &Waiters {
        &self.inner.waiters
    }

    fn waiting_sessions(&self) -> BoxFuture<'_, Option<Waiting>> {
        DB::waiting_sessions(self)
    }
}
