//! Tests XA branches that are interrupted by a rollback, a lost connection or a dropped future.

use std::time::Duration;

use tokio::time::timeout;

use super::{BEFORE, SOON, Server, TAKE, XaFixture, assert_doomed_or_withdrawn};
use crate::{
    Error, RefusalCode,
    cancel_points::polled,
    engine::tests::{
        cancelled::assert_events_match_outcome,
        own,
        registrar::{Event, ScriptedResponse},
        run, xid,
    },
    is_retryable,
};

pub(in crate::engine::tests) async fn xa_prepare_fails_after_rollback_deadline_or_refusal<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, TAKE).await.expect("updates");
    g.roll_back(1).await.expect("barred");
    assert_eq!(g.fences().await, [3]);
    let error = tx.commit().await.expect_err("too late");
    assert!(
        matches!(own(&error), Error::RolledBackMeanwhile { .. }),
        "{error}"
    );
    // The branch's commit deadline has passed.
    g.f.registrar
        .answer(ScriptedResponse::GiveUp(Duration::ZERO));
    let error = g.prepare(2, TAKE).await.expect_err("too late");
    assert!(matches!(own(&error), Error::GaveUp { .. }), "{error}");
    // The coordinator refuses the registration.
    let decided = RefusalCode::AlreadyDecided;
    g.f.registrar.answer(ScriptedResponse::Refuse(decided));
    let error = g.prepare(3, TAKE).await.expect_err("refused");
    assert!(matches!(own(&error), Error::Refused(_)), "{error}");
    assert_eq!(
        g.f.registrar.take_events(),
        [
            Event::Registered(xid(1), 1, 0),
            Event::Withdrawn(xid(1), 1),
            Event::Registered(xid(2), 1, 0),
            Event::Withdrawn(xid(2), 1)
        ]
    );
    assert_eq!(g.prepared().await, 0);
    assert_eq!(g.stock().await, BEFORE);
    // No branch still locks the row.
    g.f.execute(TAKE).await;
}

pub(in crate::engine::tests) async fn a_prepare_whose_connection_breaks_is_doomed_or_withdrawn<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    // The session is terminated before the prepare is sent.
    let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
    run(&mut tx, TAKE).await.expect("updates");
    let session = sqlx::query(DB::SESSION).fetch_one(&mut tx).await;
    let session = DB::read_int(&session.expect("reads"), 0).expect("a number");
    DB::terminate(g.f.pool.plain(), session).await;
    let error = tx.commit().await.expect_err("broken");
    assert_doomed_or_withdrawn(&g.f, &error);
    // The session is terminated during the prepare.
    g.f.execute(&DB::dies_on_insert("accede_fence", "1 = 1"))
        .await;
    let error = g.prepare(2, TAKE).await.expect_err("broken");
    assert_doomed_or_withdrawn(&g.f, &error);
    g.f.execute(&DB::survives("accede_fence")).await;
    for number in [1, 2] {
        g.roll_back(number).await.expect("barred");
    }
    assert_eq!(g.prepared().await, 0);
    assert_eq!(g.stock().await, BEFORE);
}

pub(in crate::engine::tests) async fn xa_branch_can_only_roll_back_after_a_canceled_statement<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    for goes_on in [true, false] {
        let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
        run(&mut tx, TAKE).await.expect("updates");
        let slow = format!("{TAKE} AND {}", DB::SLOW);
        assert!(polled(1, run(&mut tx, &slow)).await.is_none());
        if goes_on {
            let error = run(&mut tx, "SELECT 1")
                .await
                .expect_err("a statement was canceled");
            assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
        }
        let error = tx.commit().await.expect_err("a statement was canceled");
        assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    }
    assert!(g.f.registrar.take_events().is_empty());
    assert_eq!(g.stock().await, BEFORE);
}

pub(in crate::engine::tests) async fn xa_branch_dropped_at_any_poll_reports_its_real_outcome<
    DB: Server,
>() {
    let g = XaFixture::<DB>::with(|builder| builder.max_connections(2)).await;
    g.xa.check().await.expect("can be used");
    let mut finished = 0;
    for times in 0.. {
        let number = times as u64 + 1;
        g.f.registrar.take_events();
        let result = polled(times, g.prepare(number, TAKE)).await;
        assert_events_match_outcome(&g.f.registrar.take_events(), result.is_none(), times);
        g.roll_back_patiently(number).await;
        assert_eq!(g.prepared().await, 0, "after {times} polls");
        // The row is unlocked, because no connection returned to the pool with an open transaction.
        let free = "UPDATE stock SET count = 10 WHERE product = 1";
        timeout(SOON, g.f.execute(free)).await.expect("free");
        if let Some(result) = result {
            result.expect("prepared");
            finished += 1;
            if finished == 3 {
                break;
            }
        }
        assert!(times < 500, "the call never completes");
    }
}

pub(in crate::engine::tests) async fn xa_savepoint_rollback_recovers_from_a_canceled_statement<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let slow = format!("UPDATE stock SET count = 5 WHERE {}", DB::SLOW);
    for back in [false, true] {
        let mut tx = g.xa.begin_in(xid(1)).await.expect("begins");
        for sql in [TAKE, "SAVEPOINT a"] {
            sqlx::raw_sql(sql).execute(&mut tx).await.expect(sql);
        }
        assert!(polled(1, run(&mut tx, &slow)).await.is_none());
        let error = run(&mut tx, "SELECT 1")
            .await
            .expect_err("a statement was canceled");
        assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
        if back {
            for sql in [
                "ROLLBACK TO a",
                "UPDATE stock SET count = 3 WHERE product = 2",
            ] {
                sqlx::raw_sql(sql).execute(&mut tx).await.expect(sql);
            }
            let twice = "INSERT INTO stock VALUES (1, 1)";
            run(&mut tx, twice).await.expect_err("it is there");
            let back = sqlx::raw_sql("ROLLBACK TO a").execute(&mut tx);
            back.await.expect("back");
            tx.commit().await.expect("prepared");
            g.commit(1).await.expect("committed");
        } else {
            let error = tx.commit().await.expect_err("a statement was canceled");
            assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
            assert!(g.f.registrar.take_events().is_empty());
            assert_eq!(g.stock().await, BEFORE);
        }
    }
    assert_eq!(g.stock().await, ["1,9", "2,20"]);
}

pub(in crate::engine::tests) async fn xa_branch_can_only_roll_back_after_a_deadlock_or_lock_timeout<
    DB: Server,
>() {
    let g = XaFixture::<DB>::with(|builder| builder.lock_wait(Duration::from_secs(1))).await;
    let mut holder = g.xa.begin_in(xid(1)).await.expect("begins");
    run(&mut holder, TAKE).await.expect("first");
    let mut waits = g.xa.begin_in(xid(2)).await.expect("begins");
    let error = run(&mut waits, TAKE).await.expect_err("locked");
    assert!(
        matches!(own(&error), Error::LocalLockTimedOut { .. }),
        "{error}"
    );
    let error = waits.commit().await.expect_err("only a rollback");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    holder.rollback().await.expect("rolls back");

    let mut left = g.xa.begin_in(xid(3)).await.expect("begins");
    let mut right = g.xa.begin_in(xid(4)).await.expect("begins");
    let other = "UPDATE stock SET count = 0 WHERE product = 2";
    run(&mut left, TAKE).await.expect("first");
    run(&mut right, other).await.expect("first");
    let (one, two) = tokio::join!(run(&mut left, other), run(&mut right, TAKE));
    let error = match (one, two) {
        (Err(error), Ok(_)) | (Ok(_), Err(error)) => error,
        other => panic!("exactly one must be the deadlock victim: {other:?}"),
    };
    assert!(is_retryable(&error), "{error}");
    left.rollback().await.expect("rolls back");
    right.rollback().await.expect("rolls back");
    assert_eq!(g.stock().await, BEFORE);
    assert!(g.f.registrar.take_events().is_empty());
}
