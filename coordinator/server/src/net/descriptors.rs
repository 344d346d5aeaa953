//! Shares out the process's file descriptors, so that neither clients nor services can take those that
//! the log needs.
//!
//! Whatever can grow with the load has a field in [`Shares`]. The rest of [`RESERVED_FILES`] is for what
//! the settings bound: the log and its snapshots, the listeners, the archive, certificates, and a few
//! connections to each member, each registry and the trace collector.

use std::{fmt::Display, sync::LazyLock};

use rustix::process::{Resource, getrlimit};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::throttle::Throttle;
use crate::limits::{
    CALLBACK_FILES, CALLBACKS_AT_ONCE, CONNECTIONS, LOOKUPS_AT_ONCE, PEER_CONNECTIONS,
    RESERVED_FILES,
};

/// Raises the process's limit on open files as far as the OS allows, and returns the resulting
/// limit.
pub fn raise_file_limit() -> usize {
    // On macOS, the hard limit is usually infinite, and the true one is `kern.maxfilesperproc`.
    if let Err(error) = rlimit::increase_nofile_limit(u64::MAX) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
    let files = getrlimit(Resource::Nofile).current;
    files
        .and_then(|files| files.try_into().ok())
        .unwrap_or(usize::MAX)
}

/// The maximum number of file descriptors for each purpose.
#[derive(Debug)]
pub(crate) struct Shares {
    /// Connections on all client listeners together. A follower may forward as many to the leader.
    /// The leader forwards nothing, which leaves a second socket for each call that tries IPv4 and
    /// IPv6 in parallel.
    clients: usize,
    peers: usize,
    /// Calls in progress for sagas, TCC and DTM, with their lookups in a registry.
    pub(crate) callbacks: usize,
    /// The file descriptors for message deliveries and half-message check-backs in progress.
    pub(crate) deliveries: usize,
    pub(crate) idle_http: usize,
    pub(crate) idle_grpc: usize,
    lookups: usize,
}

impl Shares {
    fn of(files: usize) -> Self {
        let reserved = (files / 4).clamp(RESERVED_FILES / 4, RESERVED_FILES);
        let reserved = reserved.min(files / 2);
        let rest = files - reserved;
        let clients = ((rest - CALLBACK_FILES.min(rest / 3)) / 2).min(CONNECTIONS);
        let sixteenth = ((rest - 2 * clients) / 16).clamp(1, CALLBACK_FILES);
        Self {
            clients,
            peers: PEER_CONNECTIONS.min(reserved / 2),
            callbacks: CALLBACKS_AT_ONCE.min(4 * sixteenth),
            deliveries: 6 * sixteenth,
            idle_http: 4 * sixteenth,
            idle_grpc: sixteenth,
            lookups: sixteenth.min(LOOKUPS_AT_ONCE),
        }
    }
}

pub(crate) static SHARES: LazyLock<Shares> = LazyLock::new(|| {
    let files = raise_file_limit();
    let shares = Shares::of(files);
    if shares.clients < CONNECTIONS {
        tracing::warn!(
            files,
            connections = shares.clients,
            callbacks = shares.callbacks,
            deliveries = shares.deliveries,
            "the limit on open files allows only so many clients and concurrent calls; raise it with \
             ulimit -n or LimitNOFILE"
        );
    }
    shares
});

pub(crate) static CLIENTS: LazyLock<ConnectionLimiter> =
    LazyLock::new(|| ConnectionLimiter::new(SHARES.clients));

/// Limits the connections that a follower opens to the leader for its clients.
pub(crate) static FORWARDED: LazyLock<ConnectionLimiter> =
    LazyLock::new(|| ConnectionLimiter::new(SHARES.clients));

pub(crate) static PEERS: LazyLock<ConnectionLimiter> =
    LazyLock::new(|| ConnectionLimiter::new(SHARES.peers));

/// Limits the concurrent DNS lookups for services, registries and the trace collector.
pub(crate) static LOOKUPS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(SHARES.lookups));

/// Limits the number of open connections of one kind.
pub(crate) struct ConnectionLimiter {
    most: usize,
    free: Semaphore,
    refusals: Throttle,
}

impl ConnectionLimiter {
    fn new(most: usize) -> Self {
        Self {
            most,
            free: Semaphore::new(most),
            refusals: Throttle::default(),
        }
    }

    /// Returns a permit, or `None` if the limit is reached and the connection must be closed.
    pub(crate) fn admit(&self, peer: impl Display) -> Option<SemaphorePermit<'_>> {
        let permit = self.free.try_acquire().ok();
        if permit.is_none()
            && let Some(total) = self.refusals.count()
        {
            tracing::warn!(%peer, total, "refused a connection: {} are already open", self.most);
        }
        permit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_descriptors_remain_for_the_log_under_any_limit() {
        for files in (128..70_000).chain([usize::MAX]) {
            let all = Shares::of(files);
            let calls = all.callbacks + all.deliveries;
            let outgoing = calls + all.idle_http + all.idle_grpc + all.lookups;
            let left = files - (2 * all.clients + all.peers + outgoing);
            assert!(left >= (files / 8).clamp(32, 256), "{files}: {all:?}");
            assert!(calls <= all.clients, "{files}: {all:?}");
            assert!(files < 18_000 || all.clients == CONNECTIONS, "{files}");
        }
    }
}
