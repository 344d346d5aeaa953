//! The state of a client's current batch: its messages up to a Sync, or one Query.

use std::{collections::VecDeque, time::Instant};

use bytes::BytesMut;

use super::output::Sent;
use crate::{ErrorResponse, held::evidence::Withheld};

/// What the connection is doing, which decides whether the client can be told of an error.
///
/// ```text
/// Idle ⇄ Housekeeping ── a message ──▶ Serving ⇄ Receiving
///              ▲─────── ReadyForQuery ────┘
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// It waits for the first message of a batch.
    Idle,
    /// It works for itself, as when it gives up its turn. The client expects no response to that.
    #[default]
    Housekeeping,
    /// It handles a message of the batch.
    Serving,
    /// It waits for the next message of the batch.
    Receiving,
}

impl Phase {
    /// Whether the client waits for a ReadyForQuery.
    pub(super) fn is_in_batch(self) -> bool {
        matches!(self, Self::Serving | Self::Receiving)
    }

    /// The phase while the connection waits for the client's next message.
    pub(super) fn waiting(self) -> Self {
        match self.is_in_batch() {
            true => Self::Receiving,
            false => Self::Idle,
        }
    }
}

/// What the current server was sent last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pipeline {
    /// A Sync or a Query, which it answers with ReadyForQuery.
    #[default]
    Synced,
    /// Another message, whose response it may keep until it gets a Flush.
    Buffering,
    /// A Flush. It answers all that it has got, but still needs a Sync.
    Flushed,
}

/// What has become of a NOWAIT that the proxy has added to a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Nowait {
    #[default]
    Absent,
    Added,
    /// A row was locked, which is not the client's error.
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) phase: Phase,
    pub(super) pipeline: Pipeline,
    pub(super) unanswered: VecDeque<Sent>,
    /// The current server expects the data of a COPY.
    pub(super) is_copying: bool,
    /// The batch reads on the client's own session, beside its local transaction.
    pub(super) is_aside: bool,
    /// The batch has a write, so an error fails that write.
    pub(super) has_write: bool,
    /// The host has canceled a statement that waited too long for a lock.
    pub(super) has_lock_timeout: bool,
    /// The first error. From then on, the client's messages are skipped.
    pub(super) error: Option<ErrorResponse>,
    /// The last row of the proxy's own statements.
    pub(super) row: Vec<String>,
    /// The result of the last probe.
    pub(super) probed: Option<String>,
    pub(super) nowait: Nowait,
    /// When the last statement was sent, if it is a read that may have had to wait.
    pub(super) read_began: Option<Instant>,
    /// The result of the read with evidence that is under way.
    pub(super) evidence: Option<Withheld>,
    /// The held session has said whether the transaction has written, and has got nothing since.
    pub(super) is_work_known: bool,
    /// A command tag that the client gets only if the proxy's statements behind it succeed.
    pub(super) withheld: Option<BytesMut>,
}

impl Batch {
    pub(super) fn needs_sync(&self) -> bool {
        self.pipeline != Pipeline::Synced
    }

    /// Whether the server is ready for a query, and nothing has failed.
    pub(super) fn is_settled(&self) -> bool {
        !self.needs_sync() && self.unanswered.is_empty() && self.error.is_none()
    }

    /// Whether the connection owes nothing until the client's next message.
    pub(super) fn is_at_rest(&self) -> bool {
        matches!(self.phase, Phase::Idle | Phase::Receiving) && self.unanswered.is_empty()
    }
}
