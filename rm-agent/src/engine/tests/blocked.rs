//! Tests that branches which wait for a local lock are reported to the coordinator as blocked, and
//! merely slow ones are not.

use std::time::Duration;

use futures_util::FutureExt as _;
use sqlx::{Executor as _, SqlSafeStr as _};
use tokio::time::timeout;

use super::{
    Fixture, STOCK, inside, own,
    registrar::{Event, ScriptedResponse},
    run,
    xa::{SOON, Server},
    xid,
};
use crate::{
    Error, RefusalCode,
    engine::{AtPoolBuilder, pool::admission::note_branch},
    is_retryable, suspend,
};

const UPDATE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

async fn fixture<DB: Server>(
    configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
) -> Fixture<DB> {
    Fixture::with(STOCK, |builder| {
        configure(builder.allow_function("pg_sleep").allow_function("sleep"))
    })
    .await
}

/// A statement that runs for longer than the threshold for reporting a blocked branch.
fn slow<DB: Server>() -> String {
    format!("{UPDATE} AND {}", DB::SLOW)
}

/// Runs `branch` while another local transaction holds the locks of `holding`, until the branch has
/// been reported as blocked `times` times. Then that transaction ends, and the branch must succeed.
pub(crate) async fn assert_reported_as_blocked<DB: Server>(
    f: &Fixture<DB>,
    holding: &str,
    branch: &str,
    times: usize,
) {
    // Discard a notification left over from an earlier branch.
    let _ = f.registrar.waiting.notified().now_or_never();
    let mut holder = f.pool.begin_plain().await.expect("begins");
    run(&mut holder, holding).await.expect("locks");
    let told = async {
        for _ in 0..times {
            f.registrar.waiting.notified().await;
        }
        holder.rollback().await.expect("releases the lock");
    };
    let id = xid(1);
    let statements = [branch];
    let both = async { tokio::join!(f.branch(id, &statements), told) };
    let (result, ()) = timeout(SOON, both).await.expect("reported in time");
    result.expect("the blocked work completes");
    let blocked = |event: &&Event| **event == Event::Blocked(id);
    assert!(f.registrar.take_all_events().iter().filter(blocked).count() >= times);
}

pub(super) async fn statement_waiting_for_a_lock_is_reported_as_blocked_repeatedly<DB: Server>() {
    let f = fixture::<DB>(|builder| builder).await;
    assert_reported_as_blocked(&f, UPDATE, UPDATE, 3).await;
    let locking = "SELECT * FROM stock WHERE product = 1 FOR UPDATE";
    f.registrar.release();
    assert_reported_as_blocked(&f, UPDATE, locking, 1).await;
}

pub(super) async fn slow_statement_is_not_reported_as_blocked<DB: Server>() {
    let f = fixture::<DB>(|builder| builder).await;
    // On a busy machine, the query that asks whether the branch waits for a lock may time out. That
    // counts as blocked, so try several times.
    for number in 2..22 {
        let id = xid(number);
        f.branch(id, &[&slow::<DB>()]).await.expect("slow");
        f.registrar.release();
        if f.registrar.take_all_events() == [Event::Registered(id, 1, 1), Event::Done(id, 1)] {
            return;
        }
    }
    panic!("the slow statement was always reported as blocked");
}

pub(super) async fn slow_statement_counts_as_blocked_if_the_lock_query_times_out<DB: Server>() {
    let f = fixture::<DB>(|builder| builder.phase_two_connections(1)).await;
    let busy = f
        .pool
        .phase_two()
        .acquire()
        .await
        .expect("the only phase-two connection");
    f.branch(xid(3), &[&slow::<DB>()]).await.expect("slow");
    drop(busy);
    let events = f.registrar.take_all_events();
    assert!(events.contains(&Event::Blocked(xid(3))), "{events:?}");
}

pub(super) async fn branch_waiting_for_a_connection_is_reported_as_blocked<DB: Server>() {
    let f = fixture::<DB>(|builder| builder.max_connections(1)).await;
    let id = xid(4);
    let busy = f.pool.plain().acquire().await.expect("the only connection");
    let told = async {
        f.registrar.waiting.notified().await;
        f.registrar.waiting.notified().await;
        drop(busy);
    };
    let statements = [UPDATE];
    let (result, ()) = tokio::join!(f.branch(id, &statements), told);
    result.expect("the blocked work completes");
    assert_eq!(f.registrar.take_all_events()[0], Event::Blocked(id));

    // An uncached statement on the pool waits for a connection in order to be planned. First
    // discard a notification left over from the previous branch.
    let _ = f.registrar.waiting.notified().now_or_never();
    let busy = f.pool.plain().acquire().await.expect("the only connection");
    let told = async {
        f.registrar.waiting.notified().await;
        drop(busy);
    };
    let lone = run(&f.pool, "UPDATE stock SET count = 5 WHERE product = 2");
    let (result, ()) = tokio::join!(inside(id, lone), told);
    result.expect("the blocked work completes");
    assert_eq!(f.registrar.take_all_events()[0], Event::Blocked(id));

    // Work outside a global transaction is not reported to the coordinator.
    let busy = f.pool.plain().acquire().await.expect("the only connection");
    let plain = async { f.pool.begin_plain().await.expect("begins").rollback().await };
    let later = async {
        tokio::time::sleep(Duration::from_millis(250)).await;
        drop(busy);
    };
    let (result, ()) = tokio::join!(plain, later);
    result.expect("the blocked work completes");
    assert_eq!(f.registrar.take_all_events(), []);
}

pub(super) async fn every_call_that_waits_for_a_connection_is_reported_as_blocked<DB: Server>() {
    const READ: &str = "SELECT count FROM stock";
    let f = fixture::<DB>(|builder| builder.max_connections(1)).await;
    // A statement whose plan is cached needs no connection before it runs.
    inside(xid(1), run(&f.pool, READ)).await.expect("reads");
    let calls = [
        async { run(&f.pool, READ).await.map(drop) }.boxed_local(),
        async { f.pool.prepare(READ.into_sql_str()).await.map(drop) }.boxed_local(),
        async { f.pool.begin_plain().await.map(drop) }.boxed_local(),
        async { f.pool.acquire().await.map(drop) }.boxed_local(),
        async { suspend(run(&f.pool, READ)).await.map(drop) }.boxed_local(),
        async { suspend(f.pool.begin()).await.map(drop) }.boxed_local(),
        async { f.pool.plain().acquire().await.map(drop) }.boxed_local(),
    ];
    for (id, call) in (200_000..).map(xid).zip(calls) {
        note_branch(id);
        let busy = f.pool.plain().acquire().await.expect("the only connection");
        let told = async {
            f.registrar.until_blocked(id).await;
            drop(busy);
        };
        let both = async { tokio::join!(inside(id, call), told) };
        let (result, ()) = timeout(SOON, both).await.expect("reported in time");
        result.expect("the blocked call completes");
    }
}

pub(super) async fn holder_blocked_refusal_is_retried_or_returned_as_retryable<DB: Server>() {
    let f = fixture::<DB>(|builder| builder).await;
    let blocked = RefusalCode::HolderBlocked;
    f.registrar.answer(ScriptedResponse::Refuse(blocked));
    let lone = inside(xid(5), run(&f.pool, UPDATE)).await;
    lone.expect("again");
    assert_eq!(f.registrar.take_events().len(), 2);
    f.registrar.release();
    f.registrar.answer(ScriptedResponse::Refuse(blocked));
    let error = f.branch(xid(6), &[UPDATE]).await.expect_err("refused");
    assert!(is_retryable(&error));
    assert!(matches!(own(&error), Error::Refused(refused) if refused.code == blocked));
}
