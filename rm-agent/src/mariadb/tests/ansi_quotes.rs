//! Tests sessions and servers on which double quotes enclose names.

use sqlx::{AssertSqlSafe, Connection as _, Executor as _, MySqlConnection, Row as _};

use super::{AtPool, Fixture, server, time_zones::pool_with, xid};
use crate::{
    Error,
    engine::{
        phase_two::ledger,
        tests::{inside, own, run},
    },
};

const TABLES: &str = "
CREATE TABLE t (id INT PRIMARY KEY, a VARCHAR(9), b VARCHAR(9), `c\"\\` INT,
  touched TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6));
CREATE TABLE child (id INT PRIMARY KEY, t INT, FOREIGN KEY (t) REFERENCES t (id) ON DELETE CASCADE);
CREATE TABLE unlogged (id INT PRIMARY KEY) ENGINE = MyISAM;
INSERT INTO t (id, a, b) VALUES (1, 'x', 'y'), (2, 'x', 'z'); INSERT INTO child VALUES (1, 2);
CREATE FUNCTION noted(n INT) RETURNS INT BEGIN INSERT INTO child VALUES (n, 1); RETURN n; END;
CREATE VIEW plain AS SELECT id, UPPER(a) AS a FROM t;
CREATE VIEW writing AS SELECT noted(id + 5) AS id FROM t";

const ANSI: &str = "sql_mode = 'ANSI,STRICT_ALL_TABLES'";

/// Runs and undoes statements of each kind on a pool whose sessions have `ANSI_QUOTES`.
async fn write_and_undo(f: &Fixture, pool: &AtPool) {
    let before = f.dumps(&["t", "child"]).await;
    let mut tx = pool.begin_in(xid(1)).await.expect("begins");
    for sql in [
        r#"SAVEPOINT "a b"; DELETE FROM "t"; ROLLBACK TO "a b""#,
        r#"UPDATE "t" SET "c""\" = 1 WHERE "id" = 1; UPDATE t SET b = '"' || "a" WHERE id = 1"#,
        r#"INSERT INTO "t" ("id", "a") VALUES (1, ''), (3, '') ON DUPLICATE KEY UPDATE "a" = "b""#,
        r#"SELECT "a" FROM "plain""#,
        r#"SELECT "a" FROM "t" AS "u" WHERE "u"."id" = 2 FOR UPDATE"#,
    ] {
        tx.execute(sql).await.expect(sql);
    }
    let delete = sqlx::query(r#"DELETE FROM "t" WHERE "id" = ?"#).bind(2);
    delete.execute(&mut tx).await.expect("deletes");
    let refused = tx.execute(r#"SELECT * FROM "writing""#).await;
    assert!(refused.expect_err("writes").to_string().contains("noted"));
    tx.commit().await.expect("commits");
    let rows = f.rows("SELECT id, a, b FROM t ORDER BY id").await;
    assert_eq!(rows, [r#"1,"x,"x"#, "3,,"]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dumps(&["t", "child"]).await, before);
}

#[tokio::test]
async fn names_in_double_quotes_work_in_every_kind_of_statement() {
    let f = Fixture::new(TABLES).await;
    write_and_undo(&f, &pool_with(&f, ANSI)).await;
}

#[tokio::test]
async fn one_text_follows_the_mode_of_the_session_that_runs_it() {
    let f = Fixture::with(TABLES, |builder| builder.max_connections(1)).await;
    for (mode, expected) in [("", "b"), ("ANSI_QUOTES", "y"), ("", "b")] {
        f.execute(&format!("SET sql_mode = '{mode}'")).await;
        let read = f.pool.fetch_one(r#"SELECT "b" FROM t WHERE id = 1"#);
        let row = inside(xid(1), read).await.expect("reads");
        assert_eq!(row.get::<&str, _>(0), expected);
        let update = run(&f.pool, r#"UPDATE t SET a = "b" WHERE id = 1"#);
        inside(xid(1), update).await.expect("updates");
        assert_eq!(f.rows("SELECT a FROM t WHERE id = 1").await, [expected]);
    }
}

#[tokio::test]
async fn double_quotes_hide_no_write_in_a_read_on_the_pool() {
    let f = Fixture::new(TABLES).await;
    let pool = pool_with(&f, ANSI);
    for sql in [
        r#"SELECT "noted"(7)"#,
        r#"SELECT * FROM "writing""#,
        r#"SELECT 1 AS "\", noted(7) -- ""#,
        r#"SELECT 1 AS "\" /*! , noted(7) */ -- ""#,
    ] {
        let error = inside(xid(1), pool.execute(sql)).await.expect_err(sql);
        assert!(matches!(own(&error), Error::Statement { .. }), "{error}");
    }
    let two = r#"SELECT 1 AS "\"; DELETE FROM child -- ""#;
    inside(xid(1), pool.execute(two)).await.expect("a branch");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.rows("SELECT * FROM child").await, ["1,2"]);
}

#[tokio::test]
async fn xa_branch_reads_double_quotes_as_names() {
    let f = Fixture::new(TABLES).await;
    let bound = ledger::claim_cluster(f.pool.phase_two(), [7; 16]);
    bound.await.expect("it has no cluster yet");
    let xa = pool_with(&f, ANSI).xa();
    let mut tx = xa.begin_in(xid(1)).await.expect("begins");
    let error = tx.execute(r#"INSERT INTO "unlogged" VALUES (1)"#).await;
    assert!(matches!(
        own(&error.expect_err("MyISAM")),
        Error::Table { .. }
    ));
    let error = tx.execute(r#"SELECT 1 AS "\"; COMMIT -- ""#).await;
    let error = error.expect_err("it commits");
    assert!(matches!(own(&error), Error::TransactionControl { .. }));
    let update = tx.execute(r#"UPDATE "t" SET "a" = "b""#).await;
    assert_eq!(update.expect("updates").rows_affected(), 2);
    tx.rollback().await.expect("rolls back");
}

/// The user is not an administrator, so the startup check must read the database's name in its
/// grants.
#[tokio::test]
async fn server_whose_global_mode_is_ansi_is_set_up_checked_and_undone() {
    let own = server::start_with("--sql-mode=ANSI,STRICT_ALL_TABLES");
    let url = server::database_on(&own.base_url).await;
    let (_, database) = url.rsplit_once('/').expect("the URL has a database");
    let mut admin = MySqlConnection::connect(&url).await.expect("connects");
    let printed = crate::schema::print(&url).expect("a MySQL URL");
    let setup = format!(
        "{printed} CREATE USER app@'127.0.0.1', app@localhost;
         GRANT ALL ON {database}.* TO app@'127.0.0.1', app@localhost;
         GRANT SELECT ON performance_schema.* TO app@'127.0.0.1', app@localhost"
    );
    admin.execute(AssertSqlSafe(setup)).await.expect("set up");
    let f = Fixture::at(url.replace("root@", "app@"), TABLES, |builder| builder).await;
    crate::schema::check(&f.url).await.expect("in order");
    let tables = crate::schema::tables(&f.url).await.expect("reads");
    let refused = tables.iter().filter(|table| table.update.is_some());
    assert!(
        refused.map(|table| &table.table).eq(["unlogged"]),
        "{tables:?}"
    );
    write_and_undo(&f, &f.pool).await;
}
