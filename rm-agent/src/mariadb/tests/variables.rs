//! Tests server variables that would silently change the agent's own statements.

use std::time::Duration;

use sqlx::{MySql, mysql::MySqlPoolOptions};

use super::{Fixture, is_held, server, xid};
use crate::engine::{
    phase_two::{finish::Ledger, ledger},
    tables::fence::{Fences, Status},
    tests::{key, run, xa::ends},
};

const TABLES: &str = "
CREATE TABLE parent (id INT PRIMARY KEY, code VARCHAR(9) UNIQUE, v INT);
CREATE TABLE child (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE);
CREATE TABLE other (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE SET NULL);
INSERT INTO parent VALUES (1, 'a', 0), (2, 'b', 0), (3, 'c', 0);
INSERT INTO child VALUES (1, 1), (2, 1), (3, 1), (4, 2);
INSERT INTO other VALUES (1, 1), (2, 1), (3, 3);";

const NAMES: [&str; 3] = ["parent", "child", "other"];

/// Each write, with the FROM clause of a query that counts its effect, and the expected count.
const WRITES: [(&str, &str, i64); 6] = [
    (
        "UPDATE parent SET v = 1 WHERE id > 0",
        "parent WHERE v = 1",
        3,
    ),
    ("DELETE FROM child WHERE id > 0", "child", 0),
    (
        "DELETE FROM parent WHERE id > 0",
        "other WHERE p IS NULL",
        3,
    ),
    (
        "INSERT INTO parent VALUES (4, 'd', 0), (5, 'e', 0), (6, 'f', 0)",
        "parent",
        6,
    ),
    (
        "INSERT INTO parent VALUES (1, 'a', 0), (2, 'b', 0), (7, 'g', 5) ON DUPLICATE KEY UPDATE v = 5",
        "parent WHERE v = 5",
        3,
    ),
    (
        "REPLACE INTO child VALUES (1, 3), (2, 3), (3, 3)",
        "child WHERE p = 3",
        3,
    ),
];

/// Runs and undoes each write through `limited`, whose sessions have the settings under test, and
/// checks the tables through `f`.
async fn writes_are_undone(f: &Fixture, limited: &Fixture, first: u64) {
    let before = f.dumps(&NAMES).await;
    for (number, (sql, counted, count)) in (first..).zip(WRITES) {
        limited.branch(xid(number), &[sql]).await.expect(sql);
        let found = f.number(&format!("SELECT COUNT(*) FROM {counted}")).await;
        assert_eq!(found, count, "{sql}");
        limited.roll_back(xid(number), 1).await.expect(sql);
        assert_eq!(f.dumps(&NAMES).await, before, "{sql}");
        limited.registrar.release();
    }
}

/// A pool whose application sessions start with these settings.
async fn with_session(f: &Fixture, settings: String) -> Fixture {
    let options = MySqlPoolOptions::new().after_connect(move |connection, _| {
        let set = sqlx::raw_sql(sqlx::AssertSqlSafe(format!("SET SESSION {settings}")));
        Box::pin(async move { set.execute(connection).await.map(drop) })
    });
    Fixture::connect(f.url.clone(), |builder| builder.pool_options(options)).await
}

#[tokio::test]
async fn a_sessions_select_limit_applies_only_to_the_applications_queries() {
    let f = Fixture::new(TABLES).await;
    for limit in [0, 1, 2] {
        let limited = with_session(&f, format!("sql_select_limit = {limit}")).await;
        writes_are_undone(&f, &limited, 100 * limit + 1).await;
        let mut tx = limited.pool.begin_in(xid(1000)).await.expect("begin");
        for sql in ["SELECT * FROM parent", "SELECT * FROM parent FOR UPDATE"] {
            let rows = sqlx::query(sql).fetch_all(&mut tx).await.expect(sql);
            assert_eq!(rows.len() as u64, limit, "{sql}");
        }
        tx.fence("lock", 1).await.expect("fenced");
        tx.rollback().await.expect("rollback");
        let begun = Fences::begin(&limited.pool, Duration::from_secs(5)).await;
        let mut step = begun.expect("begins");
        let claimed = limited.pool.claim(&mut step, key(2000), "step").await;
        assert_eq!(claimed.expect("claimed"), Status::Running);
        <super::AtPool as Fences>::roll_back(&mut step).await;
    }
}

#[tokio::test]
async fn lock_of_a_row_that_was_not_found_is_waited_for_despite_session_limits() {
    let f = Fixture::new(TABLES).await;
    let limits = "sql_select_limit = 1 /*M!, max_recursive_iterations = 0*/";
    let limited = with_session(&f, limits.to_owned()).await;
    let delete = ["DELETE FROM child WHERE id = 4"];
    limited.branch(xid(1), &delete).await.expect("commit");
    let mut tx = limited.pool.begin_in(xid(2)).await.expect("begin");
    let missed = run(&mut tx, "UPDATE child SET p = 3 WHERE id IN (1, 2, 4)").await;
    assert!(is_held(missed, "the row may come back"));
}

#[tokio::test]
async fn global_variables_change_nothing_that_the_agent_does() {
    let own = server::start();
    let url = server::database_on(&own.base_url).await;
    let f = Fixture::at(url, TABLES, |builder| builder).await;
    let f = with_session(
        &f,
        "sql_select_limit = 1000, autocommit = 1, completion_type = 0".to_owned(),
    )
    .await;
    let cluster = *uuid::Uuid::new_v4().as_bytes();
    let tied = ledger::claim_cluster(f.pool.phase_two(), cluster).await;
    tied.expect("tied");
    let globals = [
        "sql_select_limit = 1",
        "sql_select_limit = 0",
        "sql_safe_updates = 1",
        "autocommit = 0",
        "completion_type = 1",
        "sql_auto_is_null = 1",
    ];
    for (round, global) in (1..).zip(globals) {
        f.execute(&format!("SET GLOBAL {global}")).await;
        crate::schema::check(&f.url).await.expect(global);
        let tables = crate::schema::tables(&f.url).await.expect(global);
        assert!(tables.len() >= NAMES.len(), "{global}");
        let limited = Fixture::connect(f.url.clone(), |builder| builder).await;
        writes_are_undone(&f, &limited, 100 * round).await;

        let prepared = key(100 * round + 50);
        let mut tx = limited
            .pool
            .xa()
            .begin_in(prepared.xid)
            .await
            .expect(global);
        let update = "UPDATE parent SET v = v + 1 WHERE id = 1";
        run(&mut tx, update).await.expect(global);
        tx.commit().await.expect(global);
        let payload = limited.registrar.payload(prepared.xid, 1);
        let committed = ends(&limited.pool).commit_prepared(prepared, &payload);
        committed.await.expect(global);
        assert_eq!(f.number("SELECT SUM(v) FROM parent").await, 1, "{global}");

        // The cleanup of `undo_log` runs without an explicit transaction, so it depends on
        // autocommit.
        let markers: Vec<_> = (0..WRITES.len() as u64)
            .map(|n| key(100 * round + n))
            .collect();
        let purged = async {
            while f.undo_rows().await > 0 {
                let purged = ledger::purge_markers::<MySql>(&limited.pool, Ledger::UNDO, &markers);
                purged.await.expect(global);
            }
        };
        let purged = tokio::time::timeout(Duration::from_secs(20), purged).await;
        purged.expect(global);
        let (name, _) = global.split_once(' ').expect("an assignment");
        f.execute(&format!("SET GLOBAL {name} = DEFAULT")).await;
        f.execute("UPDATE parent SET v = 0 WHERE id = 1").await;
    }
}

#[tokio::test]
async fn standalone_write_commits_regardless_of_global_variables() {
    let own = server::start();
    let url = server::database_on(&own.base_url).await;
    let f = Fixture::at(url, "CREATE TABLE t (id INT PRIMARY KEY)", |builder| {
        builder
    })
    .await;
    let f = with_session(&f, "autocommit = 1, completion_type = 0".to_owned()).await;
    let mut written: i64 = 0;
    for global in ["completion_type = 1", "autocommit = 0"] {
        f.execute(&format!("SET GLOBAL {global}")).await;
        let usual = Fixture::connect(f.url.clone(), |builder| builder.max_connections(1)).await;
        let options = MySqlPoolOptions::new().max_connections(1);
        let options = options.after_connect(|connection, _| {
            let set = sqlx::raw_sql("SET SESSION autocommit = 1");
            Box::pin(async move { set.execute(connection).await.map(drop) })
        });
        let custom = Fixture::connect(f.url.clone(), |builder| builder.pool_options(options)).await;
        for pool in [&usual.pool, &custom.pool] {
            for earlier in ["nothing", "commit", "rollback"] {
                if earlier != "nothing" {
                    let mut tx = pool.begin_plain().await.expect("begin");
                    run(&mut tx, "SELECT * FROM t").await.expect("reads");
                    let ended = match earlier {
                        "commit" => tx.commit().await,
                        _ => tx.rollback().await,
                    };
                    ended.expect(earlier);
                }
                written += 1;
                let insert = sqlx::query("INSERT INTO t VALUES (?)").bind(written);
                crate::local(insert.execute(pool))
                    .await
                    .expect("acknowledged");
                let found = f.number("SELECT COUNT(*) FROM t").await;
                assert_eq!(found, written, "{global}, after {earlier}");
            }
        }
    }
}
