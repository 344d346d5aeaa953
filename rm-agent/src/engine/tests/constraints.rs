//! Tests two global transactions whose rows are linked by constraints, on every database that has
//! the constraint.
//!
//! The first transaction's branch has committed locally and is undone later. The second one runs in
//! between. Either it must wait, or both can be undone in any order.

mod missed;

use accede_proto::Xid;

use super::{
    Fixture,
    On::{self, MariaDb, Postgres, Sqlite},
    TestDatabase, xid,
};
use crate::{Error, RefusalCode};

const ALL: &[On] = &[Postgres, MariaDb, Sqlite];

/// The expected outcome for the second transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The second transaction is refused while the first may be undone, and succeeds after the
    /// undo.
    Waits,
    /// The second transaction is refused while the first may be undone, and after the undo the
    /// database rejects its statement.
    WaitsThenFails,
    /// The second transaction does not conflict with the first.
    NoConflict,
}

use Expected::{NoConflict, Waits, WaitsThenFails};

struct Case {
    name: &'static str,
    on: &'static [On],
    schema: &'static str,
    tables: &'static [&'static str],
    first: &'static [&'static str],
    second: &'static [&'static str],
    expected: Expected,
}

const CUSTOMERS: &str = "
CREATE TABLE customer (id INT PRIMARY KEY, name VARCHAR(20), visits INT);
CREATE TABLE purchase (id INT PRIMARY KEY, customer INT, note VARCHAR(20),
  FOREIGN KEY (customer) REFERENCES customer (id));
INSERT INTO customer VALUES (1, 'ann', 0), (2, 'bob', 0), (3, 'eve', 0);
INSERT INTO purchase VALUES (10, 1, 'a'), (11, 2, 'b');";
const PURCHASES: &[&str] = &["customer", "purchase"];

const SOFT_DELETED: &str = "
CREATE TABLE account (id INT PRIMARY KEY, email VARCHAR(20), seen INT, deleted INT);
CREATE UNIQUE INDEX account_email ON account (email) WHERE deleted IS NULL;
INSERT INTO account VALUES (1, 'a@x', 0, NULL), (2, 'b@x', 0, NULL), (3, 'c@x', 0, 1);";

const CASES: &[Case] = &[
    Case {
        name: "insert a reference to an undecided new row",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["INSERT INTO customer VALUES (7, 'new', 0)"],
        second: &["INSERT INTO purchase VALUES (20, 7, 'c')"],
        expected: WaitsThenFails,
    },
    Case {
        name: "update a row to reference an undecided new row",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["INSERT INTO customer VALUES (7, 'new', 0)"],
        second: &["UPDATE purchase SET customer = 7 WHERE id = 10"],
        expected: WaitsThenFails,
    },
    Case {
        name: "delete a parent whose child's deletion is undecided",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["DELETE FROM purchase WHERE id = 10"],
        second: &["DELETE FROM customer WHERE id = 1"],
        expected: WaitsThenFails,
    },
    Case {
        name: "delete a parent to which an undo would restore a reference",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["UPDATE purchase SET customer = 3 WHERE id = 10"],
        second: &["DELETE FROM customer WHERE id = 1"],
        expected: WaitsThenFails,
    },
    Case {
        name: "change a key to which an undo would restore a reference",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["UPDATE purchase SET customer = NULL WHERE id = 10"],
        second: &["UPDATE customer SET id = 9 WHERE id = 1"],
        expected: WaitsThenFails,
    },
    Case {
        name: "reference a row whose non-key columns were changed",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["UPDATE customer SET visits = visits + 1 WHERE id = 3"],
        second: &["INSERT INTO purchase VALUES (20, 3, 'c')"],
        expected: NoConflict,
    },
    Case {
        name: "both transactions reference the same parent",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["INSERT INTO purchase VALUES (20, 3, 'c')"],
        second: &["INSERT INTO purchase VALUES (21, 3, 'd')"],
        expected: NoConflict,
    },
    Case {
        name: "change non-key columns of a child and of its parent",
        on: ALL,
        schema: CUSTOMERS,
        tables: PURCHASES,
        first: &["UPDATE purchase SET note = 'x' WHERE id = 10"],
        second: &["UPDATE customer SET name = 'x' WHERE id = 1"],
        expected: NoConflict,
    },
    Case {
        name: "reuse the value of a row that left a partial index",
        on: &[Postgres, Sqlite],
        schema: SOFT_DELETED,
        tables: &["account"],
        first: &["UPDATE account SET deleted = 5 WHERE id = 1"],
        second: &["INSERT INTO account VALUES (9, 'a@x', 0, NULL)"],
        expected: WaitsThenFails,
    },
    Case {
        name: "move a row into a partial index with a freed value",
        on: &[Postgres, Sqlite],
        schema: SOFT_DELETED,
        tables: &["account"],
        first: &["UPDATE account SET email = 'z@x' WHERE id = 1"],
        second: &["UPDATE account SET deleted = NULL, email = 'a@x' WHERE id = 3"],
        expected: WaitsThenFails,
    },
    Case {
        name: "other columns change in a table with a partial index",
        on: &[Postgres, Sqlite],
        schema: SOFT_DELETED,
        tables: &["account"],
        first: &["UPDATE account SET seen = 1 WHERE id = 1"],
        second: &["UPDATE account SET seen = 1, deleted = 2 WHERE id = 2"],
        expected: NoConflict,
    },
    Case {
        name: "update other columns of rows with a case-insensitive unique index",
        on: &[Postgres],
        schema: "
CREATE TABLE person (id BIGINT PRIMARY KEY, email TEXT, seen INT);
CREATE UNIQUE INDEX person_email ON person (lower(email));
INSERT INTO person VALUES (1, 'a@x', 0), (2, 'b@x', 0);",
        tables: &["person"],
        first: &["UPDATE person SET seen = 1 WHERE id = 1"],
        second: &["UPDATE person SET seen = 1 WHERE id = 2"],
        expected: NoConflict,
    },
    Case {
        name: "set two distinct values in a case-insensitive unique index",
        on: &[Postgres],
        schema: "
CREATE TABLE member (id BIGINT PRIMARY KEY, email TEXT);
CREATE UNIQUE INDEX member_email ON member (lower(email));
INSERT INTO member VALUES (1, 'a@x'), (2, 'b@x');",
        tables: &["member"],
        first: &["UPDATE member SET email = 'C@x' WHERE id = 1"],
        second: &["UPDATE member SET email = 'd@x' WHERE id = 2"],
        expected: NoConflict,
    },
    Case {
        name: "reuse a freed value in a different letter case",
        on: &[Postgres],
        schema: "
CREATE TABLE guest (id BIGINT PRIMARY KEY, email TEXT);
CREATE UNIQUE INDEX guest_email ON guest (lower(email));
INSERT INTO guest VALUES (1, 'Ann@x'), (2, 'b@x');",
        tables: &["guest"],
        first: &["UPDATE guest SET email = 'C@x' WHERE id = 1"],
        second: &["INSERT INTO guest VALUES (3, 'aNN@x')"],
        expected: WaitsThenFails,
    },
    Case {
        name: "book two different rooms for the same time",
        on: &[Postgres],
        schema: "
CREATE EXTENSION btree_gist;
CREATE TABLE booking (id INT PRIMARY KEY, room INT, during INT4RANGE, note TEXT,
  EXCLUDE USING gist (room WITH =, during WITH &&));
INSERT INTO booking VALUES (1, 1, '[1,5)');",
        tables: &["booking"],
        first: &["INSERT INTO booking VALUES (2, 2, '[1,5)')"],
        second: &["INSERT INTO booking VALUES (3, 3, '[1,5)')"],
        expected: NoConflict,
    },
    Case {
        name: "book a time that an undecided update has freed",
        on: &[Postgres],
        schema: "
CREATE TABLE stay (id INT PRIMARY KEY, room INT, during INT4RANGE,
  EXCLUDE USING gist (room WITH =, during WITH &&));
INSERT INTO stay VALUES (1, 1, '[1,5)');",
        tables: &["stay"],
        first: &["UPDATE stay SET during = '[7,9)' WHERE id = 1"],
        second: &["INSERT INTO stay VALUES (2, 1, '[2,4)')"],
        expected: WaitsThenFails,
    },
    Case {
        name: "update distinct rows whose key types have several representations",
        on: &[Postgres],
        schema: "
CREATE EXTENSION citext;
CREATE TABLE tag (name CITEXT, parts TEXT[], span INTERVAL, at TIMETZ, data JSONB, r NUMRANGE,
  note TEXT, PRIMARY KEY (name, parts, span, at, data, r));
INSERT INTO tag VALUES ('a', '{x}', '1 day', '10:00+00', '{\"a\": 1}', '[1,2]', ''),
  ('b', '{y}', '2 days', '11:00+00', '{\"a\": 2}', '[2,3]', '');",
        tables: &["tag"],
        first: &["UPDATE tag SET note = 'x' WHERE name = 'A' AND span = '24 hours'"],
        second: &["UPDATE tag SET note = 'x' WHERE name = 'B'"],
        expected: NoConflict,
    },
    Case {
        name: "update distinct rows with ltree keys",
        on: &[Postgres],
        schema: "
CREATE EXTENSION ltree;
CREATE TABLE branch (path LTREE PRIMARY KEY, note TEXT);
INSERT INTO branch VALUES ('a.b', ''), ('a.c', '');",
        tables: &["branch"],
        first: &["UPDATE branch SET note = 'x' WHERE path = 'a.b'"],
        second: &["UPDATE branch SET note = 'x' WHERE path = 'a.c'"],
        expected: NoConflict,
    },
    Case {
        name: "reuse a freed unique value in another representation",
        on: &[Postgres],
        schema: "
CREATE TABLE label (name CITEXT PRIMARY KEY, span INTERVAL UNIQUE);
INSERT INTO label VALUES ('a', '1 day'), ('b', '2 days');",
        tables: &["label"],
        first: &["DELETE FROM label WHERE name = 'a'"],
        second: &["INSERT INTO label VALUES ('c', '24 hours')"],
        expected: WaitsThenFails,
    },
    Case {
        name: "reference an undecided row from a column of another type",
        on: &[Postgres],
        schema: "
CREATE TABLE owner (id BIGINT PRIMARY KEY, code NUMERIC UNIQUE, name VARCHAR(9) UNIQUE);
CREATE TABLE pet (id INT PRIMARY KEY, owner SMALLINT REFERENCES owner, code INT REFERENCES owner
  (code), name TEXT REFERENCES owner (name));
INSERT INTO owner VALUES (1, 10, 'a'), (2, 20, 'b');",
        tables: &["owner", "pet"],
        first: &["INSERT INTO owner VALUES (-3, 30000, 'c')"],
        second: &["INSERT INTO pet VALUES (1, -3, NULL, NULL)"],
        expected: WaitsThenFails,
    },
];

fn is_held(error: &sqlx::Error) -> bool {
    let refused = Error::from_sqlx(error);
    matches!(refused, Some(Error::Refused(refused)) if refused.code == RefusalCode::LockWaitTimedOut)
}

pub(super) async fn transactions_wait_only_if_constraints_link_their_rows<DB: TestDatabase>() {
    let f = &Fixture::<DB>::new("").await;
    let mut schemas = Vec::new();
    let own = CASES
        .iter()
        .chain(missed::CASES)
        .filter(|case| case.on.contains(&DB::ON))
        .filter(|case| case.second.iter().all(|sql| DB::accepts(sql)));
    for (number, case) in own.enumerate() {
        if !schemas.contains(&case.schema) {
            f.execute(case.schema).await;
            schemas.push(case.schema);
        }
        let number = 2 * number as u64 + 1;
        run_case(f, case, xid(number), xid(number + 1)).await;
    }
}

async fn run_case<DB: TestDatabase>(f: &Fixture<DB>, case: &Case, first: Xid, second: Xid) {
    let name = case.name;
    let undo = async |xid| {
        let undone = f.roll_back(xid, 1).await;
        undone.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        f.registrar.end(xid);
    };
    let before = f.dumps(case.tables).await;
    let begun = f.branch(first, case.first).await;
    begun.unwrap_or_else(|error| panic!("{name}: {error}"));
    let result = f.branch(second, case.second).await;
    match (case.expected, result) {
        (NoConflict, Ok(())) => {
            undo(first).await;
            undo(second).await;
        }
        (Waits | WaitsThenFails, Err(error)) if is_held(&error) => {
            undo(first).await;
            let again = f.branch(second, case.second).await;
            assert_eq!(again.is_ok(), case.expected == Waits, "{name}: {again:?}");
            if again.is_ok() {
                undo(second).await;
            }
        }
        (expected, result) => panic!("{name}: {result:?} in place of {expected:?}"),
    }
    assert_eq!(f.dumps(case.tables).await, before, "{name}");
}
