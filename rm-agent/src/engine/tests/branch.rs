//! Tests an AT branch up to its local commit.

use std::time::Duration;

use super::{
    Fixture, STOCK, TestDatabase, inside, key, own,
    registrar::{Event, ScriptedResponse},
    run,
    xa::Server,
    xid,
};
use crate::{
    Error, RefusalCode,
    engine::phase_two::finish::{PhaseTwo, UndoPolicy},
    is_retryable,
};

pub(super) async fn plain_transaction_registers_nothing_and_writes_no_undo_record<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let mut tx = f.pool.begin_plain().await.expect("begins");
    assert_eq!(tx.xid(), None);
    let update = "UPDATE stock SET count = count - 3 WHERE product = 1";
    assert_eq!(run(&mut tx, update).await.expect("updates"), 1);
    tx.commit().await.expect("commits");
    crate::local(run(&f.pool, update)).await.expect("updates");
    assert_eq!(f.stock().await[0], "1,4,a");
    assert!(f.registrar.events().is_empty());
    assert_eq!(f.undo_rows().await, 0);
}

pub(super) async fn branch_commit_registers_writes_undo_record_and_reports_done<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    assert_eq!(tx.xid(), Some(xid(1)));
    for (sql, rows) in [
        ("UPDATE stock SET count = count - 3 WHERE product < 3", 2),
        ("INSERT INTO stock VALUES (4, 4, NULL), (5, 5, NULL)", 2),
        ("DELETE FROM stock WHERE product = 3", 1),
        ("UPDATE stock SET count = 0 WHERE product = 99", 0),
    ] {
        assert_eq!(run(&mut tx, sql).await.expect(sql), rows, "{sql}");
    }
    tx.commit().await.expect("commits");
    assert_eq!(
        f.registrar.take_events(),
        [
            // The branch checks whether another transaction's undo could restore the missing row
            // 99.
            Event::Checked(xid(1), 1),
            Event::Registered(xid(1), 1, 5),
            Event::Done(xid(1), 1)
        ]
    );
    assert_eq!(f.undo_rows().await, 1);
}

pub(super) async fn branch_without_changes_is_not_registered<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(20), &[]).await.expect("empty");
    f.branch(
        xid(20),
        &[
            "SELECT * FROM stock",
            "UPDATE stock SET count = 1 WHERE product = 99",
            "DELETE FROM stock WHERE product = 98",
        ],
    )
    .await
    .expect("nothing changed");
    let events = f.registrar.events();
    let is_registered = |event: &Event| matches!(event, Event::Registered(..));
    assert!(!events.iter().any(is_registered), "{events:?}");
    assert_eq!(f.undo_rows().await, 0);
}

pub(super) async fn user_returning_columns_precede_image_columns<DB: TestDatabase>() {
    if !DB::accepts("RETURNING") {
        return;
    }
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    let insert = "INSERT INTO stock VALUES (7, 70, 'x') RETURNING count, UPPER(code) AS loud";
    let row = sqlx::query(insert).fetch_one(&mut tx).await;
    let row = row.expect("inserts");
    // The columns that the agent adds come after the user's.
    assert_eq!(DB::read_int(&row, 0).expect("a number"), 70);
    let loud = DB::read_text(&row, 1).expect("a text");
    assert_eq!(loud.as_deref(), Some("X"));
    let delete = "DELETE FROM stock WHERE count > 15 RETURNING product";
    let rows = sqlx::query(delete).fetch_all(&mut tx).await;
    assert_eq!(rows.expect("deletes").len(), 3);
    tx.commit().await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
}

pub(super) async fn a_refused_branch_is_rolled_back<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    let deadlock = RefusalCode::Deadlock;
    f.registrar.answer(ScriptedResponse::Refuse(deadlock));
    let refused = f.branch(xid(1), &["UPDATE stock SET count = 0"]).await;
    let error = refused.expect_err("refused");
    assert!(
        matches!(own(&error), Error::Refused(refused) if refused.code == deadlock),
        "{error}"
    );
    assert_eq!(f.dump("stock").await, before);
    assert_eq!(f.undo_rows().await, 0);
}

pub(super) async fn only_transient_refusals_are_retried<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let passing = [RefusalCode::HolderRollingBack, RefusalCode::Overloaded];
    f.registrar.answer(ScriptedResponse::Refuse(passing[0]));
    let lone = run(&f.pool, "DELETE FROM stock WHERE product = 1");
    inside(xid(30), lone).await.expect("again");
    assert_eq!(f.registrar.take_events().len(), 2);

    f.registrar.answer(ScriptedResponse::Refuse(passing[1]));
    let mut runs = 0;
    let work = f.pool.run(|tx| {
        runs += 1;
        Box::pin(async move { run(tx, "DELETE FROM stock WHERE product = 2").await })
    });
    inside(xid(31), work).await.expect("again");
    assert_eq!(runs, 2);

    let decided = RefusalCode::AlreadyDecided;
    f.registrar.answer(ScriptedResponse::Refuse(decided));
    let refused = f.branch(xid(32), &["DELETE FROM stock"]).await;
    let error = refused.expect_err("refused");
    assert!(
        matches!(own(&error), Error::Refused(refused) if refused.code == decided),
        "{error}"
    );
    assert_eq!(f.stock().await, ["3,30,"], "rolled back locally");
}

pub(super) async fn a_late_commit_is_refused_by_the_database<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.dump("stock").await;
    f.registrar.answer(ScriptedResponse::GiveUp(Duration::ZERO));
    let late = f.branch(xid(50), &["UPDATE stock SET count = 0"]).await;
    let error = late.expect_err("late");
    assert!(matches!(own(&error), Error::GaveUp { .. }), "{error}");
    assert_eq!(
        f.registrar.take_events(),
        [
            Event::Registered(xid(50), 1, 3),
            Event::Withdrawn(xid(50), 1)
        ]
    );
    f.registrar.release();
    // The rollback order arrives before the branch commits, so it leaves a marker in `undo_log`
    // that makes the commit fail.
    let defended = <DB as PhaseTwo>::roll_back(&f.pool, key(51), false, UndoPolicy::Check);
    defended.await.expect("nothing to undo");
    let late = f.branch(xid(51), &["DELETE FROM stock"]).await;
    let error = late.expect_err("late");
    assert!(
        matches!(own(&error), Error::RolledBackMeanwhile { .. }),
        "{error}"
    );
    assert_eq!(f.dump("stock").await, before);
}

pub(super) async fn write_executed_on_the_pool_is_its_own_branch<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    inside(xid(1), async {
        run(&f.pool, "UPDATE stock SET count = 1 WHERE product = 1")
            .await
            .expect("updates");
        let read = sqlx::query("SELECT count FROM stock WHERE product = 1");
        let row = read.fetch_one(&f.pool).await.expect("reads");
        assert_eq!(DB::read_int(&row, 0).expect("a number"), 1);
    })
    .await;
    assert_eq!(f.registrar.done_branches(xid(1)), [1]);
}

pub(super) async fn replaced_unique_value_stays_locked_for_other_rows<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &["UPDATE stock SET code = 'z' WHERE product = 1"])
        .await
        .expect("commits");
    // The first transaction still holds the row lock on the unique `code` value that it replaced,
    // because its undo restores that value.
    let insert = "INSERT INTO stock VALUES (9, 9, 'a')";
    let error = f.branch(xid(2), &[insert]).await.expect_err("held");
    assert!(matches!(own(&error), Error::Refused(_)), "{error}");
    f.roll_back(xid(1), 1).await.expect("the code is free");
}

pub(super) async fn local_lock_wait_times_out_after_lock_wait<DB: TestDatabase>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.lock_wait(Duration::from_secs(1))).await;
    let mut holder = f.pool.begin_plain().await.expect("begins");
    run(&mut holder, "DELETE FROM stock WHERE product = 1")
        .await
        .expect("locks");
    let locked = f.branch(xid(1), &["UPDATE stock SET count = 0"]).await;
    let error = locked.expect_err("locked");
    assert!(
        matches!(own(&error), Error::LocalLockTimedOut { .. }),
        "{error}"
    );
    holder.rollback().await.expect("releases the lock");
    assert!(f.registrar.events().is_empty());
    assert!(!is_retryable(&error));
}

pub(super) async fn select_for_update_checks_global_row_locks<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(40), &["UPDATE stock SET count = 5 WHERE product = 1"])
        .await
        .expect("commits");
    let read = async |number, sql: &str| f.branch(xid(number), &[sql]).await;
    let dirty = read(41, "SELECT count FROM stock WHERE product = 1").await;
    dirty.expect("a plain read sees the undecided row");
    let held = read(42, "SELECT count FROM stock WHERE product = 1 FOR UPDATE").await;
    let error = held.expect_err("held");
    assert!(matches!(own(&error), Error::Refused(_)), "{error}");
    f.registrar.take_events();
    let free = read(43, "SELECT count FROM stock WHERE product = 2 FOR UPDATE").await;
    free.expect("free");
    assert_eq!(f.registrar.events(), [Event::Checked(xid(43), 1)]);
}
