//! Tests poolers that lose their database, and databases that are up but cannot do work.

use sqlx::Connection as _;

use super::{
    BranchKey, Fixture, PhaseTwoError, UndoPolicy, network, phase_two,
    registrar::{Event, TestRegistrar},
    unprivileged, xid,
};
use crate::{
    AtPool, Error,
    engine::{
        phase_two::{finish::Ended, ledger},
        tests::{TestDatabase as _, assert_outage, xa::ends},
        xa::open::KeepsOpen as _,
    },
};

const STOCK: &str = "
CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL);
INSERT INTO stock VALUES (1, 10), (2, 20);";

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

fn key(number: u64) -> BranchKey {
    BranchKey {
        xid: xid(number),
        branch: 1,
    }
}

/// The error message of a pooler that lost the server before the server responded.
fn server_is_lost() -> Vec<u8> {
    let mut fields = Vec::new();
    for (kind, value) in [
        (b'S', "ERROR"),
        (b'V', "ERROR"),
        (b'C', "08006"),
        (b'M', "remote server read/write error"),
    ] {
        fields.push(kind);
        fields.extend_from_slice(value.as_bytes());
        fields.push(0);
    }
    fields.push(0);
    let length = u32::try_from(fields.len() + 4).expect("it is short");
    [&b"E"[..], &length.to_be_bytes(), &fields].concat()
}

/// A pool behind a pooler that can lose the server.
async fn behind_relay(f: &Fixture) -> (AtPool, network::Network) {
    let (url, network) = network::start(&f.url).await;
    let pool = AtPool::builder(&url)
        .resource("test-db")
        .build(f.registrar.clone())
        .expect("a pool");
    (pool, network)
}

fn assert_commit_unknown(result: Result<(), sqlx::Error>, registrar: &TestRegistrar, number: u64) {
    let error = result.expect_err("the outcome is unknown");
    let own = Error::from_sqlx(&error);
    assert!(matches!(own, Some(Error::CommitUnknown { .. })), "{error}");
    let events = registrar.take_events();
    assert!(
        events.contains(&Event::Doomed(xid(number), 1)),
        "{events:?}"
    );
}

#[tokio::test]
async fn commit_outcome_is_unknown_if_pooler_loses_server() {
    let f = Fixture::new(STOCK).await;
    let (pool, network) = behind_relay(&f).await;
    let mut tx = pool.begin_in(xid(1)).await.expect("begins");
    sqlx::query(TAKE).execute(&mut tx).await.expect("updates");
    network.answer_by(server_is_lost());
    assert_commit_unknown(tx.commit().await, &f.registrar, 1);
    assert_eq!(
        f.dump("stock").await,
        ["(1,9)", "(2,20)"],
        "the commit took effect"
    );
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, ["(1,10)", "(2,20)"]);
}

#[tokio::test]
async fn xa_branch_can_be_rolled_back_after_pooler_loses_server_during_prepare() {
    let f = Fixture::new(STOCK).await;
    ledger::claim_cluster(f.pool.phase_two(), *uuid::Uuid::new_v4().as_bytes())
        .await
        .expect("the cluster is claimed");
    let (pool, network) = behind_relay(&f).await;
    let xa = pool.xa();
    // The first round warms the caches, so that the injected error hits the PREPARE of the second.
    for number in [3, 1] {
        let mut tx = xa.begin_in(xid(number)).await.expect("begins");
        sqlx::query(TAKE).execute(&mut tx).await.expect("updates");
        if number == 1 {
            network.answer_by(server_is_lost());
            assert_commit_unknown(tx.commit().await, &f.registrar, 1);
        } else {
            tx.commit().await.expect("prepares");
        }
        ends(&f.pool)
            .roll_back_prepared(key(number), &[], UndoPolicy::Check)
            .await
            .expect("the prepared branch is rolled back");
    }

    *f.registrar.keeps_open.lock() = true;
    pool.keep_open(usize::MAX);
    let mut tx = xa.begin_in(xid(2)).await.expect("begins");
    sqlx::query(TAKE).execute(&mut tx).await.expect("updates");
    tx.commit().await.expect("kept open");
    assert_eq!(pool.kept_open().len(), 1);
    network.answer_by(server_is_lost());
    let ended = ends(&pool).commit_open(key(2), &[]).await;
    assert_eq!(ended, Ok(Ended::Finished), "found in the database");
    assert_eq!(f.dump("stock").await, ["(1,9)", "(2,20)"]);
}

/// Simulates a switchover: all sessions are terminated, and new ones are read-only. Those stay
/// read-only after writes are enabled again, like sessions that are still connected to the old
/// primary.
async fn read_only(f: &Fixture, yes: bool) {
    let (server, database) = f.url.rsplit_once('/').expect("the URL has a database");
    let mut admin = sqlx::PgConnection::connect(&format!("{server}/postgres"))
        .await
        .expect("connects");
    let switch = if yes {
        format!(
            "ALTER DATABASE {database} SET default_transaction_read_only = on;
             SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
             WHERE datname = '{database}'"
        )
    } else {
        format!("ALTER DATABASE {database} RESET default_transaction_read_only")
    };
    sqlx::raw_sql(sqlx::AssertSqlSafe(switch))
        .execute(&mut admin)
        .await
        .expect("switched");
}

#[tokio::test]
async fn phase_two_treats_read_only_server_as_unavailable() {
    let f = Fixture::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.branch(xid(2), &["UPDATE stock SET count = 0 WHERE product = 2"])
        .await
        .expect("commits");
    read_only(&f, true).await;
    // An outage must not count as the branch's failure, so try more often than a branch is allowed
    // to fail.
    for _ in 0..20 {
        let alone = f.roll_back(xid(1), 1).await;
        let together = phase_two::roll_back_batch(&f.pool, &[key(1)]).await;
        let commit = ledger::delete_undo(&f.pool, &[key(2)], None).await;
        for answer in [alone, together.map(drop), commit.map(drop)] {
            assert!(
                matches!(answer, Err(PhaseTwoError::Unavailable { .. })),
                "{answer:?}"
            );
        }
    }
    read_only(&f, false).await;
    let again = async || {
        f.roll_back(xid(1), 1).await?;
        ledger::delete_undo(&f.pool, &[key(2)], None).await
    };
    // The pool closes its read-only connections one by one.
    while let Err(error) = again().await {
        assert!(
            matches!(error, PhaseTwoError::Unavailable { .. }),
            "{error}"
        );
    }
    // Use a new pool, because the fixture's connections were terminated.
    let fresh = sqlx::PgPool::connect(&f.url).await.expect("connects");
    let stock = sqlx::Postgres::dump(&fresh, "stock").await;
    assert_eq!(stock, ["(1,10)", "(2,0)"]);
}

#[tokio::test]
async fn refused_login_counts_as_outage() {
    let (f, _, role) = unprivileged("", |builder| builder).await;
    let (_, database) = f.url.rsplit_once('/').expect("the URL has a database");
    // A database cannot disallow connections to itself.
    let other = Fixture::new("").await;
    for (change, cause) in [
        (
            format!("REVOKE CONNECT ON DATABASE {database} FROM PUBLIC"),
            "permission denied",
        ),
        (
            format!("ALTER DATABASE {database} ALLOW_CONNECTIONS false"),
            "not currently accepting",
        ),
        (
            format!("ALTER ROLE {role} NOLOGIN"),
            "not permitted to log in",
        ),
    ] {
        other.execute(&change).await;
        assert_outage::<sqlx::Postgres>(&f.url, cause).await;
    }
}

#[tokio::test]
async fn sqlstates_are_classified_as_outages_or_failures() {
    let f = Fixture::new("").await;
    for (code, is_outage) in [
        ("08006", true),
        ("25006", true),
        ("53100", true),
        ("53200", true),
        ("53300", true),
        ("57P03", true),
        ("58030", true),
        ("25001", false),
        ("40001", false),
        ("54000", false),
        ("57014", false),
        ("58P01", false),
        // A function may raise the codes of a refused login for its own reasons.
        ("28000", false),
        ("42501", false),
        ("55000", false),
    ] {
        let raise = format!("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '{code}'; END $$");
        let error = sqlx::raw_sql(sqlx::AssertSqlSafe(raise))
            .execute(f.pool.plain())
            .await
            .expect_err("raised");
        let found = matches!(
            phase_two::failure(&error),
            PhaseTwoError::Unavailable { .. }
        );
        assert_eq!(found, is_outage, "{code}");
    }
}
