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
    world::{FIVE, Name, THREE, World, sleep_secs},
};

/// Runs a single node without a members setting, and writes 60 entries.
async fn run_alone(world: &mut World, name: Name) {
    let mut config = world.config(name);
    config.cluster_id = Some(ClusterId(7));
    let log = Log::open(config, List::new(&world.history)).await.unwrap();
    while log.read_barrier().await.is_err() {
        sleep_secs(1).await;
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
async fn bootstrap_waits_until_all_members_respond_with_the_same_member_list() {
    let mut world = World::new(THREE);
    world.start("a");
    world.start("b");
    sleep_secs(20).await;
    world.listed = vec!["a", "c", "x"];
    world.start("c");
    sleep_secs(20).await;
    assert!(THREE.iter().all(|name| world.log(name).is_none()));
    world.crash("c").await;
    world.listed = THREE.to_vec();
    world.start("c");
    world.until_healthy().await;
}

/// While a new cluster grows from one voter to three by joint consensus, it still depends on its
/// first member, which alone is the old quorum. The status must not show three voters until that
/// change is committed.
#[tokio::test(start_paused = true)]
async fn new_cluster_survives_losing_its_first_member_once_it_shows_three_voters() {
    for seen_by in THREE {
        let mut world = World::new(THREE);
        world.start_all();
        let voters = || {
            let all = world.member(seen_by).status().into_iter();
            all.filter(|status| matches!(status.role, Role::Leader | Role::Follower))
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
async fn two_wiped_members_neither_bootstrap_a_second_cluster_nor_outvote_the_third() {
    let mut world = World::bootstrapped(THREE).await;
    world.wipe("a").await;
    world.wipe("b").await;
    world.isolate("c");
    world.start_all();
    sleep_secs(20).await;
    assert!(world.log("a").is_none());
    world.net.heal();
    sleep_secs(20).await;
    assert_eq!(world.leader(), None);
}

#[tokio::test(start_paused = true)]
async fn single_node_with_data_grows_to_three_and_then_five_members() {
    let mut world = World::new(THREE);
    run_alone(&mut world, "c").await;
    world.start("c");
    world.start("a");
    sleep_secs(20).await;
    assert!(
        !world.member("c").has_grown(),
        "two voters are worse than one"
    );
    world.start("b");
    world.until_healthy().await;
    world.listed = FIVE.to_vec();
    for name in THREE {
        world.crash(name).await;
        world.start(name);
        world.until_written(10).await;
    }
    world.start_all();
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn cluster_survives_losing_each_disk_in_turn() {
    let mut world = World::bootstrapped(THREE).await;
    for name in THREE {
        world.wipe(name).await;
        world.start(name);
        world.until_healthy().await;
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_or_removed_member_stops_and_cannot_rejoin_with_its_old_data() {
    let mut world = World::bootstrapped(THREE).await;
    let refused = world.member("a").replace("c", "d").await.unwrap_err();
    assert!(refused.contains("d is unavailable"), "{refused}");
    world.listed = vec!["a", "b", "d"];
    world.start("d");
    world.member("a").replace("c", "d").await.unwrap();
    world.until_stopped("c", "was removed").await;
    world.until_healthy().await;
    world.crash("b").await;
    sleep_secs(1).await;
    let refused = world.member("a").remove("d").await.unwrap_err();
    assert!(refused.contains("too few"), "{refused}");
    world.member("a").remove("b").await.unwrap();
    world.start("b");
    world.until_stopped("b", "was removed").await;
    world.wipe("b").await;
    world.start("b");
    world.until_healthy().await;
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
        .until_stopped("b", "copies of the same data directory")
        .await;
    world.wipe("b").await;
    world.start_all();
    world.until_healthy().await;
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
    world.until_stopped("c", "belongs to the member b").await;
}

#[tokio::test(start_paused = true)]
async fn member_that_once_ran_standalone_stops_when_it_finds_the_cluster() {
    let mut world = World::bootstrapped(THREE).await;
    let mut trial = World::new(THREE);
    run_alone(&mut trial, "c").await;
    world.crash("c").await;
    trial.net = world.net.clone();
    trial.start("c");
    trial.until_stopped("c", "different clusters").await;
    world.until_written(10).await;
}

#[tokio::test(start_paused = true)]
async fn member_with_a_newer_data_format_is_elected_and_followed_only_by_upgraded_members() {
    let mut world = World::bootstrapped(THREE).await;
    world.level = 2;
    world.crash("b").await;
    world.start("b");
    world.until_healthy().await;
    assert!(world.member("a").hand_over(Some("b")).await.is_err());
    world.crash("c").await;
    world.start("c");
    world.until_healthy().await;
    world.isolate("a");
    world.until_written(10).await;
    let applied = |world: &World| world.log("a").unwrap().stats().applied_index;
    let before = applied(&world);
    world.net.heal();
    sleep_secs(10).await;
    assert_eq!((applied(&world), world.failure("a")), (before, None));
    world.crash("a").await;
    world.start("a");
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn member_recovered_after_quorum_loss_runs_alone_and_refuses_its_former_peers() {
    let mut world = World::bootstrapped(THREE).await;
    for name in THREE {
        world.crash(name).await;
    }
    backup::recover(&world.config("a"), List::new(&world.history), |_| ()).unwrap();
    world.start("a");
    world.until_written(10).await;
    world.start("b");
    world.until_stopped("b", "have diverged").await;
    world.wipe("b").await;
    world.wipe("c").await;
    world.start_all();
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn cluster_is_rebuilt_from_a_follower_backup() {
    let mut world = World::bootstrapped(THREE).await;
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
    world.until_healthy().await;
    assert_eq!(world.log("a").unwrap().cluster_id(), cluster);
}
