//! Runs every kind of statement, and generates the tables in docs/reference/sql-mysql.md from the
//! results. `BLESS=1` rewrites them.

mod mariadb;
mod mysql;

use std::fmt::Write as _;

use super::{Fixture, server, xid};
use crate::Error;

/// Tables of every kind.
pub(super) const SCHEMA: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL DEFAULT 0, code VARCHAR(20) UNIQUE,
  twice INT GENERATED ALWAYS AS (count * 2) STORED);
INSERT INTO stock (product, count, code) VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);
CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, note VARCHAR(20) DEFAULT 'none');
INSERT INTO orders (note) VALUES ('n'), ('m');
CREATE TABLE pairs (a INT, b INT, c INT UNIQUE, PRIMARY KEY (a, b));
CREATE TABLE made (id VARCHAR(36) DEFAULT (UUID()) PRIMARY KEY, v INT);
CREATE TABLE moods (mood ENUM('sad', 'ok') PRIMARY KEY, v INT);
INSERT INTO moods VALUES ('sad', 1);
CREATE TABLE months (id INT, month DATE, v INT, PRIMARY KEY (id, month))
  PARTITION BY RANGE (id) (PARTITION low VALUES LESS THAN (5), PARTITION high VALUES LESS THAN MAXVALUE);
INSERT INTO made VALUES ('m', 1);
INSERT INTO months VALUES (1, '2026-01-05', 1), (7, '2026-02-05', 2);
CREATE TABLE links (a INT NOT NULL, b INT NOT NULL, UNIQUE (a, b));
CREATE TABLE no_key (v INT);
CREATE TABLE old_engine (id INT PRIMARY KEY) ENGINE = MyISAM;
CREATE TABLE aria (id INT PRIMARY KEY) /*M! ENGINE = Aria */;
CREATE TABLE versioned (id INT PRIMARY KEY) /*M! WITH SYSTEM VERSIONING */;
CREATE TABLE watched (id INT PRIMARY KEY, v INT);
CREATE TRIGGER watch BEFORE UPDATE ON watched FOR EACH ROW SET NEW.v = 1;
CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE);
CREATE TABLE child (id INT PRIMARY KEY, p INT, c INT,
  FOREIGN KEY (p) REFERENCES parent (id) ON DELETE SET NULL,
  FOREIGN KEY (c) REFERENCES parent (code) ON UPDATE CASCADE);
INSERT INTO parent VALUES (1, 1), (2, 2); INSERT INTO child VALUES (1, 1, 2);
CREATE VIEW seen AS SELECT product, count FROM stock;
CREATE VIEW codes AS SELECT code FROM stock;
CREATE FUNCTION writes() RETURNS INT BEGIN DELETE FROM no_key; RETURN 1; END;
CREATE FUNCTION computes(n INT) RETURNS INT RETURN n + 1;
CREATE VIEW calling AS SELECT writes();
CREATE /*M! SEQUENCE numbers */ /*!80000 TABLE numbers (id INT) */";

/// All tables whose rows a rollback must bring back.
const TABLES: &[&str] = &[
    "stock", "orders", "links", "made", "moods", "months", "parent", "child", "watched",
];

#[derive(Clone, Copy, PartialEq)]
enum ShapeResult {
    /// The statement changes rows, and a rollback restores them.
    Undone,
    /// The statement runs and changes nothing.
    Runs,
    /// The statement is refused before it runs.
    Refused,
}
use ShapeResult::{Refused, Runs, Undone};

/// A kind of statement: its name, its expected result, and samples that must all have that result.
type Shape = (&'static str, ShapeResult, &'static [&'static str]);

/// All kinds of statement, with their expected results on the server under test.
fn shapes() -> Vec<&'static Shape> {
    if !server::is_mysql() {
        return mariadb::SHAPES.iter().collect();
    }
    let known = |name| mariadb::SHAPES.iter().any(|(other, ..)| *other == name);
    assert!(mysql::REPLACEMENTS.iter().all(|(name, _)| known(*name)));
    let on_mysql = |shape: &'static Shape| {
        let mut instead = mysql::REPLACEMENTS.iter();
        match instead.find(|(name, _)| *name == shape.0) {
            Some((_, shapes)) => *shapes,
            None => std::slice::from_ref(shape),
        }
    };
    mariadb::SHAPES.iter().flat_map(on_mysql).collect()
}

async fn dump(f: &Fixture) -> Vec<Vec<String>> {
    let mut tables = Vec::new();
    for table in TABLES {
        tables.push(f.dump(table).await);
    }
    tables
}

/// Runs one statement in its own branch, and returns the refusal, if any. The transaction must be
/// able to commit either way.
async fn run(f: &Fixture, number: u64, sql: &str) -> Option<Error> {
    let mut tx = f.pool.begin_in(xid(number)).await.expect("begin");
    let text = sqlx::AssertSqlSafe(sql.to_owned());
    let result = sqlx::query(text).execute(&mut tx).await;
    tx.commit().await.unwrap_or_else(|e| panic!("{sql}: {e}"));
    match result {
        Ok(_) => None,
        Err(sqlx::Error::AnyDriverError(own)) => {
            Some(*own.downcast().unwrap_or_else(|e| panic!("{sql}: {e}")))
        }
        Err(error) => panic!("{sql}: {error}"),
    }
}

const HEADER: &str = "| statement | answer | why | instead |\n|---|---|---|---|\n";

fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

#[tokio::test]
async fn every_shape_has_expected_result_and_is_documented() {
    let f = Fixture::new(SCHEMA).await;
    let (_, database) = f.url.rsplit_once('/').expect("a database");
    let database = database.to_owned();
    let before = dump(&f).await;
    let mut table = String::from(HEADER);
    let mut number = 0;
    for (name, answer, statements) in shapes() {
        let mut row = match answer {
            Undone => format!("| {name} | undone | – | – |"),
            Runs => format!("| {name} | runs | – | – |"),
            Refused => String::new(),
        };
        for sql in *statements {
            number += 1;
            f.registrar.release();
            let refusal = run(&f, number, sql).await;
            match (answer, refusal) {
                (
                    Refused,
                    Some(Error::Statement { part, advice } | Error::Table { part, advice, .. }),
                ) => {
                    if row.is_empty() {
                        let part = part.replace(&database, "shop");
                        row = format!("| {name} | refused | {} | {} |", cell(&part), cell(&advice));
                    }
                }
                (Undone | Runs, None) => {}
                (_, other) => panic!("{sql}: {other:?}"),
            }
            assert_eq!(dump(&f).await != before, *answer == Undone, "{sql}");
            if !f.registrar.done_branches(xid(number)).is_empty() {
                f.roll_back(xid(number), 1)
                    .await
                    .unwrap_or_else(|e| panic!("{sql}: {e:?}"));
            }
            assert_eq!(dump(&f).await, before, "{sql}");
        }
        let _ = writeln!(table, "{row}");
    }
    let page = "docs/reference/sql-mysql.md";
    let mut name = "statements";
    if server::is_mysql() {
        // The manual's page lists only the kinds of statement for which MySQL differs from MariaDB.
        let text = std::fs::read_to_string(format!("{}/../{page}", env!("CARGO_MANIFEST_DIR")));
        let text = text.expect("the page is readable");
        let (on_mariadb, _) = text.split_once("<!-- end statements -->").expect("a table");
        let differs = |row: &&str| !on_mariadb.contains(row);
        table = HEADER.to_owned()
            + &table
                .split_inclusive('\n')
                .filter(differs)
                .collect::<String>();
        name = "mysql";
    }
    accede_test_servers::assert_generated(
        page,
        name,
        &table,
        "-p accede-rm-agent --lib mariadb::tests::shapes",
    );
}
