//! Tests cluster administration under load.

use std::process::Command;

use accede_tests::daemon::binary;
use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::{lists::Lists, world::World};

/// The binary of an earlier version to upgrade from, which `ACCEDE_TEST_OLD_DAEMON` names.
pub(crate) fn old_daemon() -> Command {
    Command::new(std::env::var_os("ACCEDE_TEST_OLD_DAEMON").unwrap_or_else(|| binary().into()))
}

#[tokio::test(flavor = "multi_thread")]
async fn released_cluster_is_upgraded_member_by_member_under_load() -> Result<()> {
    let mut world = World::new()?;
    for member in 0..3 {
        world.start_as(member, old_daemon())?;
    }
    for member in 0..3 {
        world.until_ready(member).await?;
    }
    let lists = Lists::start(&world, 0).await?;
    for member in 0..3 {
        lists.until_progress().await?;
        world.signal(member, Signal::TERM)?;
        ensure!(world.ended(member).await?);
        world.start(member)?;
        world.until_ready(member).await?;
    }
    world.until_healthy().await?;
    lists.until_progress().await?;
    lists.check(&world).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn node_is_upgraded_grown_to_three_and_restarted_without_losing_commits() -> Result<()> {
    let mut world = World::new()?;
    let three = std::mem::take(&mut world.configured);
    world.start_as(1, old_daemon())?;
    let lists = Lists::start(&world, 1).await?;
    // Run the load until the node has taken snapshots.
    for _ in 0..4 {
        lists.until_progress().await?;
    }
    world.configured = three;
    let mut leader = 1;
    for _ in 0..3 {
        world.signal(leader, Signal::TERM)?;
        ensure!(world.ended(leader).await?);
        leader = world.start_all().await?;
        lists.until_progress().await?;
    }
    world.until_logged(1, "transferred leadership").await?;
    lists.check(&world).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_the_leader_and_removing_a_follower_loses_no_commits() -> Result<()> {
    let mut world = World::new()?;
    world.start_all().await?;
    let lists = Lists::start(&world, 1).await?;
    world
        .accede(&format!("cluster transfer {}", world.name(2)))
        .await?;
    world.configured = vec![0, 1, 3];
    world.start(3)?;
    world
        .accede(&format!(
            "cluster replace {} {}",
            world.name(2),
            world.name(3)
        ))
        .await?;
    ensure!(!world.ended(2).await?);
    world
        .until_logged(2, "was removed from its cluster")
        .await?;
    world.until_healthy().await?;
    world
        .accede(&format!("cluster transfer {}", world.name(3)))
        .await?;
    world
        .accede(&format!("cluster remove {}", world.name(1)))
        .await?;
    ensure!(!world.ended(1).await?);
    world.until_says("cluster status", "2 of 2 voters").await?;
    lists.until_progress().await?;
    lists.check(&world).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_recovers_from_its_last_member_and_from_a_backup() -> Result<()> {
    let mut world = World::new()?;
    let leader = world.start_all().await?;
    let lists = Lists::start(&world, 0).await?;
    world.accede("backup under-load").await?;
    let recover = format!("cluster recover --data-dir disk-{leader}/data --by me --reason fire");
    world
        .until_says(&recover, "in use by another daemon")
        .await?;
    world.wipe((leader + 1) % 3)?;
    world.wipe((leader + 2) % 3)?;
    world.kill(leader);
    world.accede(&recover).await?;
    world.start_all().await?;
    lists.until_progress().await?;
    lists.check(&world).await?;

    world.accede("backup at-rest").await?;
    world
        .until_says(
            "restore at-rest --data-dir disk-2/data",
            "it already contains a log",
        )
        .await?;
    for member in 0..3 {
        world.wipe(member)?;
    }
    world
        .until_says("restore 0.toml --data-dir disk-2/data", "not a snapshot")
        .await?;
    world
        .accede("restore at-rest --data-dir disk-2/data")
        .await?;
    world.start_all().await?;
    world
        .until_says("tx list --status committed", "append")
        .await?;
    Lists::start(&world, 0).await?.check(&world).await.map(drop)
}
