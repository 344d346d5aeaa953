//! Generates the transactions and faults of one test case from its seed.

use std::fmt;

use accede_core::Decision;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// Maximum number of polls of a future before its agent crashes. A try takes about ten.
pub(crate) const MAX_POLLS: usize = 14;

/// Whether the first transaction of this case is crashed at each await point in turn. Random
/// crashes could all miss the few points between a handler's work and the commit.
pub(crate) fn sweeps(seed: u64) -> bool {
    seed % 8 == 1
}

/// The fault that is injected into phase one: the try of a TCC action, or a 3PC vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TryFault {
    /// Phase one runs without a fault.
    Undisturbed,
    /// The agent crashes after the try's future was polled this many times.
    Dies(usize),
    /// The transaction is rolled back after this many polls, so the cancel overtakes the try or
    /// runs concurrently with it.
    Late(usize),
}

/// An extra delivery of an order, which precedes the delivery that is reported to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The agent crashes after the order's future was polled this many times.
    Dies(usize),
    /// One agent after another crashes, each one poll later, until the order is carried out.
    DiesAtEachStep,
    /// The order is executed once, and its result is ignored.
    Once,
    /// The order is delivered to two agents concurrently.
    Twice,
}

/// The faults and the requested decision for one test transaction, which has one branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Script {
    /// The transaction's index in its test case, which selects the action's arguments.
    pub(crate) number: u64,
    pub(crate) try_fault: TryFault,
    /// The decision to request if the try succeeds.
    pub(crate) wanted: Decision,
    pub(crate) deliveries: Vec<Delivery>,
    /// The order is delivered once more after it has been finished.
    pub(crate) repeat_at_end: bool,
    /// A 3PC participant gets no order after the pre-commit, so it commits on its own.
    pub(crate) times_out_after_pre_commit: bool,
}

/// A test case: transactions that work on the same data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) scripts: Vec<Script>,
    /// The transactions end in the reverse order of their tries.
    pub(crate) reversed: bool,
}

impl Case {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let count = random.random_range(1..=2);
        let mut scripts: Vec<_> = (0..count).map(|n| Script::draw(&mut random, n)).collect();
        let reversed = random.random_bool(0.5);
        for script in &mut scripts {
            script.times_out_after_pre_commit = random.random_bool(0.3);
        }
        if sweeps(seed) {
            scripts[0].deliveries.insert(0, Delivery::DiesAtEachStep);
        }
        Self { scripts, reversed }
    }
}

impl Script {
    fn draw(random: &mut StdRng, number: u64) -> Self {
        let try_fault = match random.random_range(0..10) {
            0..=4 => TryFault::Undisturbed,
            5..=7 => TryFault::Dies(random.random_range(1..=MAX_POLLS)),
            _ => TryFault::Late(random.random_range(1..=MAX_POLLS)),
        };
        let wanted = if random.random_bool(0.6) {
            Decision::Commit
        } else {
            Decision::RollBack
        };
        let deliveries = (0..random.random_range(0..=3)).map(|_| match random.random_range(0..4) {
            0 | 1 => Delivery::Dies(random.random_range(1..=MAX_POLLS)),
            2 => Delivery::Once,
            _ => Delivery::Twice,
        });
        Self {
            number,
            try_fault,
            wanted,
            deliveries: deliveries.collect(),
            repeat_at_end: random.random_bool(0.5),
            times_out_after_pre_commit: false,
        }
    }

    /// Describes a test transaction into which no faults are injected.
    pub(crate) fn without_faults(number: u64, wanted: Decision) -> Self {
        Self {
            number,
            try_fault: TryFault::Undisturbed,
            wanted,
            deliveries: Vec::new(),
            repeat_at_end: false,
            times_out_after_pre_commit: false,
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wanted = match self.wanted {
            Decision::Commit => "commits",
            Decision::RollBack => "rolls back",
        };
        let try_fault = match self.try_fault {
            TryFault::Undisturbed => "is tried".to_owned(),
            TryFault::Dies(polls) => format!("is tried by an agent that dies after step {polls}"),
            TryFault::Late(polls) => format!("is canceled during step {polls} of its try"),
        };
        write!(
            f,
            "transaction {}: {try_fault}; then it {wanted}",
            self.number
        )?;
        for delivery in &self.deliveries {
            match delivery {
                Delivery::Dies(polls) => {
                    write!(f, "; order sent to an agent that dies after step {polls}")?;
                }
                Delivery::DiesAtEachStep => {
                    f.write_str("; order sent to agents that die after each step in turn")?;
                }
                Delivery::Once => f.write_str("; order sent")?,
                Delivery::Twice => f.write_str("; order sent to two agents concurrently")?,
            }
        }
        if self.times_out_after_pre_commit {
            f.write_str("; in 3PC no order arrives after the pre-commit")?;
        }
        f.write_str(if self.repeat_at_end {
            "; order retried until it succeeds, then sent again"
        } else {
            "; order retried until it succeeds"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_generates_the_same_events() {
        for seed in 0..50 {
            assert_eq!(Case::draw(seed), Case::draw(seed));
        }
        let try_faults: Vec<TryFault> = (0..200)
            .flat_map(|seed| Case::draw(seed).scripts)
            .map(|script| script.try_fault)
            .collect();
        assert!(try_faults.contains(&TryFault::Undisturbed));
        assert!(
            try_faults
                .iter()
                .any(|try_fault| matches!(try_fault, TryFault::Dies(_)))
        );
        assert!(
            try_faults
                .iter()
                .any(|try_fault| matches!(try_fault, TryFault::Late(_)))
        );
    }
}
