//! Tests that the agent reports a branch as rolled back only if it certainly did not commit or
//! prepare.

use std::time::Duration;

use sqlx::{AssertSqlSafe, MySql};
use tokio::time::timeout;

use super::{AtPool, Fixture, codes, network, registrar::Event, xid};
use crate::{
    Error,
    engine::{
        tables::fence::{Fences, Status},
        tests::{
            cancelled::roll_back,
            key, own,
            random::Random,
            run,
            xa::{BEFORE, TAKE, XaFixture},
        },
    },
    limits::COMMIT_SILENCE,
};

const COMMIT_TIMEOUT: Duration = COMMIT_SILENCE.saturating_mul(4);

/// An error packet, as sent by a proxy that has lost its server or retried on another one.
fn error_packet(number: u16) -> Vec<u8> {
    let payload = [&[0xff], &number.to_le_bytes()[..], b"#HY000from a proxy"].concat();
    let length = u8::try_from(payload.len()).expect("it is short");
    [vec![length, 0, 0, 1], payload].concat()
}

#[tokio::test]
async fn proxy_error_during_commit_makes_outcome_unknown() {
    const SERVER_LOST: u16 = 2013;
    let g = XaFixture::<MySql>::new().await;
    let (url, network) = network::start(&format!("{}?ssl-mode=disabled", g.f.url)).await;
    network.spare_readers();
    let pool = g.f.another(&url, |builder| builder);
    let errors = [
        SERVER_LOST,
        codes::CONNECTION_KILLED,
        codes::DUP_ENTRY,
        codes::SP_DOES_NOT_EXIST,
    ];
    for (number, sent) in (1..).zip(errors) {
        let mut tx = pool.begin_in(xid(number)).await.expect("begin");
        run(&mut tx, TAKE).await.expect("update");
        network.answer_by(error_packet(sent));
        let error = tx.commit().await.expect_err("unknown");
        assert!(
            matches!(own(&error), Error::CommitUnknown { .. }),
            "{error}"
        );
        let events = g.f.registrar.take_events();
        assert_eq!(events.last(), Some(&Event::Doomed(xid(number), 1)));
        roll_back(&g.f, number).await;
        assert_eq!(g.stock().await, BEFORE);
        g.f.registrar.release();
    }
    let mut tx = pool.xa().begin_in(xid(9)).await.expect("begin");
    run(&mut tx, TAKE).await.expect("update");
    network.answer_by(error_packet(SERVER_LOST));
    let error = tx.commit().await.expect_err("unknown");
    g.roll_back_patiently(9).await;
    assert!(
        matches!(own(&error), Error::CommitUnknown { .. }),
        "{error}"
    );
}

/// Simulates a KILL QUERY that arrives between two statements of the SQL that commits a branch.
#[tokio::test]
async fn a_commit_whose_response_stops_halfway_ends_as_unknown() {
    const OK_AND_MORE_RESULTS: [u8; 11] = [7, 0, 0, 1, 0, 0, 0, 0x09, 0, 0, 0];
    let g = XaFixture::<MySql>::new().await;
    let (url, network) = network::start(&format!("{}?ssl-mode=disabled", g.f.url)).await;
    network.spare_readers();
    let pool = g.f.another(&url, |builder| builder);
    let mut tx = pool.begin_in(xid(1)).await.expect("begin");
    run(&mut tx, TAKE).await.expect("update");
    network.fall_silent_after(OK_AND_MORE_RESULTS.into());
    let committed = timeout(COMMIT_TIMEOUT, tx.commit()).await.expect("it ends");
    let error = committed.expect_err("unknown");
    assert!(error.to_string().contains("stopped halfway"), "{error}");
    let events = g.f.registrar.take_events();
    assert_eq!(events.last(), Some(&Event::Doomed(xid(1), 1)));
    roll_back(&g.f, 1).await;
    assert_eq!(g.stock().await, BEFORE);
}

#[tokio::test]
async fn kill_query_during_commit_never_reports_wrong_outcome() {
    const SESSION: &str = "SELECT CAST(CONNECTION_ID() AS SIGNED)";
    let g = XaFixture::<MySql>::new().await;
    let mut killer = g.f.pool.plain().acquire().await.expect("a connection");
    let mut random = Random::new(1);
    for number in 1..=200 {
        let is_xa = number % 2 == 0;
        let tx = if is_xa {
            g.xa.begin_beside_at_in(xid(number)).await
        } else {
            g.f.pool.begin_in(xid(number)).await
        };
        let mut tx = tx.expect("begin");
        let session = sqlx::query_scalar(SESSION).fetch_one(&mut tx).await;
        let session: i64 = session.expect("select");
        run(&mut tx, TAKE).await.expect("update");
        let delay = random.below(3000);
        let kill = format!("DO BENCHMARK({delay}, MD5('')); KILL QUERY {session}");
        let kill = sqlx::raw_sql(AssertSqlSafe(kill)).execute(&mut *killer);
        let (_, committed) = tokio::join!(kill, timeout(COMMIT_TIMEOUT, tx.commit()));
        let committed = committed.unwrap_or_else(|_| panic!("commit {number} hangs"));
        let took_effect = g.prepared().await + g.f.undo_rows().await.unsigned_abs() > 0;
        match g.f.registrar.take_events().last() {
            Some(Event::Done(..)) => assert!(took_effect, "{number}"),
            Some(Event::Withdrawn(..)) => assert!(!took_effect, "{number}: {committed:?}"),
            other => assert!(matches!(other, Some(Event::Doomed(..))), "{other:?}"),
        }
        if is_xa {
            g.roll_back_patiently(number).await;
        } else {
            roll_back(&g.f, number).await;
        }
        assert_eq!(g.stock().await, BEFORE, "{number}: {committed:?}");
        g.f.execute("DELETE FROM undo_log").await;
        g.f.registrar.release();
    }
}

/// Simulates a deadlock that the handler has ignored.
#[tokio::test]
async fn a_handlers_transaction_that_the_database_rolled_back_does_not_commit() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY)").await;
    for is_step in [true, false] {
        let mut tx = if is_step {
            let begun = Fences::begin(&f.pool, Duration::from_secs(5)).await;
            let mut tx = begun.expect("begins");
            f.pool
                .claim(&mut tx, key(1), "step")
                .await
                .expect("claimed");
            tx
        } else {
            f.pool.open(key(1), "action").await.expect("opens").0
        };
        let work = "INSERT INTO t VALUES (1); ROLLBACK; INSERT INTO t VALUES (2)";
        sqlx::raw_sql(work).execute(&mut *tx).await.expect(work);
        let closed = f
            .pool
            .close_fence(&mut tx, key(1), Some(Status::Confirmed), None);
        closed.await.expect_err("half of its work is gone");
        <AtPool as Fences>::roll_back(&mut tx).await;
        assert_eq!(f.number("SELECT COUNT(*) FROM t").await, 0);
    }
}
