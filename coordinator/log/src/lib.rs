//! The replicated log: orders entries, makes them durable, and applies them to a state machine.
//! Entries are opaque bytes.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.
//!
//! Single nodes and clusters share one code path. A cluster with one voter needs only a data
//! directory; [`cluster`] connects several nodes. `FORMAT.md` describes the on-disk format.
//! [`rows`] keeps the same log in a SQL database instead.
//!
//! ```no_run
//! # use accede_log::{Log, LogConfig, StateMachine};
//! # struct Counter(u64);
//! impl StateMachine for Counter {
//!     type Response = u64;
//!     fn apply(&mut self, _index: u64, entry: &[u8]) -> u64 {
//!         self.0 += entry.len() as u64;
//!         self.0
//!     }
//!     fn snapshot(&self) -> Vec<u8> {
//!         self.0.to_le_bytes().to_vec()
//!     }
//!     fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
//!         let bytes = snapshot.try_into().map_err(|_| "not a counter".to_owned())?;
//!         self.0 = u64::from_le_bytes(bytes);
//!         Ok(())
//!     }
//! }
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let log = Log::open(LogConfig::new("/var/lib/accede"), Counter(0)).await?;
//! let total = log.propose("entry".into()).await?.await?;
//! # let _ = total;
//! log.shutdown().await?;
//! # Ok(())
//! # }
//! ```

pub mod backup;
mod clock;
pub mod cluster;
mod config;
mod error;
pub mod fs;
mod identity;
pub mod inline;
mod log;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod raft;
pub mod raw;
pub mod rows;
pub mod sim;
mod snapshot;
mod start;
mod stats;
mod wal;

pub use config::{
    ClusterId, DEFAULT_CACHE_BYTES, DEFAULT_SEGMENT_BYTES, LogConfig, MAX_ENTRY_BYTES,
    MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES, SNAPSHOTS_KEPT, SPARE_SEGMENTS, SnapshotEvery,
};
pub use error::{LogFailure, OpenError, ProposeError};
pub use log::{Leadership, Log, Proposal};
pub use stats::LogStats;

/// The state machine that the log drives.
///
/// Calls are never concurrent. After [`StateMachine::restore`] (or starting from the initial value,
/// if there is no snapshot), every committed entry is applied exactly once, in index order.
pub trait StateMachine: Send + 'static {
    /// The result that is returned to the proposer.
    type Response: Send + Sync + 'static;

    /// Applies one entry. The result must depend only on the state and the entry. Indexes increase
    /// but have gaps, because the log uses some entries internally.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Self::Response;

    /// Serializes the whole state. No entry is applied during the call; the log writes the bytes to
    /// disk separately.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state with the contents of a snapshot.
    ///
    /// # Errors
    /// The snapshot's version or format is unreadable. The log then refuses to start.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;

    /// Tells the state machine that entries up to `wall_ms`, in milliseconds since 1970, may have
    /// been lost here. Only a log in a store calls it. As with an entry, every replica must reach
    /// the same state.
    fn skip_lost(&mut self, wall_ms: u64) {
        let _ = wall_ms;
    }
}
