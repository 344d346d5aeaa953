//! Decides which rows an undo may wait for, so that it does not deadlock with the application.
//!
//! An undo record does not show in which order the application locks rows, because a branch can
//! lock a row long before it writes it. So an undo holds no row while it waits for one:
//!
//! 1. The first attempt locks all rows without waiting.
//! 2. If one is busy, the undo rolls back. The next attempt waits for that row first, and locks the
//!    others without waiting.
//!
//! The error does not say which row was busy. So if a statement had several, the undo waits for the
//! first, and locks the others in smaller groups.
//!
//! Separate queues for two rows could keep all that from ever succeeding. The later attempts
//! therefore wait briefly for every row that was busy, at first in the order in which the branch wrote
//! them. A row whose wait times out moves to the front, so they soon follow the application's order.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::{finish::PhaseTwoError, undo_wait::UndoWait};
use crate::{
    at::codec::{UndoRecord, UndoRow, UndoTable},
    clock,
    limits::{
        PHASE_TWO_LOCK_TIMEOUT, UNDO_BRIEF_ATTEMPTS, UNDO_BRIEF_WAIT, UNDO_LOCK_ATTEMPTS,
        UNDO_SUSPECT_GROUPS,
    },
};

/// What a locking read does about a row that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLocked {
    Wait,
    /// Only for PostgreSQL. On MariaDB it can fail the commit, and on Galera it has crashed nodes.
    Skip,
    Fail,
}

impl OnLocked {
    /// The words that follow a locking clause such as `FOR UPDATE`.
    pub(crate) const fn sql(self) -> &'static str {
        match self {
            Self::Wait => "",
            Self::Skip => " SKIP LOCKED",
            Self::Fail => " NOWAIT",
        }
    }
}

/// The attempts of one undo. Rows are identified by their [`order`](UndoRow::order).
#[derive(Debug)]
pub(crate) struct RowWaits {
    attempt: u32,
    attempt_began: Instant,
    /// The rows that this attempt waits for, before it locks the others.
    awaited: Vec<u32>,
    /// The awaited row whose wait has failed in this attempt.
    missed: Option<u32>,
    /// The other rows of the statement that failed in the attempt before.
    suspects: Vec<u32>,
    /// The rows of the statement that has failed in this attempt.
    busy: BTreeSet<u32>,
    /// A row has stayed busy for the whole of the usual lock timeout.
    has_waited_in_vain: bool,
    pub(crate) current: UndoWait,
}

impl RowWaits {
    pub(crate) fn new() -> Self {
        Self {
            attempt: 1,
            attempt_began: clock::now(),
            awaited: Vec::new(),
            missed: None,
            suspects: Vec::new(),
            busy: BTreeSet::new(),
            has_waited_in_vain: false,
            current: UndoWait::default(),
        }
    }

    /// Whether this attempt begins by waiting for a row, with the usual lock timeout.
    pub(crate) fn awaits_row(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// The rows that this attempt locks before all others, as parts of the record's tables.
    pub(crate) fn first_rows(&self, record: &UndoRecord) -> Vec<(UndoTable, OnLocked)> {
        let size = self.suspects.len().div_ceil(UNDO_SUSPECT_GROUPS).max(1);
        let awaited = self
            .awaited
            .iter()
            .map(|row| (std::slice::from_ref(row), OnLocked::Wait));
        let suspects = self
            .suspects
            .chunks(size)
            .map(|rows| (rows, self.on_locked()));
        let part = |(rows, on_locked)| Some((part_of(record, rows)?, on_locked));
        awaited.chain(suspects).filter_map(part).collect()
    }

    /// What to do about a busy row that is not awaited. Only the last attempt waits for it.
    pub(crate) fn on_locked(&self) -> OnLocked {
        match self.attempt {
            UNDO_LOCK_ATTEMPTS => OnLocked::Wait,
            _ => OnLocked::Fail,
        }
    }

    /// The lock timeout once the undo holds a row. It also limits the waits for locks that the
    /// database takes by itself, such as on the parent row of a foreign key.
    pub(crate) fn timeout_while_holding(&self) -> Duration {
        let growth = 2_u32.pow(self.attempt.saturating_sub(UNDO_BRIEF_ATTEMPTS) / 2);
        PHASE_TWO_LOCK_TIMEOUT.min(UNDO_BRIEF_WAIT * growth)
    }

    /// Runs the statement that locks these rows, and remembers how it has failed.
    pub(crate) async fn lock<T>(
        &mut self,
        table: &str,
        rows: &[UndoRow],
        on_locked: OnLocked,
        statement: impl Future<Output = Result<T, PhaseTwoError>>,
    ) -> Result<T, PhaseTwoError> {
        let began = clock::now();
        let locked = statement.await;
        if locked.is_err() {
            self.current.note_busy(table);
        } else if on_locked == OnLocked::Wait || self.attempt == 1 {
            self.current.end();
        }
        locked.inspect_err(|_| match on_locked {
            OnLocked::Fail => self.busy = rows.iter().map(|row| row.order).collect(),
            _ => {
                self.has_waited_in_vain = clock::now() >= began + PHASE_TWO_LOCK_TIMEOUT;
                self.missed = rows.first().map(|row| row.order);
            }
        })
    }

    /// Prepares the next attempt, if this one has failed because of a lock and another is allowed.
    pub(crate) async fn try_again(&mut self, error: &PhaseTwoError) -> bool {
        if !error.is_locked() || self.has_waited_in_vain || self.attempt == UNDO_LOCK_ATTEMPTS {
            return false;
        }
        self.current.note_locked();
        self.attempt += 1;
        let was_long = clock::now() >= self.attempt_began + PHASE_TWO_LOCK_TIMEOUT / 2;
        let position_of = |missed| self.awaited.iter().position(|row| *row == missed);
        match (
            self.busy.pop_first(),
            self.missed.take().and_then(position_of),
        ) {
            (Some(row), _) if self.attempt <= UNDO_BRIEF_ATTEMPTS => self.awaited = [row].into(),
            (Some(row), _) => {
                let later = self.awaited.iter().position(|awaited| *awaited > row);
                self.awaited
                    .insert(later.unwrap_or(self.awaited.len()), row);
            }
            // Its holder may be waiting for one of the rows before it.
            (None, Some(missed @ 1..)) => self.awaited[..=missed].rotate_right(1),
            // The lock is one that the database takes by itself, and each attempt to get it is costly.
            (None, _) if was_long => self.attempt = UNDO_LOCK_ATTEMPTS,
            (None, _) => sleep(UNDO_BRIEF_WAIT).await,
        }
        self.suspects = std::mem::take(&mut self.busy).into_iter().collect();
        self.attempt_began = clock::now();
        true
    }
}

/// The record's table with only these rows, which must be sorted.
fn part_of(record: &UndoRecord, orders: &[u32]) -> Option<UndoTable> {
    record.tables.iter().find_map(|table| {
        let rows = table
            .rows
            .iter()
            .filter(|row| orders.binary_search(&row.order).is_ok());
        let rows = Vec::from_iter(rows.cloned());
        (!rows.is_empty()).then(|| UndoTable {
            rows,
            ..table.clone()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn fail_on(waits: &mut RowWaits, order: u32) -> bool {
        waits.busy = [order].into();
        waits.try_again(&PhaseTwoError::locked()).await
    }

    #[tokio::test]
    async fn undo_waits_for_several_rows_only_in_its_later_attempts_and_learns_their_order() {
        let mut waits = RowWaits::new();
        for attempt in 2..=UNDO_BRIEF_ATTEMPTS {
            assert!(fail_on(&mut waits, attempt % 2).await);
            assert_eq!(waits.awaited, [attempt % 2]);
            assert_eq!(waits.timeout_while_holding(), UNDO_BRIEF_WAIT);
        }
        assert!(fail_on(&mut waits, 1).await);
        assert_eq!(waits.awaited, [0, 1]);
        assert_eq!(waits.timeout_while_holding(), UNDO_BRIEF_WAIT);
        for _ in UNDO_BRIEF_ATTEMPTS + 2..=UNDO_LOCK_ATTEMPTS {
            let second = waits.awaited[1];
            waits.missed = Some(second);
            assert!(waits.try_again(&PhaseTwoError::locked()).await);
            assert_eq!(waits.awaited, [second, 1 - second]);
        }
        assert_eq!(waits.timeout_while_holding(), PHASE_TWO_LOCK_TIMEOUT);
        assert_eq!(waits.on_locked(), OnLocked::Wait);
        assert!(!fail_on(&mut waits, 0).await);
    }

    #[tokio::test]
    async fn large_undo_gets_the_usual_timeout_for_a_lock_that_the_database_takes() {
        let mut waits = RowWaits::new();
        waits.attempt_began -= PHASE_TWO_LOCK_TIMEOUT;
        assert!(waits.try_again(&PhaseTwoError::locked()).await);
        assert_eq!(waits.timeout_while_holding(), PHASE_TWO_LOCK_TIMEOUT);
    }
}
