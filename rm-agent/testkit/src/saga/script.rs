//! Generates the events of one saga case from its seed.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::script::MAX_POLLS;

/// How a saga is kept from its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disruption {
    /// The step cannot be done: nobody has begun it.
    Refused,
    /// It is rolled back before the step is begun.
    RolledBack,
    /// It is rolled back when the step is done, which nobody has heard.
    ResponseOvertaken,
    /// It is rolled back while the step is under way, at this moment: the compensation overtakes
    /// the step or meets it.
    Overtaken(usize),
}

/// One saga.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Script {
    /// Which plan it has.
    pub(super) number: u64,
    /// What happens when a step is ordered, as so many were before it.
    pub(super) disruption: Option<(u32, Disruption)>,
}

/// How an order comes before it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// Whoever has it dies at this moment.
    Dies(usize),
    /// It is carried out, and nobody hears the answer.
    Lost,
    /// It comes to two at the same time.
    Twice,
    /// Whoever has it dies at this moment, and the time for an answer passes. Of steps only.
    TimesOut(usize),
}

/// Draws what happens.
pub(super) struct EventGenerator(StdRng);

impl EventGenerator {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// The sagas of a case; `longest` is the number of steps of its longest plan.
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

    /// What happens to an order before it is answered.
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

    /// One of so many.
    pub(super) fn pick_index(&mut self, count: usize) -> usize {
        self.0.random_range(0..count.max(1))
    }

    /// So often in a hundred.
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
