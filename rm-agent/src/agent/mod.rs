//! The running agent: the session with the coordinator, branches that register,
//! orders that are carried out, leftovers that are swept.
//!
//! One agent per process serves all databases of the process. Each database is a
//! *resource* with workers of its own, so that one which is down delays no other.

#[cfg(feature = "schema")]
pub(crate) mod adopt;
mod alone;
mod attach;
mod builder;
mod clusters;
mod database;
mod limits;
mod messages;
mod orders;
mod orphans;
mod participant;
mod phase_two;
mod pools;
mod registrar;
mod resource;
mod role;
mod running;
mod status;
mod sweeper;
#[cfg(test)]
pub(crate) mod tests;

use std::{fmt, sync::Arc, time::Duration};

pub use accede_link::session::{SessionLimits, SessionStatus};
pub use builder::RmAgentBuilder;
pub use limits::AgentLimits;
pub(crate) use messages::Coordinator;
pub(crate) use participant::{DoStep, Finish, Receive};
pub(crate) use pools::{Pools, Servable};
pub use resource::ResourceState;
pub use status::{AgentStatus, ResourceStatus};

use crate::{
    AtPool, Error, Registrar,
    message::{HalfMessage, Message},
};
use running::Running;

/// The resource manager of a process: its databases' branches register and are
/// finished through it. Clones share it; keep one for as long as the process
/// serves, and call [`shutdown`](Self::shutdown) in the end.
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
/// let pool = agent.pool("stock-db")?;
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

impl fmt::Debug for RmAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RmAgent")
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl RmAgent {
    /// Starts to describe an agent. Operators see the name, with the host's.
    pub fn builder(name: &str) -> RmAgentBuilder {
        RmAgentBuilder::new(name)
    }

    fn new(running: Running, pools: Pools) -> Self {
        Self {
            inner: Arc::new(Inner { running, pools }),
        }
    }

    /// The pool of a PostgreSQL database, by the operator's name for it.
    ///
    /// # Errors
    /// [`Error::Configuration`] when the agent was not given this database.
    pub fn pool(&self, resource: &str) -> Result<AtPool, Error> {
        self.inner.pools.get(resource)
    }

    /// The pool of a MariaDB database, by the operator's name for it.
    ///
    /// # Errors
    /// [`Error::Configuration`] when the agent was not given this database.
    pub fn mariadb_pool(&self, resource: &str) -> Result<crate::mariadb::AtPool, Error> {
        self.inner.pools.get(resource)
    }

    /// The pool of a SQLite database, by the operator's name for it.
    ///
    /// # Errors
    /// [`Error::Configuration`] when the agent was not given this database.
    pub fn sqlite_pool(&self, resource: &str) -> Result<crate::sqlite::AtPool, Error> {
        self.inner.pools.get(resource)
    }

    /// What registers this agent's branches with the coordinator. The pools use
    /// it by themselves; it is for branches that are worked on in another way and
    /// keep their undo records in the same table.
    #[must_use]
    pub fn registrar(&self) -> Arc<dyn Registrar> {
        self.inner.running.registrar()
    }

    /// Has the coordinator keep a message durably, before the work that it tells of. If it is neither
    /// confirmed nor cancelled within `ask_after`, whoever [`answers`](RmAgentBuilder::answers) under the
    /// name `answerer` is asked. It does not wait for any global transaction.
    ///
    /// # Errors
    /// The message is too large, nobody has ever answered under that name, or the coordinator cannot be
    /// reached: do not begin the work.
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

    /// Where the agent stands, for health checks and metrics.
    #[must_use]
    pub fn status(&self) -> AgentStatus {
        self.inner.running.status()
    }

    /// Stops to take orders, lets open branches and orders in hand end within
    /// [`AgentLimits::shutdown`], and closes the session. The pools go on
    /// serving work outside of global transactions.
    pub async fn shutdown(&self) {
        // They may wait for orders that do not come any more.
        let patience = self.inner.running.patience();
        self.inner.pools.end_open(patience).await;
        self.inner.running.shutdown().await;
    }
}
