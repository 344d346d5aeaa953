//! Tests that many open or ended transactions are no burden to others.

use accede_link::context::local;
use accede_test_servers::until;
use anyhow::ensure;

use super::{
    Fixture, TestDatabase,
    registrar::{Event, ScriptedResponse},
    run, xid,
};
use crate::{engine::reads::Snapshot, limits};

pub(super) async fn ordinary_write_in_a_crowd_asks_the_coordinator_but_does_not_need_it<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(
        "CREATE TABLE task (id INT PRIMARY KEY, n INT); INSERT INTO task VALUES (0, 0)",
    )
    .await;
    for id in 1..=limits::CROWD + 1 {
        let insert = format!("INSERT INTO task VALUES ({id}, 0)");
        f.branch(xid(1), &[&insert]).await.expect("commits");
    }
    let update = async |id: u32| {
        local(async {
            let mut transaction = f.pool.begin().await?;
            run(
                &mut *transaction,
                &format!("UPDATE task SET n = n + 1 WHERE id = {id}"),
            )
            .await?;
            transaction.commit().await
        })
        .await
    };
    let asks = until(async || {
        update(0).await?;
        ensure!(
            f.registrar
                .take_events()
                .contains(&Event::CheckedOutside(1))
        );
        Ok(())
    });
    asks.await.expect("the crowd is noticed");

    let error = update(7).await.expect_err("the row is undecided");
    assert!(error.to_string().contains("LockWaitTimedOut"), "{error}");
    f.registrar.answer(ScriptedResponse::Never);
    update(0)
        .await
        .expect("the undo records show that it is free");
}

pub(super) async fn reads_of_ended_transactions_are_forgotten<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let (reads, snapshot) = (
        f.pool.first_reads(),
        Snapshot::parse("1:1:").expect("valid"),
    );
    for number in 1..=limits::READERS_BEFORE_ASKING as u64 {
        reads.note(xid(number), snapshot.clone());
    }
    f.registrar.decide(xid(2));
    f.branch(xid(1), &["SELECT 1"]).await.expect("reads");
    let forgets = until(async || {
        ensure!(reads.first(xid(2)).is_none());
        Ok(())
    });
    forgets.await.expect("the coordinator is asked");
    assert!(reads.first(xid(3)).is_some());
}
