//! Tests interdependent rows within one branch: whatever an application can do step by step can be
//! undone, on every database that has the feature.

use super::{
    Fixture,
    On::{self, MariaDb, Postgres, Sqlite},
    TestDatabase, xid,
};

const ALL: &[On] = &[Postgres, MariaDb, Sqlite];
/// Databases that can add a foreign key to an existing table.
const SERVERS: &[On] = &[Postgres, MariaDb];
/// Databases that check foreign keys at the end of a statement, not row by row.
const BY_STATEMENT: &[On] = &[Postgres, Sqlite];

struct Case {
    name: &'static str,
    on: &'static [On],
    schema: &'static str,
    tables: &'static [&'static str],
    statements: &'static [&'static str],
}

const COMPANIES: &str = "
CREATE TABLE company (id INT PRIMARY KEY, name VARCHAR(20), owner INT);
CREATE TABLE person (id INT PRIMARY KEY, company INT NOT NULL, name VARCHAR(20),
  FOREIGN KEY (company) REFERENCES company (id));
INSERT INTO company VALUES (1, 'old', NULL);
INSERT INTO person VALUES (1, 1, 'ann'), (2, 1, 'bob');
UPDATE company SET owner = 1;
ALTER TABLE company ADD FOREIGN KEY (owner) REFERENCES person (id);";

const COMPANIES_OF_SQLITE: &str = "
CREATE TABLE company (id INT PRIMARY KEY, name VARCHAR(20),
  owner INT REFERENCES person (id));
CREATE TABLE person (id INT PRIMARY KEY, company INT NOT NULL REFERENCES company (id),
  name VARCHAR(20));
INSERT INTO company VALUES (1, 'old', NULL);
INSERT INTO person VALUES (1, 1, 'ann'), (2, 1, 'bob');
UPDATE company SET owner = 1;";

const SIGN_UP: &[&str] = &[
    "INSERT INTO company VALUES (2, 'new', NULL)",
    "INSERT INTO person VALUES (7, 2, 'eve')",
    "UPDATE company SET owner = 7 WHERE id = 2",
];

const CLOSED: &[&str] = &[
    "UPDATE company SET owner = NULL WHERE id = 1",
    "DELETE FROM person WHERE company = 1",
    "DELETE FROM company WHERE id = 1",
];

/// Ordered cards on a board, referenced with CASCADE, RESTRICT and SET NULL.
const BOARD: &str = "
CREATE TABLE card (id INT PRIMARY KEY, place INT NOT NULL UNIQUE, title VARCHAR(20));
CREATE TABLE remark (id INT PRIMARY KEY, card INT NOT NULL,
  FOREIGN KEY (card) REFERENCES card (id) ON DELETE CASCADE);
CREATE TABLE invoice (id INT PRIMARY KEY, card INT NOT NULL,
  FOREIGN KEY (card) REFERENCES card (id) ON DELETE RESTRICT);
CREATE TABLE watcher (id INT PRIMARY KEY, card INT,
  FOREIGN KEY (card) REFERENCES card (id) ON DELETE SET NULL);
INSERT INTO card VALUES (1, 1, 'a'), (2, 2, 'b'), (3, 3, 'c'), (4, 4, 'd');
INSERT INTO remark VALUES (1, 1), (2, 2), (3, 3);
INSERT INTO invoice VALUES (1, 2), (2, 4);
INSERT INTO watcher VALUES (1, 1), (2, 2), (3, 3), (4, 4);";
const ON_BOARD: &[&str] = &["card", "remark", "invoice", "watcher"];

const TREE: &str = "
CREATE TABLE category (id INT PRIMARY KEY, parent INT, name VARCHAR(20),
  FOREIGN KEY (parent) REFERENCES category (id));
INSERT INTO category VALUES (1, NULL, 'all'), (2, 1, 'a'), (3, 1, 'b'), (4, 2, 'aa'), (5, 4, 'aaa');";

/// A self-referencing table: an employee's deputy is another employee.
const DEPUTIES: &str = "
CREATE TABLE employee (id INT PRIMARY KEY, deputy INT, name VARCHAR(20),
  FOREIGN KEY (deputy) REFERENCES employee (id));
INSERT INTO employee VALUES (1, NULL, 'ann'), (2, 1, 'bob');
UPDATE employee SET deputy = 2 WHERE id = 1;";

const SEATS: &str = "
CREATE TABLE guest (id INT PRIMARY KEY, name VARCHAR(20));
CREATE TABLE seat (id INT PRIMARY KEY, guest INT NOT NULL UNIQUE,
  FOREIGN KEY (guest) REFERENCES guest (id));
CREATE TABLE meal (id INT PRIMARY KEY, seat INT NOT NULL,
  FOREIGN KEY (seat) REFERENCES seat (id) ON DELETE CASCADE);
INSERT INTO guest VALUES (1, 'ann'), (2, 'bob'), (3, 'eve');
INSERT INTO seat VALUES (1, 1), (2, 2);
INSERT INTO meal VALUES (1, 1), (2, 2);";

const PLAYLIST: &str = "
CREATE TABLE song (id INT PRIMARY KEY, follows INT UNIQUE, title VARCHAR(20),
  FOREIGN KEY (follows) REFERENCES song (id));
INSERT INTO song VALUES (1, NULL, 'a'), (2, 1, 'b'), (3, 2, 'c'), (4, 3, 'd');";

const CURRENCIES: &str = "
CREATE TABLE currency (id INT PRIMARY KEY, code VARCHAR(9) NOT NULL UNIQUE);
CREATE TABLE price (id INT PRIMARY KEY, currency VARCHAR(9), amount INT,
  FOREIGN KEY (currency) REFERENCES currency (code));
INSERT INTO currency VALUES (1, 'EUR'), (2, 'USD');
INSERT INTO price VALUES (1, 'EUR', 5), (2, 'EUR', 7), (3, 'USD', 9);";

const CASES: &[Case] = &[
    Case {
        name: "a company signs up with its owner",
        on: SERVERS,
        schema: COMPANIES,
        tables: &["company", "person"],
        statements: SIGN_UP,
    },
    Case {
        name: "a company signs up with its owner, on SQLite",
        on: &[Sqlite],
        schema: COMPANIES_OF_SQLITE,
        tables: &["company", "person"],
        statements: SIGN_UP,
    },
    Case {
        name: "a company closes",
        on: SERVERS,
        schema: COMPANIES,
        tables: &["company", "person"],
        statements: CLOSED,
    },
    Case {
        name: "a company closes, on SQLite",
        on: &[Sqlite],
        schema: COMPANIES_OF_SQLITE,
        tables: &["company", "person"],
        statements: CLOSED,
    },
    Case {
        name: "an owner hands over and leaves",
        on: SERVERS,
        schema: COMPANIES,
        tables: &["company", "person"],
        statements: &[
            "INSERT INTO person VALUES (3, 1, 'eve')",
            "UPDATE company SET owner = 3 WHERE id = 1",
            "DELETE FROM person WHERE id = 1",
            "UPDATE company SET name = 'eve and co' WHERE id = 1",
        ],
    },
    Case {
        name: "two cards exchange their places",
        on: ALL,
        schema: BOARD,
        tables: ON_BOARD,
        statements: &[
            "UPDATE card SET place = -1 WHERE id = 1",
            "UPDATE card SET place = 1 WHERE id = 2",
            "UPDATE card SET place = 2 WHERE id = 1",
        ],
    },
    Case {
        name: "the last card moves to the front",
        on: ALL,
        schema: BOARD,
        tables: ON_BOARD,
        statements: &[
            "UPDATE card SET place = 0 WHERE id = 4",
            "UPDATE card SET place = -place",
            "UPDATE card SET place = 1 - place",
            "UPDATE card SET title = 'first' WHERE id = 4",
        ],
    },
    Case {
        name: "a card is put between others",
        on: ALL,
        schema: BOARD,
        tables: ON_BOARD,
        statements: &[
            "UPDATE card SET place = -place WHERE place >= 2",
            "UPDATE card SET place = 1 - place WHERE place < 0",
            "INSERT INTO card VALUES (5, 2, 'new')",
            "INSERT INTO remark VALUES (9, 5)",
        ],
    },
    Case {
        name: "a new card takes part in an exchange",
        on: ALL,
        schema: BOARD,
        tables: ON_BOARD,
        statements: &[
            "INSERT INTO card VALUES (5, 5, 'new')",
            "UPDATE card SET place = 100 WHERE id = 5",
            "UPDATE card SET place = 5 WHERE id = 1",
            "UPDATE card SET place = 1 WHERE id = 5",
            "UPDATE card SET title = 'seen'",
        ],
    },
    Case {
        name: "a swap is rolled back to a savepoint and redone with another card",
        on: ALL,
        schema: BOARD,
        tables: ON_BOARD,
        statements: &[
            "UPDATE card SET place = -1 WHERE id = 1",
            "SAVEPOINT half",
            "UPDATE card SET place = 1 WHERE id = 2",
            "UPDATE card SET place = 2 WHERE id = 1",
            "ROLLBACK TO SAVEPOINT half",
            "UPDATE card SET place = 1 WHERE id = 3",
            "UPDATE card SET place = 3 WHERE id = 1",
            "RELEASE SAVEPOINT half",
        ],
    },
    Case {
        name: "a whole tree is deleted by one statement",
        on: BY_STATEMENT,
        schema: TREE,
        tables: &["category"],
        statements: &["DELETE FROM category"],
    },
    Case {
        name: "a whole tree is deleted from the leaves up",
        on: ALL,
        schema: TREE,
        tables: &["category"],
        statements: &[
            "DELETE FROM category WHERE id = 5",
            "DELETE FROM category WHERE id = 4",
            "DELETE FROM category WHERE parent = 1",
            "DELETE FROM category",
        ],
    },
    Case {
        name: "a tree is inserted with its leaves first",
        on: BY_STATEMENT,
        schema: TREE,
        tables: &["category"],
        statements: &[
            "INSERT INTO category VALUES (13, 12, 'z'), (12, 11, 'y'), (11, 1, 'x'), (14, 11, 'w')",
        ],
    },
    Case {
        name: "a new subtree is inserted and existing nodes are reparented",
        on: ALL,
        schema: TREE,
        tables: &["category"],
        statements: &[
            "INSERT INTO category VALUES (11, NULL, 'x'), (12, 11, 'y')",
            "UPDATE category SET parent = 12 WHERE id = 2",
            "UPDATE category SET parent = 4 WHERE id = 3",
            "DELETE FROM category WHERE id = 5",
            "UPDATE category SET parent = 3 WHERE id = 11",
        ],
    },
    Case {
        name: "rows become their own parents",
        on: ALL,
        schema: TREE,
        tables: &["category"],
        statements: &[
            "INSERT INTO category VALUES (20, 20, 'self')",
            "INSERT INTO category VALUES (21, 20, 'below')",
            "UPDATE category SET parent = 1 WHERE id = 1",
        ],
    },
    Case {
        name: "two mutual deputies are inserted",
        on: ALL,
        schema: DEPUTIES,
        tables: &["employee"],
        statements: &[
            "INSERT INTO employee VALUES (3, NULL, 'eve')",
            "INSERT INTO employee VALUES (4, 3, 'joe')",
            "UPDATE employee SET deputy = 4 WHERE id = 3",
        ],
    },
    Case {
        name: "two mutual deputies are inserted by one statement",
        on: BY_STATEMENT,
        schema: DEPUTIES,
        tables: &["employee"],
        statements: &["INSERT INTO employee VALUES (3, 4, 'eve'), (4, 3, 'joe')"],
    },
    Case {
        name: "two mutual deputies are deleted",
        on: ALL,
        schema: DEPUTIES,
        tables: &["employee"],
        statements: &["UPDATE employee SET deputy = NULL", "DELETE FROM employee"],
    },
    Case {
        name: "two mutual deputies are deleted by one statement",
        on: BY_STATEMENT,
        schema: DEPUTIES,
        tables: &["employee"],
        statements: &["DELETE FROM employee"],
    },
    Case {
        name: "two guests swap seats through a third guest",
        on: ALL,
        schema: SEATS,
        tables: &["guest", "seat", "meal"],
        statements: &[
            "UPDATE seat SET guest = 3 WHERE id = 1",
            "UPDATE seat SET guest = 1 WHERE id = 2",
            "UPDATE seat SET guest = 2 WHERE id = 1",
        ],
    },
    Case {
        name: "two guests swap seats through a temporary guest",
        on: ALL,
        schema: SEATS,
        tables: &["guest", "seat", "meal"],
        statements: &[
            "INSERT INTO guest VALUES (9, 'nobody')",
            "UPDATE seat SET guest = 9 WHERE id = 1",
            "UPDATE seat SET guest = 1 WHERE id = 2",
            "UPDATE seat SET guest = 2 WHERE id = 1",
            "DELETE FROM guest WHERE id = 9",
        ],
    },
    Case {
        name: "a song moves within a linked list",
        on: ALL,
        schema: PLAYLIST,
        tables: &["song"],
        statements: &[
            "UPDATE song SET follows = NULL WHERE id = 3",
            "UPDATE song SET follows = 2 WHERE id = 4",
            "UPDATE song SET follows = NULL WHERE id = 2",
            "UPDATE song SET follows = 1 WHERE id = 3",
            "UPDATE song SET follows = 3 WHERE id = 2",
        ],
    },
    Case {
        name: "a song in the middle of a linked list is replaced",
        on: ALL,
        schema: PLAYLIST,
        tables: &["song"],
        statements: &[
            "UPDATE song SET follows = NULL WHERE id = 3",
            "DELETE FROM song WHERE id = 2",
            "INSERT INTO song VALUES (9, 1, 'new')",
            "UPDATE song SET follows = 9 WHERE id = 3",
        ],
    },
    Case {
        name: "a currency is replaced while its prices reference NULL",
        on: ALL,
        schema: CURRENCIES,
        tables: &["currency", "price"],
        statements: &[
            "UPDATE price SET currency = NULL WHERE currency = 'EUR'",
            "DELETE FROM currency WHERE code = 'EUR'",
            "INSERT INTO currency VALUES (7, 'EUR')",
            "UPDATE price SET currency = 'EUR' WHERE currency IS NULL",
        ],
    },
    Case {
        name: "two currencies exchange their codes while prices stay",
        on: ALL,
        schema: CURRENCIES,
        tables: &["currency", "price"],
        statements: &[
            "UPDATE price SET currency = NULL",
            "UPDATE currency SET code = 'old' WHERE id = 1",
            "UPDATE currency SET code = 'EUR' WHERE id = 2",
            "UPDATE currency SET code = 'USD' WHERE id = 1",
            "UPDATE price SET currency = 'EUR'",
        ],
    },
    Case {
        name: "a currency is deleted and reinserted with the same key and another code",
        on: ALL,
        schema: CURRENCIES,
        tables: &["currency", "price"],
        statements: &[
            "DELETE FROM price",
            "DELETE FROM currency WHERE id = 1",
            "UPDATE currency SET code = 'EUR' WHERE id = 2",
            "INSERT INTO currency VALUES (1, 'USD')",
            "INSERT INTO price VALUES (1, 'USD', 1), (8, 'EUR', 2)",
        ],
    },
];

pub(super) async fn changes_to_interdependent_rows_are_undone<DB: TestDatabase>() {
    run_cases(&Fixture::<DB>::new("").await).await;
}

pub(super) async fn changes_to_interdependent_rows_are_undone_in_batches<DB: TestDatabase>() {
    run_cases(&Fixture::<DB>::new("").await.with_batch_undo()).await;
}

/// Runs all cases for a database, and reports every one that cannot be undone.
async fn run_cases<DB: TestDatabase>(f: &Fixture<DB>) {
    let mut schemas = Vec::new();
    let mut failures = Vec::new();
    let own = CASES.iter().filter(|case| case.on.contains(&DB::ON));
    for (number, case) in own.enumerate() {
        if !schemas.contains(&case.schema) {
            f.execute(case.schema).await;
            schemas.push(case.schema);
        }
        let xid = xid(number as u64 + 1);
        let before = f.dumps(case.tables).await;
        let committed = f.branch(xid, case.statements).await;
        committed.unwrap_or_else(|error| panic!("{}: {error}", case.name));
        let after = f.dumps(case.tables).await;
        assert_ne!(after, before, "{}: it changes something", case.name);
        match f.roll_back(xid, 1).await {
            Ok(()) => assert_eq!(f.dumps(case.tables).await, before, "{}", case.name),
            Err(error) => {
                failures.push(format!("{}: {error:?}", case.name));
                let now = f.dumps(case.tables).await;
                assert_eq!(now, after, "{}: a failed undo changes nothing", case.name);
            }
        }
        f.registrar.end(xid);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
