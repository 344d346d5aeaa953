//! An agent's connection pools, indexed by resource name.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use accede_proto::Xid;
use sqlx::{MySql, Postgres, Sqlite};
use tokio::time::timeout;

use crate::{
    engine::{
        AtPool,
        phase_two::finish::PhaseTwo,
        tables::messages::{MessageTables, inbox::InboxTables},
    },
    error::Error,
};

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
            pub(crate) async fn doom(&self, xid: Xid, reason: &str) -> bool {
                $(for pool in self.$pools.values() {
                    if pool.doom(xid, reason).await {
                        return true;
                    }
                })*
                false
            }

            /// Closes the connections to all databases.
            pub(crate) async fn close(&self) {
                $(for pool in self.$pools.values() {
                    tokio::join!(pool.sqlx_pool().close(), pool.steps().close(), pool.phase_two().close());
                })*
            }

            /// Ends all XA branches that are kept open, waiting up to `timeout_each` per database.
            pub(crate) async fn end_open(&self, timeout_each: Duration) {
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

    pub(crate) fn unknown(&self, kind: Option<&str>, name: &str) -> Error {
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
