//! Tests corruption of a member's last write when it contains an acknowledged entry.

use std::path::Path;

use accede_log::{fs::Fs as _, sim::SimFs};

use crate::world::{FIVE, Name, THREE, World, has_truncated_log, sleep_secs};

const COMMIT: &[u8; 8] = b"a commit";

/// Starts a cluster without clients, so that the test's entry is the last one in the log.
async fn cluster_without_clients(names: &[Name]) -> World {
    let mut world = World::new(names);
    world.has_clients = false;
    world.start_all();
    world.until_healthy().await;
    sleep_secs(1).await;
    world
}

impl World {
    async fn commit(&self) {
        let log = self.log(self.leader().unwrap()).unwrap();
        log.propose(COMMIT[..].into()).await.unwrap().await.unwrap();
        sleep_secs(1).await;
    }

    fn corrupt_commit(&self, name: Name) {
        let (disk, mut flipped) = (&self.disks[name], 0);
        for file in disk.list(Path::new("/data")).unwrap() {
            let flip = |content: &mut Vec<u8>| {
                if let Some(at) = content.windows(8).position(|bytes| bytes == COMMIT) {
                    content[at] ^= 1;
                    flipped += 1;
                }
            };
            disk.damage(&Path::new("/data").join(file), flip).unwrap();
        }
        assert_eq!(flipped, 1);
    }
}

/// Commits an entry on a bare majority (the leader `a` and the members in `damaged`), stops those
/// members, and corrupts the entry on the members in `damaged`. Checks that no leader is elected
/// until `a` returns.
async fn check_no_election_without_former_leader(
    names: &[Name],
    damaged: &[Name],
    crash_kind: fn(&SimFs) -> SimFs,
) {
    let mut world = cluster_without_clients(names).await;
    for name in &names[1 + damaged.len()..] {
        world.crash(name).await;
    }
    world.commit().await;
    world.stop("a", crash_kind).await;
    for name in damaged {
        world.stop(name, crash_kind).await;
        world.corrupt_commit(name);
    }
    // A member that truncated its log must still withhold its vote after a second start, which
    // finds nothing more to truncate.
    for _ in 0..2 {
        for name in &names[1..] {
            world.stop(name, crash_kind).await;
            world.start(name);
        }
        sleep_secs(20).await;
        assert_eq!(world.leader(), None);
        assert_eq!(
            world
                .member("c")
                .status()
                .iter()
                .filter(|status| has_truncated_log(status))
                .count(),
            damaged.len()
        );
    }
    world.start("a");
    world.until_healthy().await;
    // The members that truncated their logs vote normally again.
    world.crash(world.leader().unwrap()).await;
    world
        .until("another member is the leader", 20, |world| {
            world.leader().is_some()
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn member_that_truncated_its_log_does_not_elect_a_leader_that_lacks_the_lost_entry() {
    for crash_kind in [SimFs::kill, SimFs::crash_losing_all] {
        check_no_election_without_former_leader(THREE, &["b"], crash_kind).await;
        check_no_election_without_former_leader(FIVE, &["b", "c"], crash_kind).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_replicates_truncated_entries_again() {
    let mut world = cluster_without_clients(THREE).await;
    world.commit().await;
    world.crash("c").await;
    world.stop("b", SimFs::kill).await;
    world.corrupt_commit("b");
    world.start("b");
    let has_caught_up = |world: &World| {
        world.log("b").is_some() && !world.member("b").status().iter().any(has_truncated_log)
    };
    world
        .until("the follower has caught up", 20, has_caught_up)
        .await;
    world.start("c");
    world.until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn cluster_recovers_unaided_when_all_members_truncated_their_logs() {
    for names in [THREE, FIVE] {
        let mut world = cluster_without_clients(names).await;
        world.commit().await;
        for name in names {
            world.stop(name, SimFs::crash_losing_all).await;
            world.corrupt_commit(name);
        }
        // The damage simulates a write that the power failure tore on every member, so its entry
        // may be lost.
        world.history.lock().numbers.clear();
        world.has_clients = true;
        world.start_all();
        world.until_healthy().await;
    }
}
