//! The state of a client's current batch: its messages up to a Sync, or one Query.

use std::time::Instant;

use super::searches::Search;
use crate::{ErrorResponse, postgres::held::evidence::Withheld};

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
        if self.is_in_batch() {
            Self::Receiving
        } else {
            Self::Idle
        }
    }
}

/// The query with which the proxy checks a client's read. Only one is under way at a time.
#[derive(Debug, Default)]
pub(super) enum Check {
    #[default]
    None,
    /// A [probe](crate::postgres::held::probe), which may have a NOWAIT that the proxy has added.
    Probe { has_nowait: bool },
    /// The probe has returned this value.
    Found(String),
    /// The probe's NOWAIT has met a locked row, which is not the client's error.
    Locked,
    /// The read itself, with its [evidence](crate::postgres::held::evidence).
    Evidence(Withheld),
}

#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) phase: Phase,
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
    pub(super) check: Check,
    pub(super) search: Search,
    /// When the last statement was sent, if it is a read that may have had to wait.
    pub(super) read_began: Option<Instant>,
}
