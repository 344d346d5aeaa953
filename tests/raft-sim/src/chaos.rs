//! Injects seeded faults from cluster bootstrap onward. The cluster must then recover with no data
//! lost.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use accede_log::sim::Faults;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

use crate::world::{FIVE, THREE, World, has_truncated_log, sleep_secs};

const FAULTS: usize = 24;

async fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let names = if seed % 4 == 3 { FIVE } else { THREE };
    let mut world = World::new(names);
    // Only members with an injected disk fault may stop on their own.
    let mut bad_disks = BTreeSet::new();
    world.start_all();
    for _ in 0..FAULTS {
        let longest = [30, 600, 5000][random.random_range(0..3)];
        sleep(Duration::from_millis(random.random_range(0..longest))).await;
        for name in names {
            if let Some(why) = world.failure(name) {
                assert!(bad_disks.remove(name), "{name} ended: {why}");
                world.crash(name).await;
            }
        }
        let [any, other] = [(); 2].map(|()| names[random.random_range(0..names.len())]);
        let hits_leader = random.random();
        let victim = world.leader().filter(|_| hits_leader).unwrap_or(any);
        let soon = random.random_range(0..40);
        match random.random_range(0..13) {
            0 => world.crash(victim).await,
            1 => world.isolate(victim),
            2 => world.net.cut(other, victim),
            3 => {
                for name in names {
                    world.crash(name).await;
                }
                world.start_all();
            }
            kind @ (4 | 5) => {
                world.start(victim);
                let disk = &world.disks[victim];
                disk.set_faults(Faults {
                    power_off_at: (kind == 4).then(|| disk.operations() + soon),
                    fail_sync: (kind == 5).then(|| disk.syncs() + soon),
                    ..Faults::default()
                });
                bad_disks.insert(victim);
            }
            6 | 7 if world.is_healthy() => {
                world.wipe(victim).await;
                if soon < 20 {
                    world.isolate(victim);
                }
                world.start(victim);
            }
            8 if world.log(victim).is_some() => drop(world.member(victim).hand_over(None).await),
            _ => {
                world.net.heal();
                world.start_all();
            }
        }
    }
    for name in bad_disks {
        world.crash(name).await;
    }
    world.net.heal();
    world.start_all();
    // A wiped disk and a truncated log together can rule out every election, since a commit may be
    // lost. The members must then say so.
    let needs_recovery = |world: &World| {
        names
            .iter()
            .map(|name| world.member(name))
            .any(|member| member.needs_recovery() && member.status().iter().any(has_truncated_log))
    };
    // Let the probes cross the healed network first.
    sleep_secs(2).await;
    let is_settled = |world: &World| world.is_healthy() || needs_recovery(world);
    world.until("the cluster is healthy", 20, is_settled).await;
    if needs_recovery(&world) {
        // The diagnosis must be right.
        sleep_secs(30).await;
        assert!(needs_recovery(&world) && world.leader().is_none());
    } else {
        world.until_healthy().await;
    }
}

fn first_failure(mut seeds: Range<u64>) -> Option<u64> {
    seeds.find(|&seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(runtime.spawn(run(seed))).is_err()
    })
}

/// Set `ACCEDE_TEST_RAFT_SEEDS`, for example to `17..18`, to run other seeds.
#[test]
fn cluster_recovers_from_random_faults_without_data_loss() {
    let seeds = std::env::var("ACCEDE_TEST_RAFT_SEEDS").unwrap_or_else(|_| "0..6".to_owned());
    let (from, to) = seeds.split_once("..").expect("a range such as 0..100");
    assert_eq!(
        first_failure(from.parse().unwrap()..to.parse().unwrap()),
        None,
        "this seed failed"
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
#[ignore = "plants bugs in the whole process, so it runs alone"]
fn planted_bugs_are_found() {
    use accede_log::planted::{Bug, plant};
    for bug in Bug::OF_CLUSTERS
        .into_iter()
        .chain([Bug::AcknowledgedBeforeForced])
    {
        plant(Some(bug));
        let seed = first_failure(0..500).unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{} was found by seed {seed}", bug.name());
    }
}
