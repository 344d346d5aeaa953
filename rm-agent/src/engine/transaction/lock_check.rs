//! Checks with the coordinator for global locks on the rows that a local transaction has locked or
//! changed.

use std::{collections::BTreeSet, time::Duration};

use super::{answer::AnswerNotes, branch::Branch};
use crate::engine::{
    dialect::{Dialect, Step},
    pool::AtPool,
};
use crate::{
    at::statement::Wait,
    error::Error,
    limits,
    registrar::{LockKey, RefusalCode, Refused, RowCheck, RowLocks},
};

/// A row lock check for a local transaction, which may be a branch or outside a global transaction.
pub(crate) struct LockCheck<'a, DB: Dialect> {
    pub(crate) pool: &'a AtPool<DB>,
    pub(crate) branch: &'a Branch<DB>,
    pub(crate) wait: Wait,
}

impl<DB: Dialect> LockCheck<'_, DB> {
    /// Checks the row locks of each row that a locking read returned. With SKIP LOCKED, removes the
    /// rows that another transaction holds.
    pub(crate) async fn filter(
        &self,
        notes: Option<&AnswerNotes>,
        mut steps: Vec<Step<DB>>,
        rows: &[Vec<LockKey>],
    ) -> Result<Vec<Step<DB>>, Error> {
        let held = self.rows(rows).await?;
        if !held.is_empty() {
            let mut number = 0;
            steps.retain(|step| {
                let is_row = step.is_right();
                number += usize::from(is_row);
                !(is_row && held.contains(&(number - 1)))
            });
        }
        if let Some(notes) = notes {
            notes.answer.lock().skipped_rows = held;
        }
        Ok(steps)
    }

    /// Checks all rows in one request. With SKIP LOCKED, bisects to find the positions of the rows
    /// that another transaction holds.
    async fn rows(&self, rows: &[Vec<LockKey>]) -> Result<BTreeSet<usize>, Error> {
        let mut held = BTreeSet::new();
        let mut parts: Vec<_> = std::iter::once(0..rows.len()).collect();
        while let Some(part) = parts.pop() {
            match self.all(locks_of(&rows[part.clone()])).await {
                Ok(()) => {}
                Err(Error::Refused(refused)) if self.wait == Wait::Skip && is_held(&refused) => {
                    if part.len() == 1 {
                        held.insert(part.start);
                    } else {
                        let middle = part.start + part.len() / 2;
                        parts.push(part.start..middle);
                        parts.push(middle..part.end);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(held)
    }

    /// Checks all rows that a local transaction has changed or relies on. An ordinary one asks the
    /// coordinator only if an undo record may have one of them.
    pub(crate) async fn all(&self, locks: RowLocks) -> Result<(), Error> {
        let Self { pool, branch, .. } = self;
        if locks.is_empty()
            || branch.is_ordinary()
                && (pool.is_free_in_crowd(&locks).await
                    || !DB::may_be_undecided(pool, branch, &locks).await?)
        {
            return Ok(());
        }
        for keys in locks.exclusive.chunks(limits::MAX_ROW_LOCKS) {
            let check = pool.registrar().check_locks(self.request(keys));
            pool.ask_coordinator(branch.kind, check).await?;
        }
        for keys in locks.shared.chunks(limits::MAX_ROW_LOCKS) {
            let check = pool.registrar().check_shared_locks(self.request(keys));
            pool.ask_coordinator(branch.kind, check).await?;
        }
        Ok(())
    }

    fn request(&self, keys: &[LockKey]) -> RowCheck {
        let wait_limit = match self.wait {
            Wait::Block => self.branch.wait_limit(),
            Wait::Fail | Wait::Skip => Duration::ZERO,
        };
        RowCheck {
            xid: self.branch.xid,
            resource: self.pool.resource().into(),
            row_locks: keys.to_vec(),
            wait_limit,
        }
    }
}

/// The row locks of the rows that a locking read has returned.
pub(crate) fn locks_of(rows: &[Vec<LockKey>]) -> RowLocks {
    let keys: BTreeSet<LockKey> = rows.iter().flatten().cloned().collect();
    RowLocks {
        exclusive: keys.into_iter().collect(),
        ..RowLocks::default()
    }
}

/// Whether the coordinator refused a lock check only because another transaction holds the row
/// lock.
fn is_held(refused: &Refused) -> bool {
    matches!(
        refused.code,
        RefusalCode::LockWaitTimedOut
            | RefusalCode::HolderRollingBack
            | RefusalCode::HolderBlocked
            | RefusalCode::Deadlock
    )
}
