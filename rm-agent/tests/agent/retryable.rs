//! Tests which errors from real databases are retryable.

use accede_rm_agent::is_retryable;
use accede_test_servers::{mariadb::MariaDb, postgres::Postgres};
use sqlx::{MySqlPool, PgPool};

#[tokio::test]
async fn postgres_errors_are_classified_as_retryable_or_not() {
    let server = Postgres::start();
    let pool = PgPool::connect(&server.url("postgres")).await;
    let pool = pool.expect("connects");
    for (sql, retryable) in [
        // A pooler may hand out a session with unexpected or missing prepared statements.
        ("PREPARE a AS SELECT 1; PREPARE a AS SELECT 1", true),
        ("EXECUTE unknown", true),
        (
            "DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '40001'; END $$",
            true,
        ),
        ("SELECT 1 / 0", false),
        ("SELECT * FROM unknown", false),
    ] {
        let error = sqlx::raw_sql(sql).execute(&pool).await.expect_err(sql);
        assert_eq!(is_retryable(&error), retryable, "{sql}: {error}");
    }
    pool.close().await;
}

#[tokio::test]
async fn mariadb_errors_are_classified_as_retryable_or_not() {
    let server = MariaDb::start().await;
    let pool = MySqlPool::connect(&server.url("mysql")).await;
    let pool = pool.expect("connects");
    for (sql, retryable) in [
        // The error of `innodb_snapshot_isolation`: "Record has changed since last read".
        ("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1020", true),
        ("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1021", false),
        ("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213", true),
        ("SELECT * FROM unknown", false),
    ] {
        let error = sqlx::raw_sql(sql).execute(&pool).await.expect_err(sql);
        assert_eq!(is_retryable(&error), retryable, "{sql}: {error}");
    }
    pool.close().await;
}
