//! Decides, for every mode and database, whether a local transaction has lost writes without which
//! its global transaction must not commit.
//!
//! | The local transaction | The loss |
//! |---|---|
//! | has written, and its COMMIT fails, or its connection to the database | is certain, but may be repeated |
//! | has written, and its COMMIT has no known outcome, or follows a failure | is certain |
//! | has written, and the client rolls it back after a failed statement | is suspected |
//! | has a write that fails | is suspected |
//! | has changes, and the client rolls it back or leaves, although nothing has failed | is deliberate |
//! | the same after a write that found no row, as in optimistic locking | is deliberate, but may be repeated |
//! | meets a duplicate key in its first write, as `get_or_create` does | is none |
//! | is rolled back to a savepoint after the failure | is none |
//! | meets a conflict, after which clients repeat it | is none |

use std::collections::VecDeque;

use accede_proto::{
    Xid,
    checks::LOST_WRITES,
    uncommitted::{Rollback, Uncommitted},
};

use crate::{ErrorResponse, codes, target::Targets};

/// Writes that a global transaction would commit without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The global transaction.
    pub xid: Xid,
    /// The reason for its rollback.
    pub why: String,
    /// If false, the client has seen the failure, and may have made up for it.
    pub is_certain: bool,
    /// The client has discarded the writes itself, which only the safety level refuses.
    pub is_deliberate: bool,
    /// Present if the client knows of a certain loss, and can make up for it by writing these tables
    /// again.
    pub repeatable: Option<Targets>,
}

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A serialization failure or a deadlock.
    Conflict,
    /// A unique violation.
    Duplicate,
    /// The connection to the database has ended.
    Disconnect,
    /// Any other error.
    Other,
}

/// An error that a client gets under an XID.
#[derive(Clone, Debug)]
pub struct Failed {
    /// The global transaction.
    pub xid: Xid,
    /// The kind of the error.
    pub cause: Cause,
    /// The statement's text shows that it writes.
    pub is_write: bool,
    /// The error's SQLSTATE, or its number on MySQL. Its message may quote a row, which must not
    /// reach the coordinator.
    pub code: String,
}

impl Failed {
    pub(crate) fn on_postgres(xid: Xid, error: &ErrorResponse, is_write: bool) -> Self {
        let cause = match error.code() {
            _ if error.is_fatal() => Cause::Disconnect,
            codes::SERIALIZATION_FAILURE | codes::DEADLOCK_DETECTED => Cause::Conflict,
            codes::UNIQUE_VIOLATION => Cause::Duplicate,
            _ => Cause::Other,
        };
        Self {
            xid,
            cause,
            is_write,
            code: error.code().to_owned(),
        }
    }

    fn loss(&self, what: &str, is_certain: bool) -> Loss {
        Loss {
            xid: self.xid,
            why: format!("{LOST_WRITES}{what} (error {})", self.code),
            is_certain,
            is_deliberate: false,
            repeatable: None,
        }
    }
}

/// Whether a statement has changed rows, if its command tag from PostgreSQL counts them.
pub(crate) fn changes_rows(tag: &[u8]) -> Option<bool> {
    let verbs: [&[u8]; 4] = [b"INSERT ", b"UPDATE ", b"DELETE ", b"MERGE "];
    let has_count = verbs.iter().any(|verb| tag.starts_with(verb));
    has_count.then(|| !tag.ends_with(b" 0\0"))
}

/// What one local transaction has written, and how it has failed.
#[derive(Debug, Default)]
pub struct Writes {
    /// How many statements have changed rows.
    count: u64,
    /// Their global transaction.
    xid: Option<Xid>,
    uncommitted: Uncommitted,
    /// The tables that they have changed.
    targets: Targets,
    /// Those of them that were changed since the last rollback to a savepoint.
    kept_targets: Targets,
    expected_targets: VecDeque<u64>,
    /// A function, or a later statement of the same text, has changed rows.
    has_unknown_target: bool,
    /// The failure that no rollback to a savepoint has taken back.
    failed: Option<Failed>,
    is_committing: bool,
}

impl Writes {
    /// Notes a statement that has changed rows, with its [table](crate::target) if that is known.
    pub fn note_change(&mut self, xid: Xid, target: Option<u64>, is_insert: bool) {
        (self.xid, self.count) = (Some(xid), self.count + 1);
        match is_insert {
            true => self.uncommitted.note_write(true),
            false => self.uncommitted.note_update(),
        }
        self.has_unknown_target |= target.is_none();
        self.targets.extend(target);
        self.kept_targets.extend(target);
    }

    /// Notes a write that has found no row.
    pub fn note_miss(&mut self) {
        self.uncommitted.note_write(false);
    }

    /// Notes that the changes are known to concern only temporary tables, or nothing at all.
    pub(crate) fn note_nothing_lasting(&mut self) {
        self.uncommitted = Uncommitted::default();
    }

    /// Notes SAVEPOINT, or with `is_release` its release.
    pub fn note_savepoint(&mut self, is_release: bool) {
        match is_release {
            true => self.uncommitted.note_release(),
            false => self.uncommitted.note_savepoint(),
        }
    }

    /// Notes the table of a write whose command tag is still to come.
    pub(crate) fn expect_target(&mut self, target: u64) {
        self.expected_targets.push_back(target);
    }

    /// The tables whose changes a commit certainly keeps.
    #[must_use]
    pub fn kept_targets(&self) -> &Targets {
        &self.kept_targets
    }

    /// Notes a command tag of PostgreSQL. `is_write` decides if the tag has no count of changed rows.
    pub(crate) fn note_tag(&mut self, xid: Xid, tag: &[u8], is_write: bool) {
        if matches!(tag, b"SAVEPOINT\0" | b"RELEASE\0") {
            self.note_savepoint(tag == b"RELEASE\0");
        }
        let Some(has_changed) = changes_rows(tag).or(is_write.then_some(true)) else {
            return;
        };
        let target = self.expected_targets.pop_front();
        let is_insert = tag.starts_with(b"INSERT ");
        match has_changed {
            true => self.note_change(xid, target, is_insert),
            // INSERT … ON CONFLICT DO NOTHING is no sign of a retry.
            false if is_insert => {}
            false => self.note_miss(),
        }
    }

    /// Notes a rollback to a savepoint, with which the client handles a failure.
    pub fn note_recovery(&mut self) {
        self.failed = None;
        self.kept_targets.clear();
        self.uncommitted.note_rollback_to_savepoint();
    }

    /// Notes that the client has sent COMMIT, so that the next failure is that of the commit.
    pub fn note_commit(&mut self) {
        self.is_committing = true;
    }

    /// Notes an error. `is_final` says that no transaction stays open after it.
    pub fn fail(&mut self, failed: Failed, is_final: bool) -> Option<Loss> {
        self.expected_targets.clear();
        let what = match failed.cause {
            Cause::Disconnect => Some("a local transaction lost its connection to the database"),
            Cause::Conflict => {
                self.uncommitted.note_conflict();
                None
            }
            // A deferred unique constraint fails `get_or_create` only at its commit.
            Cause::Duplicate if self.is_committing && self.count <= 1 => {
                self.count = 0;
                None
            }
            _ => self
                .is_committing
                .then_some("the commit of a local transaction failed"),
        };
        if let Some(what) = what.filter(|_| self.has_written()) {
            let lost = std::mem::take(self);
            let may_have_committed = lost.is_committing && failed.cause == Cause::Disconnect;
            let is_repeatable = !may_have_committed && !lost.has_unknown_target;
            return Some(Loss {
                repeatable: is_repeatable.then_some(lost.targets),
                ..failed.loss(what, true)
            });
        }
        let is_final = is_final || self.is_committing || failed.cause == Cause::Disconnect;
        // Later errors only say that the transaction has failed, but a conflict replaces a
        // duplicate whose row was undone.
        if self.failed.is_none() || failed.cause == Cause::Conflict {
            self.failed = Some(failed);
        }
        is_final.then(|| self.end()).flatten()
    }

    /// Judges the failure, because the transaction goes on after it, as it can on MySQL.
    pub fn go_on(&mut self) -> Option<Loss> {
        let failed = self.failed.take()?;
        let is_expected = match failed.cause {
            Cause::Conflict => true,
            Cause::Duplicate => self.count == 0,
            Cause::Disconnect | Cause::Other => false,
        };
        (failed.is_write && !is_expected).then(|| failed.loss("a write failed", false))
    }

    /// Ends the transaction without a commit, in a way that the client has asked for or knows of.
    pub fn end(&mut self) -> Option<Loss> {
        let mut ended = std::mem::take(self);
        match &ended.failed {
            Some(failed) if ended.count > 0 && failed.cause != Cause::Conflict => {
                Some(failed.loss("a local transaction rolled back after a failure", false))
            }
            _ => ended.go_on().or_else(|| ended.discard()),
        }
    }

    fn discard(self) -> Option<Loss> {
        let rollback = self.uncommitted.rollback();
        let xid = self
            .xid
            .filter(|_| self.has_written() && rollback != Rollback::Harmless)?;
        let may_repeat = rollback == Rollback::MayBeRetried && !self.has_unknown_target;
        Some(Loss {
            xid,
            why: format!(
                "{LOST_WRITES}a local transaction that had written was rolled back, or closed \
                 without its commit; commit it, or undo its writes with a savepoint"
            ),
            is_certain: true,
            is_deliberate: true,
            repeatable: may_repeat.then_some(self.targets),
        })
    }

    /// Ends a transaction that the client wants to commit, although a failure has rolled it back.
    pub fn commit_aborted(&mut self) -> Option<Loss> {
        let is_lost = |failed: &&Failed| failed.cause != Cause::Conflict && self.has_written();
        let what = "a local transaction sent COMMIT after a failure had rolled it back";
        let certain = self.failed.as_ref().filter(is_lost);
        let certain = certain.map(|failed| failed.loss(what, true));
        certain.or(self.end())
    }

    /// The error for that COMMIT. PostgreSQL would answer it with the tag ROLLBACK, which many
    /// drivers take for a success.
    pub(crate) fn commit_refusal(&self) -> Option<ErrorResponse> {
        let failed = self.failed.as_ref().filter(|_| self.has_written())?;
        let (code, remedy) = match failed.cause {
            Cause::Conflict => (codes::SERIALIZATION_FAILURE, "repeat the local transaction"),
            _ => (
                codes::TRANSACTION_ROLLBACK,
                "the global transaction rolls back too. To go on after such an error, run the \
                 statement in a savepoint",
            ),
        };
        let message = format!(
            "the local transaction cannot commit, because an earlier statement failed with {}, \
             which has rolled back its writes; {remedy}",
            failed.code
        );
        Some(ErrorResponse::new(code, &message))
    }

    /// Whether any statement has changed rows.
    #[must_use]
    pub fn has_written(&self) -> bool {
        self.count > 0
    }
}

#[cfg(test)]
mod tests;
