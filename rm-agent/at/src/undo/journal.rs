//! Rolls a branch's recorded changes back to a savepoint.

use super::Changes;
use crate::{image::RowImage, lock_key::LockKeys};

/// A savepoint in a branch's recorded changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    order: u32,
    bytes: usize,
    journal: usize,
}

/// The information that is needed to revert one recorded change.
#[derive(Debug)]
pub(super) enum Entry {
    Row {
        table: usize,
        identity: Vec<u8>,
        /// The row's recorded state before this change, or `None` if the branch had not touched the
        /// row.
        previous: Option<Previous>,
    },
    NewLocks(LockKeys),
}

/// The fields of a row's recorded change that a later change overwrites, saved for a rollback to a
/// savepoint.
#[derive(Debug)]
pub(super) struct Previous {
    pub(super) order: u32,
    pub(super) after: Option<RowImage>,
    pub(super) escrow: bool,
    pub(super) left_out: Vec<usize>,
}

impl Changes {
    /// Sets a mark, a savepoint in the recorded changes. Every mark must be freed with
    /// [`release`](Self::release).
    pub fn mark(&mut self) -> Mark {
        self.marks += 1;
        Mark {
            order: self.order,
            bytes: self.bytes,
            journal: self.journal.len(),
        }
    }

    /// Discards the images and lock keys that were recorded after the savepoint `mark`. It stays
    /// valid, and later marks must be released.
    pub fn roll_back_to_mark(&mut self, mark: Mark) {
        self.moved.clear();
        self.moved_bytes = 0;
        while self.journal.len() > mark.journal {
            match self.journal.pop() {
                Some(Entry::Row {
                    table,
                    identity,
                    previous,
                }) => {
                    let rows = &mut self.tables[table].rows;
                    if let (Some(previous), Some(slim)) = (&previous, rows.get_mut(&identity)) {
                        let row = &mut slim.row;
                        row.order = previous.order;
                        row.after.clone_from(&previous.after);
                        row.escrow = previous.escrow;
                        if let Some(history) = &mut row.history {
                            history.truncate_after(mark.order);
                        }
                        slim.leave(previous.left_out.clone());
                    } else {
                        rows.remove(&identity);
                    }
                }
                Some(Entry::NewLocks(keys)) => self.locks.remove(&keys),
                None => break,
            }
        }
        self.order = mark.order;
        self.bytes = mark.bytes;
        while self.ends.last().is_some_and(|&end| end > mark.order) {
            self.ends.pop();
        }
    }

    /// Releases the last `marks` savepoints, keeping the changes that were recorded after them.
    pub fn release(&mut self, marks: usize) {
        self.marks = self.marks.saturating_sub(marks);
        if self.marks == 0 {
            self.journal.clear();
        }
    }
}
