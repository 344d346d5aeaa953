//! Shares out the process's file descriptors, so that clients cannot take those that the log needs.

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::throttle::Throttle;
use crate::limits::{CONNECTIONS, PEER_CONNECTIONS, RESERVED_FILES};

/// Raises the process's limit on open files as far as it may, and returns it.
pub fn raise_file_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
    let files = getrlimit(Resource::Nofile).current;
    files
        .and_then(|files| files.try_into().ok())
        .unwrap_or(usize::MAX)
}

static FILES: LazyLock<usize> = LazyLock::new(raise_file_limit);

/// A client's connection may need a second descriptor, to the leader or for a callback.
pub(crate) static CLIENTS: LazyLock<Room> = LazyLock::new(|| {
    let most = ((*FILES - RESERVED_FILES.min(*FILES / 2)) / 2).min(CONNECTIONS);
    if most < CONNECTIONS {
        tracing::warn!(
            files = *FILES,
            connections = most,
            "the limit on open files allows only so many clients; raise it with ulimit -n or LimitNOFILE"
        );
    }
    Room::new(most)
});

pub(crate) static PEERS: LazyLock<Room> =
    LazyLock::new(|| Room::new(PEER_CONNECTIONS.min(*FILES / 4)));

/// The connections of one kind.
pub(crate) struct Room {
    most: usize,
    free: Semaphore,
    refusals: Throttle,
}

impl Room {
    fn new(most: usize) -> Self {
        Self {
            most,
            free: Semaphore::new(most),
            refusals: Throttle::default(),
        }
    }

    /// `None` if the connection must be closed.
    pub(crate) fn admit(&self, peer: std::net::SocketAddr) -> Option<SemaphorePermit<'_>> {
        let permit = self.free.try_acquire().ok();
        if permit.is_none()
            && let Some(total) = self.refusals.count()
        {
            tracing::warn!(%peer, total, "refused a connection: {} are already open", self.most);
        }
        permit
    }
}
