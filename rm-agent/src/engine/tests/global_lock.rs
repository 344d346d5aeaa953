//! Tests local transactions that respect global row locks without joining a global transaction.

use std::time::Duration;

use accede_link::context::suspend;

use super::{
    Fixture, TestDatabase, inside, own,
    registrar::{Event, ScriptedResponse},
    run,
    xa::Server,
    xid,
};
use crate::{Error, RefusalCode, global_lock, global_lock_within, is_retryable, job};

const STOCK: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count BIGINT NOT NULL);
INSERT INTO stock VALUES (1, 100), (2, 100);";

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

impl<DB: TestDatabase> Fixture<DB> {
    async fn left(&self) -> Vec<i64> {
        self.numbers("SELECT count FROM stock ORDER BY product")
            .await
    }
}

fn is_held(error: &sqlx::Error) -> bool {
    matches!(own(error), Error::Refused(refused) if refused.code == RefusalCode::LockWaitTimedOut)
}

pub(super) async fn checked_write_checks_row_locks_without_undo_record_or_locks<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let lone = global_lock(run(&f.pool, TAKE)).await;
    lone.expect("the row is not locked");
    assert_eq!(f.registrar.take_events(), [Event::CheckedOutside(1)]);
    let mut tx = f.pool.begin_checked().await.expect("begins");
    assert_eq!(tx.xid(), None);
    for sql in [TAKE, "DELETE FROM stock WHERE product = 2"] {
        run(&mut tx, sql).await.expect(sql);
    }
    assert_eq!(f.registrar.take_events(), [], "not before it commits");
    tx.commit().await.expect("the rows are not locked");
    assert_eq!(f.registrar.take_events(), [Event::CheckedOutside(2)]);
    assert_eq!(f.left().await, [98]);
    assert_eq!((f.undo_rows().await, f.registrar.held_locks()), (0, 0));
}

pub(super) async fn checked_write_is_refused_while_its_rows_can_be_undone<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    let held = global_lock(run(&f.pool, TAKE)).await;
    assert!(is_held(&held.expect_err("held")));
    assert_eq!(f.left().await, [99, 100], "rolled back");
    f.registrar.end(xid(1));
    let free = global_lock(run(&f.pool, TAKE)).await;
    free.expect("free");
    assert_eq!(f.left().await, [98, 100]);
}

pub(super) async fn checked_locking_read_is_refused_while_its_rows_can_be_undone<DB: Server>() {
    const READ: &str = "SELECT count FROM stock WHERE product = 1 FOR UPDATE";
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    let seen = global_lock(run(&f.pool, READ)).await;
    assert!(is_held(&seen.expect_err("held")));
    // A plain transaction is not checked, and sees the undecided row.
    f.run_plain(READ).await.expect("reads");
    f.registrar.end(xid(1));
    let seen = global_lock(run(&f.pool, READ)).await;
    seen.expect("free");
}

pub(super) async fn checked_write_that_blocks_an_undo_rolls_back_and_retries<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let in_the_way = || {
        let code = RefusalCode::HolderRollingBack;
        f.registrar.answer(ScriptedResponse::Refuse(code));
    };
    in_the_way();
    let lone = global_lock(run(&f.pool, TAKE)).await;
    lone.expect("succeeds on retry");
    in_the_way();
    let work = f.pool.run(|tx| Box::pin(run(tx, TAKE)));
    global_lock(work).await.expect("succeeds on retry");
    assert_eq!(f.left().await, [98, 100]);
    in_the_way();
    let mut tx = f.pool.begin_checked().await.expect("begins");
    run(&mut tx, TAKE).await.expect("runs");
    let error = tx.commit().await.expect_err("refused");
    assert!(is_retryable(&error));
    assert_eq!(f.left().await, [98, 100], "rolled back");
}

pub(super) async fn global_lock_skips_plain_transactions_spawned_tasks_and_branches<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let unchecked = global_lock(async {
        let mut plain = f.pool.begin_plain().await?;
        run(&mut plain, TAKE).await?;
        plain.commit().await?;
        let pool = f.pool.clone();
        let elsewhere = tokio::spawn(job(async move { run(&pool, TAKE).await }));
        elsewhere.await.expect("ran")
    });
    unchecked.await.expect("unchecked writes succeed");
    job(run(&f.pool, TAKE))
        .await
        .expect("a write outside the scope succeeds");
    assert_eq!(f.registrar.take_events(), []);
    // Inside a global transaction, a `global_lock` scope still runs a branch, which must not wait
    // for its own transaction's row locks.
    let branch = inside(xid(7), async {
        global_lock(run(&f.pool, TAKE)).await?;
        let mut tx = f.pool.begin_checked().await?;
        assert_eq!(tx.xid(), Some(xid(7)));
        run(&mut tx, TAKE).await?;
        tx.commit().await?;
        suspend(global_lock(run(&f.pool, "SELECT 1"))).await
    });
    branch
        .await
        .expect("a branch does not wait for its own locks");
    assert!(matches!(
        f.registrar.take_events()[..],
        [
            Event::Registered(_, 1, 1),
            Event::Done(_, 1),
            Event::Registered(_, 2, 1),
            Event::Done(_, 2),
        ]
    ));
}

pub(super) async fn lock_check_uses_the_shorter_of_scope_and_pool_timeouts<DB: TestDatabase>() {
    let lock_wait = Duration::from_secs(20);
    let f = Fixture::<DB>::with(STOCK, |builder| builder.lock_wait(lock_wait)).await;
    let limit = || f.registrar.last_check().expect("asked").wait_limit;
    let free = global_lock(run(&f.pool, TAKE)).await;
    free.expect("free");
    assert!(limit() > lock_wait / 2);
    let short = Duration::from_secs(3);
    let free = global_lock_within(short, run(&f.pool, TAKE)).await;
    free.expect("free");
    assert!(limit() < short);
    let long = Duration::from_secs(3_600);
    let free = global_lock_within(long, run(&f.pool, TAKE)).await;
    free.expect("free");
    assert!(limit() < lock_wait, "the pool's timeout is the upper limit");
}

pub(super) async fn global_lock_checks_every_write_but_no_plain_read<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let unseen = global_lock(run(&f.pool, "DROP TABLE stock")).await;
    let error = unseen.expect_err("its rows are not known");
    assert!(matches!(own(&error), Error::Statement { .. }), "{error}");
    let same = global_lock(run(&f.pool, "UPDATE stock SET count = count")).await;
    same.expect("it changes nothing");
    // The UPDATE changed nothing, but its rows' locks are still checked, because the application
    // has seen the row count.
    assert_eq!(f.registrar.take_events(), [Event::CheckedOutside(2)]);
    let read = global_lock(run(&f.pool, "SELECT * FROM stock")).await;
    read.expect("it only reads");
    assert_eq!(f.registrar.take_events(), []);
    assert_eq!(f.left().await, [100, 100]);
}

/// Dropping the future cancels the check and unlocks the rows.
pub(super) async fn canceled_lock_check_rolls_back_the_write<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.registrar.answer(ScriptedResponse::Never);
    let pool = f.pool.clone();
    let taking = tokio::spawn(global_lock(async move { run(&pool, TAKE).await }));
    f.registrar.waiting.notified().await;
    taking.abort();
    taking.await.expect_err("aborted");
    job(run(&f.pool, TAKE)).await.expect("unlocked");
    assert_eq!(f.registrar.take_events(), [Event::DroppedOutside]);
    assert_eq!(f.left().await, [99, 100]);
}

pub(super) async fn rows_rolled_back_to_a_savepoint_are_not_lock_checked<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let mut tx = f.pool.begin_checked().await.expect("begins");
    run(&mut tx, TAKE).await.expect("runs");
    let mut inner = tx.begin().await.expect("a savepoint");
    run(&mut inner, "DELETE FROM stock WHERE product = 2")
        .await
        .expect("runs");
    inner.rollback().await.expect("rolled back");
    tx.commit().await.expect("free");
    assert_eq!(f.registrar.take_events(), [Event::CheckedOutside(1)]);
}

/// An addition to an escrow column in a `global_lock` scope is never undone by its inverse, so it
/// conflicts with other transactions' additions.
pub(super) async fn checked_escrow_addition_checks_the_exclusive_row_lock<DB: Server>() {
    let f = Fixture::<DB>::with(STOCK, |b| b.escrow_column("stock", "count", 0..=1_000)).await;
    let free = global_lock(run(&f.pool, TAKE)).await;
    free.expect("free");
    assert_eq!(f.registrar.take_events(), [Event::CheckedOutside(1)]);
}
