//! Describes an [`AtPool`].

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use sqlx::{Connection as _, Pool, pool::PoolOptions};

use super::{AtPool, cache::ConnectionCache};
use crate::store::{
    PoolSettings,
    dialect::{Concurrent, Dialect, Options},
    planning::allowed::Allowed,
};
use crate::{at::escrow::Bounds, error::Error, limits, registrar::Registrar};

/// Collects the settings of an [`AtPool`]. Every default stands in [`limits`].
#[derive(Debug)]
#[must_use = "a builder does nothing until `build` or `connect`"]
pub struct AtPoolBuilder<DB: Dialect> {
    options: Result<Options<DB>, String>,
    resource: Option<Arc<str>>,
    lock_wait: Duration,
    manner: PoolSettings,
    pub(in crate::store) settings: Settings<DB>,
}

/// What its connections are made with.
#[derive(Debug)]
pub(in crate::store) struct Settings<DB: Dialect> {
    /// Of the application's connections.
    pub(in crate::store) pool: PoolOptions<DB>,
    /// They are the application's own.
    own_pool: bool,
    phase_two_connections: u32,
    step_connections: u32,
    pub(in crate::store) allowed: Allowed,
    pub(in crate::store) own: DB::Settings,
}

/// The connections of a pool.
pub(in crate::store) struct Connections<DB: Dialect> {
    pub(in crate::store) application: Arc<ConnectionCache<DB>>,
    pub(in crate::store) steps: Arc<ConnectionCache<DB>>,
    pub(in crate::store) phase_two: Pool<DB>,
    pub(in crate::store) own: DB::Pool,
}

/// Asks connections whether they live if they were not used for a while.
fn tested_when_idle<DB: Dialect>() -> PoolOptions<DB> {
    PoolOptions::new()
        .test_before_acquire(false)
        .before_acquire(|connection: &mut DB::Connection, metadata| {
            Box::pin(async move {
                if metadata.idle_for > limits::POOL_TEST_AFTER {
                    connection.ping().await?;
                }
                Ok(true)
            })
        })
}

impl<DB: Dialect> AtPoolBuilder<DB> {
    pub(in crate::store) fn from_url(url: &str) -> Self {
        let settings = Settings {
            pool: tested_when_idle()
                .max_connections(limits::POOL_CONNECTIONS)
                .acquire_timeout(limits::POOL_ACQUIRE_TIMEOUT),
            own_pool: false,
            phase_two_connections: limits::PHASE_TWO_CONNECTIONS,
            step_connections: limits::STEP_CONNECTIONS,
            allowed: Allowed::default(),
            own: DB::Settings::default(),
        };
        Self {
            options: DB::read_url(url),
            resource: None,
            lock_wait: limits::LOCK_WAIT,
            manner: PoolSettings::default(),
            settings,
        }
    }

    /// The operator's name for the database, the same in all services that use
    /// it. Required.
    pub fn resource(mut self, name: &str) -> Self {
        self.resource = Some(name.into());
        self
    }

    /// The most connections for the application's work. On SQLite this many do the work of global
    /// transactions, and as many more everything else.
    pub fn max_connections(mut self, connections: u32) -> Self {
        self.settings.pool = self.settings.pool.max_connections(connections);
        self
    }

    /// How long `begin` waits for a connection.
    pub fn acquire_timeout(mut self, timeout: Duration) -> Self {
        self.settings.pool = self.settings.pool.acquire_timeout(timeout);
        self
    }

    /// sqlx's own settings of the application's pool, in place of those made so far.
    /// Each transaction then takes its connection from the pool and gives it back,
    /// with whatever these settings do then, which is a round trip more.
    pub fn pool_options(mut self, options: PoolOptions<DB>) -> Self {
        self.settings.pool = options;
        self.settings.own_pool = true;
        self
    }

    /// sqlx's own settings of each connection, in place of the URL.
    pub fn connect_options(mut self, options: Options<DB>) -> Self {
        self.options = Ok(options);
        self
    }

    /// The most connections that finish branches.
    pub fn phase_two_connections(mut self, connections: u32) -> Self {
        self.settings.phase_two_connections = connections;
        self
    }

    /// The most connections on which steps of sagas are done.
    pub fn step_connections(mut self, connections: u32) -> Self {
        self.settings.step_connections = connections;
        self
    }

    /// Refuses writes that come without a global transaction, with
    /// [`Error::WriteOutsideTransaction`], which names the usual causes. Reads run as usual. The
    /// database itself tells them apart: MariaDB counts `SELECT … FOR UPDATE` as a write, SQLite a
    /// change of a temporary table.
    ///
    /// Recommended for every service whose writes belong to global transactions: a route without
    /// its layer, a caller's client without one or a lost task would otherwise write for good,
    /// whatever becomes of the rest. Work that is meant to be outside says so:
    /// [`AtPool::begin_plain`], [`AtPool::begin_checked`], [`AtPool::plain`].
    pub fn require_transaction(mut self) -> Self {
        self.manner.requires_transaction = true;
        self
    }

    /// How long a branch waits for locks, the database's and the coordinator's.
    pub fn lock_wait(mut self, patience: Duration) -> Self {
        self.lock_wait = patience;
        self
    }

    /// Allows writes to `table` (or `schema.table`) although it has this
    /// trigger. Right for triggers that only change the row itself; what a
    /// trigger does to other rows is not undone.
    ///
    /// On SQLite only BEFORE triggers need this. They run again when rows are undone, so allow
    /// those that only check values. What AFTER triggers write is undone as well.
    pub fn allow_trigger(mut self, table: &str, trigger: &str) -> Self {
        self.settings
            .allowed
            .triggers
            .insert((table.to_owned(), trigger.to_owned()));
        self
    }

    /// Allows statements that call this function, which may write: a VOLATILE one on PostgreSQL; a
    /// stored or loadable one on MariaDB and one that is not SQLite's own there, both by their names
    /// in small letters. What the function writes is not undone.
    pub fn allow_function(mut self, name: &str) -> Self {
        self.settings.allowed.functions.insert(name.to_owned());
        self
    }

    /// Says that others may change this column of `table` (or `schema.table`) while a
    /// branch can still be undone: writers outside of any global transaction, or a
    /// trigger that sets the column whenever a row changes.
    ///
    /// If others did, an undo leaves this column as it is and brings back the
    /// others. List no column whose new value is made from its old one, such as a
    /// balance. Any other column that others changed makes the transaction
    /// stuck. It has no effect on key columns.
    pub fn merge_column(mut self, table: &str, column: &str) -> Self {
        self.settings
            .allowed
            .merges
            .insert((table.to_owned(), column.to_owned()));
        self
    }

    /// Builds the pool. Connects when a connection is first needed, so the
    /// database may still be down.
    ///
    /// # Errors
    /// [`Error::Configuration`] when a setting is missing or cannot be used.
    pub fn build(self, registrar: Arc<dyn Registrar>) -> Result<AtPool<DB>, Error> {
        let wrong = |what: &str| Err(Error::Configuration(what.to_owned()));
        let options = self.options.map_err(Error::Configuration)?;
        let Some(resource) = self.resource.filter(|name| !name.is_empty()) else {
            return wrong(
                "the pool has no resource name: call .resource(\"…\") with the operator's name \
                 for this database",
            );
        };
        if self.settings.phase_two_connections == 0 {
            return wrong(
                "phase_two_connections is 0: at least one connection must finish branches",
            );
        }
        if self.settings.step_connections == 0 {
            return wrong("step_connections is 0: at least one connection must do steps of sagas");
        }
        let connections = DB::connect(self.settings, options)?;
        let (lock_wait, manner) = (self.lock_wait, self.manner);
        Ok(AtPool::new(
            resource,
            connections,
            registrar,
            lock_wait,
            manner,
        ))
    }

    /// Builds the pool and checks the database.
    ///
    /// # Errors
    /// Those of [`build`](Self::build) and of [`AtPool::check`].
    pub async fn connect(self, registrar: Arc<dyn Registrar>) -> Result<AtPool<DB>, Error> {
        let pool = self.build(registrar)?;
        pool.check().await?;
        Ok(pool)
    }
}

impl<DB: Dialect> Settings<DB> {
    /// The application's connections.
    pub(in crate::store) fn application(&self, options: Options<DB>) -> Arc<ConnectionCache<DB>> {
        let pool = self.pool.clone().connect_lazy_with(options);
        ConnectionCache::new(pool, !self.own_pool)
    }

    /// Others like them, none of which is opened before it is needed.
    pub(in crate::store) fn idle(&self, options: Options<DB>) -> Arc<ConnectionCache<DB>> {
        let pool = self.pool.clone().min_connections(0);
        ConnectionCache::new(pool.connect_lazy_with(options), !self.own_pool)
    }

    /// Those on which steps of sagas are done.
    pub(in crate::store) fn steps(&self, options: Options<DB>) -> Arc<ConnectionCache<DB>> {
        let pool = self.pool.clone().min_connections(0);
        let pool = pool.max_connections(self.step_connections);
        ConnectionCache::private(pool.connect_lazy_with(options), !self.own_pool)
    }

    /// The settings of those that finish branches.
    pub(in crate::store) fn finishing(&self) -> PoolOptions<DB> {
        tested_when_idle()
            .max_connections(self.phase_two_connections)
            .acquire_timeout(limits::PHASE_TWO_ACQUIRE_TIMEOUT)
    }
}

/// Where several transactions can write at the same time.
impl<DB: Concurrent> AtPoolBuilder<DB> {
    /// Records every column of the rows that a branch changes, in place of those that it changed,
    /// those of keys and unique indexes, and on MariaDB those with `ON UPDATE`. Then an undo finds
    /// any change that others made to such a row, also to columns that the branch left alone, and
    /// is stuck; and a row that others deleted can be brought back by a repair. Undo records grow
    /// by what the rows hold.
    pub fn full_images(mut self) -> Self {
        self.manner.full_images = true;
        self
    }

    /// Lets several transactions add to this integer column of `table` (or
    /// `schema.table`) at the same time, as to the stock of a product that everybody
    /// buys: none waits for the end of the others, as long as the column stays in
    /// `bounds` whichever of them roll back. Right where nobody relies on what the
    /// column holds, but only on its bounds.
    ///
    /// It holds for `UPDATE … SET count = count - $1` (or `+`, with a value that no
    /// column is part of) that returns and compares the column nowhere, except for
    /// `count >= $1` where it takes that much. Such a change is undone by its inverse.
    /// Every other write takes the row for itself as usual. A change that leaves the
    /// bounds is [`Error::OutOfBounds`]. Every service that writes the table must list
    /// the column with the same bounds.
    pub fn escrow_column(mut self, table: &str, column: &str, bounds: RangeInclusive<i64>) -> Self {
        let (lower, upper) = bounds.into_inner();
        self.settings.allowed.escrow.insert(
            (table.to_owned(), column.to_owned()),
            Bounds { lower, upper },
        );
        self
    }
}
