//! Applies the [rule for lost writes](crate::loss) to a session.

use super::{Session, Status, commit::Trigger};
use crate::{
    ErrorResponse, Rules, limits,
    loss::{Cause, Failed, Loss},
    postgres::{
        message::{Header, frontend, string},
        queue::Owner,
    },
    target::Targets,
};

impl<R: Rules> Session<R> {
    /// Removes and returns the losses, which must take effect before the client gets more output.
    pub fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.losses)
    }

    /// The tables that the transaction which is being committed has written.
    pub fn committed_targets(&self) -> Option<&Targets> {
        Some(self.commit.as_ref()?.writes.kept_targets())
    }

    /// Ends the open transaction with the connection. Without an error, the client has left.
    pub fn note_end(&mut self, error: Option<&ErrorResponse>) {
        if let Some(commit) = self.commit.take() {
            let is_commit = commit.trigger != Trigger::Doubts;
            self.transaction.writes = commit.writes;
            if is_commit {
                self.transaction.writes.note_commit();
            }
        }
        // After a Terminate, the server may be the first to close its end.
        if let Some(error) = error.filter(|_| !self.has_terminated) {
            self.note_error(error);
        }
        self.losses.extend(self.transaction.writes.end());
    }

    /// Notes an error on its way to the client.
    pub(super) fn note_error(&mut self, error: &ErrorResponse) {
        self.script.abandon();
        self.drop_searches();
        let Some(xid) = self.transaction.joined.xid().or(self.xid()) else {
            return;
        };
        let failed = Failed::on_postgres(xid, error, self.has_sent_write);
        // In autocommit mode, a driver may act on the error before the transaction has ended. A
        // duplicate is held back, and may still turn into a conflict.
        let autocommits = self.transaction.is_wrapped || !self.is_in_block();
        let is_final = autocommits && failed.cause != Cause::Duplicate;
        self.losses
            .extend(self.transaction.writes.fail(failed, is_final));
    }

    /// Fails a COMMIT whose transaction has lost its writes. Returns whether it did.
    pub(super) fn refuse_commit(&mut self, trigger: Trigger, header: Header) -> bool {
        let (status, writes) = (self.transaction.status, &mut self.transaction.writes);
        let Some(error) = writes.commit_refusal().filter(|_| status == Status::Failed) else {
            return false;
        };
        self.losses.extend(writes.commit_aborted());
        if trigger == Trigger::Execute {
            // The server warns of a portal that a failed transaction has bound and never run.
            let head = header.body(&self.io.from_client, limits::HEAD_BYTES);
            let portal = string(head.unwrap_or_default()).0.to_vec();
            let owner = Owner::Ahead { of_query: false };
            self.request(frontend::CLOSE, &[b"P", &portal, b"\0"], &owner);
        }
        self.fail_commit(trigger, error);
        true
    }
}
