//! The database operations that transactions perform.

use accede_core::{LockKey, LockMode, Mode, RowLock};

/// A statement on one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Add(i64),
    /// An addition that is undone by subtraction, so that other transactions may add concurrently.
    Escrow(i64),
    /// SELECT … FOR SHARE in a branch that keeps the row locks until its transaction is decided.
    Read,
    Insert(i64),
    Delete,
}

/// The work of one branch: its statements, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Work {
    pub(crate) database: usize,
    /// The rows and their changes. A locking read ignores the changes.
    pub(crate) rows: Vec<(usize, Change)>,
    /// If set, this is a 3PC, TCC or XA branch that touches no rows. It only prepares, and is then
    /// committed or rolled back according to the decision.
    pub(crate) promises: Option<Mode>,
    /// If set, this XA work runs in the transaction's held session in the database.
    pub(crate) held: Option<HeldWork>,
    /// Whether this is a SELECT … FOR UPDATE, which only checks the row locks.
    pub(crate) only_reads: bool,
    /// Whether the branch registers before it takes local locks. This is not recommended, but the
    /// local lock timeout must then resolve any deadlock between a row lock and a local lock.
    pub(crate) registers_first: bool,
    /// How long the branch may wait for row locks, in milliseconds.
    pub(crate) wait_limit_ms: u32,
    /// The delay between the response to the registration and the local commit, in milliseconds.
    pub(crate) pause_ms: u64,
}

/// A local transaction in a held session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeldWork {
    pub(crate) writes: bool,
    pub(crate) commits_last: bool,
    /// Whether another agent has passed the work on to the holder.
    pub(crate) is_relayed: bool,
}

impl Work {
    /// Returns the row locks for a branch that registers before it has read any rows.
    pub(crate) fn row_locks(&self) -> Vec<RowLock> {
        let keys = self.keys().into_iter();
        let locks = keys.map(|key| {
            let mut of_row = self.rows.iter().filter(|(row, _)| key_of(*row) == key);
            let mode = if of_row.all(|(_, change)| *change == Change::Read) {
                LockMode::Shared
            } else {
                LockMode::Exclusive
            };
            RowLock { key, mode }
        });
        let mut locks: Vec<RowLock> = locks.collect();
        let inserts_or_deletes = |wanted: usize| {
            let mut rows = self.rows.iter();
            rows.any(|(row, change)| {
                *row == wanted && matches!(change, Change::Insert(_) | Change::Delete)
            })
        };
        locks.extend(reference_lock(
            inserts_or_deletes(PARENT),
            inserts_or_deletes(CHILD),
        ));
        locks.sort_unstable();
        locks
    }

    /// Returns the lock keys of the rows, sorted and deduplicated.
    pub(crate) fn keys(&self) -> Vec<LockKey> {
        let mut keys: Vec<LockKey> = self.rows.iter().map(|(row, _)| key_of(*row)).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

/// The lock key of a row.
pub(crate) fn key_of(row: usize) -> LockKey {
    LockKey::from(format!("row {row}").as_bytes())
}

/// The row in each database whose foreign key refers to [`PARENT`].
pub(crate) const CHILD: usize = 1;
/// The row to which the foreign key of [`CHILD`] refers.
pub(crate) const PARENT: usize = 0;

/// Returns the lock on the parent row's existence. It is exclusive for inserting or deleting the
/// parent, and shared for inserting or deleting the child. Other changes to the parent need no such
/// lock.
pub(crate) fn reference_lock(parent: bool, child: bool) -> Option<RowLock> {
    #[cfg(feature = "planted-bugs")]
    let (parent, child) = {
        use accede_core::planted::{Bug, is};
        (
            parent && !is(Bug::ReferencedNotLocked),
            child && !is(Bug::ReferenceNotLocked),
        )
    };
    let mode = match (parent, child) {
        (true, _) => LockMode::Exclusive,
        (false, true) => LockMode::Shared,
        (false, false) => return None,
    };
    Some(RowLock {
        key: LockKey::from(format!("row {PARENT} exists").as_bytes()),
        mode,
    })
}

/// Why a call within a transaction failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkError {
    /// The database could not be reached.
    DatabaseDown,
    /// A statement violated a constraint.
    WrongRow,
    /// The database's lock timeout expired.
    LocalLockTimeout,
    /// The coordinator refused to register the branch.
    Refused,
    /// The coordinator did not answer in time; the request was withdrawn.
    NoAnswer,
    /// The local commit came after the branch's deadline, or after the branch was rolled back.
    TooLate,
    /// Whether the local commit happened is unknown, so the global transaction must roll back.
    Unknown,
}
