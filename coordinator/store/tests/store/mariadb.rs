//! The settings and the identity of MariaDB and MySQL.

use accede_log::rows::{InstanceRow, Store as _};
use accede_test_servers::mariadb::{self, is_mysql};

use crate::fixture::{Db, append, assert_outage, assert_refusal};
use crate::{contract, logged};

const COMMITTING: &str =
    "FROM information_schema.processlist WHERE state = 'Commit' OR state LIKE '%semi-sync ACK%'";

/// Global settings need a server of their own, which is slow to start, so these tests share one.
#[tokio::test]
async fn global_settings_are_overridden_refused_or_reported() {
    let server = mariadb::start_with("--log-bin=binlog --server-id=1 --sync-binlog=0");
    let db = Db::at(mariadb::database_on(&server.base_url).await);
    unsynced_binary_log_is_reported_once(&db).await;
    unsafe_settings_are_refused(&db).await;
    flushing_that_is_switched_off_later_fails_the_next_append(&server.base_url).await;
    unusual_defaults_change_nothing(&db).await;
    read_only_server_is_an_outage_even_for_an_administrator(&db).await;
    identity_is_what_differs_on_a_replica(&db).await;
    // MySQL needs a plugin for it.
    if !is_mysql() {
        without_the_semisynchronous_replica_retries_leave_no_sessions(&db).await;
        replication_is_synchronous_only_if_it_never_times_out(&db).await;
        commit_whose_wait_for_the_replica_is_killed_is_not_acknowledged(&db).await;
    }
    server.stop().unwrap();
}

async fn unsynced_binary_log_is_reported_once(db: &Db) {
    let database = db.database();
    for _ in 0..2 {
        database.connect().await.unwrap();
    }
    assert_eq!(
        logged::lines_with(&["WARN", &database.to_string(), "sync_binlog"]),
        1
    );
}

async fn flushing_that_is_switched_off_later_fails_the_next_append(server: &str) {
    let db = Db::at(mariadb::database_on(server).await);
    let mut tables = db.log(0).await;
    let set = "SET GLOBAL innodb_flush_log_at_trx_commit";
    db.run(&format!("{set} = 0")).await;
    assert!(append(&mut *tables, 1).await.is_err());
    db.run(&format!("{set} = 1")).await;
    assert_eq!(append(&mut *db.connect().await, 1).await, Ok(true));
}

async fn unsafe_settings_are_refused(db: &Db) {
    for (name, unsafe_value, safe) in [
        ("max_allowed_packet", "16776192", "16777216"),
        ("innodb_flush_log_at_trx_commit", "0", "1"),
        (
            "innodb_flush_log_at_trx_commit",
            "2",
            if is_mysql() { "1" } else { "3" },
        ),
        ("binlog_format", "STATEMENT", "MIXED"),
    ] {
        db.run(&format!("SET GLOBAL {name} = {unsafe_value}")).await;
        assert_refusal(
            db.database().connect().await,
            &format!("{name} is {unsafe_value}"),
        );
        db.run(&format!("SET GLOBAL {name} = {safe}")).await;
        db.connect().await;
    }
}

async fn unusual_defaults_change_nothing(db: &Db) {
    let (db, user) = db.with_user().await;
    let (mode, own) = if is_mysql() {
        ("ANSI", "sql_require_primary_key = 1")
    } else {
        (
            "ORACLE,EMPTY_STRING_IS_NULL",
            "innodb_force_primary_key = 1",
        )
    };
    // `init_connect` does not apply to the administrator, whose statements thus keep working.
    db.run(&format!(
        "GRANT ALL ON * TO {user}; \
         SET GLOBAL {own}, GLOBAL default_storage_engine = MyISAM, GLOBAL init_connect = \
           'SET autocommit = 0, completion_type = CHAIN, sql_select_limit = 1, sql_safe_updates = 1, \
              max_join_size = 1, sql_mode = \"{mode},NO_BACKSLASH_ESCAPES\"; \
            SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; START TRANSACTION'"
    ))
    .await;
    contract::run_basics(&db).await;

    let mut tables = db.log(1).await;
    let mut other = db.admin().await;
    other
        .run("BEGIN; DELETE FROM accede_log WHERE idx = 1")
        .await;
    assert_eq!(tables.last().await.unwrap().unwrap().idx, 1);
    other.run("ROLLBACK").await;
}

async fn read_only_server_is_an_outage_even_for_an_administrator(db: &Db) {
    db.run("SET GLOBAL read_only = 1").await;
    let mut tables = db.connect().await;
    assert!(tables.last().await.unwrap().is_some());
    assert_outage(tables.check().await, "is read-only");
    assert_outage(append(&mut *tables, 2).await, "is read-only");
    db.run("SET GLOBAL read_only = 0; SET GLOBAL TRANSACTION READ ONLY")
        .await;
    assert_outage(append(&mut *db.connect().await, 2).await, "is read-only");
    db.run("SET GLOBAL TRANSACTION READ WRITE").await;
}

async fn identity_is_what_differs_on_a_replica(db: &Db) {
    let mut tables = db.connect().await;
    assert_eq!(append(&mut *tables, 2).await, Ok(true));
    assert_eq!(tables.has_failed_over().await, Ok(false));
    db.run("SET GLOBAL server_id = 2").await;
    assert_eq!(tables.has_failed_over().await, Ok(!is_mysql()));
    let why = tables.why_asynchronous().await.unwrap().unwrap();
    assert!(why.contains("replication is off"), "{why}");
    assert_eq!(append(&mut *tables, 3).await, Ok(is_mysql()));
}

async fn without_the_semisynchronous_replica_retries_leave_no_sessions(db: &Db) {
    db.run("SET GLOBAL server_id = 1, GLOBAL rpl_semi_sync_master_timeout = 3600000")
        .await;
    let write = async |idx: Option<u64>, beat: u64| {
        let (mut tables, status) = (db.connect().await, "status".into());
        match idx {
            Some(idx) => append(&mut *tables, idx).await,
            None => tables
                .put_instance(&InstanceRow {
                    id: 1,
                    beat,
                    status,
                })
                .await
                .map(|()| true),
        }
    };
    let writing = "SELECT count(*) FROM information_schema.processlist \
        WHERE info LIKE 'INSERT%' OR info LIKE 'REPLACE%'";
    let committing = &format!("SELECT count(*) {COMMITTING}");
    for (idx, point) in [(3, "AFTER_COMMIT"), (4, "AFTER_SYNC")] {
        db.run(&format!(
            "SET GLOBAL rpl_semi_sync_master_wait_point = {point}, \
             GLOBAL rpl_semi_sync_master_enabled = 1"
        ))
        .await;
        for (row, waiting) in [(Some(idx), 1), (None, 2)] {
            db.abandon(write(row, 2 * idx), committing, waiting).await;
        }
        let retries = async { tokio::join!(write(Some(idx), 0), write(None, 2 * idx + 1)) };
        let (appended, beaten) = tokio::select! {
            results = retries => results,
            () = db.until_number(committing, 3) => panic!("a retry waits for the replica"),
        };
        assert_ne!(appended, Ok(true));
        assert_outage(beaten, "synchronous replica");
        db.until_number(writing, 2).await;
        db.run("SET GLOBAL rpl_semi_sync_master_enabled = 0").await;
        db.until_number(writing, 0).await;
    }
}

async fn replication_is_synchronous_only_if_it_never_times_out(db: &Db) {
    let mut tables = db.connect().await;
    let set = "SET GLOBAL rpl_semi_sync_master";
    for (sql, expected) in [
        (
            format!("{set}_timeout = 1; {set}_enabled = 1"),
            "after 1 ms",
        ),
        (
            format!("DELETE FROM accede_log_instance; {set}_timeout = 4294967295"),
            "has timed out",
        ),
        (format!("{set}_wait_no_slave = 0"), "wait_no_slave is off"),
    ] {
        db.run(&sql).await;
        let why = tables.why_asynchronous().await.unwrap().unwrap();
        assert!(why.contains(expected), "{why}");
    }
    db.run(&format!(
        "{set}_enabled = 0; {set}_wait_no_slave = 1; {set}_enabled = 1"
    ))
    .await;
    assert_eq!(tables.why_asynchronous().await, Ok(None));
}

async fn commit_whose_wait_for_the_replica_is_killed_is_not_acknowledged(db: &Db) {
    let mut tables = db.connect().await;
    let kill = async {
        db.until_number(&format!("SELECT count(*) {COMMITTING}"), 1)
            .await;
        let id = db.number(&format!("SELECT id {COMMITTING}")).await;
        db.run(&format!("KILL QUERY {id}")).await;
        let is_idle =
            format!("SELECT command = 'Sleep' FROM information_schema.processlist WHERE id = {id}");
        db.until_number(&is_idle, 1).await;
        // The server has sent all that it will, so this simulates the instance's timeout.
        db.run(&format!(
            "KILL {id}; SET GLOBAL rpl_semi_sync_master_enabled = 0"
        ))
        .await;
    };
    let (appended, ()) = tokio::join!(append(&mut *tables, 5), kill);
    assert!(appended.is_err(), "{appended:?}");
}

#[tokio::test]
async fn password_works_in_the_login_and_as_an_option() {
    let (db, user) = Db::mariadb().await.with_user().await;
    db.run(&format!("ALTER USER {user} IDENTIFIED BY 'a+b@/#'"))
        .await;
    assert_refusal(db.database().connect().await, "Access denied");
    Db::at(db.url.replace('@', ":a+b%40%2F%23@"))
        .connect()
        .await;
    Db::at(format!("{}?password=a+b%40%2F%23", db.url))
        .connect()
        .await;
}
