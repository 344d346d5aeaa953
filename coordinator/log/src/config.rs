//! Configuration and limits of the log.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::limits::{ELECTION_LEAST, ELECTION_MOST};
use crate::error::OpenError;
use crate::fs::{Fs, RealFs};
use crate::identity::NodeIdentity;
use crate::wal::format::{HEADER_BYTES, RECORD_OVERHEAD};

/// Default size of one segment file, in bytes.
pub const DEFAULT_SEGMENT_BYTES: u64 = 64 * 1024 * 1024;
/// Smallest segment file that can be configured, in bytes. A smaller one has no room for its header
/// and a useful entry.
pub const MIN_SEGMENT_BYTES: u64 = 16 * 1024;
/// Largest segment file that can be configured, in bytes. Offsets in a segment have 32 bits, and
/// recovery reads a whole segment into memory.
pub const MAX_SEGMENT_BYTES: u64 = 1024 * 1024 * 1024;
/// Largest log entry, in bytes, regardless of the segment size. Writing one entry must not delay
/// the others for long.
pub const MAX_ENTRY_BYTES: usize = 16 * 1024 * 1024;
/// Default size of the cache for recent entries, in bytes. Entries that are not yet written use
/// additional memory.
pub const DEFAULT_CACHE_BYTES: usize = 2 * 1024 * 1024;
/// Number of snapshots kept on disk. The log is retained back to the older one, so losing either is
/// harmless.
pub const SNAPSHOTS_KEPT: usize = 2;
/// Maximum number of segment files kept for reuse after old entries are purged. The rest are
/// deleted.
pub const SPARE_SEGMENTS: usize = 2;

/// The id that ties a data directory to one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let well_formed = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
        if !well_formed {
            return Err(format!(
                "cluster id {text:?} must have 32 hexadecimal digits"
            ));
        }
        u128::from_str_radix(text, 16)
            .map(Self)
            .map_err(|e| format!("cluster id {text:?}: {e}"))
    }
}

/// How often a snapshot is taken automatically. Whichever limit is reached first triggers it.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotEvery {
    /// Entries applied since the last snapshot.
    pub entries: u64,
    /// Entry bytes applied since the last snapshot.
    pub bytes: u64,
}

/// Options for opening a log. Start from [`LogConfig::new`] and change what you need.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogConfig {
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The cluster that the directory must belong to. `None` accepts the id on disk, or generates
    /// one on first start.
    pub cluster_id: Option<ClusterId>,
    /// The id of the node that bootstraps a cluster. Nodes that join later get random ids.
    pub node_id: u64,
    /// Size of a segment file, in bytes. Existing segments keep their size.
    pub segment_bytes: u64,
    /// When snapshots are taken.
    pub snapshot_every: SnapshotEvery,
    /// Maximum number of entries that are proposed but not yet applied. Further proposals are
    /// refused.
    pub max_in_flight: usize,
    /// Maximum size of all entries that are proposed but not yet applied, in bytes. Further
    /// proposals are refused.
    pub max_in_flight_bytes: usize,
    /// Size of the in-memory cache for recent entries, in bytes.
    pub cache_bytes: usize,
    /// How long cluster members wait for each other; see [`ELECTION_MOST`].
    pub election_timeout: Duration,
    /// The file system. Crash tests use a simulated one.
    pub fs: Arc<dyn Fs>,
    /// Write on the caller's thread. Needed in simulated time, which does not wait for other
    /// threads.
    pub writes_inline: bool,
    /// The identity to give an empty directory. `None` makes it the first node of a new cluster.
    pub(crate) node_identity: Option<NodeIdentity>,
    /// Whether a retired directory may be opened, to repeat its final backup.
    pub(crate) opens_retired: bool,
}

impl LogConfig {
    /// Returns the default configuration, using the real file system.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            cluster_id: None,
            node_id: 1,
            segment_bytes: DEFAULT_SEGMENT_BYTES,
            snapshot_every: SnapshotEvery {
                entries: 1_000_000,
                bytes: 256 * 1024 * 1024,
            },
            max_in_flight: 16 * 1024,
            max_in_flight_bytes: 64 * 1024 * 1024,
            cache_bytes: DEFAULT_CACHE_BYTES,
            election_timeout: ELECTION_MOST,
            fs: Arc::new(RealFs),
            writes_inline: false,
            node_identity: None,
            opens_retired: false,
        }
    }

    /// Returns the size of the largest entry that can be proposed. An entry must fit in an empty
    /// segment.
    pub fn max_entry_bytes(&self) -> usize {
        let room = self
            .segment_bytes
            .saturating_sub(HEADER_BYTES + RECORD_OVERHEAD);
        MAX_ENTRY_BYTES.min(usize::try_from(room).unwrap_or(MAX_ENTRY_BYTES))
    }

    /// Scales the default value of a timeout between members by the ratio of `election_timeout` to
    /// its default.
    pub fn scaled(&self, by_default: Duration) -> Duration {
        by_default.mul_f64(self.election_timeout.div_duration_f64(ELECTION_MOST))
    }

    /// Rejects invalid settings.
    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let refuse = |what: String| Err(OpenError::Config { what });
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&self.segment_bytes) {
            return refuse(format!(
                "segment_bytes is {}, but must be between {MIN_SEGMENT_BYTES} and \
                 {MAX_SEGMENT_BYTES}",
                self.segment_bytes
            ));
        }
        if self.max_in_flight == 0 || self.max_in_flight_bytes == 0 {
            return refuse("max_in_flight and max_in_flight_bytes must be at least 1".to_owned());
        }
        if self.election_timeout < ELECTION_LEAST {
            return refuse(format!(
                "election_timeout must be at least {ELECTION_LEAST:?}"
            ));
        }
        if self.snapshot_every.entries == 0 || self.snapshot_every.bytes == 0 {
            return refuse("snapshot_every must be at least 1 entry and 1 byte".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_id_round_trips_through_text() {
        let id = ClusterId(0x00ab_0000_0000_0000_0000_0000_0000_00cd);
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in [
            "",
            "xy",
            "+0000000000000000000000000000000",
            &"0".repeat(33),
        ] {
            assert!(bad.parse::<ClusterId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let mut small = LogConfig::new("/d");
        small.segment_bytes = 1;
        let mut none = LogConfig::new("/d");
        none.max_in_flight = 0;
        let mut never = LogConfig::new("/d");
        never.snapshot_every.entries = 0;
        for bad in [small, none, never] {
            assert!(matches!(bad.check(), Err(OpenError::Config { .. })));
        }
        assert!(LogConfig::new("/d").check().is_ok());
    }
}
