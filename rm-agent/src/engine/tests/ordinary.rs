//! Tests work without an XID: it runs as with sqlx, and waits only for undecided rows.

pub(crate) mod compared;

use std::time::Duration;

use futures_util::TryStreamExt as _;
use sqlx::Executor as _;

use super::{Fixture, On, STOCK, TestDatabase, own, registrar::Event, run, xa::Server, xid};
use crate::{Error, engine::AtPool, is_retryable, limits, local};

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";
const TAKE_OTHER: &str = "UPDATE stock SET count = count - 1 WHERE product = 2";

/// A table with more rows than a branch can change.
fn many() -> String {
    let digits = (0..11).map(|digit| format!("({digit})"));
    format!(
        "{STOCK} CREATE TABLE digit (d INTEGER PRIMARY KEY); INSERT INTO digit VALUES {};",
        Vec::from_iter(digits).join(", ")
    )
}

const FILL: &str = "INSERT INTO stock (product, count) \
    SELECT 100 + a.d * 1331 + b.d * 121 + c.d * 11 + d.d, 1 FROM digit a, digit b, digit c, digit d";

/// Gives up soon, for tests in which nobody ends the transaction that a write waits for.
async fn impatient<DB: TestDatabase>(setup: &str) -> Fixture<DB> {
    Fixture::with(setup, |pool| pool.lock_wait(Duration::from_millis(200))).await
}

/// Runs statements in one ordinary transaction.
async fn commit<DB: TestDatabase>(pool: &AtPool<DB>, statements: &[&str]) -> sqlx::Result<()> {
    local(async {
        let mut tx = pool.begin().await?;
        for sql in statements {
            run(&mut tx, sql).await?;
        }
        tx.commit().await
    })
    .await
}

fn assert_waited(result: sqlx::Result<impl std::fmt::Debug>, sql: &str) {
    let error = result.expect_err(sql);
    assert!(matches!(own(&error), Error::Refused(_)), "{sql}: {error}");
}

pub(super) async fn ordinary_write_asks_the_coordinator_only_about_undecided_rows<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    local(run(&f.pool, TAKE))
        .await
        .expect("nothing is undecided");
    let missed = "DELETE FROM stock WHERE product = 9";
    commit(&f.pool, &[TAKE, missed]).await.expect("commits");
    assert_eq!(f.registrar.take_events(), []);

    let locks = "UPDATE stock SET count = count WHERE product = 3";
    f.branch(xid(1), &[TAKE, locks]).await.expect("commits");
    f.registrar.take_events();
    local(run(&f.pool, TAKE_OTHER)).await.expect("another row");
    if DB::ON != On::Sqlite {
        assert_eq!(f.registrar.take_events(), []);
    }
    for sql in [TAKE, "DELETE FROM stock WHERE product = 3"] {
        assert_waited(local(run(&f.pool, sql)).await, sql);
    }
    f.registrar.end(xid(1));
    local(run(&f.pool, TAKE)).await.expect("it is decided");
    assert!(
        f.registrar
            .take_events()
            .contains(&Event::CheckedOutside(1))
    );
    assert_eq!(f.stock().await, ["1,6,a", "2,19,b", "3,30,"]);
}

pub(super) async fn ordinary_write_waits_for_undecided_keys_and_references<DB: TestDatabase>() {
    let line = "CREATE TABLE line (id INTEGER PRIMARY KEY, product INTEGER, \
                FOREIGN KEY (product) REFERENCES stock (product)); INSERT INTO line VALUES (1, 2);";
    let f = Fixture::<DB>::new(&format!("{STOCK} {line}")).await;
    let undecided = [
        "DELETE FROM stock WHERE product = 1",
        "INSERT INTO stock VALUES (4, 40, 'd')",
        "DELETE FROM line WHERE id = 1",
    ];
    f.branch(xid(1), &undecided).await.expect("commits");
    for sql in [
        TAKE,
        "INSERT INTO stock VALUES (5, 50, 'a')",
        "INSERT INTO stock VALUES (4, 50, 'e')",
        "INSERT INTO line VALUES (2, 4)",
        "DELETE FROM stock WHERE product = 2",
    ] {
        assert_waited(commit(&f.pool, &[sql]).await, sql);
    }
    f.roll_back(xid(1), 1).await.expect("nothing is in the way");
}

pub(super) async fn ordinary_write_may_change_any_number_of_rows<DB: TestDatabase>() {
    const ALL: &str = "UPDATE stock SET count = count + 1";
    let f = impatient::<DB>(&many()).await;
    // A branch leaves its traces on a connection.
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("rolls back");
    f.registrar.end(xid(1));
    assert_eq!(local(run(&f.pool, FILL)).await.expect("inserts"), 14_641);
    commit(&f.pool, &[TAKE, ALL]).await.expect("updates");
    assert_eq!(f.registrar.take_events(), []);

    f.branch(xid(2), &[TAKE]).await.expect("commits");
    assert_waited(commit(&f.pool, &[TAKE_OTHER, ALL]).await, ALL);
    f.roll_back(xid(2), 1).await.expect("nothing is in the way");
    let sum = "SELECT SUM(count) FROM stock WHERE product > 1";
    assert_eq!(f.rows(sum).await, [(2 * 14_641 + 52).to_string()]);
}

pub(super) async fn migration_waits_for_undecided_rows<DB: TestDatabase>() {
    const RENAME: &str = "ALTER TABLE stock RENAME TO former";
    let f = impatient::<DB>(&format!("{STOCK} CREATE TABLE log (line INTEGER);")).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    for sql in [
        RENAME,
        "CREATE TABLE copy AS SELECT * FROM stock",
        "ALTER TABLE stock ADD note INTEGER",
    ] {
        assert_waited(local(run(&f.pool, sql)).await, sql);
        assert_waited(commit(&f.pool, &[sql]).await, sql);
    }
    if DB::ON != On::Sqlite {
        let other = "ALTER TABLE log RENAME TO journal";
        local(run(&f.pool, other)).await.expect(other);
        assert_waited(
            commit(&f.pool, &["ALTER TABLE journal ADD n INTEGER", RENAME]).await,
            RENAME,
        );
    }
    let index = "CREATE INDEX by_count ON stock (count)";
    local(run(&f.pool, index)).await.expect(index);
    f.roll_back(xid(1), 1).await.expect("nothing is in the way");
    f.registrar.end(xid(1));
    local(run(&f.pool, RENAME)).await.expect(RENAME);
}

pub(super) async fn ordinary_write_with_unknown_rows_waits_for_its_tables<DB: TestDatabase>() {
    let log = "CREATE TABLE log (line INTEGER);";
    let f = impatient::<DB>(&format!("{STOCK} {log}")).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    let unknown: &[&str] = match DB::ON {
        On::Postgres => &[
            "WITH u AS (UPDATE stock SET count = 0 RETURNING 1) SELECT count(*) FROM u",
            "DO $$ BEGIN DELETE FROM stock; END $$",
            "TRUNCATE stock",
        ],
        On::MariaDb => &["TRUNCATE stock"],
        On::Sqlite => &["DROP TABLE stock"],
    };
    for sql in unknown {
        assert_waited(commit(&f.pool, &[sql]).await, sql);
    }
    let mut tx = local(f.pool.begin()).await.expect("begins");
    let raw = tx.raw().await.expect("needs no capture");
    DB::send(raw, TAKE.to_owned()).await.expect("runs");
    assert_waited(tx.commit().await, "a write on sqlx's own connection");
    if DB::ON != On::Sqlite {
        let keyless = "INSERT INTO log VALUES (1)";
        commit(&f.pool, &[keyless]).await.expect("another table");
    }
    f.roll_back(xid(1), 1).await.expect("nothing is in the way");
    for sql in unknown {
        commit(&f.pool, &[sql]).await.expect(sql);
    }
}

pub(super) async fn commit_in_a_text_waits_for_undecided_rows<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    let text = format!("BEGIN; {TAKE_OTHER}; {TAKE}; COMMIT");
    let script = sqlx::raw_sql(sqlx::AssertSqlSafe(text.clone()));
    assert_waited(local(f.pool.execute(script)).await.map(drop), &text);
    f.roll_back(xid(1), 1).await.expect("nothing is in the way");
    assert_eq!(f.stock().await, ["1,10,a", "2,20,b", "3,30,"]);
}

pub(super) async fn ordinary_transaction_survives_migrations<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let mut work = vec![TAKE, "UPDATE stock SET count = 7 WHERE product = 9"];
    if DB::ON != On::Sqlite {
        work.push("SELECT count FROM stock WHERE product = 2 FOR UPDATE");
    }
    let migrations = [
        "ALTER TABLE stock ADD COLUMN note INTEGER",
        "ALTER TABLE stock RENAME COLUMN note TO remark",
        "ALTER TABLE stock DROP COLUMN remark",
    ];
    for (round, migration) in migrations.into_iter().enumerate() {
        // A connection of SQLite learns of earlier migrations only when it reads.
        f.execute(&format!("SELECT 1 FROM stock; {migration}"))
            .await;
        let insert = format!(
            "INSERT INTO stock (product, count) VALUES ({}, 1)",
            20 + round
        );
        work.rotate_left(1);
        let all = [&work[..], &[&insert]].concat();
        commit(&f.pool, &all).await.expect(migration);
    }
    assert_eq!(f.stock().await[0], "1,7,a");
}

/// The first row arrives although a later one fails, so the rows were not read in advance.
pub(super) async fn read_on_an_acquired_connection_streams<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(&format!("{} {FILL}", many())).await;
    let fails = match DB::ON {
        On::Sqlite => "abs(-9223372036854775807 - (product = 14000))",
        _ => "(SELECT 1 FROM digit WHERE product = 14000)",
    };
    let query = format!("SELECT product, {fails} FROM stock ORDER BY product");
    local(async {
        let mut connection = f.pool.acquire().await.expect("connects");
        let mut rows = connection.fetch(sqlx::raw_sql(sqlx::AssertSqlSafe(query)));
        assert!(rows.try_next().await.expect("the first row").is_some());
        rows.try_collect::<Vec<_>>()
            .await
            .map(drop)
            .expect_err("a later row fails");
    })
    .await;
}

pub(super) async fn ordinary_locking_read_returns_only_decided_rows<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.registrar.take_events();
    let mut tx = local(f.pool.begin()).await.expect("begins");
    let free = "SELECT count FROM stock WHERE product = 2 FOR UPDATE";
    run(&mut tx, free).await.expect("another row");
    assert_eq!(f.registrar.take_events(), []);
    let held = "SELECT count FROM stock WHERE product = 1 FOR UPDATE";
    assert_waited(run(&mut tx, held).await, held);
}

pub(super) async fn ordinary_write_of_an_undone_value_is_refused<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    let mut tx = local(f.pool.begin()).await.expect("begins");
    let read = "SELECT count FROM stock WHERE product = 1";
    run(&mut tx, read).await.expect("reads");
    f.roll_back(xid(1), 1).await.expect("rolls back");
    f.registrar.end(xid(1));
    let write = run(&mut tx, "UPDATE stock SET count = 8 WHERE product = 1").await;
    let error = match write {
        Ok(_) => tx.commit().await.expect_err("it has read 9"),
        Err(error) => error,
    };
    assert!(is_retryable(&error), "{error}");
    assert_eq!(f.stock().await[0], "1,10,a");
}

pub(super) async fn migration_waits_for_an_open_write<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.registrar.end(xid(1));
    let mut writer = local(f.pool.begin()).await.expect("begins");
    run(&mut writer, TAKE).await.expect("runs");
    let index = local(run(&f.pool, "CREATE INDEX by_count ON stock (count)"));
    // The statement must outlast this wait, which is longer than that of a branch on SQLite.
    let mut index = std::pin::pin!(index);
    let early = tokio::time::timeout(4 * limits::BUSY_STEP, &mut index).await;
    early.expect_err("it waits for the writer");
    writer.commit().await.expect("commits");
    index.await.expect("it is created");
    f.branch(xid(2), &[TAKE_OTHER]).await.expect("commits");
    f.roll_back(xid(2), 1).await.expect("rolls back");
}
