//! Checks that a branch's outcome matches its transaction's, whatever happens during its commit.

use std::time::Duration;

use accede_proto::{Xid, v1::Status};
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{Fixture, Proxy, TAKE},
    tripwire::{Point, Tripwire},
};

const MODES: [&str; 2] = ["at", "xa"];

/// A commit that is paused at a chosen point.
struct Race {
    f: Fixture,
    tripwire: Tripwire,
    proxy: Proxy,
    client: Client,
    xid: Xid,
}

impl Race {
    async fn at(point: Point, mode: &str) -> Result<Self> {
        let f = Fixture::new().await?;
        let tripwire = Tripwire::new(&f.url, point).await?;
        let proxy = f.proxy_to(&tripwire.url, &["--mode", mode]).await?;
        let xid = f.begin().await?;
        let mut client = proxy.client_in(xid).await?;
        client.query(TAKE).send().await?;
        tripwire.reached().await?;
        Ok(Self {
            f,
            tripwire,
            proxy,
            client,
            xid,
        })
    }
}

async fn assert_nothing_is_left(f: &Fixture) -> Result<()> {
    assert_eq!(f.count().await?, 100);
    let prepared = "SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()";
    assert_eq!(f.number(prepared).await?, 0);
    Ok(())
}

#[tokio::test]
async fn global_rollback_just_before_the_local_commit_makes_that_commit_fail() -> Result<()> {
    for mode in MODES {
        let mut race = Race::at(Point::Registered, mode).await?;
        race.f.roll_back(race.xid).await?;
        race.tripwire.resume();
        assert_eq!(race.client.answer().await?, "error 40000, idle", "{mode}");
        assert!(
            race.client.error.contains("was rolled back"),
            "{}",
            race.client.error
        );
        assert_nothing_is_left(&race.f).await?;
    }
    Ok(())
}

#[tokio::test]
async fn global_rollback_undoes_a_local_commit_that_is_not_yet_reported() -> Result<()> {
    for mode in MODES {
        let mut race = Race::at(Point::Committed, mode).await?;
        race.f.roll_back(race.xid).await?;
        race.tripwire.resume();
        assert_eq!(race.client.answer().await?, "UPDATE 1, idle", "{mode}");
        assert_nothing_is_left(&race.f).await?;
    }
    Ok(())
}

#[tokio::test]
async fn killing_the_proxy_during_a_commit_rolls_the_transaction_back() -> Result<()> {
    let run = async |point, mode| -> Result<()> {
        let mut race = Race::at(point, mode).await?;
        race.proxy.process.kill()?;
        race.tripwire.cut();
        assert_eq!(race.client.answer().await?, "closed");
        let _next = race.f.proxy(&["--mode", mode]).await?;
        assert_eq!(
            race.f.commit(race.xid).await?,
            Status::RolledBack,
            "{point:?} {mode}"
        );
        assert_nothing_is_left(&race.f).await
    };
    // Run the cases concurrently, because each waits for the coordinator to give up on the branch.
    tokio::try_join!(
        run(Point::Registered, "at"),
        run(Point::Committed, "at"),
        run(Point::Registered, "xa"),
        run(Point::Committed, "xa"),
    )?;
    Ok(())
}

#[tokio::test]
async fn a_database_that_is_lost_during_the_commit_dooms_the_transaction() -> Result<()> {
    for (point, mode) in [
        (Point::Registered, "at"),
        (Point::Committed, "at"),
        (Point::Committed, "xa"),
    ] {
        let mut race = Race::at(point, mode).await?;
        race.tripwire.cut();
        assert_eq!(race.client.answer().await?, "error 08006, closed");
        assert!(
            race.client.error.contains("is unknown"),
            "{}",
            race.client.error
        );
        assert_eq!(race.f.ended(race.xid).await?, Status::RolledBack);
        assert_nothing_is_left(&race.f).await?;
    }
    Ok(())
}

#[tokio::test]
async fn commit_completes_after_its_client_disconnects() -> Result<()> {
    let race = Race::at(Point::Registered, "at").await?;
    drop(race.client);
    race.tripwire.resume();
    assert_eq!(race.f.commit(race.xid).await?, Status::Committed);
    assert_eq!(race.f.count().await?, 99);
    Ok(())
}

#[tokio::test]
async fn write_in_an_ended_transaction_is_refused() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (
        f.proxy(&[]).await?,
        f.begin_for(Duration::from_millis(200)).await?,
    );
    let mut client = proxy.client_in(xid).await?;
    client.ok(&["BEGIN", TAKE]).await?;
    assert_eq!(f.ended(xid).await?, Status::RolledBack);
    assert_eq!(client.run("COMMIT").await?, "error 40000, idle");
    assert_nothing_is_left(&f).await
}

#[tokio::test]
async fn a_wait_for_the_coordinator_can_be_canceled() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(&["--lock-wait", "10m"]).await?;
    let (first, second) = (f.begin().await?, f.begin().await?);
    proxy.client_in(first).await?.ok(&[TAKE]).await?;
    let mut client = proxy.client_in(second).await?;
    client.query(TAKE).send().await?;
    f.registering().await?;
    client.cancel().await?;
    assert_eq!(client.answer().await?, "error 57014, idle");
    assert_eq!(f.commit(first).await?, Status::Committed);
    assert_eq!(f.commit(second).await?, Status::RolledBack);
    assert_eq!(f.count().await?, 99);
    Ok(())
}

/// The first transaction holds a row lock and then waits for the row's local lock. The second holds
/// that local lock while it waits for the row lock. Neither the coordinator nor the database sees
/// the whole cycle.
#[tokio::test]
async fn a_deadlock_across_the_database_and_the_coordinator_is_broken() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(&["--lock-wait", "10m"]).await?;
    let (first, second) = (f.begin().await?, f.begin().await?);
    let (mut holder, mut waiter) = (
        proxy.client_in(first).await?,
        proxy.client_in(second).await?,
    );
    holder.ok(&[TAKE]).await?;
    waiter.query(TAKE).send().await?;
    f.registering().await?;
    holder.ok(&[TAKE]).await?;
    assert_eq!(waiter.answer().await?, "error 40001, idle");
    f.roll_back(first).await?;
    assert_nothing_is_left(&f).await
}
