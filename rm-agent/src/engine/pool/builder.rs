//! The builder for an [`AtPool`].

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use accede_connect::{Login, Server};
use futures_util::future::BoxFuture;
use sqlx::{Pool, pool::PoolOptions};
use tokio_util::task::AbortOnDropHandle;

use super::{AtPool, cache::ConnectionCache, plain, retirement::Retirement};
use crate::engine::{
    PoolSettings,
    dialect::{Concurrent, Dialect, Options},
    planning::allowed::Allowed,
};
use crate::{at::escrow::Bounds, error::Error, limits, registrar::Registrar};

/// Builder for an [`AtPool`]. The defaults are in [`limits`].
#[must_use = "a builder does nothing until `build` or `connect`"]
pub struct AtPoolBuilder<DB: Dialect> {
    options: Result<Login<Options<DB>>, String>,
    resource: Option<Arc<str>>,
    lock_wait: Duration,
    pool_settings: PoolSettings,
    pub(crate) settings: Settings<DB>,
}

/// Omits the connection options, whose own `Debug` shows the password.
impl<DB: Dialect> std::fmt::Debug for AtPoolBuilder<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AtPoolBuilder")
            .field("resource", &self.resource)
            .field("lock_wait", &self.lock_wait)
            .finish_non_exhaustive()
    }
}

/// The settings with which a pool's connections are created.
#[derive(Debug)]
pub(crate) struct Settings<DB: Dialect> {
    /// The options for the application's pool.
    pub(crate) pool: PoolOptions<DB>,
    /// Whether the application supplied `pool` itself.
    has_custom_options: bool,
    retirement: Retirement,
    phase_two_connections: u32,
    step_connections: u32,
    pub(crate) allowed: Allowed,
    pub(crate) own: DB::Settings,
}

/// The connections of a pool.
pub(crate) struct Connections<DB: Dialect> {
    pub(crate) application: Arc<ConnectionCache<DB>>,
    pub(crate) steps: Arc<ConnectionCache<DB>>,
    pub(crate) phase_two: Pool<DB>,
    pub(crate) server: Option<Server>,
    pub(crate) rotations: Vec<Rotation>,
    pub(crate) own: DB::Pool,
}

/// The task that gives a changed password or certificate to pools, until it is dropped.
pub(crate) type Rotation = AbortOnDropHandle<()>;

/// Starts the task for these pools, unless the login names no file.
pub(crate) fn rotate<DB: Dialect>(
    login: &Login<Options<DB>>,
    pools: &[&Pool<DB>],
) -> Option<Rotation> {
    let task = login.rotation(pools.iter().copied().cloned().collect())?;
    Some(AbortOnDropHandle::new(tokio::spawn(task)))
}

/// Copies the connection options and the pool options, including the hooks. The new pool opens its own
/// connections.
impl<DB: Dialect> From<&Pool<DB>> for AtPoolBuilder<DB> {
    fn from(pool: &Pool<DB>) -> Self {
        let options = Options::<DB>::clone(&pool.connect_options());
        Self::new(Ok(Login::fixed(options))).pool_options(pool.options().clone())
    }
}

impl<DB: Dialect> AtPoolBuilder<DB> {
    pub(crate) fn new(options: Result<Login<Options<DB>>, String>) -> Self {
        let retirement = Retirement::default();
        let settings = Settings {
            retirement: retirement.clone(),
            pool: PoolOptions::new()
                .test_before_acquire(false)
                .after_connect(|_, _| {
                    plain::warn_in_transaction(None);
                    Box::pin(std::future::ready(Ok(())))
                })
                .before_acquire(move |connection, metadata| {
                    plain::warn_in_transaction(None);
                    retirement.test(connection, &metadata)
                })
                .max_connections(limits::POOL_CONNECTIONS)
                .acquire_timeout(limits::POOL_ACQUIRE_TIMEOUT),
            has_custom_options: false,
            phase_two_connections: limits::PHASE_TWO_CONNECTIONS,
            step_connections: limits::STEP_CONNECTIONS,
            allowed: Allowed::default(),
            own: DB::Settings::default(),
        };
        Self {
            options,
            resource: None,
            lock_wait: limits::LOCK_WAIT,
            pool_settings: PoolSettings::default(),
            settings,
        }
    }

    /// Sets the resource name, which identifies this database to operators. Required.
    ///
    /// Every service that uses the database must use the same name.
    pub fn resource(mut self, name: &str) -> Self {
        self.resource = Some(name.into());
        self
    }

    /// Sets the maximum number of connections for the application's work.
    ///
    /// On SQLite the limit applies twice: once to global transactions and once to all other work.
    pub fn max_connections(mut self, connections: u32) -> Self {
        self.settings.pool = self.settings.pool.max_connections(connections);
        self
    }

    /// Sets how long `begin` waits for a connection.
    pub fn acquire_timeout(mut self, timeout: Duration) -> Self {
        self.settings.pool = self.settings.pool.acquire_timeout(timeout);
        self
    }

    /// Sets sqlx's options for the application's pool, replacing those set so far.
    ///
    /// Each transaction then acquires its connection from sqlx's pool and releases it, so that any
    /// hooks in these options run. This costs one extra round trip.
    pub fn pool_options(mut self, options: PoolOptions<DB>) -> Self {
        self.settings.pool = options;
        self.settings.has_custom_options = true;
        self
    }

    /// Sets sqlx's options for each connection, replacing the URL.
    pub fn connect_options(mut self, options: Options<DB>) -> Self {
        self.options = Ok(Login::fixed(options));
        self
    }

    /// Sets the maximum number of connections for phase two, which finishes branches.
    pub fn phase_two_connections(mut self, connections: u32) -> Self {
        self.settings.phase_two_connections = connections;
        self
    }

    /// Sets the maximum number of connections for saga steps.
    pub fn step_connections(mut self, connections: u32) -> Self {
        self.settings.step_connections = connections;
        self
    }

    /// Refuses every write that is neither in a global transaction nor marked, with
    /// [`Error::WriteOutsideTransaction`].
    ///
    /// By default, a request without an XID may write, and so may any code until the process has had
    /// an XID. With this, they need [`local`](crate::local), so a caller whose client lacks the
    /// middleware is noticed.
    ///
    /// Reads run as usual. The database decides what counts as a write: MariaDB includes
    /// `SELECT … FOR UPDATE`, and SQLite includes changes to temporary tables.
    pub fn require_transaction(mut self) -> Self {
        self.pool_settings.requires_transaction = true;
        self
    }

    /// Sets how long a branch waits for a lock, in the database or at the coordinator. The time
    /// starts again while the database's queue moves.
    pub fn lock_wait(mut self, timeout: Duration) -> Self {
        self.lock_wait = timeout;
        self
    }

    /// Allows writes to `table` (or `schema.table`) despite this trigger.
    ///
    /// Use it for triggers that change only the row itself. A trigger's changes to other rows are
    /// not undone, except on PostgreSQL with the capture and the privilege to disable triggers.
    ///
    /// On SQLite, only BEFORE triggers need this. They fire again during an undo, so allow only
    /// those that just validate values. Writes by AFTER triggers are undone as well.
    pub fn allow_trigger(mut self, table: &str, trigger: &str) -> Self {
        self.settings
            .allowed
            .triggers
            .insert((table.to_owned(), trigger.to_owned()));
        self
    }

    /// Allows statements to call a function that may write. The function's writes are not undone.
    ///
    /// This applies to functions that may write on PostgreSQL, stored and loadable functions on MariaDB,
    /// and functions that are not built in on SQLite. On MariaDB and SQLite, give the name in
    /// lowercase.
    pub fn allow_function(mut self, name: &str) -> Self {
        self.settings.allowed.functions.insert(name.to_owned());
        self
    }

    /// Lets other writers change this column of `table` (or `schema.table`) while a branch can
    /// still be undone.
    ///
    /// Such writers are code outside any global transaction, or a trigger that sets the column
    /// whenever a row changes. If one has changed the column, an undo keeps its value and restores
    /// the other columns. A change to any unlisted column makes the transaction stuck.
    ///
    /// Do not list a column whose new value is computed from its old one, such as a balance. The
    /// setting has no effect on key columns.
    pub fn merge_column(mut self, table: &str, column: &str) -> Self {
        self.settings
            .allowed
            .merges
            .insert((table.to_owned(), column.to_owned()));
        self
    }

    /// Builds the pool without connecting, so the database may still be down. Connections are
    /// opened on first use.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a setting is missing or invalid.
    pub fn build(self, registrar: Arc<dyn Registrar>) -> Result<AtPool<DB>, Error> {
        let wrong = |what: &str| Err(Error::Configuration(what.to_owned()));
        let options = self.options.map_err(Error::Configuration)?;
        let Some(resource) = self.resource.filter(|name| !name.is_empty()) else {
            return wrong(
                "the pool has no resource name: call .resource(\"…\") with the name that \
                 identifies this database to operators",
            );
        };
        if self.settings.phase_two_connections == 0 {
            return wrong(
                "phase_two_connections is 0: at least one connection is needed to finish branches",
            );
        }
        if self.settings.step_connections == 0 {
            return wrong(
                "step_connections is 0: at least one connection is needed to run saga steps",
            );
        }
        let retirement = self.settings.retirement.clone();
        let connections = DB::connect(self.settings, options)?;
        let (lock_wait, pool_settings) = (self.lock_wait, self.pool_settings);
        Ok(AtPool::new(
            resource,
            connections,
            retirement,
            registrar,
            lock_wait,
            pool_settings,
        ))
    }

    /// Builds the pool and checks the database.
    ///
    /// # Errors
    /// Any error from [`build`](Self::build) or [`AtPool::check`].
    pub async fn connect(self, registrar: Arc<dyn Registrar>) -> Result<AtPool<DB>, Error> {
        let pool = self.build(registrar)?;
        pool.check().await?;
        Ok(pool)
    }
}

impl<DB: Dialect> Settings<DB> {
    /// Runs `set_up` on each new connection of the application's pool, unless the application has
    /// passed its own pool options: sqlx keeps a single hook, and the application's must not be
    /// replaced.
    pub(crate) fn set_up_sessions(
        &mut self,
        set_up: fn(&mut DB::Connection) -> BoxFuture<'_, Result<(), sqlx::Error>>,
    ) {
        if !self.has_custom_options {
            let pool = self.pool.clone();
            self.pool = pool.after_connect(move |connection, _| set_up(connection));
        }
    }

    /// Creates the cache of the application's connections.
    pub(crate) fn application(&self, options: Options<DB>) -> Arc<ConnectionCache<DB>> {
        let pool = self.pool.clone().connect_lazy_with(options);
        ConnectionCache::new(pool, !self.has_custom_options)
    }

    /// Like [`application`](Self::application), but opens no connection before it is needed.
    pub(crate) fn idle(&self, options: Options<DB>) -> Arc<ConnectionCache<DB>> {
        let pool = self.pool.clone().min_connections(0);
        ConnectionCache::new(pool.connect_lazy_with(options), !self.has_custom_options)
    }

    /// Creates the cache of connections for saga steps.
    pub(crate) fn steps(&self, options: Options<DB>) -> Arc<ConnectionCache<DB>> {
        let pool = self.pool.clone().min_connections(0);
        let pool = pool.max_connections(self.step_connections);
        ConnectionCache::private(pool.connect_lazy_with(options), !self.has_custom_options)
    }

    /// The options for the phase-two pool.
    pub(crate) fn finishing(&self) -> PoolOptions<DB> {
        let retirement = self.retirement.clone();
        PoolOptions::new()
            .test_before_acquire(false)
            .before_acquire(move |connection, metadata| retirement.test(connection, &metadata))
            .max_connections(self.phase_two_connections)
            .acquire_timeout(limits::PHASE_TWO_ACQUIRE_TIMEOUT)
    }
}

/// Settings for databases that support concurrent writers.
impl<DB: Concurrent> AtPoolBuilder<DB> {
    /// Records every column of each row that a branch changes.
    ///
    /// By default, an undo record holds the changed columns, the columns of keys and unique
    /// indexes, and on MariaDB the columns with `ON UPDATE`. With full images, an undo detects a
    /// dirty write to any column of the row and becomes stuck, and a repair can restore a row that
    /// another writer deleted. Undo records grow with the size of the rows.
    pub fn full_images(mut self) -> Self {
        self.pool_settings.full_images = true;
        self.settings.allowed.full_images = true;
        self
    }

    /// Lets concurrent transactions add to this integer column of `table` (or `schema.table`), such
    /// as the stock of a popular product.
    ///
    /// The transactions do not wait for each other to finish, as long as the column stays within
    /// `bounds` whichever of them roll back. Use it when the application relies only on the
    /// column's bounds, not on its exact value.
    ///
    /// Escrow applies to `UPDATE … SET count = count - $1` (or `+`), where the amount refers to no
    /// column. The statement must not return or compare the column, except for `count >= $1` with
    /// the amount it subtracts. Such a change is undone by applying its inverse. Every other write
    /// locks the row exclusively, as usual.
    ///
    /// A change that would exceed the bounds fails with [`Error::OutOfBounds`]. Every service that
    /// writes the table must declare the column with the same bounds.
    pub fn escrow_column(mut self, table: &str, column: &str, bounds: RangeInclusive<i64>) -> Self {
        let (lower, upper) = bounds.into_inner();
        self.settings.allowed.escrow.insert(
            (table.to_owned(), column.to_owned()),
            Bounds { lower, upper },
        );
        self
    }
}
