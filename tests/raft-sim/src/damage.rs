//! Tests corruption of a member's last write when it contains an acknowledged entry.

use std::path::Path;

use accede_log::{fs::Fs as _, sim::SimFs};

use crate::world::{FIVE, Name, THREE, World, has_cut, pass};

const COMMIT: &[u8; 8] = b"a commit";

/// Starts a cluster without clients, so that the test's entry is the last one in the log.
async fn quiet(names: &[Name]) -> World {
    let mut world = World::new(names);
    world.has_clients = false;
    world.start_all();
    world.until_whole().await;
    pass(1).await;
    world
}

impl World {
    async fn commit(&self) {
        let log = self.log(self.leader().unwrap()).unwrap();
        log.propose(COMMIT[..].into()).await.unwrap().await.unwrap();
        pass(1).await;
    }

    fn flip_a_bit_of_the_commit(&self, name: Name) {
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

/// Commits an entry on a bare majority, made up of the leader `a` and the members in `damaged`,
/// then corrupts the copies of the latter. No leader may be elected until `a` returns.
async fn only_the_former_leader_has_a_sound_copy(
    names: &[Name],
    damaged: &[Name],
    end: fn(&SimFs) -> SimFs,
) {
    let mut world = quiet(names).await;
    for name in &names[1 + damaged.len()..] {
        world.crash(name).await;
    }
    world.commit().await;
    world.end("a", end).await;
    for name in damaged {
        world.end(name, end).await;
        world.flip_a_bit_of_the_commit(name);
    }
    // The restriction must survive a second start, which finds nothing more to truncate.
    for _ in 0..2 {
        for name in &names[1..] {
            world.end(name, end).await;
            world.start(name);
        }
        pass(20).await;
        assert_eq!(world.leader(), None);
        assert_eq!(
            world
                .member("c")
                .status()
                .iter()
                .filter(|one| has_cut(one))
                .count(),
            damaged.len()
        );
    }
    world.start("a");
    world.until_whole().await;
    // The members that truncated their logs vote normally again.
    world.crash(world.leader().unwrap()).await;
    world
        .until("another member is the leader", 20, |world| {
            world.leader().is_some()
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_cut_its_log_elects_no_leader_that_lacks_the_entry() {
    for end in [SimFs::kill, SimFs::crash_losing_all] {
        only_the_former_leader_has_a_sound_copy(THREE, &["b"], end).await;
        only_the_former_leader_has_a_sound_copy(FIVE, &["b", "c"], end).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_gives_a_follower_back_what_it_has_cut() {
    let mut world = quiet(THREE).await;
    world.commit().await;
    world.crash("c").await;
    world.end("b", SimFs::kill).await;
    world.flip_a_bit_of_the_commit("b");
    world.start("b");
    let has_caught_up =
        |world: &World| world.log("b").is_some() && !world.member("b").status().iter().any(has_cut);
    world
        .until("the follower has caught up", 20, has_caught_up)
        .await;
    world.start("c");
    world.until_whole().await;
}

#[tokio::test(start_paused = true)]
async fn members_that_have_all_cut_their_logs_start_by_themselves() {
    for names in [THREE, FIVE] {
        let mut world = quiet(names).await;
        world.commit().await;
        for name in names {
            world.end(name, SimFs::crash_losing_all).await;
            world.flip_a_bit_of_the_commit(name);
        }
        // The damage simulates a write that the power failure tore on every member, so its entry
        // may be lost.
        world.history.lock().numbers.clear();
        world.has_clients = true;
        world.start_all();
        world.until_whole().await;
    }
}
