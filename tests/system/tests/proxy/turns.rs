//! Writers wait for their turn at a row before they lock it, through the proxy and with the library.

use std::time::Duration;

use accede_proto::v1::{GetStatusRequest, Status, operator_client::OperatorClient};
use anyhow::{Context as _, Result};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::{
    fixture::{Fixture, NOWAIT, TAKE},
    route::{Route, Routes},
};

const LOCK: &str = "SELECT count FROM stock WHERE product = 1 FOR UPDATE";

async fn log_length(f: &Fixture) -> Result<u64> {
    let mut operator = OperatorClient::connect(f.coordinator_url.clone()).await?;
    let status = operator.get_status(GetStatusRequest {}).await?;
    Ok(status.get_ref().applied_index)
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_neither_block_the_owner_nor_fail_when_it_rolls_back() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let count = i32::try_from(f.count().await?)?;
        let (owner, reader, writer) = (f.begin().await?, f.begin().await?, f.begin().await?);
        route.run(owner, TAKE).await?;
        let mut local = route.begin(reader).await?;
        let reading = tokio::spawn(async move {
            let [seen] = local.run(LOCK).await?.numbers[..] else {
                anyhow::bail!("no row");
            };
            let write = format!("UPDATE stock SET count = {} WHERE product = 1", seen - 10);
            local.run(&write).await?;
            local.commit().await?;
            Ok(seen)
        });
        f.until_queued(reader, 1).await?;
        let second = route.clone();
        let writing = tokio::spawn(async move { second.run(writer, TAKE).await });
        f.until_queued(writer, 2).await?;
        f.until_queued(owner, 2).await?;

        route.run(owner, TAKE).await?;
        f.roll_back(owner).await?;
        assert_eq!(reading.await??, count, "{route:?}");
        assert_eq!(f.commit(reader).await?, Status::Committed);
        writing.await??;
        assert_eq!(f.commit(writer).await?, Status::Committed);
        assert_eq!(f.count().await?, i64::from(count) - 11);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_adds_no_log_entry_and_ends_with_a_cancel_request() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let (owner, waiter) = (f.begin().await?, f.begin().await?);
    let (mut owning, mut waiting) = (
        proxy.client_in(owner).await?,
        proxy.client_in(waiter).await?,
    );
    owning.ok(&["BEGIN", LOCK]).await?;
    let before = log_length(&f).await?;
    // A canceled write would roll its global transaction back.
    waiting.query(LOCK).send().await?;
    f.until_queued(waiter, 1).await?;
    waiting.cancel().await?;
    let answer = waiting.answer().await?;
    assert!(answer.contains("57014"), "{answer}");
    // A turn whose row has not changed ends with its local transaction.
    owning.ok(&["COMMIT"]).await?;
    waiting.ok(&["BEGIN", LOCK, "COMMIT"]).await?;
    assert_eq!(log_length(&f).await?, before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn statement_in_a_quiet_table_does_not_wait_for_the_coordinator() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    let coordinator = f.coordinator.as_ref().context("it is running")?;
    for route in &routes.both {
        let xid = f.begin().await?;
        let mut local = route.begin(xid).await?;
        coordinator.signal(Signal::STOP)?;
        let taken = timeout(crate::fixture::SOON, local.run(TAKE)).await;
        coordinator.signal(Signal::CONT)?;
        assert_eq!(taken??.rows, 1);
        local.commit().await?;
        f.roll_back(xid).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_queues_a_writer_locks_first_and_waits_in_its_commit() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (owner, waiter) = (f.begin().await?, f.begin().await?);
        route.run(owner, TAKE).await?;
        let second = route.clone();
        let writing = tokio::spawn(async move { second.run(waiter, TAKE).await });
        f.until_lock_wait().await?;
        assert_eq!(f.commit(owner).await?, Status::Committed);
        writing.await??;
        f.roll_back(waiter).await?;
    }
    assert_eq!(f.count().await?, 98);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn check_with_for_update_does_not_fail_a_later_write_for_what_came_after_it() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (checker, declined) = (f.begin().await?, f.begin().await?);
        route.run(checker, LOCK).await?;
        route.run(declined, TAKE).await?;
        f.roll_back(declined).await?;
        route.run(checker, TAKE).await?;
        f.roll_back(checker).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn for_update_that_has_gone_ahead_and_seen_an_undone_value_fails_a_later_write() -> Result<()>
{
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(NOWAIT).await?;
    let (declined, checker) = (f.begin().await?, f.begin().await?);
    proxy.client_in(declined).await?.ok(&[TAKE]).await?;
    let mut client = proxy.client_in(checker).await?;
    client.ok(&["BEGIN", LOCK, "COMMIT"]).await?;
    f.roll_back(declined).await?;
    assert_eq!(client.run(TAKE).await?, "error 40001, idle");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn upsert_that_does_nothing_keeps_no_turn_and_lock_timeout_still_applies() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (idle, owner, waiter) = (f.begin().await?, f.begin().await?, f.begin().await?);
        let (mut upserting, mut owning) = (route.begin(idle).await?, route.begin(owner).await?);
        upserting
            .run("INSERT INTO stock VALUES (1, 0) ON CONFLICT DO NOTHING")
            .await?;
        // These routes would otherwise wait for a minute.
        let limit = Duration::from_secs(30);
        timeout(limit, owning.run(TAKE)).await??;

        let mut waiting = route.begin(waiter).await?;
        waiting.run("SET LOCAL lock_timeout = '50ms'").await?;
        let error = timeout(limit, waiting.run(LOCK))
            .await?
            .expect_err("the row is locked");
        assert!(error.to_string().contains("lock"), "{route:?}: {error}");
        upserting.commit().await?;
        owning.commit().await?;
        f.roll_back(owner).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_returns_to_a_row_that_only_guards_the_one_that_it_changes() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    let guarded = async |route: &Route, xid| {
        let mut local = route.begin(xid).await?;
        local
            .run("SELECT 1 FROM stock WHERE product = 2 FOR UPDATE")
            .await?;
        local.run(TAKE).await?;
        anyhow::Ok(local.commit().await?)
    };
    for route in &routes.both {
        let (owner, waiter) = (f.begin().await?, f.begin().await?);
        let began = accede_tests::clock::now();
        guarded(route, owner).await?;
        let returning = async {
            f.until_queued(waiter, 1).await?;
            guarded(route, owner).await?;
            f.commit(owner).await
        };
        if let Err(error) = tokio::try_join!(guarded(route, waiter), returning) {
            // The turn at such a row lasts two seconds, which an overloaded machine can exceed.
            anyhow::ensure!(
                accede_tests::clock::now() - began >= Duration::from_secs(2),
                "{error:#}"
            );
            return Ok(());
        }
        f.roll_back(waiter).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_waits_for_its_turn_at_a_row_whose_insert_is_undecided() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    // A collision makes its table busy, so each route has another.
    let cases = [
        (
            "INSERT INTO stock VALUES (20, 0), (21, 0)",
            "UPDATE stock SET count = 1 WHERE product = 21",
        ),
        (
            "INSERT INTO event VALUES (20, 1)",
            "DELETE FROM event WHERE id = 20 AND month = 1",
        ),
    ];
    for (route, (insert, write)) in routes.both.iter().zip(cases) {
        let (owner, waiter) = (f.begin().await?, f.begin().await?);
        route.run(owner, insert).await?;
        let undo = async {
            f.until_queued(waiter, 1).await?;
            f.roll_back(owner).await
        };
        let (written, undone) = tokio::join!(route.run(waiter, write), undo);
        undone?;
        assert_eq!(written?.rows, 0, "{route:?}");
    }
    Ok(())
}
