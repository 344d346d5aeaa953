//! The messages that the current server has yet to answer, and what their responses will mean.

use std::{collections::VecDeque, sync::Arc};

use bytes::BytesMut;

use crate::{
    ErrorResponse,
    postgres::{
        held::{
            Sql,
            server::{Name, Prepared},
        },
        message::frontend,
        queue::ends_with_ready,
    },
};

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    last: LastSent,
    pub(super) unanswered: VecDeque<Sent>,
    /// The server expects the data of a COPY.
    pub(super) is_copying: bool,
    /// The held session has said whether the transaction has written, and has got nothing since.
    pub(super) is_work_known: bool,
}

/// What the current server was sent last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastSent {
    /// A Sync or a Query, which it answers with ReadyForQuery.
    #[default]
    Synced,
    /// Another message, whose response it may keep until it gets a Flush.
    Buffering,
    /// A Flush. It answers all that it has got, but still needs a Sync.
    Flushed,
}

/// An unanswered message.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) tag: u8,
    pub(super) owner: Owner,
    pub(super) effect: Effect,
}

/// Who gets the response to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Client,
    /// The client, except that the command tag waits for the proxy's statements behind it.
    ClientLater,
    /// The client gets a RowDescription, as for a Query, but no NoData.
    Columns,
    /// The proxy. An error is reported as the error of the client's message.
    Proxy,
    /// The proxy. If the statement raises an error of its own making, the client gets this one.
    Refusal(ErrorResponse),
    /// The proxy. An error reaches the client only if its own statement would have met it too.
    Probe,
    /// Like `Probe`, for a read with evidence, whose result the client may get later.
    Evidence,
    /// Nobody. A Sync follows, so that an error affects nothing else.
    Nobody,
    /// No message was sent. The client gets these bytes after the responses ahead of them.
    Reply(BytesMut),
}

impl Owner {
    /// Who gets the responses to the messages that only prepare for this owner's.
    pub(super) fn of_setup(&self) -> Self {
        if *self == Self::Nobody {
            Self::Nobody
        } else {
            Self::Proxy
        }
    }
}

/// What the response to a message changes.
#[derive(Debug, Default)]
pub(super) enum Effect {
    #[default]
    None,
    /// The message changes what this name stands for on the server, unless it fails or is skipped.
    Names(Name),
    /// The client's message changes its prepared statement, which was this one before.
    Replaces(Name, Option<Arc<Prepared>>),
    /// The message describes this prepared statement.
    Describes(Arc<Prepared>),
    /// The message runs these statements, one for each command tag.
    Runs(VecDeque<Arc<Sql>>),
    /// The message opens a block for a local transaction that the client has begun earlier.
    Resumes,
    /// The row has the values of these settings, which a held session has set for the session.
    Settings(Vec<String>),
    /// The row says whether the transaction has written, and whether it holds advisory locks.
    Work,
    /// The message completes a postponed commit.
    Commits,
}

impl Pipeline {
    /// Records a message that has been written to the server.
    pub(super) fn push(&mut self, sent: Sent) {
        self.last = if ends_with_ready(sent.tag) {
            LastSent::Synced
        } else {
            LastSent::Buffering
        };
        self.is_work_known = false;
        self.unanswered.push_back(sent);
    }

    /// Returns whether the server may keep responses back. The caller then sends it a Flush.
    pub(super) fn start_flush(&mut self) -> bool {
        let is_buffering = self.last == LastSent::Buffering;
        if is_buffering {
            self.last = LastSent::Flushed;
        }
        is_buffering
    }

    /// Records a message of a COPY, during which the server has ignored any Flush.
    pub(super) fn note_copy(&mut self, tag: u8) {
        self.is_copying = tag == frontend::COPY_DATA;
        if self.needs_sync() {
            self.last = LastSent::Buffering;
        }
    }

    pub(super) fn needs_sync(&self) -> bool {
        self.last != LastSent::Synced
    }

    /// Whether the server is ready for a query.
    pub(super) fn is_idle(&self) -> bool {
        !self.needs_sync() && self.unanswered.is_empty()
    }

    /// How many messages the server skips after an error in the extended protocol.
    pub(super) fn count_before_sync(&self) -> usize {
        let is_sync =
            |sent: &Sent| sent.tag == frontend::SYNC && !matches!(sent.owner, Owner::Reply(_));
        let position = self.unanswered.iter().position(is_sync);
        position.unwrap_or(self.unanswered.len())
    }

    /// Takes the proxy's own reply to the client, if that comes next.
    pub(super) fn take_reply(&mut self) -> Option<BytesMut> {
        let Owner::Reply(bytes) = &mut self.unanswered.front_mut()?.owner else {
            return None;
        };
        let bytes = bytes.split();
        self.unanswered.pop_front();
        Some(bytes)
    }

    /// Keeps the remaining responses from a client that no longer expects them.
    pub(super) fn disown(&mut self) {
        self.unanswered
            .retain(|sent| !matches!(sent.owner, Owner::Reply(_)));
        for sent in &mut self.unanswered {
            sent.owner = Owner::Proxy;
        }
    }

    /// Forgets that a Sync is due, because the batch has ended or the server was given up.
    pub(super) fn reset(&mut self) {
        self.last = LastSent::Synced;
        self.is_copying = false;
        self.is_work_known = false;
    }
}
