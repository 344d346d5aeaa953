//! PostgreSQL's settings, replicas and identity.

use accede_log::rows::{Append, InstanceRow, Store as _};
use accede_test_servers::postgres::Postgres;

use crate::fixture::{Db, append, assert_outage, assert_refusal, link, row, snapshot};
use crate::{contract, logged};

async fn set_default(db: &Db, setting: &str) {
    db.run(&format!("ALTER DATABASE {} SET {setting}", db.name()))
        .await;
}

#[tokio::test]
async fn unusual_defaults_change_nothing() {
    let (db, user) = Db::postgres().await.with_user().await;
    db.run(&format!("CREATE SCHEMA own AUTHORIZATION {user}"))
        .await;
    set_default(&db, "search_path = own").await;
    for setting in [
        "default_transaction_isolation = serializable",
        "default_transaction_deferrable = on",
        "bytea_output = escape",
        "standard_conforming_strings = off",
        "synchronous_commit = off",
    ] {
        db.run(&format!("ALTER ROLE {user} SET {setting}")).await;
    }
    contract::run_basics(&db).await;
}

#[tokio::test]
async fn short_statement_timeout_does_not_fail_a_slow_append() {
    let db = Db::postgres().await;
    db.log(0).await;
    db.run("ALTER TABLE accede_log ADD CHECK (pg_sleep(0.7)::text = '') NOT VALID")
        .await;
    set_default(&db, "statement_timeout = 500").await;
    assert_eq!(append(&mut *db.connect().await, 1).await, Ok(true));
}

#[tokio::test]
async fn append_raises_synchronous_commit_and_never_lowers_it() {
    let db = Db::postgres().await;
    db.log(0).await;
    db.run("ALTER TABLE accede_log ADD used text DEFAULT current_setting('synchronous_commit')")
        .await;
    for (idx, default) in (1..).zip(["off", "local", "remote_write", "remote_apply"]) {
        set_default(&db, &format!("synchronous_commit = {default}")).await;
        assert_eq!(append(&mut *db.connect().await, idx).await, Ok(true));
    }
    let used = db
        .run("SELECT used FROM accede_log WHERE idx > 0 ORDER BY idx")
        .await;
    assert_eq!(used, ["on", "on", "on", "remote_apply"]);
}

#[tokio::test]
async fn read_only_default_is_an_outage_and_allows_reads() {
    let db = Db::postgres().await;
    db.log(0).await;
    set_default(&db, "default_transaction_read_only = on").await;
    assert!(db.connect().await.last().await.unwrap().is_some());
    assert_outage(db.connect().await.check().await, "is read-only");
    assert_outage(append(&mut *db.connect().await, 1).await, "is read-only");
}

#[tokio::test]
async fn row_level_security_is_refused() {
    let (db, user) = Db::postgres().await.with_user().await;
    db.run(&format!("CREATE SCHEMA AUTHORIZATION {user}")).await;
    let mut tables = db.log(0).await;
    let alter = "ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY";
    db.run(&format!("ALTER TABLE {user}.accede_log {alter}"))
        .await;
    assert_refusal(tables.check().await, "row-level security");
}

#[tokio::test]
async fn role_without_pg_control_system_warns_once_and_still_notices_a_loaded_dump() {
    let (db, user) = Db::postgres().await.with_user().await;
    db.run(&format!(
        "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC; \
         GRANT CREATE ON SCHEMA public TO {user}"
    ))
    .await;
    let database = db.database();
    let mut tables = database.connect().await.unwrap();
    tables.create(b"header", &row(0)).await.unwrap();
    let mut tables = database.connect().await.unwrap();
    assert_eq!(append(&mut *tables, 1).await, Ok(true));
    for warning in ["pg_control_system", "fsync = off"] {
        assert_eq!(logged::lines_with(&["WARN", db.name(), warning]), 1);
    }
    db.run(&format!(
        "SET ROLE {user}; ALTER TABLE accede_log RENAME TO old; \
         CREATE TABLE accede_log (LIKE old INCLUDING ALL); INSERT INTO accede_log TABLE old"
    ))
    .await;
    assert_eq!(append(&mut *tables, 2).await, Ok(false));
}

#[tokio::test]
async fn identity_changes_when_the_rows_are_reloaded_or_the_database_is_copied() {
    let server = Postgres::start();
    let db = Db::at(server.url("postgres"));
    db.log(0).await;
    db.run(
        "CREATE TABLE dump AS TABLE accede_log; TRUNCATE accede_log; \
         INSERT INTO accede_log TABLE dump",
    )
    .await;
    let mut tables = db.connect().await;
    assert_eq!(append(&mut *tables, 1).await, Ok(false));
    let carried = tables.append(link(0), &row(1), Append::OnAnyServer).await;
    assert_eq!(carried, Ok(true));
    drop(tables);
    let other = Db::at(server.url("template1"));
    other.run("CREATE DATABASE copy TEMPLATE postgres").await;
    let copy = Db::at(server.url("copy"));
    assert_eq!(append(&mut *copy.connect().await, 2).await, Ok(false));
    assert_eq!(append(&mut *db.connect().await, 2).await, Ok(true));
}

#[tokio::test]
async fn role_that_does_not_see_the_log_cannot_begin_another() {
    let db = Db::postgres().await;
    db.run("CREATE SCHEMA first").await;
    set_default(&db, "search_path = first").await;
    db.log(0).await;
    set_default(&db, "search_path = public").await;
    let created = db.connect().await.create(b"header", &row(0)).await;
    assert_refusal(created, "SET search_path = first");
}

#[tokio::test]
async fn dropped_log_looks_empty() {
    let db = Db::postgres().await;
    let mut tables = db.log(0).await;
    db.run("DROP TABLE accede_log").await;
    assert_eq!(append(&mut *tables, 1).await, Ok(false));
    assert_eq!(tables.read(0, 2).await, Ok(Vec::new()));
    assert_eq!(tables.last().await, Ok(None));
}

#[tokio::test]
async fn required_tls_is_refused_by_a_server_without_it() {
    let db = Db::at(format!("{}?sslmode=verify-full", Db::postgres().await.url));
    assert_refusal(db.database().connect().await, "sslmode");
}

#[tokio::test]
async fn identity_survives_a_restart_and_changes_with_a_promotion() {
    let server = Postgres::start();
    let db = Db::at(server.url("postgres"));
    db.log(0).await;
    server.down();
    server.up();
    assert_eq!(append(&mut *db.connect().await, 1).await, Ok(true));

    let data = db.run("SHOW data_directory").await.remove(0);
    db.run(&format!("COPY (SELECT) TO '{data}/standby.signal'"))
        .await;
    server.down();
    server.up();
    assert_eq!(db.connect().await.last().await.unwrap().unwrap().idx, 1);
    assert_outage(db.connect().await.check().await, "is read-only");
    assert_outage(append(&mut *db.connect().await, 2).await, "is read-only");

    let mut tables = db.connect().await;
    assert_eq!(db.run("SELECT pg_promote()").await, ["t"]);
    assert_eq!(append(&mut *tables, 2).await, Ok(false));
    assert_eq!(
        tables.append(link(1), &row(2), Append::OnAnyServer).await,
        Ok(true)
    );
}

#[tokio::test]
async fn wrong_password_is_refused_and_an_encoded_one_works() {
    let server = Postgres::start();
    let db = Db::at(server.url("postgres"));
    let rules = db.run("SHOW hba_file").await.remove(0);
    db.run(&format!(
        "ALTER ROLE postgres PASSWORD 'a+b@/#'; \
         COPY (SELECT 'host all all 127.0.0.1/32 scram-sha-256') TO '{rules}'"
    ))
    .await;
    server.down();
    server.up();
    let wrong = Db::at(db.url.replace('@', ":hunter2@"));
    assert_refusal(
        wrong.database().connect().await,
        "password authentication failed",
    );
    Db::at(db.url.replace('@', ":a+b%40%2F%23@"))
        .connect()
        .await;
    Db::at(format!("{}?password=a+b%40%2F%23", db.url))
        .connect()
        .await;
}

#[tokio::test]
async fn without_the_synchronous_replica_writes_wait_and_retries_leave_no_sessions() {
    let server = Postgres::start();
    let db = Db::at(server.url("postgres"));
    let mut tables = db.log(3).await;
    let old = snapshot(&mut *tables, 1, &[0]).await;
    let kept = snapshot(&mut *tables, 2, &[0]).await;
    server.down();
    server.up_with("-c synchronous_standby_names=absent -c synchronous_commit=off");

    let write = async |which: u64| {
        let mut tables = db.connect().await;
        match which {
            1 => append(&mut *tables, 4).await.map(drop),
            2 => tables.put_part(link(3), kept.digest, 1, b"part").await,
            3 => tables.trim(None, 1, kept).await.map(drop),
            _ => tables.remove_snapshot(old, Some(kept)).await,
        }
    };
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    for which in 1..=4 {
        db.abandon(write(which), waiting, which).await;
    }
    for retry in futures_util::future::join_all([1, 1, 1, 2, 3, 4].map(write)).await {
        assert_outage(retry, "synchronous replica");
    }

    // Neither a row that is already there nor an instance's row waits.
    db.run("ALTER ROLE postgres SET synchronous_commit = on")
        .await;
    let mut tables = db.connect().await;
    let prompt = async {
        assert_eq!(append(&mut *tables, 3).await, Ok(false));
        let status = "status".into();
        tables
            .put_instance(&InstanceRow {
                id: 1,
                beat: 1,
                status,
            })
            .await
            .unwrap();
        tables.remove_instance(1, 1).await.unwrap();
    };
    tokio::select! {
        () = prompt => {}
        () = db.until_number(waiting, 5) => panic!("a statement waits for the replica"),
    }
    drop(tables);
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'accede'";
    db.until_number(sessions, 4).await;
}

#[tokio::test]
async fn commit_whose_wait_for_the_replica_is_canceled_is_not_acknowledged() {
    let server = Postgres::start();
    let db = Db::at(server.url("postgres"));
    db.log(0).await;
    server.down();
    server.up_with("-c synchronous_standby_names=absent -c client_min_messages=error");
    let mut tables = db.connect().await;
    assert_eq!(tables.why_asynchronous().await, Ok(None));
    let cancel =
        "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let (appended, ()) = tokio::join!(append(&mut *tables, 1), db.until_number(cancel, 1));
    assert_outage(appended, "the synchronous replica may lack it");
}

#[tokio::test]
async fn warning_before_the_commit_does_not_fail_an_append() {
    let db = Db::postgres().await;
    let mut tables = db.log(0).await;
    // Releasing a lock that is not held raises a warning.
    db.run("ALTER TABLE accede_log ADD CHECK (NOT pg_advisory_unlock(1))")
        .await;
    assert_eq!(append(&mut *tables, 1).await, Ok(true));
}

#[tokio::test]
async fn default_privileges_are_revoked_except_from_the_coordinators_group() {
    let (db, user) = Db::postgres().await.with_user().await;
    let [anon, group] = ["anon", "group"].map(|role| format!("{user}_{role}"));
    db.run(&format!(
        "CREATE ROLE {anon} ROLE {user}; CREATE ROLE {group} ROLE {user}; \
         REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT CREATE ON SCHEMA public TO {group}; \
         ALTER DEFAULT PRIVILEGES FOR ROLE {user} GRANT ALL ON TABLES TO PUBLIC, {anon}, {group}"
    ))
    .await;
    let open_to = async |role: &str| {
        db.number(&format!(
            "SELECT count(*) FROM pg_class WHERE relname LIKE 'accede_log%' AND relkind = 'r' \
             AND has_table_privilege('{role}', oid, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE')"
        ))
        .await
    };
    let warnings = || logged::lines_with(&["WARN", &format!("{anon} can change"), "REVOKE ALL"]);
    db.log(1).await.check().await.unwrap();
    assert_eq!([open_to(&anon).await, open_to(&group).await], [0, 3]);
    assert_eq!(warnings(), 0);

    // Existing tables keep their grants, and an administrator's groups get none on a new table.
    db.run(&format!(
        "GRANT DELETE ON accede_log TO {anon}; DROP TABLE accede_log_instance; \
         ALTER ROLE {user} CREATEROLE"
    ))
    .await;
    db.log(0).await.check().await.unwrap();
    assert_eq!([open_to(&anon).await, open_to(&group).await], [1, 2]);
    assert_eq!(warnings(), 1);
}
