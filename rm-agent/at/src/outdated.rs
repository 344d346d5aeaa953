//! Adapts an undo record to a table whose columns were dropped or changed after the branch ran.

use super::codec::{UndoColumn, UndoRow, UndoTable};

/// What has happened to a column of an undo record since the branch ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnStatus {
    AsBefore,
    /// The column was dropped or renamed.
    Gone,
    OtherType,
}

/// Removes the columns that were dropped or changed type, if the undo does not need them. `has_new`
/// means that the table has columns that the record does not know, one of which may be a renamed
/// column.
///
/// # Errors
/// A column that the undo needs, and what happened to it.
pub fn leave_out(
    table: &mut UndoTable,
    has_new: bool,
    now: impl Fn(&UndoColumn) -> ColumnStatus,
) -> Result<(), String> {
    for position in (0..table.columns.len()).rev() {
        let column = &table.columns[position];
        let now = now(column);
        let what = match now {
            ColumnStatus::AsBefore => continue,
            ColumnStatus::Gone => format!("its column {} was dropped or renamed", column.name),
            ColumnStatus::OtherType => format!("the type of its column {} changed", column.name),
        };
        let is_dropped = now == ColumnStatus::Gone && !has_new;
        let mut rows = table.rows.iter();
        let is_needed = table.key.contains(&position)
            || !column.generated && rows.any(|row| needs(row, position, is_dropped));
        if is_needed {
            return Err(what);
        }
        table.columns.remove(position);
        for key in table.key.iter_mut().filter(|key| **key > position) {
            *key -= 1;
        }
        for row in &mut table.rows {
            let states = row
                .history
                .iter_mut()
                .flat_map(|history| &mut history.states);
            let between = states.filter_map(|state| state.image.as_mut());
            for image in row.before.iter_mut().chain(&mut row.after).chain(between) {
                image.values.remove(position);
            }
        }
    }
    Ok(())
}

/// Whether the undo of a row must write or compare a column. `is_dropped` means that the column is
/// gone for certain, so a row can be reinserted or deleted without it.
fn needs(row: &UndoRow, position: usize, is_dropped: bool) -> bool {
    let (Some(before), Some(after)) = (&row.before, &row.after) else {
        return !is_dropped;
    };
    let states = row.history.iter().flat_map(|history| &history.states);
    let mut between = states.filter_map(|state| state.image.as_ref());
    let value = &before.values[position];
    after.values[position] != *value || between.any(|image| image.values[position] != *value)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::image::RowImage;

    /// A row's before and after values.
    type BeforeAndAfter = (Option<[u8; 3]>, Option<[u8; 3]>);

    fn table(rows: &[BeforeAndAfter]) -> UndoTable {
        let image = |values: [u8; 3]| RowImage {
            values: values.map(|v| Some(Bytes::copy_from_slice(&[v]))).to_vec(),
        };
        let row = |(before, after): &BeforeAndAfter| UndoRow {
            order: 1,
            before: before.map(image),
            after: after.map(image),
            escrow: false,
            history: None,
        };
        let column = |name: &str| UndoColumn {
            name: name.into(),
            type_oid: 23,
            text_type: None,
            generated: false,
            merges: false,
        };
        UndoTable {
            schema: "s".into(),
            name: "t".into(),
            columns: ["note", "id", "count"].map(column).to_vec(),
            key: vec![1],
            definition: None,
            rows: rows.iter().map(row).collect(),
        }
    }

    fn remaining_columns(
        table: &mut UndoTable,
        has_new: bool,
        name: &str,
        now: ColumnStatus,
    ) -> Result<usize, String> {
        let of = |column: &UndoColumn| {
            if *column.name == *name {
                now
            } else {
                ColumnStatus::AsBefore
            }
        };
        leave_out(table, has_new, of).map(|()| table.columns.len())
    }

    #[test]
    fn altered_columns_are_left_out_unless_the_undo_needs_them() {
        let (updated, inserted) = ((Some([1, 2, 3]), Some([1, 2, 4])), (None, Some([1, 2, 3])));
        for now in [ColumnStatus::Gone, ColumnStatus::OtherType] {
            let mut table = table(&[updated]);
            assert_eq!(remaining_columns(&mut table, true, "note", now), Ok(2));
            assert_eq!(table.key, [0]);
            let after = table.rows[0].after.as_ref().expect("an update");
            assert_eq!(after.values.len(), 2);
            let error =
                remaining_columns(&mut table, false, "count", now).expect_err("it was changed");
            assert!(error.contains("column count"), "{error}");
            assert!(
                remaining_columns(&mut table, false, "id", now).is_err(),
                "the key"
            );
        }
        assert_eq!(
            remaining_columns(&mut table(&[inserted]), false, "count", ColumnStatus::Gone),
            Ok(2)
        );
        // The table has a new column, so `count` may only have been renamed, and deleting the row
        // could lose another writer's change to it.
        assert!(
            remaining_columns(&mut table(&[inserted]), true, "count", ColumnStatus::Gone).is_err()
        );
        assert!(
            remaining_columns(
                &mut table(&[inserted]),
                false,
                "count",
                ColumnStatus::OtherType
            )
            .is_err()
        );
    }
}
