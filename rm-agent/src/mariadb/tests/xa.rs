//! Tests XA behavior specific to MariaDB and MySQL.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection as _, MySql, MySqlConnection};

use super::{PhaseTwoError, UndoPolicy, server::is_mysql, xid};
use crate::{
    Error,
    engine::{
        phase_two::finish::Ended,
        tests::{
            key, own, run, stuck,
            xa::{self, BEFORE, TAKE, TAKEN, ends, open::refused},
        },
        xa::open::End,
    },
};

type XaFixture = xa::XaFixture<MySql>;

const SOON: Duration = Duration::from_secs(60);

#[tokio::test]
async fn order_with_malformed_payload_is_stuck() {
    let g = XaFixture::new().await;
    let odd = ends(&g.f.pool).commit_prepared(key(8), b"odd").await;
    let (reason, ..) = stuck(odd);
    assert!(reason.contains("3 bytes"), "{reason}");
}

/// Creates a fixture that simulates a MariaDB server whose sessions hold on to their prepared
/// transactions until they end.
async fn without_detach() -> XaFixture {
    let g = XaFixture::new().await;
    // MySQL always detaches a prepared transaction from its session.
    if !is_mysql() {
        g.f.pool.xa_known().never_detach();
    }
    g
}

/// A prepared transaction is detached from its session at once, so no order can race with the end
/// of that session.
#[tokio::test]
async fn another_agent_ends_a_branch_as_soon_as_it_is_prepared() {
    let g = XaFixture::new().await;
    let other = g.f.another(&g.f.url, |builder| builder);
    g.prepare(1, TAKE).await.expect("prepared");
    assert_eq!(g.commit_by(&other, 1).await, Ok(()));
    g.prepare(2, TAKE).await.expect("prepared");
    assert_eq!(g.roll_back_by(&other, 2, UndoPolicy::Check).await, Ok(()));
    assert_eq!(g.stock().await, TAKEN);
    assert_eq!(g.fences().await, [1], "the probe leaves no row");
}

#[tokio::test]
async fn concurrent_xa_checks_remove_prepared_transaction_left_by_a_killed_check() {
    if is_mysql() {
        return; // MySQL needs no probe.
    }
    let g = XaFixture::new().await;
    let id =
        g.f.rows("SELECT REPLACE(database_id, '-', '') FROM accede_meta")
            .await;
    let (name, row) = (
        format!("'accede-probe:{}'", id[0]),
        "INSERT INTO accede_fence (xid, branch_id, status, resource, created) VALUES (0, 0, 2, 'probe', NOW())",
    );
    let mut killed = MySqlConnection::connect(&g.f.url).await.expect("connects");
    let left = format!(
        "XA START {name}; {row}; XA END {name}; SET STATEMENT pseudo_slave_mode = 1 FOR XA PREPARE {name}"
    );
    sqlx::raw_sql(AssertSqlSafe(left))
        .execute(&mut killed)
        .await
        .expect("prepared");
    let pools = [(); 4].map(|()| g.f.another(&g.f.url, |builder| builder));
    let probes = pools.iter().map(async |pool| pool.xa().check().await);
    futures_util::future::try_join_all(probes)
        .await
        .expect("usable");
    assert!(pools.iter().all(|pool| pool.xa_known().detaches(pool)));
}

#[tokio::test]
async fn any_agent_or_user_can_end_branch_after_its_session_closes() {
    let g = without_detach().await;
    let (_, database) = g.f.url.rsplit_once('/').expect("a name");
    g.f.execute(&format!(
        "CREATE USER '{database}'@'127.0.0.1';
         GRANT SELECT, INSERT, UPDATE, DELETE ON {database}.* TO '{database}'@'127.0.0.1'"
    ))
    .await;
    let url = g.f.url.replace("root@", &format!("{database}@"));
    let other = g.f.another(&url, |builder| builder);
    for (number, commits) in [(1, true), (2, false)] {
        g.prepare(number, TAKE).await.expect("prepared");
        let end = async || {
            if commits {
                g.commit_by(&other, number).await
            } else {
                g.roll_back_by(&other, number, UndoPolicy::Check).await
            }
        };
        // On MariaDB, the preparing session still holds the transaction. The other agent must
        // neither treat it as lost nor insert a fence row for it.
        if !is_mysql() {
            let early = end().await;
            assert!(
                matches!(&early, Err(PhaseTwoError::Failed { reason }) if reason.contains("still holds")),
                "{early:?}"
            );
        }
        // The connection that holds the prepared transaction is closed after a while.
        let handed_over = async {
            while let Err(error) = end().await {
                assert!(matches!(error, PhaseTwoError::Failed { .. }), "{error}");
            }
        };
        tokio::time::timeout(SOON, handed_over)
            .await
            .expect("handed over");
        assert_eq!(g.stock().await, TAKEN);
        assert_eq!(g.prepared().await, 0);
    }
    assert_eq!(g.fences().await, [1], "the prepared one was rolled back");
}

#[tokio::test]
async fn server_closes_idle_session_holding_prepared_branch() {
    let g = without_detach().await;
    g.prepare(1, TAKE).await.expect("prepared");
    // Simulate a hung agent, which never closes the connection that holds the prepared transaction.
    let silent = g.f.pool.parked().take(key(1));
    assert_eq!(silent.is_none(), is_mysql(), "only MariaDB parks it");
    let other = g.f.another(&g.f.url, |builder| builder);
    let handed_over = async {
        while let Err(error) = g.commit_by(&other, 1).await {
            assert!(matches!(error, PhaseTwoError::Failed { .. }), "{error}");
        }
    };
    tokio::time::timeout(SOON, handed_over)
        .await
        .expect("handed over");
    assert_eq!(g.stock().await, TAKEN);
    drop(silent);
}

#[tokio::test]
async fn xa_refuses_writes_to_non_transactional_tables() {
    let g = XaFixture::new().await;
    g.f.execute("CREATE TABLE loose (note INT) ENGINE = MyISAM")
        .await;
    let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
    let several = "UPDATE stock, (SELECT 5 AS five) a SET count = a.five WHERE product = 2";
    run(&mut tx, several).await.expect("runs");
    let loose = run(&mut tx, "INSERT INTO `Loose` VALUES (1)").await;
    let error = loose.expect_err("refused");
    assert!(
        matches!(own(&error), Error::Table { table, .. } if table == "loose"),
        "{error}"
    );
    run(&mut tx, "SELECT * FROM loose")
        .await
        .expect("reading is fine");
    // A rejected statement does not affect the rest of the branch.
    for sql in [
        "XA END 'mine'",
        "CREATE TABLE made (id INT)",
        "TRUNCATE heap",
        "INSERT INTO stock VALUES (1, 1)",
    ] {
        run(&mut tx, sql).await.expect_err("refused");
    }
    tx.commit().await.expect("prepared");
    g.commit(1).await.expect("committed");
    assert_eq!(g.stock().await, ["1,10", "2,5"]);
    // Outside a global transaction, the application may write to the table.
    let mut tx = crate::local(g.xa.begin()).await.expect("begins");
    run(&mut tx, "INSERT INTO loose VALUES (1)")
        .await
        .expect("plain");
    tx.rollback().await.expect("rolls back");
}

#[tokio::test]
async fn session_with_unsupported_sql_mode_is_refused() {
    let mode = "NO_BACKSLASH_ESCAPES";
    let options = sqlx::mysql::MySqlPoolOptions::new().after_connect(move |connection, _| {
        Box::pin(async move {
            let set = format!("SET SESSION sql_mode = '{mode}'");
            let set = sqlx::raw_sql(AssertSqlSafe(set)).execute(connection);
            set.await.map(drop)
        })
    });
    let g = XaFixture::with(|builder| builder.pool_options(options)).await;
    let error = g.prepare(1, TAKE).await.expect_err("refused");
    assert!(error.to_string().contains(mode), "{error}");
}

#[tokio::test]
async fn rollback_racing_with_prepare_is_retried() {
    if is_mysql() {
        return; // MySQL's sessions detach from the transactions that they prepare.
    }
    let g = XaFixture::new().await;
    let name = g.name(1).await;
    let mut agent = MySqlConnection::connect(&g.f.url).await.expect("connects");
    let half = format!(
        "XA START {name}; {TAKE}; \
         INSERT INTO accede_fence (xid, branch_id, status, resource, created) \
         VALUES ({}, 1, 1, 'x', SYSDATE(6))",
        xid(1).as_u64()
    );
    sqlx::raw_sql(AssertSqlSafe(half))
        .execute(&mut agent)
        .await
        .expect("half-way");
    let result = g.roll_back(1).await;
    assert!(
        matches!(&result, Err(PhaseTwoError::Failed { reason }) if reason.contains("is preparing")),
        "{result:?}"
    );
    sqlx::raw_sql(AssertSqlSafe(format!("XA END {name}; XA PREPARE {name}")))
        .execute(&mut agent)
        .await
        .expect("prepared");
    let result = g.roll_back(1).await;
    assert!(
        matches!(&result, Err(PhaseTwoError::Failed { .. })),
        "{result:?}"
    );
    agent.close().await.expect("closes");
    g.roll_back(1).await.expect("rolled back");
    assert_eq!(g.prepared().await, 0);
    assert_eq!(g.stock().await, BEFORE);
}

/// MariaDB can report success for an `XA COMMIT` that races with the end of the preparing session,
/// yet commit nothing. The test simulates that with a prepared transaction that has no fence row.
#[tokio::test]
async fn xa_commit_that_leaves_no_fence_row_makes_the_branch_stuck() {
    let g = XaFixture::new().await;
    <MySql as xa::Server>::prepare_foreign(&g.f.url, &g.name(1).await, TAKE).await;
    let (reason, ..) = stuck(g.commit(1).await);
    assert!(reason.contains("restart the database server"), "{reason}");
    assert!(
        reason.contains("sql_log_bin = 0; XA COMMIT 'accede:"),
        "{reason}"
    );
}

/// MariaDB can report success for an `XA ROLLBACK`, yet keep the transaction prepared and unlisted,
/// with its fence row locked. Another session simulates that lock.
#[tokio::test]
async fn xa_rollback_that_leaves_the_fence_row_locked_makes_the_branch_stuck() {
    let g = XaFixture::new().await;
    <MySql as xa::Server>::prepare_foreign(&g.f.url, &g.name(1).await, TAKE).await;
    let mut hidden = MySqlConnection::connect(&g.f.url).await.expect("connects");
    let row = format!(
        "START TRANSACTION; INSERT INTO accede_fence (xid, branch_id, status, resource, created) \
         VALUES ({}, 1, 1, 'x', SYSDATE(6))",
        xid(1).as_u64()
    );
    sqlx::raw_sql(AssertSqlSafe(row))
        .execute(&mut hidden)
        .await
        .expect("written");
    let (reason, ..) = stuck(g.roll_back(1).await);
    assert!(
        reason.contains("sql_log_bin = 0; XA ROLLBACK 'accede:"),
        "{reason}"
    );
    sqlx::raw_sql("ROLLBACK")
        .execute(&mut hidden)
        .await
        .expect("the repair");
    assert_eq!(g.roll_back(1).await, Ok(()));
}

#[tokio::test]
async fn database_error_in_prepare_or_one_phase_commit_votes_no() {
    let g = XaFixture::keeping().await;
    g.f.execute(
        "CREATE TRIGGER full BEFORE INSERT ON accede_fence FOR EACH ROW
         IF NEW.status = 1 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no room'; END IF",
    )
    .await;
    for (number, end) in [(1, End::CommitOnePhase), (2, End::Prepare)] {
        g.open(number).await;
        let why = refused(g.end_with_retries(&g.f.pool, number, end).await);
        assert!(why.contains("no room"), "{why}");
    }
    assert!(g.fences().await.is_empty(), "no barring row is needed");
    assert_eq!(g.stock().await, BEFORE);
    // The failed branch's connection can be used again.
    g.f.execute("DROP TRIGGER full").await;
    g.open(3).await;
    let ended = g.end_with_retries(&g.f.pool, 3, End::CommitOnePhase).await;
    assert_eq!(ended, Ok(Ended::Finished));
}

/// The session settings of a branch must not outlive it.
#[tokio::test]
async fn session_settings_are_restored_after_branch_commits() {
    let g = XaFixture::keeping().await;
    let settings = "SELECT CAST(CONCAT(@@innodb_lock_wait_timeout, ' ', @@wait_timeout) AS CHAR)";
    let fresh = g.f.rows(settings).await;
    g.open(1).await;
    let ended = g.end_with_retries(&g.f.pool, 1, End::CommitOnePhase).await;
    assert_eq!(ended, Ok(Ended::Finished));
    let mut tx = crate::local(g.xa.begin()).await.expect("its connection");
    let after: String = sqlx::query_scalar(settings)
        .fetch_one(&mut tx)
        .await
        .expect("reads");
    assert_eq!([after], fresh[..]);
}
