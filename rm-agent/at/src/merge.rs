//! Computes the row that an undo writes, keeping the changes by other writers that can be merged.

use super::{
    codec::{UndoColumn, UndoRow},
    escrow::without_deltas,
    image::{RowImage, Value},
    mysql::{json, types::Class},
};

/// Whether two values of a column are equal, as far as an undo can restore them.
fn is_same(column: &UndoColumn, one: &Value, other: &Value) -> bool {
    one == other
        || column.type_oid == Class::Json as u32
            && matches!((one, other), (Some(one), Some(other)) if json::is_same(one, other))
}

fn is_same_row(columns: &[UndoColumn], one: Option<&RowImage>, other: Option<&RowImage>) -> bool {
    one == other
        || one.zip(other).is_some_and(|(one, other)| {
            let mut values = columns.iter().zip(one.values.iter().zip(&other.values));
            values.all(|(column, (one, other))| is_same(column, one, other))
        })
}

/// The state to which an undo must bring a row.
#[derive(Debug, PartialEq, Eq)]
pub struct UndoTarget {
    /// The row as it was before the branch, plus other writers' changes to mergeable or escrow
    /// columns. `None` if the row must be deleted.
    pub target: Option<RowImage>,
    /// Whether the undo loses nothing that other writers have written to the row since the branch.
    pub clean: bool,
}

impl UndoTarget {
    /// Returns the state to which an undo must bring a row that is now `current`, or `None` if
    /// there is nothing to do. `has_more` means that the row holds values outside the images, which
    /// a delete would lose. `forced` also overwrites the changes of other writers.
    pub fn of(
        columns: &[UndoColumn],
        row: &UndoRow,
        current: Option<&RowImage>,
        has_more: bool,
        forced: bool,
    ) -> Option<Self> {
        // An escrow change must be undone even if the row happens to equal its before image.
        if current == row.before.as_ref() && !row.escrow {
            return None;
        }
        let mut clean = !row.escrow && is_same_row(columns, current, row.after.as_ref());
        if let (false, Some(before), Some(after), Some(now)) =
            (clean, &row.before, &row.after, current)
        {
            let without_deltas = || without_deltas(columns, before, after, now);
            let merged = || merge(columns, before, after, now);
            let left = row.escrow.then(without_deltas).flatten();
            if let Some(target) = left.or_else(|| (!forced).then(merged).flatten()) {
                return Some(Self {
                    target: Some(target),
                    clean: true,
                });
            }
        }
        clean &= row.before.is_some() || !has_more;
        Some(Self {
            target: row.before.clone(),
            clean,
        })
    }
}

/// Undoes a row that other writers have changed since the branch: their columns keep the values in
/// `now`, and the rest return to `before`. Returns `None` if they changed a column that the table's
/// owner did not declare as mergeable.
pub fn merge(
    columns: &[UndoColumn],
    before: &RowImage,
    after: &RowImage,
    now: &RowImage,
) -> Option<RowImage> {
    let mut values = Vec::with_capacity(columns.len());
    for (position, column) in columns.iter().enumerate() {
        let [before, after, now] = [before, after, now].map(|image| &image.values[position]);
        let value = if column.generated {
            now
        } else if is_same(column, now, after) {
            before
        } else if column.merges {
            now
        } else {
            return None;
        };
        values.push(value.clone());
    }
    Some(RowImage { values })
}

/// Whether the row that an undo wrote (`got`) is the one that it wanted. Columns that other writers
/// may change (`merges`) may differ, because a trigger may have set them again.
pub fn is_undone(columns: &[UndoColumn], wanted: &RowImage, got: &RowImage) -> bool {
    let any_merges = columns.iter().any(|column| column.merges);
    columns.iter().enumerate().all(|(position, column)| {
        is_same(column, &wanted.values[position], &got.values[position])
            || column.merges
            || column.generated && any_merges
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn columns() -> Vec<UndoColumn> {
        let column = |name: &str, generated, merges| UndoColumn {
            name: name.into(),
            type_oid: 23,
            text_type: None,
            generated,
            merges,
        };
        vec![
            column("id", false, false),
            column("count", false, false),
            column("note", false, true),
            column("twice", true, false),
        ]
    }

    fn row(values: [u8; 4]) -> RowImage {
        let value = |byte: u8| Some(Bytes::copy_from_slice(&[byte]));
        RowImage {
            values: values.map(value).to_vec(),
        }
    }

    #[test]
    fn undo_has_no_conflict_unless_another_writer_changed_an_unmergeable_column() {
        let undo = |[before, after, now]: [Option<[u8; 4]>; 3], has_more, forced| {
            let changed = UndoRow {
                order: 1,
                before: before.map(row),
                after: after.map(row),
                escrow: false,
                history: None,
            };
            let found = UndoTarget::of(
                &columns(),
                &changed,
                now.map(row).as_ref(),
                has_more,
                forced,
            );
            found.map(|found| (found.target, found.clean))
        };
        let (old, new) = (Some([1, 5, 7, 10]), Some([1, 6, 7, 12]));
        assert_eq!(undo([old, new, old], false, false), None);
        assert_eq!(
            undo([old, new, new], true, false),
            Some((old.map(row), true))
        );
        let noted = Some([1, 6, 9, 12]);
        let merged = Some(row([1, 5, 9, 12]));
        assert_eq!(undo([old, new, noted], false, false), Some((merged, true)));
        assert_eq!(
            undo([old, new, noted], false, true),
            Some((old.map(row), false))
        );
        let taken = Some([1, 4, 7, 8]);
        assert_eq!(
            undo([old, new, taken], false, false),
            Some((old.map(row), false))
        );
        assert_eq!(undo([None, new, new], false, false), Some((None, true)));
        assert_eq!(undo([None, new, new], true, false), Some((None, false)));
    }

    #[test]
    fn merge_keeps_concurrent_changes_to_mergeable_columns() {
        let merged = |before, after, now| merge(&columns(), &row(before), &row(after), &row(now));
        let (before, after) = ([1, 5, 7, 10], [1, 6, 7, 12]);
        assert_eq!(
            merged(before, after, [1, 6, 9, 12]),
            Some(row([1, 5, 9, 12]))
        );
        assert_eq!(
            merged(before, after, [1, 8, 7, 16]),
            None,
            "both changed it"
        );
        assert_eq!(merged(before, after, [1, 5, 9, 10]), None, "not listed");
        // Now the branch itself has also changed `note`, the column that other writers may change.
        let after = [1, 6, 8, 12];
        assert_eq!(
            merged(before, after, [1, 6, 9, 12]),
            Some(row([1, 5, 9, 12])),
            "the other writer's value is newer"
        );
        assert_eq!(
            merged(before, after, [1, 6, 7, 12]),
            Some(row([1, 5, 7, 12])),
            "set back"
        );
        assert!(is_undone(
            &columns(),
            &row([1, 5, 9, 12]),
            &row([1, 5, 3, 10])
        ));
        assert!(!is_undone(
            &columns(),
            &row([1, 5, 9, 12]),
            &row([1, 6, 9, 12])
        ));
    }

    proptest! {
        /// For any values, a merge never loses another writer's change.
        #[test]
        fn merge_never_overwrites_concurrent_changes(
            before in proptest::array::uniform4(0..3_u8),
            after in proptest::array::uniform4(0..3_u8),
            now in proptest::array::uniform4(0..3_u8),
        ) {
            let Some(merged) = merge(&columns(), &row(before), &row(after), &row(now)) else {
                return Ok(());
            };
            for position in 0..3 {
                let by_others = now[position] != after[position];
                let expected = if by_others { now[position] } else { before[position] };
                prop_assert_eq!(&merged.values[position], &row([expected; 4]).values[0]);
            }
        }
    }
}
