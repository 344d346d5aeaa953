//! Tests bootstrapping a cluster, adding, replacing and upgrading members, and recovering from a
//! loss.

use std::time::Duration;

use accede_log::{
    ClusterId, Log,
    backup::{self, Backup},
    cluster::Role,
};
use tokio::time::{sleep, timeout};

use crate::{
    list::List,
    world::{FIVE, Name, THREE, World, pass},
};

/// Runs a single node without a members setting, and writes 60 entries.
async fn run_alone(world: &mut World, name: Name) {
    let mut config = world.config(name);
    config.cluster_id = Some(ClusterId(7));
    let log = Log::open(config, List::new(&world.history)).await.unwrap();
    while log.read_barrier().await.is_err() {
        pass(1).await;
    }
    for number in 0..60 {
        log.propose(vec![number; 8].into())
            .await
            .unwrap()
            .await
            .unwrap();
    }
    log.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nothing_is_founded_until_all_answer_with_the_same_list() {
    let mut world = World::new(THREE);
    world.start("a");
    world.start("b");
    pass(20).await;
    world.listed = vec!["a", "c", "x"];
    world.start("c");
    pass(20).await;
    assert!(THREE.iter().all(|name| world.log(name).is_none()));
    world.crash("c").await;
    world.listed = THREE.to_vec();
    world.start("c");
    world.until_whole().await;
}

/// During the change of voters, the bootstrapping member alone is the old quorum, so the cluster
/// still depends on it. The status must not show three voters until that change is committed.
#[tokio::test(start_paused = true)]
async fn a_new_cluster_survives_its_founder_as_soon_as_it_shows_three_voters() {
    for seen_by in THREE {
        let mut world = World::new(THREE);
        world.start_all();
        let voters = || {
            let all = world.member(seen_by).status().into_iter();
            all.filter(|one| matches!(one.role, Role::Leader | Role::Follower))
                .count()
        };
        let grown = async {
            while voters() < 3 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(20), grown).await.unwrap();
        world.crash("a").await;
        let has_leader = |world: &World| world.leader().is_some();
        world.until("a survivor leads", 20, has_leader).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_empty_members_neither_found_a_second_cluster_nor_outvote_the_third() {
    let mut world = World::founded(THREE).await;
    world.wipe("a").await;
    world.wipe("b").await;
    world.isolate("c");
    world.start_all();
    pass(20).await;
    assert!(world.log("a").is_none());
    world.net.heal();
    pass(20).await;
    assert_eq!(world.leader(), None);
}

#[tokio::test(start_paused = true)]
async fn one_node_with_data_grows_to_three_and_to_five() {
    let mut world = World::new(THREE);
    run_alone(&mut world, "c").await;
    world.start("c");
    world.start("a");
    pass(20).await;
    assert!(
        !world.member("c").has_grown(),
        "two voters are worse than one"
    );
    world.start("b");
    world.until_whole().await;
    world.listed = FIVE.to_vec();
    for name in THREE {
        world.crash(name).await;
        world.start(name);
        world.until_written(10).await;
    }
    world.start_all();
    world.until_whole().await;
}

#[tokio::test(start_paused = true)]
async fn every_disk_can_be_lost_in_turn() {
    let mut world = World::founded(THREE).await;
    for name in THREE {
        world.wipe(name).await;
        world.start(name);
        world.until_whole().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_replaced_or_removed_ends_and_stays_out() {
    let mut world = World::founded(THREE).await;
    let refused = world.member("a").replace("c", "d").await.unwrap_err();
    assert!(refused.contains("d is unavailable"), "{refused}");
    world.listed = vec!["a", "b", "d"];
    world.start("d");
    world.member("a").replace("c", "d").await.unwrap();
    world.until_ended("c", "was removed").await;
    world.until_whole().await;
    world.crash("b").await;
    pass(1).await;
    let refused = world.member("a").remove("d").await.unwrap_err();
    assert!(refused.contains("too few"), "{refused}");
    world.member("a").remove("b").await.unwrap();
    world.start("b");
    world.until_ended("b", "was removed").await;
    world.wipe("b").await;
    world.start("b");
    world.until_whole().await;
}

#[tokio::test(start_paused = true)]
async fn copied_and_mixed_up_directories_are_refused() {
    let mut world = World::new(THREE);
    run_alone(&mut world, "a").await;
    run_alone(&mut world, "b").await;
    world.start("a");
    world.until_written(10).await;
    world.start("b");
    world
        .until_ended("b", "copies of the same data directory")
        .await;
    world.wipe("b").await;
    world.start_all();
    world.until_whole().await;
    world.crash("b").await;
    let alone = Log::open(world.config("b"), List::new(&world.history)).await;
    assert!(
        alone
            .unwrap_err()
            .to_string()
            .contains("members setting is empty")
    );
    world.crash("c").await;
    world.disks.insert("c", world.disks["b"].clone());
    world.start("c");
    world.until_ended("c", "belongs to the member b").await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_tried_alone_does_not_serve_beside_the_cluster() {
    let mut world = World::founded(THREE).await;
    let mut trial = World::new(THREE);
    run_alone(&mut trial, "c").await;
    world.crash("c").await;
    trial.net = world.net.clone();
    trial.start("c");
    trial.until_ended("c", "different clusters").await;
    world.until_written(10).await;
}

#[tokio::test(start_paused = true)]
async fn a_version_with_new_formats_leads_only_those_that_can_read_them() {
    let mut world = World::founded(THREE).await;
    world.level = 2;
    world.crash("b").await;
    world.start("b");
    world.until_whole().await;
    assert!(world.member("a").hand_over(Some("b")).await.is_err());
    world.crash("c").await;
    world.start("c");
    world.until_whole().await;
    world.isolate("a");
    world.until_written(10).await;
    let applied = |world: &World| world.log("a").unwrap().stats().applied_index;
    let before = applied(&world);
    world.net.heal();
    pass(10).await;
    assert_eq!((applied(&world), world.failure("a")), (before, None));
    world.crash("a").await;
    world.start("a");
    world.until_whole().await;
}

#[tokio::test(start_paused = true)]
async fn the_last_member_goes_on_alone_and_keeps_its_former_peers_out() {
    let mut world = World::founded(THREE).await;
    for name in THREE {
        world.crash(name).await;
    }
    backup::recover(&world.config("a"), List::new(&world.history), |_| ()).unwrap();
    world.start("a");
    world.until_written(10).await;
    world.start("b");
    world.until_ended("b", "have diverged").await;
    world.wipe("b").await;
    world.wipe("c").await;
    world.start_all();
    world.until_whole().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_grows_again_from_the_backup_of_a_follower() {
    let mut world = World::founded(THREE).await;
    let cluster = world.log("b").unwrap().cluster_id();
    let bytes = world.log("b").unwrap().backup().await.unwrap();
    assert!(Backup::read(bytes[..bytes.len() - 1].to_vec()).is_err());
    for name in THREE {
        world.wipe(name).await;
    }
    let (backup, list) = (Backup::read(bytes).unwrap(), List::new(&world.history));
    backup::restore(&world.config("c"), &backup, list.clone(), |_| ()).unwrap();
    assert!(backup::restore(&world.config("c"), &backup, list.clone(), |_| ()).is_err());
    let kept = list.numbers.lock().len();
    assert!(kept > 0);
    world.history.lock().numbers.truncate(kept);
    world.history.lock().acknowledged = kept;
    world.start_all();
    world.until_whole().await;
    assert_eq!(world.log("a").unwrap().cluster_id(), cluster);
}
