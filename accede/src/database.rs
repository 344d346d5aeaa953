//! The forms in which a service can name its database.

use std::{
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::LazyLock,
};

use accede_rm_agent::{Error, RmAgent, RmAgentBuilder, mariadb, postgres, sqlite};
use futures_util::future::BoxFuture;
use sqlx::{
    MySql, Pool, Postgres, Sqlite, mysql::MySqlConnectOptions, pool::PoolOptions,
    postgres::PgConnectOptions, sqlite::SqliteConnectOptions,
};

/// Adds the database under a resource name. The flag says whether it is for a test.
type Add = Box<dyn FnOnce(RmAgentBuilder, &str, bool) -> RmAgentBuilder + Send>;

/// A service's database, whose pool will have the type `P`. On PostgreSQL, it is made from:
///
/// - a URL
/// - `PgConnectOptions`, or the pair `(PgConnectOptions, PgPoolOptions)`
/// - a `&PgPool`, whose options and hooks are copied, but not its connections
/// - an [`AtPoolBuilder`](postgres::AtPoolBuilder), for Accede's own options such as escrow columns
pub struct Database<P = postgres::AtPool> {
    pub(crate) add: Option<Add>,
    pub(crate) pool: fn(Option<&RmAgent>, &str) -> Result<P, Error>,
    /// Says where the database is. Only tests ask, because sqlx warns about URL options it lacks.
    pub(crate) location: Box<dyn FnOnce() -> Option<String> + Send>,
    /// Resolves when the application closes the pool that it has passed.
    pub(crate) closed: Option<BoxFuture<'static, ()>>,
}

impl<P> fmt::Debug for Database<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").finish_non_exhaustive()
    }
}

impl Database<()> {
    pub(crate) fn none() -> Self {
        Self {
            add: None,
            pool: |_, _| Ok(()),
            location: Box::new(|| None),
            closed: None,
        }
    }
}

impl<P> Database<P> {
    fn located(
        pool: impl Into<Self>,
        location: impl FnOnce() -> Option<String> + Send + 'static,
    ) -> Self {
        let mut database = pool.into();
        database.location = Box::new(location);
        database
    }
}

/// Returns a resource name that no other test's database has. A database keeps its name within a
/// test, because the coordinator refuses a second one.
pub(crate) fn unique_name(resource: &str, location: Option<&str>) -> String {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let hash = match location {
        Some(location) => KEY.hash_one(location),
        None => KEY.hash_one((resource, tokio::runtime::Handle::current().id())),
    };
    format!("test-{hash:016x}")
}

/// `#[sqlx::test]` gives all its pools one parent with 20 permits. Each test's pool keeps one, so 20
/// tests that needed a second would wait for each other. sqlx can replace a parent, but not remove it.
fn with_own_permits<DB: sqlx::Database>(
    pool: PoolOptions<DB>,
    options: <DB::Connection as sqlx::Connection>::Options,
) -> PoolOptions<DB> {
    /// More than the agent's own pools need, which have the same parent.
    const SPARE_PERMITS: u32 = 1000;
    let permits = pool.get_max_connections().saturating_add(SPARE_PERMITS);
    let parent = PoolOptions::new().max_connections(permits);
    pool.parent(parent.connect_lazy_with(options))
}

fn postgres_location(options: &PgConnectOptions) -> String {
    let server = (options.get_host(), options.get_port());
    // The startup options may choose a schema.
    format!(
        "{:?}",
        (server, options.get_database(), options.get_options())
    )
}

fn mariadb_location(options: &MySqlConnectOptions) -> String {
    format!(
        "{:?}",
        (
            options.get_host(),
            options.get_port(),
            options.get_database()
        )
    )
}

fn sqlite_location(options: &SqliteConnectOptions) -> String {
    options.get_filename().display().to_string()
}

macro_rules! conversions {
    ($kind:ident, $driver:ty, $options:ty, $pool:ident, $location:ident) => {
        impl From<$kind::AtPoolBuilder> for Database<$kind::AtPool> {
            fn from(builder: $kind::AtPoolBuilder) -> Self {
                Self {
                    add: Some(Box::new(|agent, name, _| agent.$pool(name, builder))),
                    pool: |agent, name| agent.expect("a database has an agent").$pool(name),
                    location: Box::new(|| None),
                    closed: None,
                }
            }
        }

        impl From<String> for Database<$kind::AtPool> {
            fn from(url: String) -> Self {
                let builder = $kind::AtPool::builder(&url);
                Self::located(builder, move || url.parse().ok().as_ref().map($location))
            }
        }

        impl From<&String> for Database<$kind::AtPool> {
            fn from(url: &String) -> Self {
                url.clone().into()
            }
        }

        impl From<&str> for Database<$kind::AtPool> {
            fn from(url: &str) -> Self {
                url.to_owned().into()
            }
        }

        impl From<$options> for Database<$kind::AtPool> {
            fn from(options: $options) -> Self {
                let location = $location(&options);
                Self::located($kind::AtPool::builder_with(options), || Some(location))
            }
        }

        impl From<($options, PoolOptions<$driver>)> for Database<$kind::AtPool> {
            fn from((options, pool): ($options, PoolOptions<$driver>)) -> Self {
                let mut database = Self::from(options.clone());
                database.add = Some(Box::new(|agent, name, is_test| {
                    let pool = if is_test {
                        with_own_permits(pool, options.clone())
                    } else {
                        pool
                    };
                    let builder = $kind::AtPool::builder_with(options);
                    agent.$pool(name, builder.pool_options(pool))
                }));
                database
            }
        }

        impl From<&Pool<$driver>> for Database<$kind::AtPool> {
            fn from(pool: &Pool<$driver>) -> Self {
                let options = <$options>::clone(&pool.connect_options());
                let mut database = Self::from((options, pool.options().clone()));
                // Without this clone, dropping the pool would count as closing it.
                let pool = pool.clone();
                database.closed = Some(Box::pin(async move { pool.close_event().await }));
                database
            }
        }
    };
}

conversions!(
    postgres,
    Postgres,
    PgConnectOptions,
    postgres_pool,
    postgres_location
);
conversions!(
    mariadb,
    MySql,
    MySqlConnectOptions,
    mariadb_pool,
    mariadb_location
);
conversions!(
    sqlite,
    Sqlite,
    SqliteConnectOptions,
    sqlite_pool,
    sqlite_location
);
