//! Lets a called service roll its caller's transaction back, through any agent or client that the
//! process has.

use std::sync::{Arc, Weak};

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{DoomWatch, doom_transaction};

static CONNECTIONS: Mutex<Vec<Weak<dyn RollsBack>>> = Mutex::new(Vec::new());

/// A connection to the coordinator.
pub trait RollsBack: Send + Sync + 'static {
    /// Returns whether the coordinator has learned that the transaction must not commit.
    fn roll_back<'a>(&'a self, xid: Xid, reason: &'a str) -> BoxFuture<'a, bool>;
}

/// Registers a connection for as long as it exists.
pub fn register(connection: &Arc<impl RollsBack>) {
    let connection = Arc::downgrade(connection);
    let mut connections = CONNECTIONS.lock();
    connections.retain(|known| known.strong_count() > 0);
    connections.push(connection);
}

/// Rolls the transaction back in the background. Until then, this process refuses its requests.
pub(crate) fn start(xid: Xid, reason: String) {
    let watch = DoomWatch::new(xid);
    doom_transaction(xid, format_args!("{reason}"));
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    let connections = CONNECTIONS.lock().clone();
    runtime.spawn(async move {
        let _watch = watch;
        for connection in connections {
            if let Some(connection) = connection.upgrade()
                && connection.roll_back(xid, &reason).await
            {
                return;
            }
        }
        tracing::warn!(%xid, "the coordinator has not confirmed the rollback, so that is left to the caller");
    });
}
