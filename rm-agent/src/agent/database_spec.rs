//! A database that an agent is going to serve, before its pool is built.

use std::{fmt, sync::Arc};

use super::{AgentLimits, database::Database, running::Limiters};
use crate::{
    engine::AtPoolBuilder,
    error::Error,
    modes::pools::{Pools, Servable},
    registrar::Registrar,
};

/// The phase-two connections of a test's database: one for commits, and one for rollbacks. Parallel
/// tests share the server's limit on connections.
const PHASE_TWO_CONNECTIONS_IN_TESTS: u32 = 2;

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
