//! Injects seeded faults from the creation of the log onward. An operator then does what the
//! instances ask for, after which they must serve, and the tables must shrink.

use std::{ops::Range, time::Duration};

use accede_log::rows::{AfterFailover, Trouble};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

use super::{
    database::{Flaw, now},
    ledger::Losses,
    world::{Name, THREE, World, secs},
};

const FAULTS: usize = 24;
const DEFAULT_SEEDS: Range<u64> = 0..24;

struct Chaos {
    world: World,
    random: StdRng,
    names: &'static [Name],
    /// Whether failovers may be asynchronous. Otherwise, nothing may be lost.
    is_lossy: bool,
}

impl Chaos {
    fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        let (mut world, mut random) = (World::new(seed), StdRng::seed_from_u64(!seed));
        world.server().flaw = flaw;
        world.log_config.snapshot_every.entries = [5, 25, 60][random.random_range(0..3)];
        if random.random_bool(0.3) {
            world.config.after_failover = AfterFailover::Continue;
        }
        world.config.is_isolated = random.random_bool(0.2);
        let names = &THREE[..[1, 2, 3, 3][random.random_range(0..4)]];
        Self {
            world,
            random,
            names,
            is_lossy: seed % 2 == 1,
        }
    }

    /// A short, medium or long time.
    fn time(&mut self) -> Duration {
        let longest = [100, 1500, 7000][self.random.random_range(0..3)];
        Duration::from_millis(self.random.random_range(0..longest))
    }

    fn start_all(&mut self) {
        for name in self.names {
            self.world.config.remembered_bytes =
                [500, 1 << 20, 1 << 20][self.random.random_range(0..3)];
            self.world.start(name);
        }
    }

    /// Does what the instances ask an operator to do.
    async fn operate(&mut self) {
        let mut needs_recovery = false;
        for name in self.world.names() {
            if let Some(why) = self.world.failure(name) {
                // Outdated reads can keep an instance from starting, but never stop one.
                let may_refuse =
                    why.contains("newer version") || why.contains("no snapshot that fits");
                assert!(
                    may_refuse && self.world.log(name).is_none(),
                    "{name} ended: {why}"
                );
                self.world.kill(name);
            }
            match self.world.trouble(name) {
                Some(Trouble::Ahead | Trouble::Diverged | Trouble::NeedsUpgrade) => {
                    self.world.kill(name)
                }
                Some(Trouble::NeedsRecovery) => needs_recovery = true,
                _ => {}
            }
        }
        self.start_all();
        if needs_recovery && self.world.config.after_failover == AfterFailover::Wait {
            // It refuses if a leader has returned.
            let _ = self.world.recover().await;
        }
    }

    /// Ends a fault of the database, which may take the leader or all instances with it.
    fn strike(&mut self, victim: Name) {
        match self.random.random_range(0..4) {
            0 => self.world.kill(victim),
            1 => self.world.kill_all(),
            _ => return,
        }
        self.start_all();
    }

    async fn fail_over(&mut self, victim: Name) {
        let (lag, outage) = (self.time(), self.time());
        if self.is_lossy && self.random.random_bool(0.7) {
            self.world.server().fail_over_losing(lag);
        } else {
            self.world.server().stalled_until = now() + secs(60);
            // Otherwise the leader would wait for its answer until the failover.
            let lost_answers = std::mem::replace(&mut self.world.server().lost_answers, 0.5);
            sleep(lag).await;
            self.world.server().lost_answers = lost_answers;
            self.world.server().fail_over();
        }
        if self.random.random() {
            self.world.server().outage(outage);
        }
        self.strike(victim);
    }

    async fn inject(&mut self) {
        let any = self.names[self.random.random_range(0..self.names.len())];
        let hits_leader = self.random.random_bool(0.7);
        let victim = self.world.leader().filter(|_| hits_leader).unwrap_or(any);
        let time = self.time();
        match self.random.random_range(0..24) {
            0 => self.world.kill(victim),
            1 => self.world.shut_down(victim).await,
            2 | 3 => self.world.pause(victim, 2 * time),
            4 if self.world.log(victim).is_some() => {
                let _ = self.world.processes[victim].instance.hand_over(None).await;
            }
            5 => self.world.server().outage(time),
            6 => {
                self.world.server().restart(time);
                self.strike(victim);
            }
            7 => self.world.server().stalled_until = now() + time,
            8..=10 => self.fail_over(victim).await,
            11 => self.world.server().mishaps = self.random.random_range(0.0..0.15),
            12 => self.world.server().lost_answers = self.random.random_range(0.0..0.5),
            13 => self.world.server().read_lag_ms = time.as_millis() as u64,
            14 => {
                self.world.config.level += 1;
                self.world.shut_down(any).await;
                self.start_all();
            }
            15 | 16 => self.world.server().heal(),
            kind @ (17..=19) if self.world.log(victim).is_some() => {
                let wire = &self.world.processes[victim].wire;
                let next = if kind == 17 {
                    &wire.next_append_takes
                } else {
                    &wire.next_append_stalls
                };
                *next.lock() = Some(time + secs(6));
            }
            _ => self.operate().await,
        }
    }

    async fn run(mut self) -> Outcome {
        self.world.server().mishaps = [0.0, 0.03][self.random.random_range(0..2)];
        self.start_all();
        for _ in 0..FAULTS {
            sleep(self.time()).await;
            self.world.check();
            self.inject().await;
        }
        self.world.server().heal();
        // Late statements and pauses end within this time.
        for _ in 0..8 {
            sleep(secs(2)).await;
            self.operate().await;
        }
        // A new leader may hand over to an isolated newcomer, so one calm look is not enough.
        let mut was_calm = false;
        for _ in 0..10 {
            let has_trouble = |name: &Name| self.world.trouble(name).is_some();
            let is_calm = self.world.leader().is_some() && !self.names.iter().any(has_trouble);
            if std::mem::replace(&mut was_calm, is_calm) && is_calm {
                break;
            }
            self.operate().await;
            sleep(secs(3)).await;
        }
        let world = &mut self.world;
        world.until_healthy().await;
        world.until_trimmed().await;
        world
            .until("only a few snapshots are left", 20, |world| {
                world.server().content().parts.len() <= 3 * 4
            })
            .await;
        // An isolated newcomer would take over, and leave behind those with a lower level.
        world.config.is_isolated = false;
        world.start("new");
        let losses = world.until_healthy().await;
        let acknowledged = world.server().ledger.acknowledged.clone();
        Outcome {
            acknowledged,
            losses,
            end: world.last_row().idx,
        }
    }
}

#[derive(Debug, PartialEq)]
struct Outcome {
    acknowledged: Vec<u64>,
    losses: Losses,
    end: u64,
}

/// Runs one seed. The error is the message of the check that failed.
fn run(seed: u64, flaw: Option<Flaw>) -> Result<Outcome, String> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    let task = runtime.spawn(async move { Chaos::new(seed, flaw).run().await });
    runtime.block_on(task).map_err(|panic| panic.to_string())
}

/// Checks that a default seed fails with one of these messages.
fn assert_found(bug: impl std::fmt::Debug, flaw: Option<Flaw>, messages: &[&str]) {
    let is_meant = |why: &String| messages.iter().any(|words| why.contains(words));
    let found = DEFAULT_SEEDS
        .into_iter()
        .find(|seed| run(*seed, flaw).err().is_some_and(|why| is_meant(&why)));
    let seed = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
    println!("{bug:?} was found by seed {seed}");
}

/// Set `ACCEDE_TEST_STORE_SEEDS`, for example to `17..18`, to run other seeds.
#[test]
fn instances_recover_from_random_faults_and_mark_every_loss() {
    let seeds = std::env::var("ACCEDE_TEST_STORE_SEEDS").map_or(DEFAULT_SEEDS, |seeds| {
        let (from, to) = seeds.split_once("..").expect("a range such as 0..100");
        from.parse().unwrap()..to.parse().unwrap()
    });
    let (mut acknowledged, mut marked, mut unnoticeable) = (0, 0, 0);
    for seed in seeds {
        let outcome = run(seed, None).unwrap_or_else(|why| {
            panic!(
                "seed {seed} failed: {why}\nTo repeat it: ACCEDE_TEST_STORE_SEEDS={seed}..{} cargo \
                 test -p accede-raft-sim --test store_sim random_faults",
                seed + 1
            )
        });
        acknowledged += outcome.acknowledged.len();
        marked += outcome.losses.marked;
        unnoticeable += outcome.losses.unnoticeable;
    }
    println!("{acknowledged} acknowledged; lost: {marked} marked, {unnoticeable} unnoticeable");
}

#[test]
fn same_seed_gives_the_same_run() {
    assert_eq!(run(1, None), run(1, None));
}

#[test]
fn bugs_planted_in_the_statements_are_found() {
    for (flaw, messages) in [
        (Flaw::NoPredecessor, &["does not continue"][..]),
        (Flaw::NoLock, &["does not continue"]),
        // A later call that misses the lost entries usually shows the loss first.
        (Flaw::AsyncCommit, &["a call saw", "is lost"]),
    ] {
        assert_found(flaw, Some(flaw), messages);
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn bugs_planted_in_the_protocol_are_found() {
    use accede_log::rows::planted::{Bug, plant};
    for (bug, messages) in [
        (Bug::NoBarrier, &["a call saw"][..]),
        (Bug::AppendAgain, &["in two rows"]),
        (Bug::TrustReadBack, &["a call saw", "is lost"]),
        (Bug::AnyServer, &["nothing marks the loss"]),
    ] {
        plant(Some(bug));
        assert_found(bug, None, messages);
    }
}
