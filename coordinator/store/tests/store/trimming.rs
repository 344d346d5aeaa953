//! A whole log on a real server: snapshots and trimming keep its tables small.

use accede_log::Log;
use accede_test_servers::until;
use anyhow::ensure;

use crate::fixture::{Db, on};
use crate::machine::{Initials, instance, lead, put};

on!([postgres, mariadb] {
    tables_stay_small_and_a_long_transaction_only_delays_reusing_their_space,
});

/// The entries between two snapshots, and the size of each.
const ENTRIES: u64 = 16;
const ENTRY_BYTES: usize = 32 * 1024;
const ROUNDS: u64 = 10;
/// What [`write_rounds`] appends.
const WRITTEN: u64 = ROUNDS * ENTRIES * ENTRY_BYTES as u64;

/// Verifies after each round that only the entries since the last few snapshots are left.
async fn write_rounds(db: &Db, log: &Log<Initials>) -> String {
    let (mut admin, mut state) = (db.admin().await, String::new());
    let is_trimmed = format!(
        "SELECT count(*) FROM accede_log WHERE idx = -1 \
         AND (SELECT count(*) FROM accede_log WHERE length(body) > {ENTRY_BYTES}) <= 2 * {ENTRIES} \
         AND (SELECT count(*) FROM accede_log_snapshot WHERE part = 0) <= 2"
    );
    for round in 0..ROUNDS {
        for _ in 0..ENTRIES {
            state = put(log, vec![b'a' + round as u8; ENTRY_BYTES]).await;
        }
        db.until_number(&is_trimmed, 1).await;
        if db.is_postgres() {
            // Autovacuum would take a minute to come by.
            admin.run("VACUUM (TRUNCATE false) accede_log").await;
        }
    }
    state
}

async fn size(db: &Db) -> u64 {
    if db.is_postgres() {
        return db
            .number("SELECT pg_total_relation_size('accede_log')")
            .await;
    }
    db.run("ANALYZE TABLE accede_log").await;
    db.number(
        "SELECT data_length FROM information_schema.tables \
         WHERE table_schema = database() AND table_name = 'accede_log'",
    )
    .await
}

async fn tables_stay_small_and_a_long_transaction_only_delays_reusing_their_space(db: &Db) {
    let is_small = async || {
        let size = size(db).await;
        ensure!(size < WRITTEN * 2 / 3, "the table has {size} bytes");
        Ok(())
    };
    let log = lead(&instance(db, ENTRIES)).await;
    write_rounds(db, &log).await;
    until(is_small).await.unwrap();

    let mut long = db.admin().await;
    long.run(if db.is_postgres() {
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
    } else {
        "START TRANSACTION WITH CONSISTENT SNAPSHOT"
    })
    .await;
    let state = write_rounds(db, &log).await;
    assert!(size(db).await >= WRITTEN);
    long.run("COMMIT").await;
    assert_eq!(log.stats().prepare_failures, 0);
    log.shutdown().await.unwrap();

    let log = lead(&instance(db, ENTRIES)).await;
    assert_eq!(put(&log, "z").await, state + "z");
    log.shutdown().await.unwrap();
}
