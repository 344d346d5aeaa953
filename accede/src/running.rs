//! Keeps the instances of this process running, and finds the one that a task belongs to.
//!
//! A service has one instance. Its tests have many, each on the runtime of its test.

use std::{
    sync::Arc,
    thread::{self, ThreadId},
};

use accede_rm_agent::RmAgent;
use accede_tm_client::TransactionClient;
use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

static INSTANCES: RwLock<Vec<Arc<Running>>> = RwLock::new(Vec::new());

#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) client: TransactionClient,
    pub(crate) agent: Option<RmAgent>,
    pub(crate) coordinator: String,
    pub(crate) runtime: Handle,
    is_test: bool,
    /// The threads that serve its requests on runtimes of their own, as actix-web's workers do.
    threads: Mutex<Vec<ThreadId>>,
    stopped: CancellationToken,
}

/// Lists an instance until it is dropped, which at the latest is with the tasks of its runtime.
struct Listing(Arc<Running>);

impl Drop for Listing {
    fn drop(&mut self) {
        INSTANCES
            .write()
            .retain(|other| !Arc::ptr_eq(other, &self.0));
    }
}

impl Running {
    pub(crate) fn start(
        client: TransactionClient,
        agent: Option<RmAgent>,
        coordinator: String,
        is_test: bool,
    ) -> Arc<Self> {
        let running = Arc::new(Self {
            client,
            agent,
            coordinator,
            runtime: Handle::current(),
            is_test,
            threads: Mutex::default(),
            stopped: CancellationToken::new(),
        });
        INSTANCES.write().push(Arc::clone(&running));
        let listing = Listing(Arc::clone(&running));
        tokio::spawn(async move {
            listing.0.stopped.cancelled().await;
            drop(listing);
        });
        running
    }

    #[cfg(feature = "actix-web")]
    pub(crate) fn serve_this_thread(&self) {
        self.threads.lock().push(thread::current().id());
    }

    /// Stops and disconnects when the test closes its own pool, because a database with open
    /// connections cannot be dropped.
    pub(crate) fn end_test_after(self: &Arc<Self>, closed: BoxFuture<'static, ()>) {
        let running = Arc::clone(self);
        tokio::spawn(async move {
            closed.await;
            running.shutdown().await;
            if let Some(agent) = &running.agent {
                agent.close_pools().await;
            }
        });
    }

    pub(crate) async fn shutdown(&self) {
        self.stopped.cancel();
        let is_connected = self.client.status().borrow().is_connected();
        if is_connected {
            self.client.shutdown().await;
        } else {
            // The first poll stops the client. The rest would only wait for the coordinator.
            self.client.shutdown().now_or_never();
        }
        if let Some(agent) = &self.agent {
            agent.shutdown().await;
        }
    }

    fn is_on_this_runtime(&self) -> bool {
        Handle::try_current().is_ok_and(|runtime| runtime.id() == self.runtime.id())
    }
}

fn newest(is_wanted: impl Fn(&Running) -> bool) -> Option<Arc<Running>> {
    let instances = INSTANCES.read();
    let mut live = instances
        .iter()
        .filter(|running| !running.stopped.is_cancelled());
    live.rfind(|running| is_wanted(running)).cloned()
}

/// Returns the instance for the current task. Another test's is never used, because it may stop at
/// any time.
pub(crate) fn current() -> Option<Arc<Running>> {
    newest(Running::is_on_this_runtime)
        .or_else(|| newest(|running| running.threads.lock().contains(&thread::current().id())))
        .or_else(|| newest(|running| !running.is_test))
}

pub(crate) fn test_on_this_runtime() -> Option<Arc<Running>> {
    newest(|running| running.is_test && running.is_on_this_runtime())
}
