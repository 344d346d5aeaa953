use bytes::Bytes;

use super::*;
use crate::{
    codec::UndoTable,
    row_history::State,
    table::{Column, Equality, IncomingKey, ReferentialAction, UniqueIndex},
};

fn table() -> Arc<Table> {
    let column = |name: &str| Column {
        name: name.into(),
        type_oid: 20,
        type_name: "int8".into(),
        as_text: false,
        generated: false,
        merges: false,
        escrow: None,
        identity_always: name == "identity",
        equality: Equality::Bytes,
    };
    Arc::new(Table {
        oid: 1,
        storage: vec![1],
        schema: "s".into(),
        name: "t".into(),
        columns: vec![
            column("id"),
            column("value"),
            column("identity"),
            column("referenced"),
        ],
        key: vec![0],
        unique: Vec::new(),
        incoming: vec![IncomingKey {
            constraint: "fk".into(),
            child: "s.child".into(),
            child_columns: vec!["r".into()],
            columns: vec![3],
            on_update: ReferentialAction::Cascade,
            ..IncomingKey::default()
        }],
        ..Table::default()
    })
}

fn row(values: [u8; 4]) -> Option<RowImage> {
    let values = values
        .iter()
        .map(|&v| Some(Bytes::copy_from_slice(&[v])))
        .collect();
    Some(RowImage { values })
}

#[test]
fn keeps_one_net_change_per_row() {
    let table = table();
    let mut changes = Changes::default();
    let mut record = |before, after| {
        changes
            .record(&table, before, after, false)
            .expect("undoable")
    };
    record(row([1, 1, 0, 0]), row([1, 2, 0, 0]));
    record(None, row([2, 0, 0, 0]));
    record(row([3, 0, 0, 0]), None);
    record(row([1, 2, 0, 0]), row([1, 3, 0, 0]));
    record(row([2, 0, 0, 0]), None);
    record(None, row([4, 0, 0, 0]));
    record(row([4, 0, 0, 0]), row([4, 1, 0, 0]));
    record(row([5, 0, 0, 0]), row([5, 0, 0, 0]));
    assert_eq!(
        changes.locks().exclusive.len(),
        4,
        "the row that was inserted and deleted is locked too"
    );
    let undo = changes.take_record();
    let rows: Vec<_> = undo.tables[0]
        .rows
        .iter()
        .map(|r| (r.order, &r.before, &r.after))
        .collect();
    assert_eq!(
        rows,
        [
            (4, &row([1, 1, 0, 0]), &row([1, 3, 0, 0])),
            (3, &row([3, 0, 0, 0]), &None),
            (6, &None, &row([4, 1, 0, 0])),
        ]
    );
}

#[test]
fn row_changed_back_leaves_no_undo_record() {
    let table = table();
    let mut changes = Changes::default();
    changes
        .record(&table, row([1, 1, 0, 0]), row([1, 2, 0, 0]), false)
        .expect("undoable");
    changes
        .record(&table, row([1, 2, 0, 0]), row([1, 1, 0, 0]), false)
        .expect("undoable");
    assert!(changes.is_empty());
    assert!(changes.take_record().tables.is_empty());
}

#[test]
fn refuses_rows_that_cannot_be_undone() {
    let cases = [
        (row([9, 1, 0, 0]), "primary key column id"),
        (row([1, 1, 9, 0]), "identity"),
        (row([1, 1, 0, 9]), "foreign key fk of s.child"),
    ];
    for (after, part) in cases {
        let error = Changes::default()
            .record(&table(), row([1, 1, 0, 0]), after, false)
            .expect_err("cannot be undone");
        assert!(
            matches!(&error, Error::Row { reason, .. } if reason.contains(part)),
            "{error:?}"
        );
    }
}

#[test]
fn row_count_and_image_size_are_limited() {
    let table = table();
    let mut changes = Changes::default();
    let image = |number: u32, size: usize| {
        let mut values = vec![Some(Bytes::copy_from_slice(&number.to_be_bytes())); 4];
        values[1] = Some(Bytes::from(vec![0; size]));
        Some(RowImage { values })
    };
    let error = (0..).find_map(|n| changes.record(&table, None, image(n, 0), false).err());
    assert!(matches!(
        error,
        Some(Error::TooLarge {
            limit: limits::MAX_ROWS_PER_BRANCH,
            ..
        })
    ));
    let error = Changes::default().record(&table, None, image(1, limits::MAX_UNDO_BYTES), false);
    assert!(matches!(
        error,
        Err(Error::TooLarge {
            limit: limits::MAX_UNDO_BYTES,
            ..
        })
    ));
}

#[test]
fn narrow_undo_record_keeps_only_key_unique_and_changed_columns_of_updated_rows() {
    let mut table = Table::clone(&table());
    table.unique.push(UniqueIndex {
        name: "u".into(),
        columns: vec![2],
        ..UniqueIndex::default()
    });
    let table = Arc::new(table);
    let record = |narrow| {
        let mut changes = Changes::default().narrow(narrow);
        let mut record = |before, after| {
            changes
                .record(&table, before, after, false)
                .expect("undoable")
        };
        record(row([1, 1, 0, 5]), row([1, 2, 0, 5]));
        record(row([1, 2, 0, 5]), row([1, 3, 0, 5]));
        record(None, row([2, 0, 1, 0]));
        changes.take_record()
    };
    let names = |part: &UndoTable| {
        let names = part.columns.iter().map(|column| column.name.to_string());
        names.collect::<Vec<_>>().join(" ")
    };
    let whole = record(false);
    assert_eq!(whole.tables.len(), 1);
    let narrow = record(true);
    let [other, changed] = &narrow.tables[..] else {
        panic!("{narrow:?}")
    };
    assert_eq!(names(other), "id value identity referenced");
    assert_eq!(names(changed), "id value identity");
    let three = |values: [u8; 3]| {
        let values = values.map(|v| Some(Bytes::copy_from_slice(&[v])));
        let values = values.to_vec();
        Some(RowImage { values })
    };
    let change = &changed.rows[0];
    assert_eq!(change.before, three([1, 1, 0]));
    assert_eq!(change.after, three([1, 3, 0]));
}

#[test]
fn undo_record_keeps_unchanged_columns_that_the_table_requires() {
    let mut table = Table::clone(&table());
    table.recorded = vec![3, 2];
    let table = Arc::new(table);
    let mut changes = Changes::default().narrow(true);
    changes
        .record(&table, row([1, 1, 0, 5]), row([1, 2, 0, 5]), false)
        .expect("undoable");
    let record = changes.take_record();
    assert_eq!(record.tables[0].columns.len(), 4);
}

/// A table whose column `value` is unique.
fn table_with_unique_value() -> Arc<Table> {
    let mut table = Table::clone(&table());
    table.unique.push(UniqueIndex {
        name: "u".into(),
        columns: vec![1],
        ..UniqueIndex::default()
    });
    table.incoming.clear();
    Arc::new(table)
}

fn histories(record: &UndoRecord) -> Vec<RowHistory> {
    let rows = record.tables.iter().flat_map(|table| &table.rows);
    rows.filter_map(|row| row.history.clone()).collect()
}

/// A row history with one intermediate state, `image`, between the changes `began` and `left`.
fn history(began: u32, left: u32, image: Option<RowImage>) -> RowHistory {
    let states = vec![State { image, left }];
    RowHistory { began, states }
}

#[test]
fn swapping_unique_values_records_the_intermediate_state() {
    let table = table_with_unique_value();
    let mut changes = Changes::default().keep_histories();
    let mut record = |before, after| {
        let recorded = changes.record(&table, before, after, false);
        recorded
            .and_then(|()| changes.end_statement())
            .expect("undoable");
    };
    record(row([1, 1, 0, 0]), row([1, 9, 0, 0]));
    record(row([1, 9, 0, 0]), row([1, 9, 0, 5]));
    record(row([2, 2, 0, 0]), row([2, 1, 0, 0]));
    record(row([1, 9, 0, 5]), row([1, 2, 0, 5]));
    let undo = changes.take_record();
    assert_eq!(undo.ends, [1, 2, 3, 4]);
    // Only the first row has an intermediate state. The second row changed only once.
    assert_eq!(histories(&undo), [history(1, 4, row([1, 9, 0, 5]))]);
    assert_eq!(UndoRecord::decode(&undo.encode()), Ok(undo));
}

#[test]
fn intermediate_states_are_recorded_only_if_a_unique_value_changes_twice() {
    let table = table_with_unique_value();
    let record = |keep: bool, rows: &[(Option<RowImage>, Option<RowImage>)]| {
        let changes = Changes::default();
        let mut changes = if keep {
            changes.keep_histories()
        } else {
            changes
        };
        for (before, after) in rows {
            let recorded = changes.record(&table, before.clone(), after.clone(), false);
            recorded
                .and_then(|()| changes.end_statement())
                .expect("undoable");
        }
        changes.take_record()
    };
    // No intermediate state is needed here: each row changes its unique value only once, or is
    // inserted and deleted again.
    let rows = [
        (None, row([1, 1, 0, 0])),
        (row([1, 1, 0, 0]), row([1, 1, 0, 7])),
        (row([2, 2, 0, 0]), row([2, 3, 0, 0])),
        (row([2, 3, 0, 0]), row([2, 3, 0, 7])),
        (None, row([3, 8, 0, 0])),
        (row([3, 8, 0, 0]), None),
    ];
    assert_eq!(record(true, &rows), record(false, &rows));
    let exchange = [
        (row([2, 2, 0, 0]), row([2, 3, 0, 0])),
        (row([2, 3, 0, 0]), row([2, 4, 0, 0])),
    ];
    assert_ne!(record(true, &exchange), record(false, &exchange));
}

#[test]
fn savepoint_rollback_discards_later_intermediate_row_states() {
    let table = table_with_unique_value();
    let mut changes = Changes::default().keep_histories();
    let record = |changes: &mut Changes, before, after| {
        let recorded = changes.record(&table, before, after, false);
        recorded
            .and_then(|()| changes.end_statement())
            .expect("undoable");
    };
    record(&mut changes, row([1, 1, 0, 0]), row([1, 9, 0, 0]));
    let mark = changes.mark();
    record(&mut changes, row([1, 9, 0, 0]), row([1, 8, 0, 0]));
    record(&mut changes, row([1, 8, 0, 0]), None);
    record(&mut changes, row([2, 2, 0, 0]), row([2, 1, 0, 0]));
    changes.roll_back_to_mark(mark);
    record(&mut changes, row([1, 9, 0, 0]), row([1, 3, 0, 0]));
    changes.release(1);
    let undo = changes.take_record();
    assert_eq!(undo.ends, [1, 2]);
    assert_eq!(histories(&undo), [history(1, 2, row([1, 9, 0, 0]))]);
    assert_eq!(undo.tables[0].rows.len(), 1);
}

/// A row with a large value in its last column.
fn document(id: u8, status: u8, body: u8, length: usize) -> Option<RowImage> {
    let mut image = row([id, status, 0, 0])?;
    image.values[3] = Some(Bytes::from(vec![body; length]));
    Some(image)
}

fn documents() -> Arc<Table> {
    let mut table = Table::clone(&table());
    table.incoming.clear();
    Arc::new(table)
}

#[test]
fn unchanged_large_values_do_not_count_towards_the_size_limit() {
    const LONG: usize = limits::MAX_UNDO_BYTES / 3;
    let table = documents();
    let mut changes = Changes::default().narrow(true);
    for id in 0..200 {
        let changed = (document(id, 1, 7, LONG), document(id, 2, 7, LONG));
        let recorded = changes.record(&table, changed.0, changed.1, false);
        recorded.expect("a status is short");
    }
    // Deleting a row needs its large value in the undo record. Two such rows fit the size limit,
    // and a third does not.
    for id in 0..2 {
        let gone = changes.record(&table, document(id, 2, 7, LONG), None, false);
        gone.expect("it fits");
    }
    let mark = changes.mark();
    let mut delete = |id| changes.record(&table, document(id, 2, 7, LONG), None, false);
    assert!(matches!(delete(2), Err(Error::TooLarge { .. })));
    changes.roll_back_to_mark(mark);
    changes.release(1);
    let record = changes.take_record();
    let [gone, changed] = &record.tables[..] else {
        panic!("{} parts", record.tables.len())
    };
    assert_eq!(gone.rows[0].before, document(0, 1, 7, LONG));
    assert_eq!(changed.rows.len(), 198);
    assert_eq!(changed.columns.len(), 2);
}

#[test]
fn large_value_is_recorded_only_for_rows_that_change_it() {
    let table = documents();
    let mut changes = Changes::default().narrow(true);
    let mut record = |before, after| {
        let recorded = changes.record(&table, before, after, false);
        recorded.expect("undoable");
    };
    record(document(1, 1, 7, 2_000), document(1, 2, 7, 2_000));
    record(document(2, 1, 7, 2_000), document(2, 1, 8, 2_000));
    // The first change of row 3 leaves its large value out of the record, and the second one
    // changes that value.
    record(document(3, 1, 7, 2_000), document(3, 2, 7, 2_000));
    record(document(3, 2, 7, 2_000), document(3, 2, 9, 2_000));
    let record = changes.take_record();
    let names = |part: &UndoTable| {
        let names = part.columns.iter().map(|column| column.name.to_string());
        names.collect::<Vec<_>>().join(" ")
    };
    let parts: Vec<_> = record
        .tables
        .iter()
        .map(|t| (names(t), t.rows.len()))
        .collect();
    assert_eq!(
        parts,
        [
            ("id value referenced".to_owned(), 2),
            ("id value".to_owned(), 1)
        ]
    );
    let third = record.tables[0].rows[1]
        .before
        .as_ref()
        .expect("it was there");
    let (whole, body) = (document(3, 1, 7, 2_000), 3);
    assert_eq!(third.values[2], whole.expect("a row").values[body]);
}
