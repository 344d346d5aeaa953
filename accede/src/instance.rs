//! What a service does with Accede once it has started.

use std::sync::Arc;

use accede_link::propagate::{IncomingXidLayer, StrictIncomingXidLayer};
use accede_rm_agent::{AtPool, RmAgent};
use accede_tm_client::TransactionClient;
use tokio::task::JoinHandle;

use crate::{Builder, Database, Error, local, running::Running};

/// A service's agent and client. `P` is the type of its pool, or `()` without a database.
///
/// Both run until [`shutdown`](Self::shutdown) or the end of the runtime, even if you drop this
/// handle. Clones share them.
#[derive(Clone, Debug)]
pub struct Accede<P = AtPool> {
    pub(crate) running: Arc<Running>,
    pub(crate) pool: P,
}

impl Accede<()> {
    /// Returns a builder for the service with this name, which operators see.
    pub fn builder(name: &str) -> Builder {
        Builder::new(name)
    }
}

impl<P> Accede<P> {
    /// Starts Accede for a test, on the database of an sqlx pool. Only global transactions need a
    /// coordinator.
    ///
    /// It creates Accede's tables, picks a unique resource name, and lets the test's body write as
    /// in [`local`]. The same then holds for each `Accede` that starts on the test's runtime, so the
    /// test can go on to call the start function of `main`. Closing the sqlx pool stops Accede, so
    /// that `#[sqlx::test]` can drop the database.
    ///
    /// # Errors
    /// As for [`Builder::start`].
    pub async fn for_test(database: impl Into<Database<P>>) -> Result<Self, Error> {
        let builder = Builder::new("test").database(database.into());
        builder.for_test().start().await
    }

    /// Returns the pool to use in place of sqlx's. Its SQL joins the task's global transaction.
    #[must_use]
    pub fn pool(&self) -> P
    where
        P: Clone,
    {
        self.pool.clone()
    }

    /// Returns the layer for an axum router or a tonic server. A request with an XID joins that
    /// transaction, and any other makes ordinary writes.
    #[must_use]
    pub fn layer(&self) -> IncomingXidLayer {
        IncomingXidLayer
    }

    /// Like [`layer`](Self::layer), but refuses a request that may write and has no XID.
    #[must_use]
    pub fn strict(&self) -> StrictIncomingXidLayer {
        StrictIncomingXidLayer
    }

    /// Like [`layer`](Self::layer), for actix-web. Call it in the closure of `HttpServer::new`.
    #[cfg(feature = "actix-web")]
    #[must_use]
    pub fn actix(&self) -> accede_actix_web::IncomingXid {
        self.running.serve_this_thread();
        accede_actix_web::IncomingXid::new()
    }

    /// Like [`strict`](Self::strict), for actix-web.
    #[cfg(feature = "actix-web")]
    #[must_use]
    pub fn actix_strict(&self) -> accede_actix_web::IncomingXid {
        self.running.serve_this_thread();
        accede_actix_web::IncomingXid::strict()
    }

    /// Wraps the client for calls to your own services. It sends the XID, and a failed call rolls
    /// the transaction back.
    #[cfg(feature = "reqwest")]
    #[must_use]
    pub fn http(&self, client: reqwest::Client) -> crate::HttpClient {
        let strict = accede_link::propagate::StrictOutgoingXidMiddleware::default();
        reqwest_middleware::ClientBuilder::new(client)
            .with(strict)
            .build()
    }

    /// Spawns a background worker, which makes ordinary writes and may begin transactions of its own.
    pub fn spawn<F>(&self, worker: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        // Boxed, because the block would otherwise hold the future twice.
        let worker = Box::pin(worker);
        // `local` is called in the new task, which the caller's transaction does not wait for.
        self.running.runtime.spawn(async { local(worker).await })
    }

    /// Returns the client, for hooks, locks, sagas and transactions without the attribute.
    #[must_use]
    pub fn client(&self) -> &TransactionClient {
        &self.running.client
    }

    /// Returns the agent, for its status and the pools of other databases.
    ///
    /// # Errors
    /// [`Error::NoAgent`] if the service has neither a database nor an action.
    pub fn agent(&self) -> Result<&RmAgent, Error> {
        self.running.agent.as_ref().ok_or(Error::NoAgent)
    }

    /// Stops the client and then the agent. Call it after your server and your workers have stopped.
    pub async fn shutdown(&self) {
        self.running.shutdown().await;
    }
}
