//! Locks in Redis and ZooKeeper whose tokens grow with each holder, as `tx.fence` needs them. To copy from.

pub mod on_redis;
pub mod on_zookeeper;
pub mod redlock;

use std::time::Duration;

use futures_util::future::BoxFuture;

/// Pause between two attempts, where nobody tells that a lock has become free.
pub const POLL: Duration = Duration::from_millis(50);

/// A lock that was taken.
pub struct Held {
    /// Above those of all earlier holders.
    pub token: u64,
    /// Awaiting this releases it.
    pub release: BoxFuture<'static, anyhow::Result<()>>,
}
