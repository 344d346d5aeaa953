//! Tests XA on tables that AT branches also write.

use accede_proto::v1::Mode;

use super::{BEFORE, Server, TAKE, TAKEN, XaFixture};
use crate::{
    Error, RefusalCode,
    engine::tests::{
        own,
        registrar::{Event, ScriptedResponse},
        run, xid,
    },
    is_retryable,
};

impl<DB: Server> XaFixture<DB> {
    async fn prepare_beside_at(&self, number: u64, sql: &str) -> Result<(), sqlx::Error> {
        let mut tx = self.xa.begin_beside_at_in(xid(number)).await?;
        run(&mut tx, sql).await?;
        tx.commit().await
    }
}

pub(in crate::engine::tests) async fn xa_beside_at_takes_row_locks_without_an_undo_record<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    g.prepare_beside_at(1, "UPDATE stock SET count = count - 1")
        .await
        .expect("prepared");
    assert_eq!(
        g.f.registrar.take_events(),
        [Event::Registered(xid(1), 1, 2), Event::Done(xid(1), 1)]
    );
    assert_eq!(g.f.registrar.last().expect("registered").mode, Mode::Xa);
    assert_eq!(g.prepared().await, 1);
    assert_eq!(g.stock().await, BEFORE, "unseen");
    g.commit(1).await.expect("committed");
    assert_eq!(g.stock().await, ["1,9", "2,19"]);
    assert_eq!(g.fences().await, [1]);
    g.f.registrar.end(xid(1));

    g.prepare_beside_at(2, TAKE).await.expect("prepared");
    g.roll_back(2).await.expect("rolled back");
    assert_eq!(g.stock().await, ["1,9", "2,19"]);
    assert_eq!(g.f.undo_rows().await, 0, "nothing was recorded");
}

pub(in crate::engine::tests) async fn xa_beside_at_is_refused_rows_of_an_undecided_at_branch<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    g.f.branch(xid(1), &[TAKE])
        .await
        .expect("locally committed");
    let held = g.prepare_beside_at(2, TAKE).await;
    let error = held.expect_err("its row is held");
    let Error::Refused(refused) = own(&error) else {
        panic!("refused, not {error}");
    };
    assert_eq!(refused.code, RefusalCode::LockWaitTimedOut);
    assert_eq!(refused.holder, Some(xid(1)));
    assert_eq!(g.prepared().await, 0);
    // The refused branch has released its local locks, so the undo finds the row unlocked.
    g.f.roll_back(xid(1), 1).await.expect("undone");
    g.f.registrar.end(xid(1));
    g.prepare_beside_at(2, TAKE).await.expect("prepared");
    g.commit(2).await.expect("committed");
    assert_eq!(g.stock().await, TAKEN, "taken once");
}

pub(in crate::engine::tests) async fn xa_beside_at_can_retry_after_a_transient_refusal<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let passing = RefusalCode::HolderRollingBack;
    g.f.registrar.answer(ScriptedResponse::Refuse(passing));
    let error = g.prepare_beside_at(1, TAKE).await.expect_err("refused");
    assert!(is_retryable(&error), "{error}");
    g.prepare_beside_at(1, TAKE).await.expect("prepared");
}

pub(in crate::engine::tests) async fn xa_beside_at_savepoint_rollback_discards_row_locks<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    let mut tx = g.xa.begin_beside_at_in(xid(1)).await.expect("begins");
    let unseen = run(&mut tx, "TRUNCATE heap").await;
    let error = unseen.expect_err("TRUNCATE has no row images");
    assert!(matches!(own(&error), Error::Statement { .. }), "{error}");
    for sql in [
        "SAVEPOINT a",
        "UPDATE stock SET count = 0 WHERE product = 2",
        "ROLLBACK TO a",
        TAKE,
    ] {
        run(&mut tx, sql).await.expect(sql);
    }
    tx.commit().await.expect("prepared");
    let registered = Event::Registered(xid(1), 1, 1);
    assert_eq!(g.f.registrar.take_events().first(), Some(&registered));
    g.commit(1).await.expect("committed");
    assert_eq!(g.stock().await, TAKEN);
}

pub(in crate::engine::tests) async fn xa_beside_at_prepares_locking_reads_but_not_plain_reads<
    DB: Server,
>() {
    let g = XaFixture::<DB>::new().await;
    for sql in [
        "SELECT count FROM stock",
        "UPDATE stock SET count = 0 WHERE count = 77",
    ] {
        g.prepare_beside_at(1, sql).await.expect(sql);
        assert!(g.f.registrar.take_events().is_empty(), "{sql}");
    }
    let lock = "SELECT * FROM stock WHERE product = 2 FOR UPDATE";
    g.prepare_beside_at(1, lock).await.expect("prepared");
    assert_eq!(g.prepared().await, 1);
    g.roll_back(1).await.expect("rolled back");
    // Outside a global transaction, this begins ordinary work.
    g.f.registrar.take_events();
    let mut tx = crate::local(g.xa.begin_beside_at()).await.expect("begins");
    run(&mut tx, TAKE).await.expect("taken");
    tx.commit().await.expect("committed");
    assert!(g.f.registrar.take_events().is_empty());
    assert_eq!(g.stock().await, TAKEN);
}
