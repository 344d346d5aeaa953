//! Checks whether a missing row or a duplicate key is caused by a transaction that may still be
//! undone.
//!
//! Applications act on such results: "there is no such user", "this was already done". The result
//! must stay true, so the statement waits until the other transaction is decided, as it would in a
//! single database. If that transaction rolls back, the waiting one is refused and retried.

use std::{collections::BTreeSet, sync::OnceLock};

use super::{AtConnection, lock_check::LockCheck};
use crate::store::dialect::Dialect;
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

/// When a statement has missed something.
#[derive(Debug)]
pub(in crate::store) struct Misses<Q> {
    expected: Expected,
    /// The query for what it names, once it was needed.
    query: OnceLock<Option<Q>>,
}

impl<Q: Clone> Misses<Q> {
    pub(in crate::store) fn new(expected: Expected) -> Self {
        Self {
            expected,
            query: OnceLock::new(),
        }
    }

    /// Which rows it may have missed.
    pub(in crate::store) fn which(&self) -> RowSelection {
        self.expected.which
    }

    /// For what a run of the statement finds.
    pub(in crate::store) fn begin(&self) -> NamedRows {
        NamedRows {
            rows: 0,
            // One row is found or missed.
            keys: (self.expected.rows > 1).then(BTreeSet::new),
        }
    }

    /// The query for the rows that a statement names, if it has missed something; `make` makes it.
    pub(in crate::store) fn query(
        &self,
        rows: usize,
        wait: Wait,
        make: impl FnOnce(RowSelection) -> Option<Q>,
    ) -> Option<Q> {
        // Who skips locked rows wants to know nothing of them.
        if rows >= self.expected.rows || wait == Wait::Skip {
            return None;
        }
        self.query.get_or_init(|| make(self.expected.which)).clone()
    }
}

/// What a statement has found of the rows that it names, or has made of them.
#[derive(Debug, Default)]
pub(in crate::store) struct NamedRows {
    pub(in crate::store) rows: usize,
    /// Their row locks, if it names several rows.
    keys: Option<BTreeSet<Vec<u8>>>,
}

impl NamedRows {
    pub(in crate::store) fn add(&mut self, table: &Table, row: Option<&RowImage>) {
        self.rows += 1;
        if let (Some(_), Some(row)) = (&self.keys, row) {
            self.add_keys(named_keys(table, row));
        }
    }

    pub(in crate::store) fn add_keys(&mut self, of_row: LockKeys) {
        let keys = self.keys.get_or_insert_default();
        keys.extend(of_row.exclusive);
    }

    /// The row locks of those that it has missed, of all that it names. Holders of others may go
    /// on: they may add to the same number, or refer to the same row.
    pub(in crate::store) fn missed(&self, named: Vec<LockKeys>) -> LockKeys {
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

/// Why a row could not be written, if other rows decide whether it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum ConstraintFailure {
    /// Another row has the same key.
    Unique,
    /// The row that it refers to is not there, or another one refers to it.
    ForeignKey,
}

impl ConstraintFailure {
    /// What of a statement may be the reason.
    pub(in crate::store) fn reasons(self) -> &'static [RowSelection] {
        match self {
            Self::Unique => &[RowSelection::Made],
            Self::ForeignKey => &[RowSelection::Made, RowSelection::Sought],
        }
    }

    /// The row locks that count, of the rows that such a reason names.
    pub(in crate::store) fn locks(self, reason: RowSelection, named: Vec<LockKeys>) -> LockKeys {
        let mut keys = merged(named);
        if self == Self::Unique || reason == RowSelection::Sought {
            keys.shared.clear();
        }
        keys
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Waits until nobody else holds these row locks, of what a statement names. Says whether it
    /// names any.
    ///
    /// # Errors
    /// The refusals of a wait for a row lock.
    pub(in crate::store) async fn settle(
        &self,
        keys: &LockKeys,
        wait: Wait,
    ) -> Result<bool, Error> {
        let check = LockCheck {
            pool: &self.pool,
            branch: self.branch.as_ref().expect("only called for a branch"),
            wait,
        };
        check.all(RowLocks::from(keys)).await?;
        Ok(keys.len() > 0)
    }
}
