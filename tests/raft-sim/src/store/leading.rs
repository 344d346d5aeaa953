//! Tests who leads, and that a leader stays one through what does not concern it.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use accede_log::{Leadership, Log, cluster::limits::ELECTION_LEAST, rows::Trouble};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{
    database::now,
    ledger::Losses,
    world::{THREE, World, secs},
};
use crate::list::{History, List};

#[tokio::test(start_paused = true)]
async fn standby_takes_over_soon_after_the_leader_is_killed() {
    let mut world = World::new(0).with(THREE).await;
    world.kill("a");
    sleep(world.log_config.election_timeout.mul_f64(1.2)).await;
    assert!(world.leader().is_some());
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn handover_and_shutdown_do_not_wait_for_the_timeout() {
    let mut world = World::new(0).with(THREE).await;
    sleep(secs(1)).await;
    let began = now();
    let successor = world.processes["a"].instance.hand_over(Some("c")).await;
    assert_eq!(successor.as_deref(), Ok("c"));
    world
        .until("c leads", 1, |world| world.leader() == Some("c"))
        .await;
    world.shut_down("c").await;
    world
        .until("another leads", 1, |world| world.leader().is_some())
        .await;
    assert!(now() - began < Duration::from_millis(500));
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn isolated_newcomer_takes_over_and_keeps_leading() {
    let mut world = World::new(0);
    world.config.is_isolated = true;
    let world = world.with(&["old", "new"]).await;
    world
        .until("it leads", 2, |world| world.leader() == Some("new"))
        .await;
    let term = world.term_led_by("new");
    sleep(secs(10)).await;
    assert_eq!(world.term_led_by("new"), term);
    assert!(world.processes["old"].instance.leader().is_none());
}

#[tokio::test(start_paused = true)]
async fn leader_resumes_in_the_same_term_after_an_outage() {
    let world = World::new(0).with(THREE).await;
    let term = world.term_led_by("a");
    world.server().restart(secs(20));
    world
        .until("nobody leads", 2, |world| world.leader().is_none())
        .await;
    assert!(matches!(world.trouble("a"), Some(Trouble::Unavailable(_))));
    sleep(secs(18)).await;
    world.until_healthy().await;
    assert_eq!(world.term_led_by("a"), term);
}

/// Each attempt that times out leaves a row, and they become more than one read returns.
#[tokio::test(start_paused = true)]
async fn leader_resumes_after_a_long_time_without_the_synchronous_replica() {
    let mut world = World::new(0);
    world.log_config.election_timeout = ELECTION_LEAST;
    let world = world.with(&["a"]).await;
    let term = world.term_led_by("a");
    world.server().stalled_until = now() + secs(1500);
    sleep(secs(1)).await;
    let acknowledged = world.server().ledger.acknowledged.len();
    sleep(secs(1498)).await;
    assert_eq!(world.server().ledger.acknowledged.len(), acknowledged);
    world.until_healthy().await;
    assert_eq!(world.term_led_by("a"), term);
}

#[tokio::test(start_paused = true)]
async fn lost_answers_and_outdated_reads_never_depose_the_leader() {
    let world = World::new(0).with(&["a"]).await;
    let term = world.term_led_by("a");
    world.server().lost_answers = 0.4;
    world.server().read_lag_ms = 10_000;
    sleep(secs(60)).await;
    world.server().heal();
    world.until_healthy().await;
    assert_eq!(world.term_led_by("a"), term);
}

#[tokio::test(start_paused = true)]
async fn standby_behind_the_trim_loads_a_snapshot_despite_outdated_reads() {
    for seed in 0..10 {
        let world = World::new(seed).with(&["a", "b"]).await;
        world.pause("b", secs(1000));
        sleep(secs(1)).await;
        world.until_trimmed().await;
        world.server().read_lag_ms = 20_000;
        world.pause("b", Duration::ZERO);
        sleep(secs(2)).await;
        world.server().heal();
        assert_eq!(world.until_healthy().await, Losses::default());
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_reads_do_not_keep_instances_from_starting_on_a_new_log() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.server().read_lag_ms = 400;
        sleep(secs(1)).await;
        world.start("a");
        world.until_written().await;
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_that_a_replica_shows_as_incomplete_are_kept() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        (
            world.config.part_bytes,
            world.log_config.snapshot_every.entries,
        ) = (1, 1);
        let world = world.with(&["a"]).await;
        world.server().read_lag_ms = 500;
        world.until_trimmed().await;
        for _ in 0..2000 {
            sleep(Duration::from_millis(10)).await;
            let parts = Arc::clone(&world.server().content().parts);
            assert!(parts.keys().filter(|(_, part)| *part == 0).count() >= 2);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn standby_that_loses_a_race_to_take_over_does_not_ask_for_recovery() {
    for seed in 0..10 {
        let mut world = World::new(seed).with(&["a", "b", "c", "d"]).await;
        world.server().read_lag_ms = 300;
        world.shut_down("a").await;
        for _ in 0..100 {
            sleep(Duration::from_millis(5)).await;
            for name in world.names() {
                assert_eq!(world.trouble(name), None);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_snapshot_is_counted_and_the_leader_continues() {
    let world = World::new(0).with(&["a"]).await;
    let fails = &world.processes["a"].machine.fails_snapshots;
    fails.store(true, Relaxed);
    let is_counted = |world: &World| world.log("a").unwrap().stats().prepare_failures > 0;
    world.until("the failure is counted", 10, is_counted).await;
    fails.store(false, Relaxed);
    world.until_trimmed().await;
}

#[tokio::test(start_paused = true)]
async fn killed_instance_is_shown_as_absent_and_then_forgotten() {
    let mut world = World::new(0).with(THREE).await;
    let present = |world: &World| -> Vec<bool> {
        let all = world.processes["a"].instance.status();
        all.iter().map(|one| one.is_present).collect()
    };
    world.kill("b");
    world
        .until("b is absent", 5, |world| {
            present(world) == [true, false, true]
        })
        .await;
    world
        .until("b is forgotten", 65, |world| present(world) == [true, true])
        .await;
}

/// Runs in real time, because the snapshot blocks a thread.
#[tokio::test]
async fn leader_keeps_leading_during_a_snapshot_that_outlasts_the_timeout() {
    let mut world = World::new(0);
    world.log_config.writes_inline = false;
    let history = Arc::new(Mutex::new(History::default()));
    history.lock().snapshot_takes = 2 * world.log_config.election_timeout;
    let leader = Log::open_on(&world.instance("a").0, List::new(&history))
        .await
        .unwrap();
    let mut leadership = leader.leadership();
    let leads = |now: &Leadership| matches!(now, Leadership::Leader { .. });
    let term = *leadership.wait_for(leads).await.unwrap();
    let _standby = Log::open_on(&world.instance("b").0, List::new(&history))
        .await
        .unwrap();
    let written = timeout(secs(60), async {
        for number in 0_u64.. {
            let proposal = leader.propose(number.to_le_bytes().to_vec().into()).await;
            proposal.unwrap().await.unwrap();
            if leader.stats().snapshots > 0 {
                break;
            }
        }
    });
    written.await.unwrap();
    assert_eq!(*leadership.borrow(), term);
    assert_eq!(history.lock().violations.first(), None);
}
