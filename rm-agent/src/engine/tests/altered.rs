//! Tests tables whose columns change while a branch can still be undone.

use super::{
    Fixture,
    On::{self, MariaDb, Postgres, Sqlite},
    TestDatabase, xid,
};
use crate::engine::phase_two::finish::PhaseTwoError;

const ALL: &[On] = &[Postgres, MariaDb, Sqlite];
const SERVERS: &[On] = &[Postgres, MariaDb];

const UPDATE: &str = "UPDATE stock SET count = count + 1";
const INSERT: &str = "INSERT INTO stock VALUES (7, 'g', 70, 'seven')";
const DELETE: &str = "DELETE FROM stock WHERE id = 2";
const DROP_NOTE: &str = "ALTER TABLE stock DROP COLUMN note";
const RENAME_NOTE: &str = "ALTER TABLE stock RENAME COLUMN note TO remark";

/// A test case: the databases, the branch's statement, the later ALTER TABLE, and the column that
/// the undo then lacks.
type Case = (
    &'static [On],
    &'static str,
    &'static str,
    Option<&'static str>,
);

const CASES: &[Case] = &[
    (ALL, UPDATE, DROP_NOTE, None),
    (ALL, UPDATE, RENAME_NOTE, None),
    (ALL, INSERT, DROP_NOTE, None),
    (ALL, DELETE, DROP_NOTE, None),
    // Undo records always include unique columns.
    (SERVERS, UPDATE, "ALTER TABLE stock DROP COLUMN code", None),
    (
        SERVERS,
        UPDATE,
        "ALTER TABLE stock RENAME COLUMN code TO sign",
        None,
    ),
    (
        &[Postgres],
        UPDATE,
        "ALTER TABLE stock ALTER code TYPE text",
        None,
    ),
    (
        &[MariaDb],
        UPDATE,
        "ALTER TABLE stock MODIFY code VARCHAR(99)",
        None,
    ),
    (ALL, "UPDATE stock SET note = 'x'", DROP_NOTE, Some("note")),
    // The undo gets stuck, because restoring the deleted row would lose the renamed column's value.
    (ALL, DELETE, RENAME_NOTE, Some("note")),
    (
        ALL,
        UPDATE,
        "ALTER TABLE stock RENAME COLUMN count TO number",
        Some("count"),
    ),
    (
        &[Postgres],
        UPDATE,
        "ALTER TABLE stock ALTER count TYPE numeric",
        Some("count"),
    ),
    (
        &[MariaDb],
        UPDATE,
        "ALTER TABLE stock MODIFY count BIGINT",
        Some("count"),
    ),
    // SQLite identifies rows by rowid, so there the primary key is just another unique column.
    (
        SERVERS,
        UPDATE,
        "ALTER TABLE stock RENAME COLUMN id TO number",
        Some("id"),
    ),
];

/// Each case has its own table, and a twin that no branch touches and that gives the expected
/// contents.
pub(super) async fn undo_tolerates_altered_columns_unless_it_needs_them<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let own = CASES.iter().filter(|case| case.0.contains(&DB::ON));
    for (number, (_, statement, alter, missing)) in own.enumerate() {
        let (table, twin) = (format!("stock{number}"), format!("twin{number}"));
        let name = format!("{statement}; {alter}");
        for table in [&table, &twin] {
            f.execute(&format!(
                "CREATE TABLE {table} (id INT PRIMARY KEY, code VARCHAR(20) UNIQUE, count INT,
                       note VARCHAR(20));
                     INSERT INTO {table} VALUES (1, 'a', 10, 'one'), (2, 'b', 20, NULL);"
            ))
            .await;
        }
        let xid = xid(number as u64 + 1);
        let done = f.branch(xid, &[&statement.replace("stock", &table)]).await;
        done.unwrap_or_else(|error| panic!("{name}: {error}"));
        for table in [&table, &twin] {
            f.execute(&alter.replace("stock", table)).await;
        }
        let before = f.dump(&table).await;
        match (f.roll_back(xid, 1).await, missing) {
            (Ok(()), None) => {
                assert_eq!(f.dump(&table).await, f.dump(&twin).await, "{name}");
            }
            (Err(PhaseTwoError::Stuck { reason, .. }), Some(column)) => {
                assert!(
                    reason.contains(&format!("column {column} ")),
                    "{name}: {reason}"
                );
                assert_eq!(f.dump(&table).await, before, "{name}");
            }
            (other, _) => panic!("{name}: {other:?}"),
        }
        f.registrar.end(xid);
    }
}
