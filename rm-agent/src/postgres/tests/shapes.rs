//! Tests every kind of SQL statement in a branch, and generates the table of results in
//! docs/reference/sql-postgresql.md. `BLESS=1` rewrites the table.

mod list;

use std::fmt::Write as _;

use accede_test_servers::postgres;

use super::{Fixture, captured, xid};
use crate::Error;
use list::{
    SCHEMA, SHAPES,
    ShapeResult::{Captured, Refused, Runs, Undone},
    TABLES,
};

async fn dump(f: &Fixture) -> Vec<Vec<String>> {
    let mut tables = Vec::new();
    for table in TABLES {
        tables.push(f.dump(table).await);
    }
    tables
}

/// Runs one statement in its own branch, and returns its refusal, if any.
async fn run(f: &Fixture, number: u64, sql: &str) -> Option<Error> {
    let mut tx = f.pool.begin_in(xid(number)).await.expect("begin");
    let text = sqlx::AssertSqlSafe(sql.to_owned());
    // A text with several statements cannot be prepared, so send it with the simple protocol.
    let result = if sql.starts_with("UPDATE") && sql.contains(';') {
        sqlx::raw_sql(text).execute(&mut tx).await
    } else {
        sqlx::query(text).execute(&mut tx).await
    };
    match result {
        Ok(_) => {
            tx.commit().await.unwrap_or_else(|e| panic!("{sql}: {e}"));
            None
        }
        Err(error) => {
            tx.commit()
                .await
                .unwrap_or_else(|e| panic!("{sql}: {error}, {e}"));
            match error {
                sqlx::Error::AnyDriverError(own) => {
                    Some(*own.downcast().unwrap_or_else(|e| panic!("{sql}: {e}")))
                }
                error => panic!("{sql}: {error}"),
            }
        }
    }
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

#[tokio::test]
async fn every_shape_has_expected_result_and_is_documented() {
    let (plain, capturing) = (Fixture::new(SCHEMA).await, captured(SCHEMA, &[]).await);
    let mut table = String::from("| statement | answer | why | instead |\n|---|---|---|---|\n");
    let mut number = 0;
    for (name, answer, statements) in SHAPES {
        let mut row = match answer {
            Undone => format!("| {name} | undone | – | – |"),
            Captured => format!("| {name} | undone with the [capture](#the-capture) | – | – |"),
            Runs => format!("| {name} | runs | – | – |"),
            Refused => String::new(),
        };
        if !statements.iter().all(|sql| postgres::has_statement(sql)) {
            let _ = writeln!(table, "{row}");
            continue;
        }
        let mut changed = false;
        for sql in *statements {
            number += 1;
            let f = match answer {
                Undone | Runs => &plain,
                Captured | Refused => {
                    let refusal = run(&plain, number, sql).await.expect(sql).to_string();
                    let helps = refusal.contains("accede schema capture");
                    assert!(helps || matches!(answer, Refused), "{refusal}");
                    &capturing
                }
            };
            f.registrar.release();
            let before = dump(f).await;
            let refusal = run(f, number, sql).await;
            match (answer, refusal) {
                (
                    Refused,
                    Some(Error::Statement { part, advice } | Error::Table { part, advice, .. }),
                ) => {
                    if row.is_empty() {
                        row = format!("| {name} | refused | {} | {} |", cell(&part), cell(&advice));
                    }
                }
                (Undone | Captured | Runs, None) => {}
                (_, other) => panic!("{sql}: {other:?}"),
            }
            let now = dump(f).await;
            changed |= now != before;
            if !f.registrar.done_branches(xid(number)).is_empty() {
                f.roll_back(xid(number), 1)
                    .await
                    .unwrap_or_else(|e| panic!("{sql}: {e:?}"));
            }
            assert_eq!(dump(f).await, before, "{sql}");
        }
        assert_eq!(changed, matches!(answer, Undone | Captured), "{name}");
        let _ = writeln!(table, "{row}");
    }
    accede_test_servers::assert_generated(
        "docs/reference/sql-postgresql.md",
        "statements",
        &table,
        "-p accede-rm-agent --lib postgres::tests::shapes",
    );
}
