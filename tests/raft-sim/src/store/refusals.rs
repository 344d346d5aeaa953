//! Tests stores that an instance must not use, and how it says so.

use std::sync::Arc;

use accede_log::{
    ClusterId, LogFailure,
    rows::{Row, Trouble},
};
use bytes::Bytes;
use tokio::time::sleep;

use super::{
    database::Content,
    machine::POISON,
    world::{World, secs},
};

#[tokio::test(start_paused = true)]
async fn older_instance_stops_following_a_newer_leader() {
    let mut world = World::new(0).with(&["old"]).await;
    world.config.level = 1;
    let mut world = world.with(&["new"]).await;
    world.pause("old", secs(3));
    world.until_trouble("old", &Trouble::NeedsUpgrade).await;
    world.until_trimmed().await;
    world.kill("new");
    sleep(secs(5)).await;
    assert_eq!(world.leader(), None);
    world.kill("old");
    world.config.level = 0;
    world.start("old");
    world.until_stopped("old", "upgrade it").await;
}

#[tokio::test(start_paused = true)]
async fn leader_hands_over_to_the_instance_with_the_lowest_level() {
    let mut world = World::new(0).with(&["a", "c"]).await;
    world.config.level = 1;
    let world = world.with(&["b"]).await;
    sleep(secs(1)).await;
    let successor = world.processes["a"].instance.hand_over(None).await;
    assert_eq!(successor.as_deref(), Ok("c"));
}

#[tokio::test(start_paused = true)]
async fn newer_or_foreign_header_is_refused() {
    for (header, words) in [
        (&[8, 2][..], "format version 2"),
        (b"other", "not the header"),
    ] {
        let mut world = World::new(0);
        world
            .server()
            .commit(|all| all.header = Some(Bytes::from_static(header)));
        world.start("a");
        world.until_stopped("a", words).await;
    }
}

#[tokio::test(start_paused = true)]
async fn configured_cluster_id_refuses_an_empty_store_and_another_cluster() {
    for (running, words) in [(&[][..], "contains no log"), (&["a"], "belongs to cluster")] {
        let mut world = World::new(0).with(running).await;
        world.log_config.cluster_id = Some(ClusterId(7));
        world.start("b");
        world.until_stopped("b", words).await;
        assert_eq!(
            world.server().content().header.is_some(),
            !running.is_empty()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn late_creator_joins_the_log_that_exists() {
    let mut world = World::new(0).with(&["a"]).await;
    world.until_trimmed().await;
    let cluster = world.log("a").unwrap().cluster_id();
    // Half of the reads now show the empty database.
    world.server().read_lag_ms = 10_000_000;
    for name in ["b", "c", "d", "e", "f", "g"] {
        world.start(name);
    }
    sleep(secs(1)).await;
    world.server().heal();
    world.until_healthy().await;
    for name in world.names() {
        assert_eq!(world.log(name).unwrap().cluster_id(), cluster);
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_row_is_not_applied() {
    let mut world = World::new(0);
    world.log_config.snapshot_every.entries = 1000;
    let mut world = world.with(&["a", "b"]).await;
    world.pause("b", secs(2));
    sleep(secs(1)).await;
    let row = Row {
        body: Bytes::from_static(b"\x0a\x08damaged!"),
        ..world.last_row()
    };
    let words = format!("row {} of accede_log does not match", row.idx);
    let damaged = (row.idx, Arc::new((row, None)));
    world
        .server()
        .commit(|all| Arc::make_mut(&mut all.log).extend([damaged]));
    world.start("c");
    world.until_stopped("c", &words).await;
    let says_so = |world: &World| {
        world
            .trouble("b")
            .is_some_and(|why| why.to_string().contains(&words))
    };
    world.until(&words, 5, says_so).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_snapshot_is_skipped_unless_it_is_the_last_one() {
    let mut world = World::new(0).with(&["a"]).await;
    world.until_trimmed().await;
    world.kill("a");
    world.log_config.snapshot_every.entries = 1000;
    let damage_newest = |world: &World, count: usize| {
        world.server().commit(|all| {
            let parts = Arc::make_mut(&mut all.parts).iter_mut().rev();
            for (_, body) in parts.filter(|((_, part), _)| *part == 1).take(count) {
                *body = Bytes::from_static(b"damage");
            }
        });
    };
    damage_newest(&world, 1);
    let mut world = world.with(&["b"]).await;
    damage_newest(&world, usize::MAX);
    world.start("c");
    world.until_stopped("c", "no snapshot that fits").await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_left_by_a_longer_log_do_not_make_the_leader_trim_all_rows() {
    let mut former = World::new(0).with(&["a"]).await;
    former.until_trimmed().await;
    former.kill_all();
    let mut left = Vec::from_iter((*former.server().content().parts).clone());
    for ((id, _), _) in &mut left {
        id.idx += 1 << 40;
    }
    let world = World::new(1);
    world
        .server()
        .commit(|all| Arc::make_mut(&mut all.parts).extend(left));
    let world = world.with(&["a"]).await;
    world.until_trimmed().await;
    world.with(&["b"]).await;
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_state_machine_fails_the_log_on_every_instance() {
    let world = World::new(0).with(&["a", "b"]).await;
    let log = world.log("a").unwrap();
    let proposal = log.propose(POISON.to_le_bytes().to_vec().into()).await;
    assert!(proposal.unwrap().await.is_err());
    for name in ["a", "b"] {
        world.until_stopped(name, "applies entries").await;
    }
    assert!(matches!(log.failure(), Some(LogFailure::Core { .. })));
    assert_eq!(world.leader(), None);
    assert!(log.read_barrier().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn leader_writes_a_snapshot_if_rows_or_snapshots_are_deleted() {
    let deletions: [fn(&mut Content); 2] = [
        |all| all.parts = Arc::default(),
        |all| {
            let middle = *all.log.keys().nth_back(2).unwrap();
            Arc::make_mut(&mut all.log).remove(&middle);
        },
    ];
    for delete in deletions {
        let mut world = World::new(0).with(&["a"]).await;
        world.until_trimmed().await;
        world.kill("a");
        world.log_config.snapshot_every.entries = 1_000_000;
        let mut world = world.with(&["b"]).await;
        sleep(secs(1)).await;
        world.server().commit(delete);
        sleep(secs(10)).await;
        assert_eq!(world.log("b").unwrap().stats().snapshots, 1);
        // The checker also sees the gap that this test made.
        let is_other = |what: &String| !what.contains("has a gap");
        world.server().ledger.violations.retain(is_other);
        world.kill("b");
        world.with(&["c"]).await;
    }
}
