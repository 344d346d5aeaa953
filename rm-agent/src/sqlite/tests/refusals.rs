//! Tests unsupported databases and settings.

use std::sync::Arc;

use sqlx::{ConnectOptions as _, Executor as _, sqlite::SqliteConnectOptions};

use super::{AtPool, Fixture, folder, registrar::TestRegistrar, shapes::SCHEMA, xid};

fn build(url: &str) -> AtPool {
    AtPool::builder(url)
        .resource("x")
        .build(Arc::new(TestRegistrar::default()))
        .expect("lazy")
}

async fn check_error(url: &str) -> String {
    build(url).check().await.expect_err(url).to_string()
}

#[tokio::test]
async fn startup_check_explains_why_database_is_unsupported() {
    let folder = folder();
    let url = |name: &str| format!("sqlite://{}", folder.path().join(name).display());
    let make = async |name: &str, sql: &'static str| {
        let options: SqliteConnectOptions = url(name).parse().expect("a URL");
        let mut connection = options
            .create_if_missing(true)
            .connect()
            .await
            .expect("opened");
        connection
            .execute(sqlx::raw_sql(sql))
            .await
            .expect("prepared");
        url(name)
    };
    let error = check_error(&url("missing.db")).await;
    assert!(error.contains("unable to open"), "{error}");
    let plain = make("plain.db", "CREATE TABLE t (id)").await;
    let error = check_error(&plain).await;
    assert!(error.contains("journal_mode is delete"), "{error}");
    assert!(error.contains("journal_mode = WAL"), "{error}");
    let error = check_error("sqlite::memory:").await;
    assert!(error.contains("use a file database"), "{error}");
    let wide = make(
        "wide.db",
        "PRAGMA encoding = 'UTF-16'; PRAGMA journal_mode = WAL; CREATE TABLE t (id)",
    );
    let error = check_error(&wide.await).await;
    assert!(error.contains("encoding is UTF-16"), "{error}");
    let empty = make("empty.db", "PRAGMA journal_mode = WAL").await;
    let error = check_error(&empty).await;
    assert!(error.contains("undo_log does not exist"), "{error}");
    assert!(error.contains("accede schema create"), "{error}");
    let other = make(
        "other.db",
        "PRAGMA journal_mode = WAL; CREATE TABLE undo_log (xid TEXT); CREATE TABLE accede_meta (a)",
    );
    let error = check_error(&other.await).await;
    assert!(error.contains("undo_log.xid has type TEXT"), "{error}");

    for url in [plain, empty, url("new.db")] {
        crate::schema::create(&url).await.expect("created");
        crate::schema::create(&url)
            .await
            .expect("a repeat changes nothing");
        crate::schema::check(&url).await.expect("fits");
        build(&url).check().await.expect("fits");
    }
}

#[tokio::test]
async fn startup_check_rejects_newer_or_incomplete_schema() {
    let f = Fixture::new("UPDATE accede_meta SET schema_version = 2").await;
    let error = check_error(&f.url).await;
    assert!(error.contains("upgrade the service"), "{error}");
    f.execute("DELETE FROM accede_meta").await;
    let error = check_error(&f.url).await;
    assert!(error.contains("no row for this schema version"), "{error}");
    f.execute("ALTER TABLE undo_log DROP COLUMN log_created")
        .await;
    let error = check_error(&f.url).await;
    assert!(error.contains("has no column log_created"), "{error}");
}

#[tokio::test]
async fn builder_reports_missing_or_invalid_settings() {
    let registrar = || Arc::new(TestRegistrar::default());
    let error = AtPool::builder("sqlite:///tmp/x.db")
        .build(registrar())
        .expect_err("no name");
    assert!(error.to_string().contains("no resource name"), "{error}");
    let error = AtPool::builder("sqlite:///tmp/x.db")
        .resource("x")
        .phase_two_connections(0)
        .build(registrar())
        .expect_err("no connections");
    assert!(
        error.to_string().contains("phase_two_connections"),
        "{error}"
    );
    let error = AtPool::builder("postgres://x")
        .resource("x")
        .build(registrar())
        .expect_err("no SQLite");
    assert!(error.to_string().contains("URL is invalid"), "{error}");
}

#[tokio::test]
async fn allowed_triggers_and_functions_are_accepted() {
    let f = Fixture::with(SCHEMA, |builder| {
        builder
            .allow_trigger("guarded", "guard")
            .allow_function("load_extension")
    })
    .await;
    f.branch(xid(1), &["INSERT INTO guarded VALUES (1, 1)"])
        .await
        .expect("allowed");
    let error = f
        .branch(xid(2), &["SELECT load_extension('nothing')"])
        .await
        .expect_err("allowed here, not by the database");
    assert!(error.as_database_error().is_some(), "{error}");
}

/// Older versions created the fence table without its `payload` column.
#[tokio::test]
async fn schema_of_older_version_is_detected_and_upgraded() {
    let f =
        Fixture::new("DROP INDEX accede_fence_open; ALTER TABLE accede_fence DROP payload").await;
    let error = crate::schema::check(&f.url).await.expect_err("older");
    let error = error.to_string();
    assert!(
        error.contains("accede_fence has no column payload"),
        "{error}"
    );
    assert!(error.contains("accede schema create"), "{error}");
    f.pool.check_fences().await.expect_err("older");
    for _ in 0..2 {
        crate::schema::create(&f.url).await.expect("upgraded");
        crate::schema::check(&f.url).await.expect("fits");
    }
}

#[tokio::test]
async fn trigger_write_to_table_with_accede_prefix_is_undone() {
    let f = Fixture::new(
        "CREATE TABLE item (id INTEGER PRIMARY KEY); CREATE TABLE accede_test (id INTEGER PRIMARY KEY);
         CREATE TRIGGER copy AFTER INSERT ON item BEGIN INSERT INTO accede_test VALUES (NEW.id); END",
    )
    .await;
    let insert = ["INSERT INTO item VALUES (1)"];
    f.branch(xid(1), &insert).await.expect("accepted");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.number("SELECT count(*) FROM accede_test").await, 0);
}
