//! Buffers responses while they may still have to be replaced with an error.
//!
//! In autocommit mode, the commit comes after the statement's response, and many drivers return as
//! soon as they see a row or a command tag. Responses that another transaction's rollback could
//! invalidate are buffered for the same reason.

use bytes::BytesMut;

use super::Session;
use crate::{
    Scope, Statement, limits,
    postgres::{
        message::{HEADER_BYTES, backend, frontend},
        queue::{Effect, Owner, Sent},
    },
};

/// The buffered responses, starting with the first result that the client must not see yet.
#[derive(Debug, Default)]
pub(super) struct Buffered {
    /// While this buffer is not empty, all further responses are appended to it, to keep their
    /// order.
    pub(super) bytes: BytesMut,
    /// The client has sent a Flush and no Sync since, so it cannot continue until it has read the
    /// buffered responses.
    pub(super) is_awaited: bool,
    /// The client's value of `accede.xid` before the first buffered response, which is restored if
    /// the responses are discarded.
    scope: Scope,
    /// The names of the statements whose ParseComplete is buffered.
    pub(super) parsed: Vec<Box<[u8]>>,
}

impl Buffered {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

impl<R> Session<R> {
    /// Returns the buffer for a response with this type and body length: the client's output, or
    /// the buffer of responses that must wait.
    pub(super) fn output_for(&mut self, tag: u8, length: usize) -> &mut BytesMut {
        use backend::*;
        let transaction = &self.transaction;
        // JDBC sends BEGIN in one batch with a query, which may have to be repeated without it.
        let is_begin = |sent: &Sent| matches!(sent.effect, Effect::Ran(Statement::Begin));
        let is_result = match tag {
            COMMAND_COMPLETE => !self.unanswered.front().is_some_and(is_begin),
            _ => matches!(tag, DATA_ROW | PORTAL_SUSPENDED | ERROR_RESPONSE),
        };
        let is_uncertain =
            transaction.is_wrapped || !transaction.doubts.is_empty() || self.review.is_due;
        let max_bytes = if transaction.has_changes || self.review.holds_more {
            limits::HELD_BYTES
        } else {
            limits::BUFFERED_BYTES
        };
        let size = HEADER_BYTES + length;
        if tag == COPY_IN_RESPONSE || self.buffered.bytes.len() + size > max_bytes {
            self.release_buffered();
        }
        if self.buffered.is_empty() {
            if !is_result || !is_uncertain || size > max_bytes {
                self.transaction.has_released |= is_result && self.transaction.is_wrapped;
                self.review.again.take_if(|_| is_result);
                return &mut self.io.to_client;
            }
            self.buffered.scope = self.scope;
        }
        &mut self.buffered.bytes
    }

    pub(super) fn release_buffered(&mut self) {
        if !self.buffered.is_empty() {
            let buffered = std::mem::take(&mut self.buffered.bytes);
            self.io.to_client.extend_from_slice(&buffered);
            self.buffered.parsed.clear();
            self.review.again = None;
            self.transaction.has_released |= self.transaction.is_wrapped;
        }
    }

    /// Discards the buffered responses, which an error replaces. The client then believes that the
    /// server skipped the later messages, so their effects outside the transaction are undone too.
    pub(super) fn discard_buffered(&mut self) {
        if !std::mem::take(&mut self.buffered.bytes).is_empty() {
            self.scope = self.buffered.scope;
        }
        for name in std::mem::take(&mut self.buffered.parsed) {
            self.names.deallocate(Some(&name));
            let owner = Owner::Ahead { of_query: false };
            self.request(frontend::CLOSE, &[b"S", &name, b"\0"], &owner);
        }
    }
}
