//! The steps that a simulated transaction performs, chosen at random when it begins.

use std::collections::BTreeSet;

use accede_core::Mode;

use super::{saga::SagaScript, services::Service};
use crate::{
    environment::Env,
    random::Random,
    work::{Change, HeldWork, Work},
};

/// The steps of a transaction, and how it ends.
#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) steps: Vec<Step>,
    pub(super) ending: Ending,
    /// Whether the transaction continues after a call has failed.
    pub(super) ignores_failures: bool,
    pub(super) timeout_ms: u32,
    /// The saga that the coordinator runs before the transaction commits.
    pub(super) saga: Option<SagaScript>,
    /// The lock's name, if the transaction is a named lock.
    pub(super) lock: Option<&'static str>,
}

/// One step of a transaction's script.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Concurrent calls to agents.
    Work(Vec<Work>),
    /// A nested transaction, which runs before the next step.
    Nested(Box<Script>),
    Request(Service),
    /// A callback action, whose work the client does itself.
    Action,
    /// A call to a service, through a gateway that repeats it.
    Call,
    Pause(u64),
}

/// The request with which the client ends a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Commit,
    RollBack,
    /// The client requests nothing, so the transaction times out.
    Silence,
    /// The client starts the transaction's saga and waits for it to complete.
    Saga,
}

impl Script {
    /// Generates the steps of a top-level transaction. Runs with high lock contention (`crowded`)
    /// test row locks, so they use no named locks, idempotency keys, sequences or id leases.
    pub(super) fn draw_outermost(env: &mut Env) -> Self {
        if env.plan.crowded {
            return Self::draw(env, 0);
        }
        if env.random.chance(150) {
            return Self::draw_lock(env, 0);
        }
        let mut script = Self::draw(env, 0);
        script.add_service(env);
        script
    }

    pub(super) fn draw(env: &mut Env, depth: u32) -> Self {
        let (databases, rows) = (env.plan.databases as u64, env.plan.rows as u64);
        let crowded = env.plan.crowded;
        let random = &mut env.random;
        let mut steps = Vec::new();
        // Most transactions have no 3PC, TCC or XA branches, and some consist mostly of them.
        let promises = if crowded {
            0
        } else {
            *random.pick(&[0, 0, 0, 300, 800]).unwrap_or(&0)
        };
        // A fifth of the transactions use held sessions, mostly beside branches of other modes.
        let holds = if !crowded && random.chance(200) {
            *random.pick(&[500, 700, 1_000]).unwrap_or(&0)
        } else {
            0
        };
        let actions = if !crowded && random.chance(150) {
            700
        } else {
            0
        };
        for _ in 0..random.between(1, 3) + u64::from(holds > 0) {
            let parts = if random.chance(250) { 2 } else { 1 };
            let work = (0..parts).map(|_| {
                if random.chance(holds) {
                    draw_held(random, databases)
                } else if random.chance(promises) {
                    draw_promise(random, databases)
                } else {
                    draw_work(random, databases, rows)
                }
            });
            let mut work: Vec<Work> = work.collect();
            // Branches of one transaction are undone in the reverse of the order in which they
            // registered, so those that change one row must commit locally in that order.
            if work.len() == 1 || crowded {
                change_different_rows(&mut work);
                for part in &mut work {
                    let chance = if crowded { 700 } else { 150 };
                    part.registers_first =
                        !part.only_reads && part.promises.is_none() && random.chance(chance);
                }
            }
            steps.extend((!crowded && random.chance(100)).then_some(Step::Call));
            steps.push(Step::Work(work));
            steps.extend(random.chance(actions).then_some(Step::Action));
            if random.chance(300) {
                steps.push(Step::Pause(random.between(1, 600)));
            }
            if depth == 0 && random.chance(80) {
                steps.push(Step::Nested(Box::new(Self::draw(env, depth + 1))));
                return Self::ended(env, steps);
            }
        }
        Self::ended(env, steps)
    }

    pub(super) fn ended(env: &mut Env, steps: Vec<Step>) -> Self {
        let random = &mut env.random;
        let ending = match random.below(20) {
            0..=14 => Ending::Commit,
            15..=18 => Ending::RollBack,
            _ => Ending::Silence,
        };
        let timeout_ms = if random.chance(150) {
            random.between(100, 2_000)
        } else {
            random.between(4_000, 25_000)
        };
        let in_order = steps.iter().any(
            |step| matches!(step, Step::Work(work) if work.iter().any(|work| work.registers_first)),
        );
        let ignores_failures = random.chance(150) && !in_order;
        // Runs with high lock contention (`crowded`) test row locks, so they have no sagas.
        let may_have_saga = ending == Ending::Commit && !env.plan.crowded;
        let saga = may_have_saga && env.random.chance(300);
        Self {
            steps,
            ending,
            ignores_failures,
            timeout_ms: timeout_ms as u32,
            lock: None,
            saga: saga.then(|| SagaScript::draw(env)),
        }
    }
}

/// Lets only the first of several concurrent calls change a row, and makes the others read it.
fn change_different_rows(parts: &mut [Work]) {
    let mut changed = BTreeSet::new();
    for part in parts {
        for (row, change) in &mut part.rows {
            if changed.contains(&(part.database, *row)) {
                *change = Change::Read;
            }
        }
        let rows = part.rows.iter();
        let rows = rows.filter(|(_, change)| *change != Change::Read);
        changed.extend(rows.map(|(row, _)| (part.database, *row)));
    }
}

fn draw_promise(random: &mut Random, databases: u64) -> Work {
    let database = random.below(databases) as usize;
    let modes = [Mode::ThreePhase, Mode::ThreePhase, Mode::Tcc, Mode::Xa];
    Work {
        database,
        promises: random.pick(&modes).copied(),
        held: None,
        rows: Vec::new(),
        only_reads: false,
        registers_first: false,
        wait_limit_ms: 0,
        pause_ms: 0,
    }
}

fn draw_held(random: &mut Random, databases: u64) -> Work {
    let work = draw_promise(random, databases);
    let held = HeldWork {
        writes: random.chance(600),
        // Now and then, a second database wants to commit last.
        commits_last: random.chance(if work.database == 0 { 600 } else { 50 }),
        is_relayed: false,
    };
    Work {
        promises: Some(Mode::Xa),
        held: Some(held),
        ..work
    }
}

fn draw_work(random: &mut Random, databases: u64, rows: u64) -> Work {
    let only_reads = random.chance(150);
    // Pick the first two rows most often, and also the last row, which takes escrow locks.
    let row = |random: &mut Random| {
        let row = match random.below(20) {
            0..=8 => random.below(2.min(rows)),
            9..=12 => rows - 1,
            _ => random.below(rows),
        };
        row as usize
    };
    let mut changes: Vec<(usize, Change)> = Vec::new();
    for _ in 0..random.between(1, 3) {
        let row = row(random);
        let small = random.below(31) as i64 - 15;
        let change = match random.below(12) {
            0..=1 => Change::Read,
            2..=4 if row + 1 == rows as usize => Change::Add(small),
            _ if row + 1 == rows as usize => Change::Escrow(small),
            2 => Change::Insert(random.below(1000) as i64),
            3 => Change::Delete,
            _ => Change::Add(random.below(200) as i64 - 100),
        };
        changes.push((row, change));
    }
    // Most applications lock rows in a consistent order, but some do not.
    if random.chance(700) {
        changes.sort_by_key(|(row, _)| *row);
    }
    let wait_limit_ms = match random.below(10) {
        0 => 0,
        1..=3 => random.between(50, 800),
        _ => random.between(800, 6_000),
    };
    Work {
        database: random.below(databases) as usize,
        promises: None,
        held: None,
        rows: changes,
        only_reads,
        registers_first: false,
        wait_limit_ms: wait_limit_ms as u32,
        pause_ms: if random.chance(100) {
            random.between(1, 500)
        } else {
            0
        },
    }
}
