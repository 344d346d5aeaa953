//! An agent's connection pools, indexed by resource name.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use sqlx::{MySql, Postgres, Sqlite};
use tokio::time::timeout;

use super::{AgentLimits, database::Database, running::Limiters};
use crate::{
    Error, Registrar,
    any::{AtPool, AtPoolBuilder},
    store::{
        phase_two::finish::PhaseTwo,
        tables::messages::{MessageTables, inbox::InboxTables},
    },
};

type PoolsByName<DB> = BTreeMap<String, AtPool<DB>>;

/// The pools of an agent, by the operator's names.
#[derive(Default)]
pub(crate) struct Pools {
    postgres: PoolsByName<Postgres>,
    mariadb: PoolsByName<MySql>,
    sqlite: PoolsByName<Sqlite>,
}

/// A kind of database that agents serve.
pub(crate) trait Servable: PhaseTwo + InboxTables {
    /// What people call it.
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

            /// The tables of messages in the database of this name.
            pub(crate) fn message_tables(&self, name: &str) -> Result<Arc<dyn MessageTables>, Error> {
                $(if let Some(pool) = self.$pools.get(name) {
                    return Ok(Arc::new(pool.clone()));
                })*
                Err(self.unknown(None, name))
            }

            /// Keeps no branch open any more. Each database has so long for that.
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
    /// The pool of this name.
    ///
    /// # Errors
    /// [`Error::Configuration`] when the agent has none of this kind.
    pub(crate) fn get<DB: Servable>(&self, name: &str) -> Result<AtPool<DB>, Error> {
        let pool = DB::pools(self).get(name).cloned();
        pool.ok_or_else(|| self.unknown(Some(DB::KIND), name))
    }

    /// Puts a pool among the others.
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

/// A database to serve, of whatever kind.
pub(super) trait DatabaseSpec: fmt::Debug + Send + Sync {
    /// Makes its pool, and puts it among the others under this name.
    ///
    /// # Errors
    /// Those of [`AtPoolBuilder::build`].
    fn build(
        self: Box<Self>,
        name: &str,
        registrar: Arc<dyn Registrar>,
        requires_transactions: bool,
        limits: &AgentLimits,
        pools: &mut Pools,
    ) -> Result<BuiltDatabase, Error>;
}

/// A database that is described no more.
pub(super) struct BuiltDatabase {
    pub(super) database: Arc<dyn Database>,
    pub(super) limiters: Limiters,
    /// It prepares branches, which have fences. They may be those of an agent before.
    pub(super) prepares: bool,
}

impl<DB: Servable> DatabaseSpec for AtPoolBuilder<DB> {
    fn build(
        self: Box<Self>,
        name: &str,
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
        let pool = builder.resource(name).build(registrar)?;
        pools.insert(name, pool.clone());
        let prepares = DB::prepares(&pool);
        if let Some(prepares) = prepares {
            prepares.keep_open(limits.kept_open);
        }
        let max_connections = |pool: &sqlx::Pool<DB>| pool.options().get_max_connections() as usize;
        Ok(BuiltDatabase {
            // One connection stays for commits.
            limiters: Limiters::new(
                limits.rollbacks.min(max_connections(pool.phase_two()) - 1),
                limits.steps.min(max_connections(pool.steps())),
            ),
            prepares: prepares.is_some(),
            database: Arc::new(pool),
        })
    }
}
