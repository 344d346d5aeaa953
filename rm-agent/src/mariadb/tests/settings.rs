//! Tests server settings that need a separate server, rather than the one that all tests share.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection};

use super::{BranchKey, Fixture, UndoPolicy, server, xid};
use crate::engine::phase_two::{
    finish::{Ledger, PhaseTwo},
    ledger,
};

/// MariaDB's process list does not depend on the performance schema.
#[tokio::test]
async fn only_mysql_needs_the_performance_schema() {
    let own = server::start_with("--performance-schema=OFF");
    let url = server::database_on(&own.base_url).await;
    let checked = async {
        crate::schema::create(&url).await?;
        crate::schema::check(&url).await
    };
    let checked = checked.await;
    if server::is_mysql() {
        let error = checked.expect_err("it is off").to_string();
        assert!(error.contains("set performance_schema = ON"), "{error}");
    } else {
        checked.expect("it is not needed");
    }
}

#[tokio::test]
async fn replication_does_not_block_the_purge_of_finished_undo_log_rows_on_either_server() {
    let (options, follow, command) = if server::is_mysql() {
        (
            "--gtid-mode=ON --enforce-gtid-consistency=ON",
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_USER = 'root', \
             SOURCE_AUTO_POSITION = 1, SOURCE_SSL = 1, SOURCE_PORT",
            "Binlog Dump GTID",
        )
    } else {
        (
            "",
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_USER = 'root', MASTER_PORT",
            "Binlog Dump",
        )
    };
    let source = server::start_with(&format!("{options} --server-id=1 --log-bin=binlog"));
    let replica = server::start_with(&format!("{options} --server-id=2"));
    let url = server::database_on(&source.base_url).await;
    let f = Fixture::at(url, "", |builder| builder).await;
    let (_, port) = source.base_url.rsplit_once(':').expect("a port");
    let url = server::database_on(&replica.base_url).await;
    let mut admin = MySqlConnection::connect(&url).await.expect("connects");
    let start = format!("{follow} = {port}; START REPLICA IO_THREAD");
    let started = sqlx::raw_sql(AssertSqlSafe(start)).execute(&mut admin);
    started.await.expect("started");

    let replicas =
        format!("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = '{command}'");
    eventually("the replica connects", async || {
        f.number(&replicas).await == 1
    })
    .await;
    marker_is_purged(&f).await;

    // The source's changes so far are skipped, so that the applier runs and stays idle.
    let filter = if server::is_mysql() {
        "CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ('%.%')"
    } else {
        "SET GLOBAL replicate_wild_ignore_table = '%.%'"
    };
    let apply = format!("STOP REPLICA; {filter}; START REPLICA");
    let started = sqlx::raw_sql(AssertSqlSafe(apply)).execute(&mut admin);
    started.await.expect("started");
    let f = Fixture::at(url, "", |builder| builder).await;
    let idle = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                WHERE STATE LIKE '% has read all relay log%'";
    eventually("the applier is idle", async || f.number(idle).await == 1).await;
    marker_is_purged(&f).await;
}

async fn marker_is_purged(f: &Fixture) {
    let key = BranchKey {
        xid: xid(1),
        branch: 1,
    };
    let marked = sqlx::MySql::roll_back(&f.pool, key, false, UndoPolicy::Check);
    marked.await.expect("a marker is left");
    assert_eq!(f.undo_rows().await, 1);
    eventually("the marker is purged", async || {
        let purged = ledger::purge_markers(&f.pool, Ledger::UNDO, &[key]).await;
        purged.expect("no failure");
        f.undo_rows().await == 0
    })
    .await;
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let held = tokio::time::timeout(Duration::from_secs(20), poll).await;
    held.expect(what);
}
