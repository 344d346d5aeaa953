//! Decides whether a local transaction has lost writes without which its global transaction must not
//! commit. The proxy and the library both report their events here, and act on the verdict.
//!
//! `lost_writes.txt` lists sequences of events with their verdicts, and says where the two report
//! differently.

use crate::uncommitted::{Rollback, Uncommitted};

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

/// How writes were lost. A later variant takes precedence over an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The application has rolled back after a write that found no row, as in optimistic locking.
    DiscardedAfterMiss,
    /// The application has rolled back or left, although nothing has failed.
    Discarded,
    /// A statement has failed after a write, and the local transaction has not committed.
    FailedAfterWrite,
    /// A write has failed.
    WriteFailed,
    /// The application has sent COMMIT after a failure had rolled its writes back.
    CommitAborted,
    /// The commit has failed after a write.
    CommitFailed,
    /// The connection has ended after a write.
    Disconnected,
    /// The connection has ended during the commit, which may have succeeded.
    CommitUnknown,
}

impl Verdict {
    /// Whether the application has discarded the writes itself.
    #[must_use]
    pub fn is_deliberate(self) -> bool {
        matches!(self, Self::Discarded | Self::DiscardedAfterMiss)
    }

    /// Whether a later local transaction can make up for the loss, by repeating the writes.
    #[must_use]
    pub fn is_repeatable(self) -> bool {
        self == Self::DiscardedAfterMiss
    }
}

/// What one local transaction has written, and how it has failed.
#[derive(Clone, Copy, Debug, Default)]
pub struct LostWrites {
    /// The changes that a rollback would discard. Report changed rows and savepoints here.
    pub uncommitted: Uncommitted,
    /// How many statements have written.
    count: u64,
    /// The verdict on the failures that the application has not handled.
    failure: Option<Verdict>,
    is_committing: bool,
}

impl LostWrites {
    /// Counts a statement that has written.
    pub fn count_write(&mut self) {
        self.count += 1;
    }

    /// Makes the next write count as the first.
    pub fn reset_count(&mut self) {
        self.count = 0;
    }

    /// Whether any statement has written.
    #[must_use]
    pub fn has_written(&self) -> bool {
        self.count > 0
    }

    /// Notes COMMIT, so that the next failure is that of the commit.
    pub fn note_commit(&mut self) {
        self.is_committing = true;
    }

    /// Whether an error of this kind ends the local transaction on every database.
    #[must_use]
    pub fn is_ended_by(&self, cause: Cause) -> bool {
        self.is_committing || cause == Cause::Disconnect
    }

    /// Notes an error. Returns whether the verdict now rests on this error.
    pub fn note_failure(&mut self, cause: Cause, is_write: bool) -> bool {
        let verdict = match cause {
            // Applications repeat a local transaction after a conflict.
            Cause::Conflict => {
                self.uncommitted.note_conflict();
                None
            }
            // A deferred unique constraint fails "get or create" only at its commit.
            Cause::Duplicate if self.is_committing && self.count <= 1 => {
                self.count = 0;
                self.uncommitted = Uncommitted::default();
                None
            }
            Cause::Duplicate if !self.has_written() => None,
            _ if !self.has_written() => is_write.then_some(Verdict::WriteFailed),
            Cause::Disconnect if self.is_committing => Some(Verdict::CommitUnknown),
            Cause::Disconnect => Some(Verdict::Disconnected),
            _ if self.is_committing => Some(Verdict::CommitFailed),
            _ if is_write => Some(Verdict::WriteFailed),
            _ => Some(Verdict::FailedAfterWrite),
        };
        let takes_precedence = verdict > self.failure;
        self.failure = self.failure.max(verdict);
        takes_precedence
    }

    /// Notes that the application has handled its failures, as with a rollback to a savepoint.
    pub fn clear_failure(&mut self) {
        self.failure = None;
    }

    /// Takes the verdict on a failed write, which is lost even if the local transaction commits.
    pub fn take_failed_write(&mut self) -> Option<Verdict> {
        self.failure
            .take_if(|verdict| *verdict == Verdict::WriteFailed)
    }

    /// Notes a COMMIT after a failure has rolled the local transaction back.
    pub fn note_aborted_commit(&mut self) {
        if self.has_written() {
            self.failure = self.failure.and(Some(Verdict::CommitAborted));
        }
    }

    /// The verdict if the local transaction ends at this point without a commit.
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        match (self.failure, self.uncommitted.rollback()) {
            // The earlier writes are lost too.
            (Some(Verdict::WriteFailed), _) if self.has_written() => {
                Some(Verdict::FailedAfterWrite)
            }
            (Some(failure), _) => Some(failure),
            (None, Rollback::Discards) => Some(Verdict::Discarded),
            (None, Rollback::MayBeRetried) => Some(Verdict::DiscardedAfterMiss),
            (None, Rollback::Harmless) => None,
        }
    }
}
