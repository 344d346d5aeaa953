//! Drops large unchanged values from a row before it goes into an undo record.
//!
//! Changing a document's status takes about 50 bytes in the record, however long the document is,
//! and should take no more in memory. If a later change in the branch needs a dropped value, that
//! change's own image supplies it, because nothing has modified it in between.

use super::{
    codec::UndoRow,
    image::{RowImage, is_left_out},
    table::Table,
};

/// Minimum size of a value that is worth dropping, in bytes.
const LARGE: usize = 1024;

/// A row's net change in a branch so far, without the large values that did not change.
#[derive(Debug)]
pub(crate) struct SlimRow {
    pub(crate) row: UndoRow,
    /// Columns whose unchanged value was dropped, and which are therefore NULL in all images.
    pub(crate) left_out: Vec<usize>,
}

impl SlimRow {
    pub(crate) fn new(row: UndoRow) -> Self {
        Self {
            row,
            left_out: Vec::new(),
        }
    }

    /// Lets the row's images and those of its next change supply each other's missing values.
    pub(crate) fn fill(&mut self, before: &mut Option<RowImage>, after: &mut Option<RowImage>) {
        let left_out = std::mem::take(&mut self.left_out);
        let Some(now) = before else { return };
        self.set(&left_out, |image, column| {
            image.values[column].clone_from(&now.values[column]);
        });
        if let Some(known) = &self.row.after {
            now.complete_from(known);
            after.iter_mut().for_each(|it| it.complete_from(known));
        }
    }

    /// Drops the large values that the undo record will not need unless the row changes again.
    pub(crate) fn leave_out(&mut self, table: &Table) {
        let row = &self.row;
        let (Some(before), Some(after)) = (&row.before, &row.after) else {
            return;
        };
        let states = || row.history.iter().flat_map(|history| &history.states);
        let large = (0..table.columns.len()).filter(|&column| {
            let value = &before.values[column];
            let is_large = value.as_ref().is_some_and(|value| value.len() >= LARGE);
            (is_left_out(value) || is_large && !table.always_records(column))
                && after.values[column] == *value
                && states()
                    .filter_map(|state| state.image.as_ref())
                    .all(|image| image.values[column] == *value)
        });
        self.leave(large.collect());
    }

    /// Sets these columns to NULL in all of the row's images, and remembers them as dropped.
    pub(crate) fn leave(&mut self, columns: Vec<usize>) {
        self.set(&columns, |image, column| image.values[column] = None);
        self.left_out = columns;
    }

    fn set(&mut self, columns: &[usize], set: impl Fn(&mut RowImage, usize)) {
        let row = &mut self.row;
        let states = row
            .history
            .iter_mut()
            .flat_map(|history| &mut history.states);
        let between = states.filter_map(|state| state.image.as_mut());
        for image in row.before.iter_mut().chain(&mut row.after).chain(between) {
            for &column in columns {
                set(image, column);
            }
        }
    }

    /// The approximate size in the undo record, in bytes, which also bounds the size in memory.
    /// Unchanged values count once.
    pub(crate) fn size(&self) -> usize {
        let row = &self.row;
        let states = row.history.iter().flat_map(|history| &history.states);
        let between = states.filter_map(|state| state.image.as_ref());
        let mut images = row.before.iter().chain(&row.after).chain(between);
        let Some(first) = images.next() else { return 0 };
        let others = images.map(|image| {
            let values = image.values.iter().zip(&first.values);
            let changed = values.filter(|(value, first)| value != first);
            let sizes = changed.map(|(value, _)| 8 + value.as_ref().map_or(0, |v| v.len()));
            sizes.sum::<usize>()
        });
        first.size() + others.sum::<usize>()
    }
}
