//! Applies the [rule for lost writes](accede_writes::lost_writes) to what the proxy sees of a local
//! transaction, in every mode and on every database, and notes which tables a repeat must write.

mod unrepeated;

use std::collections::VecDeque;

use accede_proto::{LOST_WRITES, Xid, retryable};
pub use accede_writes::lost_writes::Cause;
use accede_writes::{
    lost_writes::{LostWrites, Verdict},
    repeats::Footprint,
};

pub use self::unrepeated::{Repeat, Unrepeated};
use crate::{ErrorResponse, postgres::codes, target::Targets};

/// Writes that a global transaction would commit without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The global transaction.
    pub xid: Xid,
    /// The reason for its rollback.
    pub why: String,
    /// How the client can make up for the loss, if it can.
    pub repeat: Option<Repeat>,
}

impl Loss {
    /// Whether a conflict has caused it, so that a new global transaction may do better.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self.repeat, Some(Repeat::Attempt(_)))
    }

    /// The reason for the rollback, marked as retryable after a conflict.
    #[must_use]
    pub fn reason(&self) -> String {
        retryable::reason(self.why.clone(), self.is_conflict())
    }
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
    /// The error's SQLSTATE, or its number on MySQL, and its constraint. Its message may quote a row, which
    /// must not reach the coordinator.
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
        let code = match error.field(b'n') {
            Some(constraint) => format!("{} on the constraint {constraint:?}", error.code()),
            None => error.code().to_owned(),
        };
        Self {
            xid,
            cause,
            is_write,
            code,
        }
    }
}

fn explain(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Discarded | Verdict::DiscardedAfterMiss => {
            "a local transaction that had written was rolled back, or closed without its commit; \
             commit it, or undo its writes with a savepoint"
        }
        Verdict::FailedAfterWrite => "a local transaction rolled back after a failure",
        Verdict::WriteFailed => "a write failed",
        Verdict::CommitAborted => {
            "a local transaction sent COMMIT after a failure had rolled it back"
        }
        Verdict::CommitFailed => "the commit of a local transaction failed",
        Verdict::Disconnected | Verdict::CommitUnknown => {
            "a local transaction lost its connection to the database"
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
    rule: LostWrites,
    /// The global transaction of the changes.
    xid: Option<Xid>,
    /// The tables that were changed.
    targets: Targets,
    /// Those of them that were changed since the last rollback to a savepoint.
    kept_targets: Targets,
    expected_targets: VecDeque<u64>,
    footprint: Footprint,
    /// A function, or a later statement of the same text, has changed rows.
    has_unknown_target: bool,
    has_savepoint: bool,
    /// The failure that no rollback to a savepoint has taken back.
    failed: Option<Failed>,
}

impl Writes {
    /// Notes the text of a statement that is about to run under an XID.
    pub fn note_statement(&mut self, sql: &[u8]) {
        self.footprint.note(sql);
    }

    /// Forgets the earlier statements, each of which was a local transaction of its own.
    pub fn forget_statements(&mut self) {
        self.footprint = Footprint::default();
    }

    /// Forgets that a statement has written, because the client sees only that it fails.
    pub(crate) fn forget_changes(&mut self) {
        *self = Self {
            footprint: std::mem::take(&mut self.footprint),
            ..Self::default()
        };
    }

    /// Notes a statement that has changed rows, with its [table](crate::target) if that is known.
    pub fn note_change(&mut self, xid: Xid, target: Option<u64>, is_insert: bool) {
        self.xid = Some(xid);
        self.rule.count_write();
        if is_insert {
            self.rule.uncommitted.note_write(true);
        } else {
            self.rule.uncommitted.note_batched_update();
        }
        // A function's write may show only after its statement has failed.
        if let Some(failed) = &self.failed {
            self.rule.note_failure(failed.cause, failed.is_write);
        }
        self.has_unknown_target |= target.is_none();
        self.targets.extend(target);
        self.kept_targets.extend(target);
    }

    /// Notes a write that has found no row.
    pub fn note_miss(&mut self) {
        self.rule.uncommitted.note_write(false);
    }

    /// Notes that the changes are known to concern only temporary tables, or nothing at all.
    pub(crate) fn note_nothing_lasting(&mut self) {
        self.rule.uncommitted.forget_writes();
    }

    /// Notes SAVEPOINT, or with `is_release` its release.
    pub fn note_savepoint(&mut self, is_release: bool) {
        if is_release {
            self.rule.uncommitted.note_release();
        } else {
            self.has_savepoint = true;
            self.rule.uncommitted.note_savepoint();
        }
    }

    /// Notes a savepoint from before the transaction has joined its XID.
    pub fn note_early_savepoint(&mut self) {
        self.rule.uncommitted.note_savepoint();
    }

    /// Whether it has set a savepoint, with which the client may yet handle a failure.
    #[must_use]
    pub fn has_savepoint(&self) -> bool {
        self.has_savepoint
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
        if has_changed {
            self.note_change(xid, target, is_insert);
        } else if !is_insert {
            // INSERT … ON CONFLICT DO NOTHING is no sign of a retry.
            self.note_miss();
        }
    }

    /// Notes a rollback to a savepoint, with which the client handles a failure.
    pub fn note_recovery(&mut self) {
        self.failed = None;
        self.rule.clear_failure();
        self.kept_targets.clear();
        self.rule.uncommitted.note_rollback_to_savepoint();
    }

    /// Notes that the client has sent COMMIT, so that the next failure is that of the commit.
    pub fn note_commit(&mut self) {
        self.rule.note_commit();
    }

    /// Notes an error. `is_final` says that no transaction stays open after it.
    pub fn fail(&mut self, failed: Failed, is_final: bool) -> Option<Loss> {
        self.expected_targets.clear();
        let ends = self.rule.is_ended_by(failed.cause);
        let mut conflict = None;
        // A conflict replaces a duplicate whose row was undone.
        if failed.cause == Cause::Conflict {
            self.failed = None;
            self.rule.clear_failure();
            // Not at the rollback, which the repeat may overtake on another connection.
            conflict = self.conflict(&failed);
        }
        // Later errors only say that the transaction has failed, unless they end it.
        if self.failed.is_none() {
            self.rule.note_failure(failed.cause, failed.is_write);
            self.failed = Some(failed);
        } else if ends && self.rule.note_failure(failed.cause, false) {
            self.failed = Some(failed);
        }
        (is_final || ends)
            .then(|| self.end())
            .flatten()
            .or(conflict)
    }

    fn conflict(&self, failed: &Failed) -> Option<Loss> {
        Some(Loss {
            xid: failed.xid,
            why: format!(
                "{LOST_WRITES}a local transaction met a conflict (error {}), and was not repeated \
                 through the same proxy; let the error through, and give the transaction retries",
                failed.code
            ),
            repeat: Some(Repeat::Attempt(self.footprint.subjects()?)),
        })
    }

    /// Judges the failure, because the transaction goes on after it, as it can on MySQL.
    pub fn go_on(&mut self) -> Option<Loss> {
        let verdict = self.rule.take_failed_write();
        self.rule.clear_failure();
        let failed = self.failed.take();
        self.loss(verdict?, failed)
    }

    /// Ends the transaction without a commit, in a way that the client has asked for or knows of.
    pub fn end(&mut self) -> Option<Loss> {
        let mut ended = std::mem::take(self);
        let verdict = ended.rule.verdict()?;
        let failed = ended.failed.take().filter(|_| !verdict.is_deliberate());
        ended.loss(verdict, failed)
    }

    /// Ends a transaction that the client wants to commit, although a failure has rolled it back.
    pub fn commit_aborted(&mut self) -> Option<Loss> {
        self.rule.note_aborted_commit();
        self.end()
    }

    fn loss(&self, verdict: Verdict, failed: Option<Failed>) -> Option<Loss> {
        let xid = failed.as_ref().map(|failed| failed.xid).or(self.xid)?;
        let code = failed.map_or_else(String::new, |failed| format!(" (error {})", failed.code));
        let is_repeatable = verdict.is_repeatable() && !self.has_unknown_target;
        Some(Loss {
            xid,
            why: format!("{LOST_WRITES}{}{code}", explain(verdict)),
            repeat: is_repeatable.then(|| Repeat::Writes(self.targets.clone())),
        })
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
        self.rule.has_written()
    }
}

#[cfg(test)]
mod tests;
