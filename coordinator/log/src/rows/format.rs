//! The rows of the log and their bodies. `STORE.md` describes them.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest as _, Sha256};

use crate::ClusterId;
use crate::backup::INDEX_GAP;

/// The version of the tables and of the bodies below.
pub(super) const VERSION: u32 = 1;

/// The first 16 bytes of a SHA-256 hash. It is displayed and stored as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u128);

impl Digest {
    pub(super) fn of(parts: &[&[u8]]) -> Self {
        let hash = parts.iter().fold(Sha256::new(), Sha256::chain_update);
        let hash: [u8; 32] = hash.finalize().into();
        Self(hash.first_chunk().copied().map_or(0, u128::from_be_bytes))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for Digest {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

/// What a row means. A newer version may write kinds that this one does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind(pub i16);

impl Kind {
    /// Entries for the state machine. A row without any is a heartbeat or a read barrier.
    pub const ENTRIES: Self = Self(0);
    /// An instance becomes the leader.
    pub const LEAD: Self = Self(1);
    /// There is no leader. A new log also begins with such a row.
    pub const RESIGN: Self = Self(2);
    /// The log has moved elsewhere, and nothing may follow.
    pub const RETIRED: Self = Self(3);
    /// Row -1, which identifies the log.
    pub const HEADER: Self = Self(4);
    /// Rows may have been lost after the predecessor. There is no leader.
    pub const RECOVERED: Self = Self(5);
    /// The first row of a restored log. The backup is the snapshot at this row.
    pub const RESTORED: Self = Self(6);
}

/// Identifies a row, and through its chain all rows before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The row's primary key.
    pub idx: u64,
    /// The row's chain.
    pub chain: Digest,
}

/// A row of `accede_log`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The index of its first entry: the predecessor's `idx` plus the predecessor's `span`.
    pub idx: u64,
    /// How many indexes it uses, at least 1.
    pub span: u64,
    /// What it means.
    pub kind: Kind,
    /// The digest of the predecessor's chain and of this row.
    pub chain: Digest,
    /// Its content, which depends on its kind.
    pub body: Bytes,
}

impl Row {
    /// Returns what a successor refers to.
    #[must_use]
    pub fn link(&self) -> Link {
        Link {
            idx: self.idx,
            chain: self.chain,
        }
    }

    /// The first row of the log that has this header.
    pub(super) fn first(header: &Header, idx: u64, kind: Kind, body: Bytes) -> Self {
        Self::new(Digest::of(&[&header.encode_to_vec()]), idx, 1, kind, body)
    }

    fn new(after: Digest, idx: u64, span: u64, kind: Kind, body: Bytes) -> Self {
        let chain = Digest::of(&[
            &after.0.to_be_bytes(),
            &idx.to_be_bytes(),
            &span.to_be_bytes(),
            &kind.0.to_be_bytes(),
            &body,
        ]);
        Self {
            idx,
            span,
            kind,
            chain,
            body,
        }
    }

    fn then(&self, span: u64, kind: Kind, body: Bytes) -> Self {
        Self::new(self.chain, self.last_index() + 1, span, kind, body)
    }

    pub(super) fn last_index(&self) -> u64 {
        (self.idx + self.span).saturating_sub(1)
    }

    pub(super) fn is_followed_by(&self, row: &Self) -> bool {
        self.then(row.span, row.kind, row.body.clone()).link() == row.link()
    }

    pub(super) fn then_entries(&self, entries: Vec<Bytes>) -> Self {
        let span = entries.len().max(1) as u64;
        self.then(span, Kind::ENTRIES, encode(&Entries { entries }))
    }

    pub(super) fn then_lead(&self, lead: &Lead) -> Self {
        self.then(1, Kind::LEAD, encode(lead))
    }

    pub(super) fn then_resign(&self, successor: Option<u64>) -> Self {
        self.then(1, Kind::RESIGN, encode(&Resign { successor }))
    }

    pub(super) fn then_recovered(&self, recovered: &Recovered) -> Self {
        self.then(INDEX_GAP, Kind::RECOVERED, encode(recovered))
    }

    pub(super) fn then_retired(&self) -> Self {
        self.then(1, Kind::RETIRED, Bytes::new())
    }
}

pub(super) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// The body of row -1.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    #[prost(uint32, tag = "1")]
    pub(super) version: u32,
    #[prost(string, tag = "2")]
    pub(super) cluster: String,
    /// A random number, which tells this log from one that is restored in its place.
    #[prost(uint64, tag = "3")]
    pub(super) lineage: u64,
}

impl Header {
    pub(super) fn new(cluster: ClusterId, lineage: u64) -> Self {
        Self {
            version: VERSION,
            cluster: cluster.to_string(),
            lineage,
        }
    }

    /// Returns the header and its cluster id, or why this version cannot use the log.
    pub(super) fn read(body: Bytes) -> Result<(Self, ClusterId), String> {
        let header = Self::decode(body).unwrap_or_default();
        if header.version > VERSION {
            return Err(format!(
                "its tables have format version {}, but this daemon only supports up to \
                 {VERSION}: start the newer version that wrote them",
                header.version
            ));
        }
        let cluster = header.cluster.parse().map_err(|_| {
            "row -1 of accede_log is not the header of a log: specify another database, or restore \
             a backup into an empty one"
        })?;
        Ok((header, cluster))
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entries {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) entries: Vec<Bytes>,
}

/// An instance, as it describes itself when it becomes the leader.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Lead {
    /// New with each start, so two instances never write the same row.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) address: String,
    /// The format level of the entries and snapshots that it writes.
    #[prost(uint32, tag = "4")]
    pub(super) level: u32,
    /// Whether other instances cannot connect to it.
    #[prost(bool, tag = "5")]
    pub(super) is_isolated: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Resign {
    /// The instance that may take over at once. Without one, any may.
    #[prost(uint64, optional, tag = "1")]
    pub(super) successor: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Recovered {
    /// The time of the recovery, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub(super) wall_ms: u64,
    #[prost(string, tag = "2")]
    pub(super) by: String,
    #[prost(string, tag = "3")]
    pub(super) reason: String,
}

/// Part 0 of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotHead {
    /// The chain of the last row that the snapshot includes.
    #[prost(string, tag = "1")]
    pub(super) chain: String,
    /// The number of parts after this one.
    #[prost(uint32, tag = "2")]
    pub(super) parts: u32,
    /// The leader that wrote it, whose own row may have been trimmed.
    #[prost(message, required, tag = "3")]
    pub(super) lead: Lead,
}

/// The `status` of a row in `accede_log_instance`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Report {
    #[prost(message, required, tag = "1")]
    pub(super) instance: Lead,
    #[prost(string, tag = "2")]
    pub(super) version: String,
    /// A digest of the settings that all instances should share.
    #[prost(uint64, tag = "3")]
    pub(super) settings: u64,
    #[prost(uint64, tag = "4")]
    pub(super) applied: u64,
    #[prost(uint64, optional, tag = "5")]
    pub(super) behind_ms: Option<u64>,
    #[prost(string, optional, tag = "6")]
    pub(super) problem: Option<String>,
    #[prost(bool, tag = "7")]
    pub(super) can_lead: bool,
    /// Whether it asks the leader to hand over, because it cannot forward calls to it.
    #[prost(bool, tag = "8")]
    pub(super) wants_to_lead: bool,
    /// Whether it has applied rows that the database has lost and that it cannot refill.
    #[prost(bool, tag = "9")]
    pub(super) is_ahead: bool,
}
