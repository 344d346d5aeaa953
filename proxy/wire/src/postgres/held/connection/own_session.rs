//! What the proxy knows about a client's own session, where its plain traffic runs.

use std::time::Instant;

use crate::postgres::held::{Effects, server::Name};

#[derive(Debug)]
pub(super) struct OwnSession {
    /// The client has created a temporary table there.
    pub(super) has_temporary_tables: bool,
    /// The session may have used a sequence since its last values were discarded.
    pub(super) has_used_sequences: bool,
    /// The client has worked under an XID since it last used the session.
    pub(super) needs_catch_up: bool,
    /// The statements that the client has closed elsewhere, and that the session still has.
    pub(super) closed: Vec<Name>,
    /// When the client logged in, or last ended a transaction that may have locked rows there. It is
    /// likely to read those rows next, so the proxy should know of that end.
    pub(super) unlocked_at: Instant,
}

impl OwnSession {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            has_temporary_tables: false,
            has_used_sequences: false,
            needs_catch_up: false,
            closed: Vec::new(),
            unlocked_at: now,
        }
    }

    /// Notes a statement that may write or call a function.
    pub(super) fn note_call(&mut self, effects: &Effects) {
        self.has_used_sequences = true;
        self.has_temporary_tables |= effects.creates_tables();
    }
}
