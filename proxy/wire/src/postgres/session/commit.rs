//! Lets the proxy run its own statements on the server connection, to check or commit a branch.

use bytes::Bytes;

use super::{Branch, Session, Status, output::NAME};
use crate::{
    Doubt, ErrorResponse, Request, Rules, Scope, Search, Statement,
    loss::{Failed, Writes},
    postgres::{
        message::frontend,
        queue::{Effect, Owner},
        state,
    },
};

/// The rows of all statements of one [`ask`](Session::ask), in text format.
pub type Rows = Vec<Vec<String>>;

/// The response that the client is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The response to COMMIT in a Query.
    Query,
    /// The response to COMMIT in an Execute.
    Execute,
    /// The ReadyForQuery after statements in autocommit mode.
    Autocommit,
    /// A ReadyForQuery after responses that another transaction's rollback could invalidate. They
    /// are rechecked, and nothing is committed.
    Doubts,
}

/// A commit in progress. The client's next message waits for its end.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) trigger: Trigger,
    /// Whether `commit_wanted` or `check_wanted` has already returned this commit.
    is_taken: bool,
    /// The branch to commit, or `None` for a transaction without an XID.
    pub(super) branch: Option<Branch>,
    /// Kept here, because the server may end the transaction before the commit does.
    pub(super) writes: Writes,
    pub(super) rows: Rows,
    /// The parameter types of the last statement that was described.
    pub(super) types: Bytes,
    pub(super) error: Option<ErrorResponse>,
}

impl<R: Rules> Session<R> {
    /// Starts a commit, if the transaction is one that the proxy commits itself and it can commit.
    /// Returns whether a commit was started.
    pub(super) fn start_commit(&mut self, trigger: Trigger) -> bool {
        let can_commit = self.transaction.status == Status::Open || trigger == Trigger::Doubts;
        // Leaving the plain scope has checked the tables already.
        let is_watched = self.transaction.watches_tables && self.transaction.joined == Scope::Plain;
        if can_commit && (self.is_checked() || is_watched) {
            self.open_commit(trigger, None);
        }
        self.commit.is_some()
    }

    /// Hands a commit to the caller, with its error if it has already failed.
    pub(super) fn open_commit(&mut self, trigger: Trigger, error: Option<ErrorResponse>) {
        self.commit = Some(Commit {
            trigger,
            is_taken: false,
            branch: self.branch(),
            writes: std::mem::take(&mut self.transaction.writes),
            rows: Rows::new(),
            types: Bytes::new(),
            error,
        });
    }

    /// Before any [`ask`](Self::ask), returns the error of a commit that the session has tried itself.
    pub fn take_failure(&mut self) -> Option<ErrorResponse> {
        self.commit.as_mut()?.error.take()
    }

    /// Returns a branch, once, when it has to be checked or committed.
    pub fn commit_wanted(&mut self) -> Option<Branch> {
        let commit = self.commit.as_mut()?;
        let branch = commit.branch?;
        (!std::mem::replace(&mut commit.is_taken, true)).then_some(branch)
    }

    /// Like [`commit_wanted`](Self::commit_wanted), for a transaction without an XID. Returns its
    /// scope, and whether the capture has announced a change.
    pub fn check_wanted(&mut self) -> Option<(Scope, bool)> {
        let commit = self.commit.as_mut().filter(|it| it.branch.is_none())?;
        let wanted = (self.transaction.joined, self.transaction.has_changes);
        (!std::mem::replace(&mut commit.is_taken, true)).then_some(wanted)
    }

    /// Whether the branch's responses are only to be rechecked, without committing the branch.
    pub fn only_checks(&self) -> bool {
        matches!(&self.commit, Some(commit) if commit.trigger == Trigger::Doubts)
    }

    /// Removes and returns the responses that must be rechecked now, because another global
    /// transaction's rollback could invalidate them.
    pub fn take_doubts(&mut self) -> Vec<Doubt> {
        let has_failed = self.transaction.status == Status::Failed;
        let is_due = |doubt: &mut Doubt| doubt.is_due(has_failed);
        self.transaction.doubts.extract_if(.., is_due).collect()
    }

    /// During a commit, sends statements in one round trip. The first error skips the others.
    pub fn ask(&mut self, requests: &[Request]) {
        self.send_requests(requests);
        self.send_sync(&Owner::Commit);
    }

    /// Like [`ask`](Self::ask), but also makes the server infer the parameter types of the client's
    /// statement `search`, for [`ask_with`](Self::ask_with).
    pub fn ask_and_describe(&mut self, requests: &[Request], search: &Search) {
        self.send_requests(requests);
        self.send_parse(NAME, (search.sql(), &search.types), &Owner::Commit);
        self.request(frontend::DESCRIBE, &[b"S", NAME], &Owner::Commit);
        self.send_sync(&Owner::Commit);
    }

    /// Like [`ask`](Self::ask), but runs `query` between `before` and `after`, with the parameter
    /// values of the client's statement `search` and the types that the server last inferred.
    pub fn ask_with(&mut self, [before, after]: &[Request; 2], query: &str, search: &Search) {
        let types = self.commit.as_ref().map(|commit| commit.types.clone());
        self.send_requests(std::slice::from_ref(before));
        let statement = (query.as_bytes(), &*types.unwrap_or_default());
        self.send_parse(NAME, statement, &Owner::Commit);
        self.send_execute(NAME, &search.values, &Owner::Commit, Effect::None);
        self.ask(std::slice::from_ref(after));
    }

    fn send_requests(&mut self, requests: &[Request]) {
        self.take_rows();
        for request in requests {
            self.send_statement(request, &Owner::Commit, Effect::None);
        }
    }

    /// Returns the result of [`ask`](Self::ask), once it is complete or the server has ended the
    /// connection with an error.
    pub fn answer(&mut self) -> Option<Result<Rows, ErrorResponse>> {
        let commit = self.commit.as_mut()?;
        let is_fatal = commit.error.as_ref().is_some_and(ErrorResponse::is_fatal);
        if !is_fatal && (!self.unanswered.is_empty() || self.server_rest.bytes > 0) {
            return None;
        }
        Some(
            commit
                .error
                .take()
                .map_or_else(|| Ok(self.take_rows()), Err),
        )
    }

    /// After one of the proxy's own statements has failed, returns the rows that came before the
    /// error.
    pub fn take_rows(&mut self) -> Rows {
        let rows = self.commit.as_mut().map(|commit| &mut commit.rows);
        rows.map(std::mem::take).unwrap_or_default()
    }

    /// Ends the commit and responds to the client. After an error, the transaction is rolled back,
    /// as after a failed COMMIT. A transaction that was only checked is aborted, as after a failed
    /// statement.
    pub fn end_commit(&mut self, result: Result<(), ErrorResponse>) {
        let Some(Commit {
            trigger,
            branch,
            mut writes,
            ..
        }) = self.commit.take()
        else {
            return;
        };
        if trigger == Trigger::Doubts {
            self.transaction.writes = writes;
        } else if let (Some(branch), Err(error)) = (branch, &result) {
            match trigger {
                // The client sees only a failed statement.
                Trigger::Autocommit => writes.forget_changes(),
                _ => writes.note_commit(),
            }
            let is_write = self.has_sent_write || branch.has_changes;
            let failed = Failed::on_postgres(branch.xid, error, is_write);
            self.losses.extend(writes.fail(failed, true));
        } else if let Some(branch) = branch.filter(|it| it.has_changes || writes.has_written()) {
            state::announce_writes(&mut self.io.to_client, branch.xid);
        }
        match result {
            Ok(()) => self.reply_committed(trigger),
            Err(error) => self.fail_commit(trigger, error),
        }
    }

    pub(super) fn reply_committed(&mut self, trigger: Trigger) {
        self.release_buffered();
        match trigger {
            Trigger::Query | Trigger::Execute => self.reply_complete("COMMIT"),
            Trigger::Autocommit | Trigger::Doubts => {}
        }
        match trigger {
            Trigger::Execute => self.has_synced = true,
            _ => self.ready_for_client(),
        }
    }

    pub(super) fn fail_commit(&mut self, trigger: Trigger, error: ErrorResponse) {
        self.discard_buffered();
        self.script.abandon();
        if trigger == Trigger::Doubts {
            self.send_refusal(error);
        } else {
            error.write(&mut self.io.to_client);
            if self.transaction.status != Status::Idle {
                let owner = Owner::Ahead { of_query: false };
                self.send_command("ROLLBACK", &owner, Effect::Ran(Statement::Rollback));
            }
        }
        match trigger {
            Trigger::Execute => self.is_skipping = true,
            _ => self.send_sync(&Owner::Client),
        }
    }
}
