//! Tests a database that goes back in time.

use std::time::Duration;

use accede_log::{
    backup::Backup,
    rows::{AfterFailover, Trouble},
};
use tokio::time::sleep;

use super::{
    ledger::Losses,
    world::{THREE, World, secs},
};

#[tokio::test(start_paused = true)]
async fn leader_that_outlives_a_failover_loses_nothing() {
    for outage in [None, Some(secs(5))] {
        let world = World::new(0).with(THREE).await;
        let term = world.term_led_by("a");
        sleep(secs(10)).await;
        world.server().fail_over_losing(secs(8));
        outage.inspect(|time| world.server().outage(*time));
        assert_eq!(world.until_healthy().await, Losses::default());
        assert_eq!(world.term_led_by("a"), term);
        world.until_trimmed().await;
    }
}

/// Returns new instances on a database that has lost acknowledged entries.
async fn after_loss(after_failover: AfterFailover) -> World {
    let mut world = World::new(0).with(&["a"]).await;
    sleep(secs(5)).await;
    world.kill("a");
    world.server().fail_over_losing(secs(2));
    world.config.after_failover = after_failover;
    world.start("b");
    world.start("c");
    world.until_trouble("b", &Trouble::NeedsRecovery).await;
    world
}

#[tokio::test(start_paused = true)]
async fn standbys_wait_for_recover_after_a_failover_without_the_leader() {
    let mut world = after_loss(AfterFailover::Wait).await;
    sleep(secs(30)).await;
    assert_eq!(world.leader(), None);
    world.recover().await.unwrap();
    world.until_trouble("b", &Trouble::Pausing).await;
    assert!(world.until_healthy().await.marked > 0);
    let refusal = world.recover().await.unwrap_err().to_string();
    assert!(refusal.contains("it has a leader"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn standbys_that_may_continue_mark_the_loss() {
    let world = after_loss(AfterFailover::Continue).await;
    assert!(world.until_healthy().await.marked > 0);
}

#[tokio::test(start_paused = true)]
async fn instance_that_cannot_refill_keeps_its_state_and_blocks_recovery() {
    let mut world = World::new(0);
    (world.config.remembered_bytes, world.config.after_failover) = (500, AfterFailover::Continue);
    let mut world = world.with(&["a"]).await;
    sleep(secs(10)).await;
    world.server().fail_over_losing(secs(8));
    world.start("b");
    world.until_trouble("a", &Trouble::Ahead).await;
    sleep(secs(20)).await;
    assert_eq!(
        world.trouble("b"),
        Some(Trouble::OtherIsAhead("a".to_owned()))
    );
    let refusal = world.recover().await.unwrap_err().to_string();
    assert!(refusal.contains("a has newer rows"), "{refusal}");
    let backup = Backup::read(world.log("a").unwrap().backup().await.unwrap()).unwrap();
    assert!(backup.index() > world.last_row().idx);
    world.kill("a");
    assert!(world.until_healthy().await.marked > 0);
}

#[tokio::test(start_paused = true)]
async fn instance_that_missed_a_recovery_reports_it_even_after_the_trim() {
    let mut world = World::new(0).with(&["a"]).await;
    sleep(secs(5)).await;
    world.pause("a", secs(1000));
    world.server().fail_over_losing(secs(2));
    world.recover().await.unwrap();
    world.start("b");
    world.pause("a", Duration::ZERO);
    world.until_trouble("a", &Trouble::Diverged).await;
    world.until_written().await;
    world.until_trimmed().await;
    sleep(secs(1)).await;
    assert_eq!(world.trouble("a"), Some(Trouble::Diverged));
}

/// Pauses the leader `a`, lets `b` take over and serve, and loses all of that in a failover.
async fn with_lost_takeover() -> World {
    let world = World::new(0).with(&["a", "b"]).await;
    world.pause("a", secs(1000));
    sleep(secs(4)).await;
    assert_eq!(world.leader(), Some("b"));
    world.server().fail_over_losing(Duration::from_millis(3900));
    world.pause("a", Duration::ZERO);
    world
}

#[tokio::test(start_paused = true)]
async fn replaced_leader_lets_its_successor_refill_a_lost_takeover() {
    let world = with_lost_takeover().await;
    world.pause("b", Duration::from_millis(300));
    assert_eq!(world.until_healthy().await, Losses::default());
}

/// Nothing that knows of the takeover is left. The manual names this limit.
#[tokio::test(start_paused = true)]
async fn replaced_leader_cannot_notice_a_lost_takeover_without_its_successor() {
    let mut world = with_lost_takeover().await;
    world.kill("b");
    assert!(world.until_healthy().await.unnoticeable > 0);
}

#[tokio::test(start_paused = true)]
async fn late_append_of_a_killed_leader_does_not_hide_a_loss() {
    let mut world = World::new(0).with(&["a"]).await;
    // The statement reaches the server after a failover to the state in which it was sent.
    *world.processes["a"].wire.next_append_takes.lock() = Some(secs(5));
    let is_sent = |world: &World| world.processes["a"].wire.next_append_takes.lock().is_none();
    world.until("the append is sent", 1, is_sent).await;
    sleep(secs(3)).await;
    world.kill("a");
    world.server().fail_over_losing(secs(3));
    sleep(secs(3)).await;
    world.start("b");
    world.until_trouble("b", &Trouble::NeedsRecovery).await;
}
