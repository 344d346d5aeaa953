//! The protocol between members: length-prefixed protobuf messages.
//!
//! A connection starts with a [`Hello`], and responses are sent in request order. Different
//! versions communicate during an upgrade, so tags are never reused.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use prost::{Message, Oneof};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::Connection;
use super::limits::HELLO_BYTES;

/// A member's identity and progress, exchanged in every probe.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// A random number that changes with each start of the process.
    #[prost(uint64, tag = "2")]
    pub(crate) incarnation: u64,
    /// The cluster id. Empty while the member's data directory is empty.
    #[prost(string, tag = "3")]
    pub(crate) cluster: String,
    #[prost(uint64, tag = "4")]
    pub(crate) lineage: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) node: u64,
    /// The member names in the sender's settings, sorted.
    #[prost(string, repeated, tag = "6")]
    pub(crate) listed: Vec<String>,
    /// The address that the member's clients connect to.
    #[prost(string, tag = "7")]
    pub(crate) address: String,
    #[prost(string, tag = "8")]
    pub(crate) version: String,
    #[prost(uint32, tag = "9")]
    pub(crate) level: u32,
    /// Whether the member's log is open. The fields below are meaningful only if it is.
    #[prost(bool, tag = "10")]
    pub(crate) is_running: bool,
    #[prost(bool, tag = "11")]
    pub(crate) has_log: bool,
    #[prost(uint64, tag = "12")]
    pub(crate) applied: u64,
    /// How long ago the member last had all entries that the leader had committed.
    #[prost(uint64, optional, tag = "13")]
    pub(crate) behind_ms: Option<u64>,
    #[prost(uint64, tag = "14")]
    pub(crate) term: u64,
    /// If the member is the leader, all nodes of its cluster, including itself. Otherwise empty.
    #[prost(uint64, repeated, tag = "15")]
    pub(crate) leads: Vec<u64>,
    /// A digest of the settings that all members should share.
    #[prost(uint64, tag = "16")]
    pub(crate) settings: u64,
    /// The last entry of the member's log.
    #[prost(message, optional, tag = "17")]
    pub(crate) last: Option<Mark>,
    /// The member's log was truncated and may lack entries that it has acknowledged.
    #[prost(bool, tag = "18")]
    pub(crate) is_truncated: bool,
    /// The member cannot reach a leader, and would vote in an election immediately.
    #[prost(bool, tag = "19")]
    pub(crate) is_leaderless: bool,
    /// So many voters have lost all or part of their log that no election can succeed.
    #[prost(bool, tag = "20")]
    pub(crate) needs_recovery: bool,
    #[prost(bool, tag = "21")]
    pub(crate) disk_hangs: bool,
    /// Always true. Without it, a member of 76c53d08 forwards no calls to this one's peer port.
    #[prost(bool, tag = "22")]
    pub(crate) takes_calls: bool,
    /// A message from the member's daemon for operators.
    #[prost(string, optional, tag = "23")]
    pub(crate) notice: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(message, required, tag = "1")]
    pub(crate) vote: Vote,
    /// The sender's last entry or, in an append request, the entry before the new ones.
    #[prost(message, optional, tag = "2")]
    pub(crate) last: Option<Mark>,
    #[prost(oneof = "RequestBody", tags = "3, 4, 5, 6, 7, 8")]
    pub(crate) body: Option<RequestBody>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum RequestBody {
    #[prost(message, boxed, tag = "3")]
    Hello(Box<Hello>),
    #[prost(message, tag = "4")]
    Append(Append),
    #[prost(message, tag = "5")]
    Elect(Elect),
    /// Transfers leadership to the node with this id.
    #[prost(uint64, tag = "6")]
    Transfer(u64),
    /// The next chunk of a snapshot file. An empty chunk starts a new snapshot.
    #[prost(bytes = "bytes", tag = "7")]
    Chunk(Bytes),
    /// Installs the snapshot whose chunks were sent before.
    #[prost(message, tag = "8")]
    Install(()),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Append {
    #[prost(message, repeated, tag = "1")]
    pub(crate) entries: Vec<Entry>,
    #[prost(message, optional, tag = "2")]
    pub(crate) committed: Option<Mark>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Elect {
    /// Only asks whether the vote would be granted, without changing any state.
    #[prost(bool, tag = "1")]
    pub(crate) is_pre_vote: bool,
    /// The leader requested this election to transfer its leadership.
    #[prost(bool, tag = "2")]
    pub(crate) is_leadership_transfer: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Response {
    /// The entries were accepted, or the vote was granted.
    #[prost(bool, tag = "1")]
    pub(crate) success: bool,
    /// The receiver's own vote. A response to an append includes it only if it is higher than the
    /// sender's.
    #[prost(message, optional, tag = "2")]
    pub(crate) vote: Option<Vote>,
    #[prost(message, optional, tag = "3")]
    pub(crate) last: Option<Mark>,
    #[prost(message, optional, tag = "4")]
    pub(crate) hello: Option<Hello>,
    /// Why the request was refused without being processed, and the remedy.
    #[prost(string, optional, tag = "5")]
    pub(crate) refusal: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(message, required, tag = "1")]
    pub(crate) at: Mark,
    /// The record kind, encoded as in a segment.
    #[prost(uint32, tag = "2")]
    pub(crate) kind: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) payload: Vec<u8>,
}

/// An entry's position, ordered by term and then by index, as Raft compares logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Mark {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Vote {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) node: u64,
    #[prost(bool, tag = "3")]
    pub(crate) won: bool,
}

impl Response {
    pub(crate) fn with_success(success: bool) -> Self {
        Self {
            success,
            ..Self::default()
        }
    }

    /// Converts a refusal into an error.
    pub(super) fn accepted(mut self) -> io::Result<Self> {
        match self.refusal.take() {
            Some(why) => Err(io::Error::other(why)),
            None => Ok(self),
        }
    }
}

pub(super) type Frames = Framed<Box<dyn Connection>, LengthDelimitedCodec>;

pub(super) fn frames(connection: Box<dyn Connection>) -> Frames {
    LengthDelimitedCodec::builder()
        .max_frame_length(HELLO_BYTES)
        .new_framed(connection)
}

pub(super) fn frame(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Reads the next message, or fails after the timeout `limit`.
pub(super) async fn read<M: Message + Default>(
    frames: &mut (impl Stream<Item = io::Result<BytesMut>> + Unpin),
    limit: Duration,
) -> io::Result<M> {
    let closed = || Err(io::Error::other("it closed the connection"));
    let frame = within(limit, async { frames.next().await.unwrap_or_else(closed) }).await?;
    M::decode(frame).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| io::Error::other("it does not respond");
    tokio::time::timeout(limit, work).await.map_err(late)?
}
