//! Checks that slow disks and networks slow a cluster down without stopping it.

use std::{fs, process::Command, time::Duration};

use accede_test_servers::relay::{Connection, Relay};
use accede_tests::{daemon::binary, eventually};
use anyhow::{Result, ensure};

use crate::world::{SOON, World};

/// Starts a cluster whose fsync latency is controlled by [`set_fsync`]. Returns the leader.
async fn on_slow_disks(world: &mut World) -> Result<u8> {
    let library = world.path("slow_disk.so");
    let mut compile = Command::new("cc");
    compile
        .args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", "-o"])
        .arg(&library);
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/slow_disk.c");
    ensure!(compile.arg(source).status()?.success());
    for member in 0..3 {
        let mut command = Command::new(binary());
        command
            .env("LD_PRELOAD", &library)
            .env("SLOW_DISK", world.path(format!("fsync-{member}")));
        world.start_as(member, command)?;
    }
    world.until_healthy().await
}

fn set_fsync(world: &World, member: u8, milliseconds: u32) -> Result<()> {
    Ok(fs::write(
        world.path(format!("fsync-{member}")),
        milliseconds.to_string(),
    )?)
}

/// Checks that writes and reads at this member all succeed once it has a leader.
async fn serves(world: &World, member: u8) -> Result<()> {
    let at = format!("--coordinator {}", world.url(member));
    world
        .until_says(&format!("tx begin --json {at}"), "\"xid\"")
        .await?;
    let (begin, list) = (format!("tx begin {at}"), format!("tx list {at}"));
    for _ in 0..2 {
        tokio::try_join!(
            world.accede(&begin),
            world.accede(&begin),
            world.accede(&list)
        )?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn fsyncs_of_800_ms_still_elect_a_leader() -> Result<()> {
    let mut world = World::new()?;
    let leader = on_slow_disks(&mut world).await?;
    for member in 0..3 {
        set_fsync(&world, member, 800)?;
    }
    let survivor = (leader + 1) % 3;
    serves(&world, survivor).await?;
    ensure!(!world.log(survivor).contains("starting an election"));
    world.kill(leader);
    serves(&world, survivor).await
}

/// Kills the leader while the survivors' disks hang. Before that, the leader logs `writes`
/// transactions that only the second survivor can store.
async fn fail_elections(writes: u32) -> Result<()> {
    let mut world = World::new()?;
    world.more_settings = "election_timeout = '1s'\n".to_owned();
    let leader = on_slow_disks(&mut world).await?;
    let survivors = [(leader + 1) % 3, (leader + 2) % 3];
    set_fsync(&world, survivors[0], u32::MAX)?;
    let begin = format!("tx begin --json --coordinator {}", world.url(leader));
    for _ in 0..writes {
        world.until_says(&begin, "\"xid\"").await?;
    }
    set_fsync(&world, survivors[1], u32::MAX)?;
    world.kill(leader);
    // Only one survivor has to log the failed elections. A survivor with the shorter log does not
    // start an election, and sees no new term while the other's disk hangs. Even without writes,
    // the leader's last entry may have reached only one survivor.
    let has_logged = |member: &u8| world.log(*member).contains("failed=2 wait=8s");
    eventually("a second election fails", SOON, async || {
        survivors.iter().any(has_logged).then_some(())
    })
    .await?;
    for member in survivors {
        set_fsync(&world, member, 0)?;
    }
    for member in survivors {
        world.until_ready(member).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_elections_are_logged_and_extend_the_timeout() -> Result<()> {
    fail_elections(0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_elections_are_logged_while_one_survivor_lags() -> Result<()> {
    fail_elections(12).await
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_hung_disk_transfers_leadership() -> Result<()> {
    let mut world = World::new()?;
    let leader = on_slow_disks(&mut world).await?;
    set_fsync(&world, leader, u32::MAX)?;
    world.accede("tx begin").await?;
    world
        .until_logged(leader, "transferred leadership, because the disk hangs")
        .await?;
    serves(&world, (leader + 1) % 3).await?;
    ensure!(
        world
            .metric(leader, "accede_log_flush_pending_seconds")
            .await?
            >= 5.0
    );
    ensure!(
        world
            .get(leader, "readyz")
            .await?
            .starts_with("503 a write to its log")
    );
    world.until_says("status", "check its disk").await?;
    set_fsync(&world, leader, 0)?;
    world.until_ready(leader).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_bootstraps_and_fails_over_with_200_ms_round_trips() -> Result<()> {
    let delay = async |connection: Connection| {
        connection.forward_after(Duration::from_millis(100)).await;
        Ok(())
    };
    let mut world = World::new()?;
    let mut relays = Vec::new();
    world.more_settings = "peer_listen = 'IP:17702'\n".to_owned();
    for member in 0..3 {
        let target = (world.ip(member), 17_702).into();
        relays.push(Relay::with_hook(world.name(member).parse()?, target, delay).await?);
        world.start(member)?;
    }
    for member in 0..3 {
        world.until_ready(member).await?;
    }
    let leader = world.leader().await?;
    let survivor = (leader + 1) % 3;
    serves(&world, survivor).await?;
    world.kill(leader);
    serves(&world, survivor).await
}
