//! Tests leadership when some members are unreachable.

use std::time::Duration;

use accede_log::cluster::limits::ELECTION_MOST;

use crate::world::{FIVE, THREE, World, pass};

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_says_so_and_another_one_goes_on() {
    let world = World::founded(THREE).await;
    world.isolate("a");
    world
        .until("the leader steps down", 2, |world| {
            world.term_led_by("a").is_none()
        })
        .await;
    world.until_written(10).await;
    pass(10).await;
    assert!(world.member("a").behind().unwrap() > Duration::from_secs(9));
    world.net.heal();
    world.until_whole().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_hears_nothing_lets_the_others_elect() {
    let world = World::founded(THREE).await;
    world.net.cut("b", "a");
    world.net.cut("c", "a");
    world.until_written(12).await;
    assert_ne!(world.leader(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_one_of_five_lets_go_of_it() {
    let mut world = World::founded(FIVE).await;
    world.crash("e").await;
    world.net.part("a", "c");
    world.net.part("a", "d");
    world.until_written(15).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_comes_back_topples_no_leader() {
    let mut world = World::founded(THREE).await;
    let term = world.term_led_by("a").unwrap();
    world.crash("b").await;
    world.start("b");
    world.until_whole().await;
    world.isolate("c");
    pass(20).await;
    world.net.heal();
    world.until_whole().await;
    assert_eq!(world.term_led_by("a"), Some(term));
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_needs_no_election_time_out() {
    let mut world = World::founded(THREE).await;
    pass(1).await;
    assert_eq!(world.member("a").hand_over(Some("c")).await.unwrap(), "c");
    world.until_written(1).await;
    world.crash("b").await;
    pass(1).await;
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
    world.until_whole().await;
    world.history.lock().snapshot_takes = 2 * ELECTION_MOST;
    let log = world.log(world.leader().unwrap()).unwrap();
    let mut leadership = log.leadership();
    leadership.mark_unchanged();
    log.snapshot_now().await.unwrap();
    log.read_barrier().await.unwrap();
    assert!(!leadership.has_changed().unwrap());
}
