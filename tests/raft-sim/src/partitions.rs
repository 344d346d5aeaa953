//! Tests leadership when some members are unreachable.

use std::time::Duration;

use accede_log::cluster::limits::ELECTION_MOST;

use crate::world::{FIVE, THREE, World, sleep_secs};

#[tokio::test(start_paused = true)]
async fn isolated_leader_steps_down_and_another_member_takes_over() {
    let world = World::bootstrapped(THREE).await;
    world.isolate("a");
    world
        .until("the leader steps down", 2, |world| {
            world.term_led_by("a").is_none()
        })
        .await;
    world.until_written(10).await;
    sleep_secs(10).await;
    assert!(world.member("a").behind().unwrap() > Duration::from_secs(9));
    world.net.heal();
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_can_send_but_not_receive_is_replaced() {
    let world = World::bootstrapped(THREE).await;
    world.net.cut("b", "a");
    world.net.cut("c", "a");
    world.until_written(12).await;
    assert_ne!(world.leader(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn leader_that_reaches_only_one_follower_does_not_block_an_election() {
    let mut world = World::bootstrapped(FIVE).await;
    world.crash("e").await;
    world.net.partition("a", "c");
    world.net.partition("a", "d");
    world.until_written(15).await;
}

#[tokio::test(start_paused = true)]
async fn returning_follower_does_not_depose_the_leader() {
    let mut world = World::bootstrapped(THREE).await;
    let term = world.term_led_by("a").unwrap();
    world.crash("b").await;
    world.start("b");
    world.until_healthy().await;
    world.isolate("c");
    sleep_secs(20).await;
    world.net.heal();
    world.until_healthy().await;
    assert_eq!(world.term_led_by("a"), Some(term));
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_does_not_wait_for_an_election_timeout() {
    let mut world = World::bootstrapped(THREE).await;
    sleep_secs(1).await;
    assert_eq!(world.member("a").hand_over(Some("c")).await.unwrap(), "c");
    world.until_written(1).await;
    world.crash("b").await;
    sleep_secs(1).await;
    for (to, why) in [
        ("b", "cannot become leader now"),
        ("x", "is not a voting member"),
    ] {
        let refused = world.member("c").hand_over(Some(to)).await.unwrap_err();
        assert!(refused.contains(why), "{refused}");
    }
}

/// Runs in real time, with all three members sharing one thread.
#[tokio::test]
async fn a_slow_snapshot_delays_no_heartbeat() {
    let mut world = World::new(THREE);
    world.has_clients = false;
    world.start_all();
    world.until_healthy().await;
    world.history.lock().snapshot_takes = 2 * ELECTION_MOST;
    let log = world.log(world.leader().unwrap()).unwrap();
    let mut leadership = log.leadership();
    leadership.mark_unchanged();
    log.snapshot_now().await.unwrap();
    log.read_barrier().await.unwrap();
    assert!(!leadership.has_changed().unwrap());
}
