//! Lends the server's connection to the caller, who commits a branch on it.

use super::{Branch, Session, Status};
use crate::{
    ErrorResponse, Request, Rules, Statement,
    queue::{Effect, Owner},
};

/// The rows of all statements of one [`ask`](Session::ask), in text format.
pub type Rows = Vec<Vec<String>>;

/// What the client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The answer to COMMIT in a Query.
    Query,
    /// The answer to COMMIT in an Execute.
    Execute,
    /// The ReadyForQuery after statements in autocommit mode.
    Autocommit,
}

/// A commit in progress. The client's next message waits for its end.
#[derive(Debug)]
pub(super) struct Commit {
    trigger: Trigger,
    /// Until the caller has taken it.
    branch: Option<Branch>,
    pub(super) rows: Rows,
    pub(super) error: Option<ErrorResponse>,
}

impl<R: Rules> Session<R> {
    /// Starts the commit if the transaction is a branch that can commit.
    pub(super) fn start_commit(&mut self, trigger: Trigger) -> bool {
        let can_commit = self.transaction.status == Status::Open;
        self.commit = self.branch().filter(|_| can_commit).map(|branch| Commit {
            trigger,
            branch: Some(branch),
            rows: Rows::new(),
            error: None,
        });
        self.commit.is_some()
    }

    /// Returns a branch, once, when it has to be committed.
    pub fn commit_wanted(&mut self) -> Option<Branch> {
        self.commit.as_mut()?.branch.take()
    }

    /// During a commit, sends statements in one round trip. The first error skips the others.
    pub fn ask(&mut self, requests: &[Request]) {
        for request in requests {
            self.send_statement(request, &Owner::Commit, Effect::None);
        }
        self.send_sync(&Owner::Commit);
    }

    /// Returns the result of [`ask`](Self::ask), once it is complete or the server has ended the
    /// connection with an error.
    pub fn answer(&mut self) -> Option<Result<Rows, ErrorResponse>> {
        let commit = self.commit.as_mut()?;
        let is_fatal = commit.error.as_ref().is_some_and(ErrorResponse::is_fatal);
        if !is_fatal && (!self.unanswered.is_empty() || self.server_rest.bytes > 0) {
            return None;
        }
        let rows = std::mem::take(&mut commit.rows);
        Some(commit.error.take().map_or(Ok(rows), Err))
    }

    /// Answers the client. After an error the transaction is rolled back, as after a failed COMMIT.
    pub fn end_commit(&mut self, result: Result<(), ErrorResponse>) {
        let Some(Commit { trigger, .. }) = self.commit.take() else {
            return;
        };
        let Err(error) = result else {
            match trigger {
                Trigger::Query | Trigger::Execute => self.reply_complete("COMMIT"),
                Trigger::Autocommit => self.release_held_tag(),
            }
            if trigger != Trigger::Execute {
                self.reply_ready();
            }
            return;
        };
        self.held_tag.clear();
        error.write(&mut self.io.to_client);
        if self.transaction.status != Status::Idle {
            let owner = Owner::Ahead { of_query: false };
            self.send_command("ROLLBACK", &owner, Effect::Ran(Statement::Rollback));
        }
        match trigger {
            Trigger::Query | Trigger::Autocommit => self.send_sync(&Owner::Client),
            Trigger::Execute => self.is_skipping = true,
        }
    }
}
