//! Tests backups of a store and restores into one.

use std::time::Duration;

use accede_log::{
    OpenError,
    backup::Backup,
    rows::{Kind, Trouble, offline},
};
use tokio::time::{sleep, timeout};

use super::{
    machine::Machine,
    world::{World, secs},
};

async fn final_backup(world: &mut World) -> Result<Backup, OpenError> {
    let (instance, machine) = (world.instance("backup").0, Machine::new(&world.database));
    let bytes = offline::backup(&instance, machine, true).await?;
    Ok(Backup::read(bytes).unwrap())
}

async fn restore(world: &mut World, backup: &Backup) -> Result<(), OpenError> {
    let (instance, machine) = (world.instance("restore").0, Machine::new(&world.database));
    offline::restore(&instance, backup, machine).await
}

/// Drops the tables, and expects the state after their last row to be restored.
fn wipe(world: &World) {
    let (end, mut server) = (world.last_row().chain, world.server());
    server.ledger.losses(end);
    server.ledger.restored = server.ledger.state_after(end);
    server.ledger.acknowledged.clear();
    server.wipe();
}

#[tokio::test(start_paused = true)]
async fn interrupted_final_backup_and_restore_can_be_repeated() {
    for seed in 0..20 {
        let mut world = World::new(seed).with(&["a"]).await;
        sleep(secs(seed % 8)).await;
        world.kill("a");
        world.server().mishaps = 0.1;
        let backup = loop {
            if let Ok(backup) = final_backup(&mut world).await {
                break backup;
            }
        };
        assert_eq!(world.last_row().kind, Kind::RETIRED);
        wipe(&world);
        world.log_config.cluster_id = Some(backup.cluster);
        let is_done = |world: &World| {
            let server = world.server();
            server
                .content()
                .last()
                .is_some_and(|row| row.kind != Kind::RESTORED)
        };
        while !is_done(&world) {
            let killed_after = world.server().millis(0..150);
            let _ = timeout(killed_after, restore(&mut world, &backup)).await;
            if world.server().content().header.is_some() {
                world.start("b");
            }
        }
        world.server().heal();
        world.start("b");
        world.until_healthy().await;
        assert!(world.term_led_by("b").unwrap() > backup.index());
        assert_eq!(world.log("b").unwrap().cluster_id(), backup.cluster);
    }
}

#[tokio::test(start_paused = true)]
async fn final_backup_refuses_while_an_instance_leads() {
    let mut world = World::new(0).with(&["a"]).await;
    let refusal = final_backup(&mut world).await.err().unwrap().to_string();
    assert!(refusal.contains("stop all instances"), "{refusal}");
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn retired_log_stops_a_paused_leader_and_refuses_new_instances() {
    let mut world = World::new(0).with(&["a"]).await;
    world.pause("a", secs(4));
    sleep(Duration::from_millis(100)).await;
    let backup = final_backup(&mut world).await.unwrap();
    world.start("b");
    for name in ["a", "b"] {
        world.until_stopped(name, "retired").await;
    }
    assert_eq!(world.last_row().kind, Kind::RETIRED);
    assert!(
        world
            .recover()
            .await
            .unwrap_err()
            .to_string()
            .contains("retired")
    );
    let refusal = restore(&mut world, &backup).await.unwrap_err().to_string();
    assert!(refusal.contains("already contains a log"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn running_instance_does_not_follow_a_log_that_is_restored_in_place_of_its_own() {
    let mut world = World::new(0).with(&["a"]).await;
    world.pause("a", secs(4));
    sleep(Duration::from_millis(100)).await;
    let backup = final_backup(&mut world).await.unwrap();
    wipe(&world);
    restore(&mut world, &backup).await.unwrap();
    world.until_trouble("a", &Trouble::Diverged).await;
}
