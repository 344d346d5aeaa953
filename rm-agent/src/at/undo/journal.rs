//! Takes a branch's changes back to a savepoint.

use super::Changes;
use crate::at::{image::RowImage, lock_key::LockKeys};

/// A moment to which the changes can be taken back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    order: u32,
    bytes: usize,
    journal: usize,
}

/// What was there before a change.
#[derive(Debug)]
pub(super) enum Entry {
    Row {
        table: usize,
        identity: Vec<u8>,
        /// `None`: the branch had not touched the row.
        previous: Option<Previous>,
    },
    NewLocks(LockKeys),
}

/// What changes of a row's net change with each change.
#[derive(Debug)]
pub(super) struct Previous {
    pub(super) order: u32,
    pub(super) after: Option<RowImage>,
    pub(super) escrow: bool,
    pub(super) left_out: Vec<usize>,
}

impl Changes {
    /// Marks this moment. Every mark is given up by [`release`](Self::release).
    pub(crate) fn mark(&mut self) -> Mark {
        self.marks += 1;
        Mark {
            order: self.order,
            bytes: self.bytes,
            journal: self.journal.len(),
        }
    }

    /// Takes back what came after the mark: images and lock keys. The mark stays;
    /// later ones must be released.
    pub(crate) fn roll_back_to_mark(&mut self, mark: Mark) {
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

    /// Gives up so many marks, the last ones; what came after them stays.
    pub(crate) fn release(&mut self, marks: usize) {
        self.marks = self.marks.saturating_sub(marks);
        if self.marks == 0 {
            self.journal.clear();
        }
    }
}
