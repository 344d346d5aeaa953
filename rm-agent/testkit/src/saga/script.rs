//! Generates the faults of one saga test case from its seed.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::script::MAX_POLLS;

/// An event that keeps a saga from completing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disruption {
    /// The step is refused without being run.
    Refused,
    /// The saga is rolled back before the step starts.
    RolledBack,
    /// The saga is rolled back after the step completes, but before its response arrives.
    ResponseOvertaken,
    /// The saga is rolled back after this many polls of the step, so the compensation overtakes the
    /// step or runs concurrently with it.
    Overtaken(usize),
}

/// The plan that one saga runs, and the fault that interrupts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Script {
    /// The index of the saga's plan.
    pub(super) number: u64,
    /// The event that keeps the saga from completing, if any, and how many orders to run a step
    /// precede that event.
    pub(super) disruption: Option<(u32, Disruption)>,
}

/// A faulty delivery of an order, which precedes the delivery that succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The participant crashes after its future was polled this many times.
    Dies(usize),
    /// The order is executed, but the response is lost.
    Lost,
    /// The order is delivered twice concurrently.
    Twice,
    /// The participant crashes after its future was polled this many times, and the attempt times
    /// out. Not used for compensations.
    TimesOut(usize),
}

/// Generates the random events of a case.
pub(super) struct EventGenerator(StdRng);

impl EventGenerator {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// Generates the sagas of a test case. `longest` is the number of steps in the longest plan.
    pub(super) fn scripts(&mut self, longest: usize) -> Vec<Script> {
        let count = self.0.random_range(1..=2);
        (0..count).map(|n| self.script(n, longest)).collect()
    }

    fn script(&mut self, number: u64, longest: usize) -> Script {
        let at = self.0.random_range(0..longest.max(1)) as u32;
        let disruption = match self.0.random_range(0..10) {
            0..=3 => None,
            4 | 5 => Some(Disruption::Refused),
            6 => Some(Disruption::RolledBack),
            7 => Some(Disruption::ResponseOvertaken),
            _ => Some(Disruption::Overtaken(self.polls())),
        };
        Script {
            number,
            disruption: disruption.map(|disruption| (at, disruption)),
        }
    }

    fn polls(&mut self) -> usize {
        self.0.random_range(1..=MAX_POLLS)
    }

    /// Generates the faulty deliveries of an order.
    pub(super) fn deliveries(&mut self, runs: bool) -> Vec<Delivery> {
        let count = self.0.random_range(0..=2);
        let drawn = (0..count).map(|_| match self.0.random_range(0..8) {
            0..=2 => Delivery::Dies(self.polls()),
            3 | 4 => Delivery::Lost,
            5 if runs => Delivery::TimesOut(self.polls()),
            _ => Delivery::Twice,
        });
        drawn.collect()
    }

    /// Returns a random index below `count`.
    pub(super) fn pick_index(&mut self, count: usize) -> usize {
        self.0.random_range(0..count.max(1))
    }

    /// Returns true with this probability.
    pub(super) fn percent(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_generates_the_same_events() {
        let draw = |seed| {
            let mut generator = EventGenerator::new(seed);
            let scripts = generator.scripts(3);
            (scripts, generator.deliveries(true), generator.percent(50))
        };
        for seed in 0..50 {
            assert_eq!(draw(seed), draw(seed));
        }
        let disruptions: Vec<_> = (0..200)
            .flat_map(|seed| EventGenerator::new(seed).scripts(3))
            .map(|script| script.disruption.map(|(_, disruption)| disruption))
            .collect();
        assert!(disruptions.contains(&None));
        assert!(disruptions.contains(&Some(Disruption::Refused)));
        assert!(disruptions.contains(&Some(Disruption::RolledBack)));
        assert!(disruptions.contains(&Some(Disruption::ResponseOvertaken)));
        let overtaken =
            |disruption: &Option<_>| matches!(disruption, Some(Disruption::Overtaken(_)));
        assert!(disruptions.iter().any(overtaken));
    }
}
