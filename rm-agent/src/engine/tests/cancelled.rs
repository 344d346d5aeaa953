//! Tests that a dropped future, a failed statement or a lost connection is reported correctly to
//! the coordinator and releases the rows.

use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::{
    Fixture, STOCK, TestDatabase, key, network, own,
    registrar::{Event, ScriptedResponse},
    run,
    xa::{SOON, Server, assert_doomed_or_withdrawn},
    xid,
};
use crate::{
    Error,
    cancel_points::polled,
    engine::phase_two::finish::{PhaseTwo, PhaseTwoError, UndoPolicy},
};

const ROWS: [&str; 3] = ["1,10,a", "2,20,b", "3,30,"];

/// Undoes a branch that may have committed, retrying until its session has released its locks.
pub(crate) async fn roll_back<DB: TestDatabase>(f: &Fixture<DB>, number: u64) {
    let undone = async {
        loop {
            match <DB as PhaseTwo>::roll_back(&f.pool, key(number), false, UndoPolicy::Check).await
            {
                Err(PhaseTwoError::Failed { .. }) => {}
                ended => return ended,
            }
        }
    };
    let undone = timeout(SOON, undone)
        .await
        .expect("the session releases its locks");
    undone.expect("undone, or nothing to undo");
}

/// Checks the coordinator's events for a branch that was dropped after `times` polls, or had ended
/// by then.
pub(super) fn assert_events_match_outcome(events: &[Event], is_dropped: bool, times: usize) {
    match events {
        [] => assert!(is_dropped),
        [Event::Registered(..), Event::Done(..)] => {}
        [
            Event::Registered(..),
            Event::Withdrawn(..) | Event::Doomed(..),
        ] => assert!(is_dropped, "only a dropped commit may fail"),
        other => panic!("after {times} polls: {other:?}"),
    }
}

pub(super) async fn branch_dropped_at_any_poll_reports_its_real_outcome<DB: TestDatabase>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.max_connections(2)).await;
    let mut finished = 0;
    for times in 0.. {
        let number = times as u64 + 1;
        f.registrar.release();
        f.registrar.take_events();
        let branch = f.branch(
            xid(number),
            &[
                "UPDATE stock SET count = count - 1 WHERE product = 1",
                "DELETE FROM stock WHERE product = 2",
            ],
        );
        let result = polled(times, branch).await;
        assert_events_match_outcome(&f.registrar.take_events(), result.is_none(), times);
        // The rows are unlocked, because no connection returns to the pool with an open
        // transaction.
        roll_back(&f, number).await;
        assert_eq!(f.stock().await, ROWS, "after {times} polls");
        if let Some(result) = result {
            result.expect("committed");
            finished += 1;
            if finished == 3 {
                break;
            }
        }
        assert!(times < 1_000, "the call never completes");
    }
    // Every connection still works.
    for _ in 0..4 {
        let (a, b) = tokio::join!(f.pool.begin_plain(), f.pool.begin_plain());
        for mut tx in [a.expect("begins"), b.expect("begins")] {
            let read = sqlx::query("SELECT * FROM stock").fetch_all(&mut tx).await;
            assert_eq!(read.expect("reads").len(), 3);
            tx.rollback().await.expect("rolls back");
        }
    }
}

pub(super) async fn branch_can_only_roll_back_after_a_canceled_statement<DB: TestDatabase>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.allow_function("sleep")).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, "UPDATE stock SET count = 1")
        .await
        .expect("updates");
    let slow = format!("UPDATE stock SET count = 2 WHERE {}", DB::SLOW);
    assert!(polled(1, run(&mut tx, &slow)).await.is_none());
    let error = run(&mut tx, "SELECT 1")
        .await
        .expect_err("a statement was canceled");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    let error = tx.commit().await.expect_err("a statement was canceled");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    assert!(f.registrar.events().is_empty());
    assert_eq!(f.stock().await, ROWS);
}

/// Runs on databases where a failed statement rolls back more than itself, or where the agent
/// cannot tell how much.
pub(super) async fn branch_can_only_roll_back_after_a_failed_statement<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, "UPDATE stock SET count = 1")
        .await
        .expect("updates");
    let twice = run(&mut tx, "INSERT INTO stock VALUES (1, 1, NULL)").await;
    let error = twice.expect_err("duplicate key");
    assert!(error.as_database_error().is_some(), "the database's error");
    let error = run(&mut tx, "SELECT 1").await.expect_err("failed before");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    let error = tx.commit().await.expect_err("failed before");
    assert!(error.to_string().contains("can only roll back"), "{error}");
    assert_eq!(f.stock().await, ROWS);
}

pub(super) async fn a_commit_dropped_while_it_registers_is_withdrawn<DB: TestDatabase>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.max_connections(1)).await;
    f.registrar.answer(ScriptedResponse::Never);
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, "UPDATE stock SET count = 1")
        .await
        .expect("updates");
    // On a busy machine, the UPDATE itself may have been reported as blocked.
    let _ = f.registrar.waiting.notified().now_or_never();
    tokio::select! {
        _ = tx.commit() => panic!("the registration gets no response"),
        () = f.registrar.waiting.notified() => {}
    }
    assert_eq!(f.registrar.events(), [Event::Dropped(xid(1))]);
    // The pool's only connection is returned without an open transaction.
    assert_eq!(f.stock().await, ROWS);
}

pub(super) async fn branch_is_doomed_if_its_commit_response_is_lost<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let (mut url, network) = network::start(&f.url).await;
    if DB::ON == super::On::MariaDb {
        url += "?ssl-mode=disabled";
        network.spare_readers();
    }
    let pool = f.another(&url, |builder| builder);
    let mut tx = pool.begin_in(xid(1)).await.expect("begins");
    run(
        &mut tx,
        "UPDATE stock SET count = count - 1 WHERE product = 1",
    )
    .await
    .expect("updates");
    // The database commits, but its response is lost.
    network.drop_responses(true);
    let error = tx.commit().await.expect_err("the outcome is unknown");
    network.drop_responses(false);
    assert!(
        matches!(own(&error), Error::CommitUnknown { .. }),
        "{error}"
    );
    assert_eq!(
        f.registrar.take_events(),
        [Event::Registered(xid(1), 1, 1), Event::Doomed(xid(1), 1)]
    );
    roll_back(&f, 1).await;
    assert_eq!(f.stock().await, ROWS);
}

pub(super) async fn session_terminated_during_commit_leaves_no_changes<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.execute(&DB::dies_on_insert("undo_log", "1 = 1")).await;
    let broken = f.branch(xid(1), &["UPDATE stock SET count = 0"]).await;
    assert_doomed_or_withdrawn(&f, &broken.expect_err("broken"));
    f.execute(&DB::survives("undo_log")).await;
    roll_back(&f, 1).await;
    assert_eq!(f.stock().await, ROWS);
}
