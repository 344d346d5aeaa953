//! A row's queue survives disturbances, and its waits and turns end with their reasons.

use std::time::Duration;

use accede_proto::v1::Status;
use anyhow::{Context as _, Result};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::{
    fixture::{Fixture, TAKE},
    route::Routes,
};

const TAKE_SECOND: &str = "UPDATE stock SET count = count - 1 WHERE product = 2";

/// Half of the lock wait of [`Routes`], so that no wait has merely run out.
const EARLY: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn waiters_keep_their_places_while_an_outsider_blocks_the_holder() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (holder, waiter, witness) = (f.begin().await?, f.begin().await?, f.begin().await?);
        let mut outsider = f.client().await?;
        outsider.ok(&["BEGIN", TAKE]).await?;
        let first = route.clone();
        let holding = tokio::spawn(async move { first.run(holder, TAKE).await });
        f.session("wait_event_type = 'Lock'").await?;

        let mut local = route.begin(waiter).await?;
        local.run("DELETE FROM event WHERE month = -7").await?;
        let waiting = tokio::spawn(async move { local.run(TAKE).await.and(local.commit().await) });
        f.until_queued(waiter, 1).await?;
        // A waiter behind it shows that both are still queued after many reviews.
        let last = route.clone();
        let witnessing = tokio::spawn(async move { last.run(witness, TAKE).await });
        f.until_queued(witness, 2).await?;

        outsider.ok(&["ROLLBACK"]).await?;
        holding.await??;
        f.roll_back(holder).await?;
        waiting.await??;
        f.roll_back(waiter).await?;
        witnessing.await??;
        f.roll_back(witness).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deadlock_has_one_victim() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (older, younger) = (f.begin().await?, f.begin().await?);
        route.run(older, TAKE).await?;
        route.run(younger, TAKE_SECOND).await?;
        let first = route.clone();
        let surviving = tokio::spawn(async move { first.run(older, TAKE_SECOND).await });
        f.until_queued(older, 1).await?;
        let error = route
            .run(younger, TAKE)
            .await
            .expect_err("it is the victim");
        assert!(error.to_string().contains("deadlock"), "{route:?}: {error}");
        f.roll_back(younger).await?;
        assert!(f.outcome(younger).await?.retryable);
        surviving.await??;
        assert_eq!(f.commit(older).await?, Status::Committed);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_fails_when_its_transaction_rolls_back() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (owner, waiter) = (f.begin().await?, f.begin().await?);
        route.run(owner, TAKE).await?;
        let mut local = route.begin(waiter).await?;
        let ending = async {
            f.until_queued(waiter, 1).await?;
            f.roll_back(waiter).await
        };
        let (taken, ended) = tokio::join!(local.run(TAKE), ending);
        ended?;
        let error = taken.expect_err("its transaction has ended");
        assert!(error.to_string().contains("ended"), "{route:?}: {error}");
        f.roll_back(owner).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_to_a_savepoint_ends_only_the_later_turns() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (first, second) = (f.begin().await?, f.begin().await?);
        let mut local = route.begin(first).await?;
        for sql in [TAKE_SECOND, "SAVEPOINT a", TAKE, "ROLLBACK TO a"] {
            local.run(sql).await?;
        }
        timeout(EARLY, route.run(second, TAKE)).await??;
        let ending = async {
            f.until_queued(second, 1).await?;
            local.commit().await?;
            f.roll_back(first).await
        };
        let (taken, ended) = tokio::join!(route.run(second, TAKE_SECOND), ending);
        ended.and(taken.map_err(Into::into))?;
        f.roll_back(second).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn canceled_wait_keeps_the_earlier_turns() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    let (holder, owner, waiter) = (f.begin().await?, f.begin().await?, f.begin().await?);
    proxy.client_in(owner).await?.ok(&[TAKE_SECOND]).await?;
    let mut holding = proxy.client_in(holder).await?;
    holding.ok(&["BEGIN", TAKE, "SAVEPOINT a"]).await?;
    let mut waiting = proxy.client_in(waiter).await?;
    waiting.query(TAKE).send().await?;
    f.until_queued(waiter, 1).await?;

    holding.query(TAKE_SECOND).send().await?;
    f.until_queued(owner, 1).await?;
    holding.cancel().await?;
    holding.answer().await?;
    holding.ok(&["ROLLBACK TO a"]).await?;
    timeout(EARLY, holding.ok(&[TAKE, "COMMIT"])).await??;
    f.roll_back(holder).await?;
    assert!(waiting.answer().await?.contains("UPDATE 1"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_write_keeps_to_its_statement_timeout() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    proxy.client_in(f.begin().await?).await?.ok(&[TAKE]).await?;
    let mut client = proxy.marked_client().await?;
    client.ok(&["SET statement_timeout = 500"]).await?;
    let answer = timeout(EARLY, client.run(TAKE)).await??;
    assert!(answer.starts_with("error"), "{answer}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_coordinator_stops_no_ordinary_write_to_a_free_row_of_a_busy_table() -> Result<()> {
    let f = Fixture::new().await?;
    let proxies = [f.proxy(&[]).await?, f.proxy(&[]).await?];
    let (owner, rival) = (f.begin().await?, f.begin().await?);
    proxies[0].client_in(owner).await?.ok(&[TAKE]).await?;
    // The first collision between the two makes the table busy.
    let mut colliding = proxies[1].client_in(rival).await?;
    colliding.query(TAKE).send().await?;
    f.until_lock_wait().await?;
    assert_eq!(f.commit(owner).await?, Status::Committed);
    colliding.answer().await?;
    assert_eq!(f.commit(rival).await?, Status::Committed);

    let coordinator = f.coordinator.as_ref().context("it is running")?;
    let mut client = proxies[0].marked_client().await?;
    coordinator.signal(Signal::STOP)?;
    let answer = client.run(TAKE_SECOND).await;
    // The proxy has not had to wait for its keepalive.
    let readiness = proxies[0].get("/readyz").await;
    coordinator.signal(Signal::CONT)?;
    assert!(answer?.contains("UPDATE 1"));
    readiness.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_write_that_has_met_a_busy_row_waits_for_its_turn_the_next_time() -> Result<()> {
    const RESTOCK: &str = "UPDATE stock SET count = count + 10 WHERE product < 3";
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut ordinary = proxy.marked_client().await?;
    let first = f.begin().await?;
    proxy.client_in(first).await?.ok(&[TAKE]).await?;
    ordinary.query(RESTOCK).send().await?;
    f.until_lock_wait().await?;
    f.roll_back(first).await?;
    assert_eq!(ordinary.answer().await?, "error 40001, idle");

    let second = f.begin().await?;
    proxy.client_in(second).await?.ok(&[TAKE]).await?;
    ordinary.query(RESTOCK).send().await?;
    assert!(ordinary.is_silent_for(Duration::from_millis(300)).await);
    f.roll_back(second).await?;
    assert_eq!(ordinary.answer().await?, "UPDATE 2, idle");
    assert_eq!(f.count().await?, 110);
    Ok(())
}
