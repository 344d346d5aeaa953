use bytes::Bytes;

use super::*;
use crate::table::{Column, IncomingKey, referenced_index};

fn column(equality: Equality, type_oid: u32) -> Column {
    Column {
        name: "c".into(),
        type_oid,
        type_name: "t".into(),
        as_text: false,
        generated: false,
        merges: false,
        escrow: None,
        identity_always: false,
        equality,
    }
}

fn table(columns: Vec<Column>, key: Vec<usize>, unique: Vec<Vec<usize>>) -> Table {
    let index = |columns: Vec<usize>| UniqueIndex {
        name: format!("u{columns:?}").into(),
        columns,
        ..UniqueIndex::default()
    };
    Table {
        oid: 1,
        storage: vec![1],
        schema: "s".into(),
        name: "t".into(),
        columns,
        key,
        unique: unique.into_iter().map(index).collect(),
        ..Table::default()
    }
}

fn row(values: &[Option<&[u8]>]) -> RowImage {
    let values = values
        .iter()
        .map(|v| v.map(Bytes::copy_from_slice))
        .collect();
    RowImage { values }
}

fn keys(table: &Table, before: Option<&RowImage>, after: Option<&RowImage>) -> usize {
    let mut keys = LockKeys::default();
    keys.add(table, before, after);
    keys.exclusive.len()
}

#[test]
fn different_rows_have_different_keys() {
    let table = table(
        vec![column(Equality::Bytes, 25), column(Equality::Bytes, 25)],
        vec![0, 1],
        vec![],
    );
    let pairs: [[&[u8]; 2]; 4] = [[b"a", b"bc"], [b"ab", b"c"], [b"", b"abc"], [b"abc", b""]];
    let keys: BTreeSet<_> = pairs
        .iter()
        .map(|[a, b]| primary_key(&table, &row(&[Some(a), Some(b)])))
        .collect();
    assert_eq!(keys.len(), 4);
}

#[test]
fn only_changed_unique_values_are_locked() {
    let columns = vec![column(Equality::Bytes, 20); 3];
    let mut table = table(columns, vec![0], vec![vec![1], vec![]]);
    table.unique[1].depends_on = vec![2];
    let old = row(&[Some(b"1"), Some(b"x"), Some(b"p")]);
    let other = row(&[Some(b"1"), Some(b"x"), Some(b"q")]);
    let renamed = row(&[Some(b"1"), Some(b"y"), Some(b"p")]);
    let unnamed = row(&[Some(b"1"), None, Some(b"p")]);
    // Changing the last column locks two keys: the primary key, and the single key of the second
    // index, which has no key columns but depends on that column.
    assert_eq!(keys(&table, Some(&old), Some(&other)), 2);
    assert_eq!(keys(&table, Some(&old), Some(&renamed)), 3);
    assert_eq!(keys(&table, Some(&old), Some(&unnamed)), 2);
    assert_eq!(keys(&table, None, Some(&unnamed)), 2);
    assert_eq!(keys(&table, Some(&old), None), 3);
}

#[test]
fn row_entering_or_leaving_a_partial_index_locks_its_value() {
    let columns = vec![column(Equality::Bytes, 20); 3];
    let mut table = table(columns, vec![0], vec![vec![1]]);
    table.unique[0].depends_on = vec![2];
    let there = row(&[Some(b"1"), Some(b"x"), None]);
    let deleted = row(&[Some(b"1"), Some(b"x"), Some(b"now")]);
    let new = row(&[Some(b"2"), Some(b"x"), None]);
    let lock = |before, after| {
        let mut keys = LockKeys::default();
        keys.add(&table, before, after);
        keys.exclusive
    };
    let left = lock(Some(&there), Some(&deleted));
    assert_eq!(left.len(), 2);
    assert_eq!(left.intersection(&lock(None, Some(&new))).count(), 1);
}

#[test]
fn foreign_key_takes_a_shared_lock_on_the_referenced_value() {
    let columns = vec![column(Equality::Bytes, 20); 2];
    let mut parent = table(columns.clone(), vec![0], vec![]);
    parent.incoming.push(IncomingKey {
        constraint: "fk".into(),
        child: "s.child".into(),
        child_columns: vec!["parent".into()],
        columns: vec![0],
        ..IncomingKey::default()
    });
    parent.lock_referenced(|column| column);
    let mut child = table(columns, vec![0], vec![]);
    child.name = "child".into();
    child.outgoing.push(OutgoingKey {
        schema: "s".into(),
        table: "t".into(),
        index: referenced_index(&["c"]),
        columns: vec![1],
    });
    let lock = |table: &Table, before: Option<&RowImage>, after: Option<&RowImage>| {
        let mut keys = LockKeys::default();
        keys.add(table, before, after);
        keys
    };
    let of_seven = row(&[Some(b"1"), Some(b"7")]);
    let of_eight = row(&[Some(b"1"), Some(b"8")]);
    let of_none = row(&[Some(b"1"), None]);
    let seven = row(&[Some(b"7"), Some(b"x")]);
    let renamed = row(&[Some(b"7"), Some(b"y")]);

    let inserted = lock(&child, None, Some(&of_seven));
    assert_eq!(inserted.shared.len(), 1);
    let came = lock(&parent, None, Some(&seven));
    assert!(came.exclusive.is_superset(&inserted.shared));
    // Changing the parent's other columns does not conflict with a reference to it.
    let changed = lock(&parent, Some(&seven), Some(&renamed));
    assert!(changed.exclusive.is_disjoint(&inserted.shared));
    assert_eq!(
        lock(&child, Some(&of_seven), Some(&of_eight)).shared.len(),
        2
    );
    assert_eq!(
        lock(&child, Some(&of_seven), Some(&of_none)).shared.len(),
        1
    );
    assert!(lock(&child, None, Some(&of_none)).shared.is_empty());
}

#[test]
fn equal_values_have_equal_keys() {
    let key = |equality, value: &[u8]| {
        primary_key(
            &table(vec![column(equality, 1)], vec![0], vec![]),
            &row(&[Some(value)]),
        )
    };
    // These pairs of binary `numeric` values must be equal: 1.0 and 1.00; 10000 with and without a
    // trailing zero digit; zero with different weights and scales.
    let one = |scale| [0, 1, 0, 0, 0, 0, 0, scale, 0, 1];
    assert_eq!(
        key(Equality::Numeric, &one(1)),
        key(Equality::Numeric, &one(2))
    );
    assert_ne!(
        key(Equality::Numeric, &one(1)),
        key(Equality::Numeric, &[0, 1, 0, 1, 0, 0, 0, 0, 0, 1])
    );
    assert_eq!(
        key(Equality::Numeric, &[0, 1, 0, 1, 0, 0, 0, 0, 0, 1]),
        key(Equality::Numeric, &[0, 2, 0, 1, 0, 0, 0, 0, 0, 1, 0, 0])
    );
    assert_eq!(
        key(Equality::Numeric, &[0, 0, 0, 0, 0, 0, 0, 0]),
        key(Equality::Numeric, &[0, 0, 0, 3, 0, 0, 0, 5])
    );
    assert_eq!(
        key(Equality::Numeric, b"cut"),
        key(Equality::Numeric, b"cut")
    );
    let float = |value: f64| key(Equality::Float, &value.to_be_bytes());
    assert_eq!(float(0.0), float(-0.0));
    assert_eq!(float(f64::NAN), float(-f64::NAN));
    assert_ne!(float(1.0), float(-1.0));
    assert_eq!(key(Equality::Unknown, b"A"), key(Equality::Unknown, b"b"));
    let long = |last: u8| {
        let mut value = vec![7; 5_000];
        value.push(last);
        key(Equality::Bytes, &value)
    };
    assert_eq!(long(1), long(1));
    assert_ne!(long(1), long(2));
    assert!(long(1).len() < 100);
}
