//! Checks whether a missing row or a duplicate key is caused by a transaction that may still be
//! undone.
//!
//! Applications act on such results: "there is no such user", "this was already done". The result
//! must stay true, so the statement waits until the other transaction is decided, as it would in a
//! single database. If that transaction rolls back, the waiting one is refused and retried.

use std::{collections::BTreeSet, sync::OnceLock};

use super::{AtConnection, lock_check::LockCheck};
use crate::engine::dialect::Dialect;
use crate::{
    at::{
        image::RowImage,
        lock_key::{LockKeys, named_keys},
        named::{Expected, RowSelection},
        statement::Wait,
        table::Table,
    },
    error::Error,
    registrar::RowLocks,
};

/// Detects that a statement found fewer rows than it names by their key values.
#[derive(Debug)]
pub(crate) struct Misses<Q> {
    expected: Expected,
    /// The query that computes the row locks of the rows that the statement names by key, built on
    /// first use.
    query: OnceLock<Option<Q>>,
}

impl<Q: Clone> Misses<Q> {
    pub(crate) fn new(expected: Expected) -> Self {
        Self {
            expected,
            query: OnceLock::new(),
        }
    }

    /// Which rows to check if the statement finds too few, such as those that it searches for or
    /// would write.
    pub(crate) fn which(&self) -> RowSelection {
        self.expected.which
    }

    /// Creates the collector for the rows that one run of the statement finds.
    pub(crate) fn begin(&self) -> NamedRows {
        NamedRows {
            rows: 0,
            // A single row is either found or missed, so its key is not needed.
            keys: (self.expected.rows > 1).then(BTreeSet::new),
        }
    }

    /// If a statement found fewer rows than it names by key, returns the query that computes their
    /// row locks. `make` builds the query on first use.
    pub(crate) fn query(
        &self,
        rows: usize,
        wait: Wait,
        make: impl FnOnce(RowSelection) -> Option<Q>,
    ) -> Option<Q> {
        // A statement with SKIP LOCKED deliberately ignores locked rows.
        if rows >= self.expected.rows || wait == Wait::Skip {
            return None;
        }
        self.query.get_or_init(|| make(self.expected.which)).clone()
    }
}

/// The rows that a statement found or created, out of those that it names by key.
#[derive(Debug, Default)]
pub(crate) struct NamedRows {
    pub(crate) rows: usize,
    /// The row locks of the rows that were found, if the statement names more than one row.
    keys: Option<BTreeSet<Vec<u8>>>,
}

impl NamedRows {
    pub(crate) fn add(&mut self, table: &Table, row: Option<&RowImage>) {
        self.rows += 1;
        if let (Some(_), Some(row)) = (&self.keys, row) {
            self.add_keys(named_keys(table, row));
        }
    }

    pub(crate) fn add_keys(&mut self, of_row: LockKeys) {
        let keys = self.keys.get_or_insert_default();
        keys.extend(of_row.exclusive);
    }

    /// Returns the row locks of the rows that the statement names by key but did not find. The rows
    /// that it found need no wait: their other lock holders may add to the same escrow column, or
    /// reference the same row.
    pub(crate) fn missed(&self, named: Vec<LockKeys>) -> LockKeys {
        let is_found = |row: &LockKeys| {
            let keys = self.keys.as_ref();
            keys.is_some_and(|found| !found.is_disjoint(&row.exclusive))
        };
        merged(named.into_iter().filter(|row| !is_found(row)))
    }
}

fn merged(rows: impl IntoIterator<Item = LockKeys>) -> LockKeys {
    let mut all = LockKeys::default();
    for row in rows {
        all.merge(row);
    }
    all
}

/// A constraint violation that depends on other rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConstraintFailure {
    /// Another row has the same key.
    Unique,
    /// The referenced row is missing, or another row references this one.
    ForeignKey,
}

impl ConstraintFailure {
    /// Which of a statement's rows may have caused the violation.
    pub(crate) fn reasons(self) -> &'static [RowSelection] {
        match self {
            Self::Unique => &[RowSelection::Written],
            Self::ForeignKey => &[RowSelection::Written, RowSelection::Searched],
        }
    }

    /// Selects the row locks to wait for after this violation. `named` holds the locks of the
    /// statement's rows that `reason` selects.
    pub(crate) fn locks(self, reason: RowSelection, named: Vec<LockKeys>) -> LockKeys {
        let mut keys = merged(named);
        if self == Self::Unique || reason == RowSelection::Searched {
            keys.shared.clear();
        }
        keys
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Waits until no other transaction holds the row locks of the rows that a statement names by
    /// key. Returns whether there were any to check.
    ///
    /// # Errors
    /// The coordinator's refusal of the lock wait.
    pub(crate) async fn settle(&self, keys: &LockKeys, wait: Wait) -> Result<bool, Error> {
        let check = LockCheck {
            pool: &self.pool,
            branch: self.branch.as_ref().expect("only called for a branch"),
            wait,
        };
        check.all(RowLocks::from(keys)).await?;
        Ok(!keys.is_empty())
    }
}
