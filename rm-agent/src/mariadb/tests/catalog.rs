//! Tests how foreign keys are read from the catalog, and how cached metadata is renewed.

use std::{cell::Cell, time::Duration};

use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection};

use super::{Fixture, is_held, server, xid};
use crate::{
    Error, clock,
    engine::{
        phase_two::finish::PhaseTwoError,
        tests::{own, run, stuck},
    },
    limits::METADATA_RECHECK,
    mariadb::catalog::references::References,
};

/// Schema scripts create tables in any order. If the child comes first, the server keeps the
/// foreign key's own spelling of the referenced column.
const COUNTRIES: &str = "
SET foreign_key_checks = 0;
CREATE TABLE city (id INT PRIMARY KEY, code VARCHAR(8),
  FOREIGN KEY (Code) REFERENCES country (CODE) ON UPDATE SET NULL ON DELETE CASCADE);
CREATE TABLE country (id INT PRIMARY KEY, code VARCHAR(8) NOT NULL UNIQUE);
SET foreign_key_checks = 1;
INSERT INTO country VALUES (1, 'a'); INSERT INTO city VALUES (1, 'a');";

#[tokio::test]
async fn a_foreign_key_may_spell_its_columns_in_another_case() {
    let f = Fixture::new(COUNTRIES).await;
    let before = f.dumps(&["city", "country"]).await;
    let writes = [
        "UPDATE country SET code = 'b'",
        "DELETE FROM country",
        "INSERT INTO country VALUES (2, 'c')",
    ];
    for (number, sql) in (1..).zip(writes) {
        f.branch(xid(number), &[sql]).await.expect(sql);
        f.roll_back(xid(number), 1).await.expect(sql);
        assert_eq!(f.dumps(&["city", "country"]).await, before, "{sql}");
        f.registrar.release();
    }
    f.branch(xid(8), &[writes[2]]).await.expect("commit");
    let city = f.branch(xid(9), &["INSERT INTO city VALUES (2, 'c')"]);
    assert!(is_held(city.await, "its country may be undone"));
}

/// MariaDB only: MySQL does not create foreign keys that reference a missing or virtual column.
#[tokio::test]
async fn table_is_refused_if_a_foreign_key_references_a_missing_or_virtual_column() {
    if server::is_mysql() {
        return;
    }
    let f = Fixture::new(
        "SET foreign_key_checks = 0;
         CREATE TABLE a (id INT PRIMARY KEY, c INT, FOREIGN KEY (c) REFERENCES absent (nothing));
         CREATE TABLE absent (id INT PRIMARY KEY);
         SET foreign_key_checks = 1;
         CREATE TABLE computed (id INT PRIMARY KEY, v INT AS (id + 1) VIRTUAL, KEY (v));
         CREATE TABLE b (id INT PRIMARY KEY, c INT,
           FOREIGN KEY (c) REFERENCES computed (v) ON DELETE CASCADE);",
    )
    .await;
    for sql in ["DELETE FROM absent", "DELETE FROM computed"] {
        let error = f.branch(xid(1), &[sql]).await.expect_err(sql);
        assert!(matches!(own(&error), Error::Table { .. }), "{error}");
        assert!(
            error.to_string().contains("references its column"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn foreign_key_that_is_dropped_during_a_scan_is_not_taken_for_a_hidden_one() {
    const KEYS: usize = 20;
    let keys: Vec<_> = (0..KEYS)
        .map(|key| format!("CONSTRAINT key_{key} FOREIGN KEY (id) REFERENCES parent (id)"))
        .collect();
    let f = Fixture::new(&format!(
        "CREATE TABLE parent (id INT PRIMARY KEY); CREATE TABLE child (id INT PRIMARY KEY, {})",
        keys.join(", ")
    ))
    .await;
    let schema = f.url.rsplit('/').next().expect("a name");
    let mut connection = MySqlConnection::connect(&f.url).await.expect("connects");
    let is_migrated = Cell::new(false);
    let migration = async {
        for key in 0..KEYS {
            let ddl = format!("ALTER TABLE child DROP FOREIGN KEY key_{key}");
            f.execute(&ddl).await;
        }
        is_migrated.set(true);
    };
    let scans = async {
        while !is_migrated.get() {
            let found = References::read(&mut connection, schema).await;
            let found = found.expect("readable");
            assert_eq!(found.without_rule().next(), None);
        }
    };
    tokio::join!(migration, scans);
}

#[tokio::test]
async fn first_use_of_table_reads_current_foreign_keys() {
    let f = Fixture::new("CREATE TABLE first (id INT PRIMARY KEY)").await;
    let insert = ["INSERT INTO first VALUES (1)"];
    f.branch(xid(1), &insert).await.expect("commit");
    f.execute(COUNTRIES).await;
    let before = f.dump("city").await;
    let delete = ["DELETE FROM country"];
    f.branch(xid(2), &delete).await.expect("commit");
    f.roll_back(xid(2), 1).await.expect("undone");
    assert_eq!(f.dump("city").await, before);
}

/// Uses its own server, because reading the foreign keys of the server that all tests share can
/// take longer than a metadata renewal may.
#[tokio::test]
async fn table_metadata_is_renewed_in_the_background_before_it_expires() {
    let own = server::start();
    let url = server::database_on(&own.base_url).await;
    let tables = "CREATE TABLE parent (id INT PRIMARY KEY); INSERT INTO parent VALUES (1);
         CREATE TABLE child (id INT PRIMARY KEY, p INT,
           FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE)";
    let f = Fixture::at(url, tables, |builder| builder.max_connections(1)).await;
    // Runs a branch, and returns how many catalog queries the application's connection ran before
    // it.
    let statements = async || {
        let mut tx = f.pool.begin_plain().await?;
        let status = sqlx::raw_sql("SHOW SESSION STATUS LIKE 'Com_show_warnings'");
        let count: String = sqlx::Row::try_get(&status.fetch_one(&mut tx).await?, 1)?;
        tx.commit().await?;
        let mut tx = f.pool.begin_in(xid(1)).await?;
        sqlx::query("DELETE FROM parent").execute(&mut tx).await?;
        tx.rollback().await?;
        Ok::<i64, sqlx::Error>(count.parse().expect("a number"))
    };
    statements().await.expect("reads the catalog");
    let mut total = statements().await.expect("accepted");
    assert!(total > 0);
    let mut pace = tokio::time::interval(METADATA_RECHECK / 100);
    // Branches can go this long without reading the catalog only if it is renewed in the
    // background. If a renewal is late, as on a loaded machine, the wait starts again.
    let renewed = async {
        let mut last_read = clock::now();
        while clock::now() - last_read < METADATA_RECHECK + METADATA_RECHECK / 5 {
            pace.tick().await;
            let before = std::mem::replace(&mut total, statements().await.expect("accepted"));
            if total != before {
                last_read = clock::now();
            }
        }
    };
    let renewed = tokio::time::timeout(Duration::from_secs(120), renewed).await;
    renewed.expect("branches keep reading the catalog");

    f.execute(
        "CREATE TABLE heap (p INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE)",
    )
    .await;
    let created = clock::now();
    loop {
        pace.tick().await;
        let is_due = clock::now() - created >= METADATA_RECHECK;
        match statements().await {
            Ok(_) => assert!(!is_due, "the new foreign key was not noticed in time"),
            Err(error) => return assert!(error.to_string().contains("heap"), "{error}"),
        }
    }
}

const FAMILY: &str = "
CREATE TABLE parent (id INT PRIMARY KEY); INSERT INTO parent VALUES (1);
CREATE TABLE child (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE);
INSERT INTO child VALUES (1, 1); CREATE TABLE other (id INT PRIMARY KEY); CREATE TABLE zz (id INT);";

/// Runs `work` while DDL holds an exclusive metadata lock on `table`. RENAME locks its tables in the
/// order of their names, and waits here for the last one.
async fn while_locked(f: &Fixture, table: &str, work: impl Future<Output = ()>) {
    let mut reader = MySqlConnection::connect(&f.url).await.expect("connects");
    let mut migration = MySqlConnection::connect(&f.url).await.expect("connects");
    let hold = sqlx::raw_sql("BEGIN; SELECT * FROM zz").execute(&mut reader);
    hold.await.expect("reads");
    let rename = format!("RENAME TABLE {table} TO zzz, zzz TO {table}, zz TO zzz, zzz TO zz");
    let rename = sqlx::raw_sql(AssertSqlSafe(rename)).execute(&mut migration);
    let meanwhile = async {
        let waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                       WHERE STATE = 'Waiting for table metadata lock' AND INFO LIKE 'RENAME%'";
        while f.number(waiting).await == 0 {
            tokio::task::yield_now().await;
        }
        work.await;
        reader.close().await.expect("closes");
    };
    tokio::join!(rename, meanwhile).0.expect("renamed");
}

/// Uses its own server, because the DDL lock would block other tests' catalog queries. Only MariaDB
/// leaves locked tables out of such queries.
#[tokio::test]
async fn a_table_that_is_locked_by_ddl_is_not_overlooked() {
    if server::is_mysql() {
        return;
    }
    let own = server::start();
    let url = server::database_on(&own.base_url).await;
    let f = Fixture::at(url, FAMILY, |builder| builder).await;
    f.execute("SET GLOBAL max_error_count = 0").await;
    let before = f.dump("child").await;
    let delete = "DELETE FROM parent";
    for table in ["child", "parent"] {
        let cold = Fixture::connect(f.url.clone(), |builder| builder).await;
        let branch = async {
            let mut tx = cold.pool.begin_in(xid(1)).await.expect("begin");
            run(&mut tx, "SELECT * FROM other").await.expect("reads");
            let error = run(&mut tx, delete).await.expect_err("cannot be planned");
            assert!(crate::error::is_retryable(&error), "{error}");
            assert!(error.to_string().contains(table), "{error}");
        };
        while_locked(&f, table, Box::pin(branch)).await;
    }
    f.branch(xid(2), &[delete]).await.expect("commit");
    f.roll_back(xid(2), 1).await.expect("undone");
    assert_eq!(f.dump("child").await, before);
    f.registrar.release();

    let insert = ["INSERT INTO parent VALUES (2)"];
    f.branch(xid(3), &insert).await.expect("commit");
    f.execute("INSERT INTO child VALUES (2, 2)").await;
    let undo = async {
        let undone = f.roll_back(xid(3), 1).await;
        let is_retried =
            matches!(&undone, Err(PhaseTwoError::Failed { reason }) if reason.contains("child"));
        assert!(is_retried, "{undone:?}");
    };
    while_locked(&f, "child", Box::pin(undo)).await;
    stuck(f.roll_back(xid(3), 1).await);
    assert_eq!(f.number("SELECT COUNT(*) FROM child").await, 2);
}
