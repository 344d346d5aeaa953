//! An agent's connection pools, indexed by resource name.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use accede_proto::Xid;
use sqlx::{MySql, Postgres, Sqlite};
use tokio::time::timeout;

use super::{AgentLimits, database::Database, running::Limiters};
use crate::{
    Error, Registrar,
    any::{AtPool, AtPoolBuilder},
    engine::{
        phase_two::finish::PhaseTwo,
        tables::messages::{MessageTables, inbox::InboxTables},
    },
};

/// The phase-two connections of a test's database: one for commits, and one for rollbacks. Parallel
/// tests share the server's limit on connections.
const PHASE_TWO_CONNECTIONS_IN_TESTS: u32 = 2;

type PoolsByName<DB> = BTreeMap<String, AtPool<DB>>;

/// An agent's pools, by kind of database and resource name.
#[derive(Default)]
pub(crate) struct Pools {
    postgres: PoolsByName<Postgres>,
    mariadb: PoolsByName<MySql>,
    sqlite: PoolsByName<Sqlite>,
}

/// A kind of database that agents serve.
pub(crate) trait Servable: PhaseTwo + InboxTables {
    /// The product name, for error messages.
    const KIND: &'static str;

    fn pools(pools: &Pools) -> &PoolsByName<Self>;
    fn pools_mut(pools: &mut Pools) -> &mut PoolsByName<Self>;
}

macro_rules! served {
    ($($database:ident, $name:literal, $pools:ident;)*) => {
        $(impl Servable for $database {
            const KIND: &'static str = $name;

            fn pools(pools: &Pools) -> &PoolsByName<Self> {
                &pools.$pools
            }

            fn pools_mut(pools: &mut Pools) -> &mut PoolsByName<Self> {
                &mut pools.$pools
            }
        })*

        impl Pools {
            /// The names of all databases.
            fn names(&self) -> impl Iterator<Item = &str> {
                let names = std::iter::empty();
                $(let names = names.chain(self.$pools.keys());)*
                names.map(String::as_str)
            }

            /// Returns the message tables of the database with this name.
            pub(crate) fn message_tables(&self, name: &str) -> Result<Arc<dyn MessageTables>, Error> {
                $(if let Some(pool) = self.$pools.get(name) {
                    return Ok(Arc::new(pool.clone()));
                })*
                Err(self.unknown(None, name))
            }

            /// Makes a transaction roll back through any of the databases, and returns whether it will.
            pub(super) async fn doom(&self, xid: Xid, reason: &str) -> bool {
                $(for pool in self.$pools.values() {
                    if pool.doom(xid, reason).await {
                        return true;
                    }
                })*
                false
            }

            /// Creates Accede's tables in the database with this name, unless it has them.
            #[cfg(feature = "schema")]
            pub(super) async fn create_missing_tables(&self, name: &str) -> Result<(), Error> {
                $(if let Some(pool) = self.$pools.get(name) {
                    // Each field is named after a URL scheme of its databases.
                    return super::test_databases::create_missing_tables(pool, stringify!($pools)).await;
                })*
                Err(self.unknown(None, name))
            }

            /// Closes the connections to all databases.
            pub(super) async fn close(&self) {
                $(for pool in self.$pools.values() {
                    tokio::join!(pool.sqlx_pool().close(), pool.steps().close(), pool.phase_two().close());
                })*
            }

            /// Ends all XA branches that are kept open, waiting up to `timeout_each` per database.
            pub(super) async fn end_open(&self, timeout_each: Duration) {
                $(self.end_open_of::<$database>(timeout_each).await;)*
            }
        }
    };
}

served! {
    Postgres, "PostgreSQL", postgres;
    MySql, "MariaDB", mariadb;
    Sqlite, "SQLite", sqlite;
}

impl Pools {
    /// Returns the pool with this resource name.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the agent has no database of this kind with this name.
    pub(crate) fn get<DB: Servable>(&self, name: &str) -> Result<AtPool<DB>, Error> {
        let pool = DB::pools(self).get(name).cloned();
        pool.ok_or_else(|| self.unknown(Some(DB::KIND), name))
    }

    pub(crate) fn insert<DB: Servable>(&mut self, name: &str, pool: AtPool<DB>) {
        DB::pools_mut(self).insert(name.to_owned(), pool);
    }

    pub(super) fn unknown(&self, kind: Option<&str>, name: &str) -> Error {
        let kind = kind.map_or_else(String::new, |kind| format!("{kind} "));
        let known: Vec<&str> = self.names().collect();
        Error::Configuration(format!(
            "this agent has no {kind}database {name:?}; it has {}",
            known.join(", ")
        ))
    }

    async fn end_open_of<DB: Servable>(&self, timeout_each: Duration) {
        for pool in DB::pools(self).values() {
            if let Some(prepares) = DB::prepares(pool) {
                let _ = timeout(timeout_each, prepares.end_open()).await;
            }
        }
    }
}

/// The type-erased configuration of a database to serve.
pub(super) trait DatabaseSpec: fmt::Debug + Send + Sync {
    /// Builds the database's pool and adds it to `pools`. `names` holds its name there, and the one
    /// that the coordinator knows.
    ///
    /// # Errors
    /// Those of [`AtPoolBuilder::build`].
    fn build(
        self: Box<Self>,
        names: (&str, &str),
        registrar: Arc<dyn Registrar>,
        requires_transactions: bool,
        limits: &AgentLimits,
        pools: &mut Pools,
    ) -> Result<BuiltDatabase, Error>;

    /// Returns the same database with fewer connections.
    fn for_test(self: Box<Self>) -> Box<dyn DatabaseSpec>;
}

/// The result of building a [`DatabaseSpec`].
pub(super) struct BuiltDatabase {
    pub(super) database: Arc<dyn Database>,
    pub(super) limiters: Limiters,
    /// Whether the database supports XA. If so, it may hold fences of XA branches, including those
    /// of an earlier agent.
    pub(super) prepares: bool,
}

impl<DB: Servable> DatabaseSpec for AtPoolBuilder<DB> {
    fn build(
        self: Box<Self>,
        (name, resource): (&str, &str),
        registrar: Arc<dyn Registrar>,
        requires_transactions: bool,
        limits: &AgentLimits,
        pools: &mut Pools,
    ) -> Result<BuiltDatabase, Error> {
        let builder = if requires_transactions {
            self.require_transaction()
        } else {
            *self
        };
        let pool = builder.resource(resource).build(registrar)?;
        pools.insert(name, pool.clone());
        let prepares = DB::prepares(&pool);
        if let Some(prepares) = prepares {
            prepares.keep_open(limits.kept_open);
        }
        let max_connections = |pool: &sqlx::Pool<DB>| pool.options().get_max_connections() as usize;
        Ok(BuiltDatabase {
            // One phase-two connection is reserved for commits.
            limiters: Limiters::new(
                limits.rollbacks.min(max_connections(pool.phase_two()) - 1),
                limits.steps.min(max_connections(pool.steps())),
            ),
            prepares: prepares.is_some(),
            database: Arc::new(pool),
        })
    }

    fn for_test(self: Box<Self>) -> Box<dyn DatabaseSpec> {
        Box::new(self.phase_two_connections(PHASE_TWO_CONNECTIONS_IN_TESTS))
    }
}
