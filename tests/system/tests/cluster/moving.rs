//! Tests that a cluster, and a node of an earlier version, move into a store without a loss.

use accede_test_servers::postgres;
use anyhow::{Result, ensure};

use crate::{lists::Lists, members::old_daemon, world::World};

fn final_backup(member: u8) -> String {
    format!("backup final --final --data-dir disk-{member}/data")
}

/// Moves a stopped node into a store, and starts an instance at its address.
async fn move_into_store(world: &mut World, member: u8) -> Result<()> {
    let url = postgres::database().await;
    world.accede(&final_backup(member)).await?;
    world
        .accede(&format!("restore final --store {url}"))
        .await?;
    world.configured.clear();
    world.start_as(member, old_daemon())?;
    ensure!(!world.ended(member).await?, "a retired directory serves");
    let log = world.log(member);
    ensure!(
        log.contains("was retired") || log.contains("IDENTITY"),
        "{log}"
    );
    world.more_settings = format!("store = '{url}'\n");
    world.start(member)?;
    world.until_ready(member).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_moves_into_a_store_only_after_it_has_shrunk_to_one_member() -> Result<()> {
    const REFUSAL: &str = "remove all members but one";
    let mut world = World::new()?;
    world.start_all().await?;
    let lists = Lists::start(&world, 0).await?;
    for leaving in [2, 1] {
        world.kill(0);
        world.until_says(&final_backup(0), REFUSAL).await?;
        world.start(0)?;
        world.until_ready(0).await?;
        let remove = format!("cluster remove {}", world.name(leaving));
        world.until_says(&remove, "is no longer a member").await?;
        world.ended(leaving).await?;
        world.until_says(&final_backup(leaving), REFUSAL).await?;
        lists.until_progress().await?;
    }
    world.kill(0);
    move_into_store(&mut world, 0).await?;
    lists.until_progress().await?;
    lists.check(&world).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the daemon of a release in ACCEDE_TEST_OLD_DAEMON; ./dev test --slow builds them"]
async fn released_node_moves_into_a_store_and_refuses_its_retired_directory() -> Result<()> {
    let mut world = World::new()?;
    world.configured.clear();
    world.start_as(0, old_daemon())?;
    let lists = Lists::start(&world, 0).await?;
    // Run the load until the node has taken snapshots.
    for _ in 0..4 {
        lists.until_progress().await?;
    }
    world.kill(0);
    move_into_store(&mut world, 0).await?;
    lists.until_progress().await?;
    lists.check(&world).await.map(drop)
}
