//! The running agent: it keeps the session with the coordinator, registers branches, executes
//! phase-two orders and cleans up after ended transactions.
//!
//! One agent per process serves all of the process's databases. Each database is a *resource* with
//! its own workers, so a database that is down does not delay the others.

#[cfg(feature = "schema")]
pub(crate) mod abandoned;
#[cfg(feature = "schema")]
pub(crate) mod adopt;
mod attach;
mod audit;
mod builder;
mod clusters;
mod commits;
mod database;
mod database_spec;
mod held;
mod limits;
pub(crate) mod messages;
mod monitor;
mod orders;
mod orphans;
mod participant;
mod phase_two;
mod registrar;
mod resource;
mod role;
mod running;
mod status;
mod sweeper;
#[cfg(feature = "schema")]
mod test_databases;
#[cfg(test)]
pub(crate) mod tests;
mod three_phase_timeout;
mod turns;

use std::{fmt, sync::Arc, time::Duration};

use crate::modes::pools::Pools;
use accede_link::context::rollback::{self, RollsBack};
pub use accede_link::session::{SessionLimits, SessionStatus};
use accede_proto::Xid;
pub use builder::RmAgentBuilder;
use futures_util::future::BoxFuture;
pub use limits::AgentLimits;
pub(crate) use messages::Coordinator;
pub use resource::ResourceState;
pub use status::{AgentStatus, ResourceStatus};

use crate::{
    agent::messages::half::HalfMessage, engine::tables::messages::outgoing::Message, error::Error,
    postgres::AtPool, registrar::Registrar,
};
use running::Running;

/// The resource manager of a process, which registers and finishes the branches in its databases.
///
/// Clones share the same agent. Keep one for as long as the process serves requests, and call
/// [`shutdown`](Self::shutdown) at the end.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use accede_rm_agent::RmAgent;
///
/// let agent = RmAgent::builder("stock")
///     .coordinator("http://127.0.0.1:7700")
///     .postgres("stock-db", "postgres://stock@127.0.0.1/stock")
///     .start()
///     .await?;
/// let pool = agent.postgres_pool("stock-db")?;
/// // … serve …
/// agent.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RmAgent {
    inner: Arc<Inner>,
}

struct Inner {
    running: Running,
    pools: Pools,
}

impl RollsBack for Inner {
    fn roll_back<'a>(&'a self, xid: Xid, reason: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(self.pools.doom(xid, reason))
    }
}

impl fmt::Debug for RmAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RmAgent")
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl RmAgent {
    /// Returns a builder for an agent. Operators see `name` together with the host name.
    pub fn builder(name: &str) -> RmAgentBuilder {
        RmAgentBuilder::new(name)
    }

    fn new(running: Running, pools: Pools) -> Self {
        let inner = Arc::new(Inner { running, pools });
        rollback::register(&inner);
        Self { inner }
    }

    /// Returns the pool of the PostgreSQL database with this resource name.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the agent has no such database.
    pub fn postgres_pool(&self, resource: &str) -> Result<AtPool, Error> {
        self.inner.pools.get(resource)
    }

    /// Returns the pool of the MariaDB or MySQL database with this resource name.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the agent has no such database.
    pub fn mariadb_pool(&self, resource: &str) -> Result<crate::mariadb::AtPool, Error> {
        self.inner.pools.get(resource)
    }

    /// Returns the pool of the SQLite database with this resource name.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the agent has no such database.
    pub fn sqlite_pool(&self, resource: &str) -> Result<crate::sqlite::AtPool, Error> {
        self.inner.pools.get(resource)
    }

    /// Returns the registrar for this agent's branches. The pools use it automatically. You need it
    /// only for branches that are run some other way and keep their undo records in the same table.
    #[must_use]
    pub fn registrar(&self) -> Arc<dyn Registrar> {
        self.inner.running.registrar()
    }

    /// Stores a half message durably at the coordinator, before the work that it announces.
    ///
    /// If the message is neither confirmed nor canceled within `ask_after`, the coordinator asks a
    /// service that [`answers`](RmAgentBuilder::answers) under the name `answerer`. The message
    /// does not wait for any global transaction.
    ///
    /// # Errors
    /// If the message is too large, no service has ever answered under that name, or the
    /// coordinator is unreachable. Do not start the work in that case.
    pub async fn prepare(
        &self,
        answerer: &str,
        message: Message,
        ask_after: Duration,
    ) -> Result<HalfMessage, Error> {
        HalfMessage::prepare(
            self.inner.running.coordinator(),
            answerer,
            message,
            ask_after,
        )
        .await
    }

    /// Returns the agent's current status, for health checks and metrics.
    #[must_use]
    pub fn status(&self) -> AgentStatus {
        self.inner.running.status()
    }

    /// Returns why the messages in this database are not being sent, or `None` if the last attempt
    /// worked. A refused topic or an unsendable row does not count, because other messages still flow.
    #[must_use]
    pub fn relay_problem(&self, resource: &str) -> Option<String> {
        Some(self.inner.running.relay_problem(resource)?.reason)
    }

    /// Returns the [`relay_problem`](Self::relay_problem) if it needs an operator: the database does not
    /// let the agent delete sent messages, for example for lack of a privilege. The agent sends none
    /// until that is fixed, and then resumes. Its other work is not affected.
    #[must_use]
    pub fn relay_stopped(&self, resource: &str) -> Option<String> {
        let problem = self.inner.running.relay_problem(resource)?;
        problem.is_stopped.then_some(problem.reason)
    }

    /// Stops accepting orders, waits up to [`AgentLimits::shutdown`] for open branches and orders
    /// in progress, and closes the session. The pools keep serving work outside global
    /// transactions.
    pub async fn shutdown(&self) {
        // End the branches that are kept open first: their orders will no longer be accepted.
        let shutdown_timeout = self.inner.running.shutdown_timeout();
        self.inner.pools.end_open(shutdown_timeout).await;
        self.inner.running.shutdown().await;
    }

    /// Internal to the crate `accede`: closes the pools, so that a test's database can be dropped.
    #[doc(hidden)]
    pub async fn close_pools(&self) {
        self.inner.pools.close().await;
    }
}
