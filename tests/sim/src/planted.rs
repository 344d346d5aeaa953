//! Enables deliberate ("planted") bugs one at a time, and checks that the simulation finds each.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use crate::Violation;

/// A deliberate bug that can be enabled in the simulated coordinator, to test the invariants.
#[derive(Clone, Copy)]
pub(crate) enum Bug {
    SessionsOutliveTheOffice = 1,
    AnswersWithoutMajority,
}

static IN_MODEL: AtomicU8 = AtomicU8::new(0);

pub(crate) fn is(bug: Bug) -> bool {
    IN_MODEL.load(Relaxed) == bug as u8
}

/// The number of seeds to try before a planted bug counts as not found.
pub const SEEDS: u64 = 2000;

/// The result of searching for one planted bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The bug's name.
    pub name: &'static str,
    /// The first seed that exposed the bug, and the invariant violation that it caused.
    pub by: Option<(u64, Violation)>,
}

/// Returns the names of all planted bugs, or none if the crate is built without `planted-bugs`.
#[must_use]
pub fn names() -> Vec<&'static str> {
    bugs().into_iter().map(|(name, _)| name).collect()
}

/// Searches for each planted bug in turn, and calls `on_result` with each result.
pub fn find_all(on_result: &mut dyn FnMut(&Found)) -> Vec<Found> {
    let find = |(name, plant): (&'static str, Box<dyn Fn(bool)>)| {
        plant(true);
        let summary = crate::run_many(0, SEEDS, true, &|_, _| {});
        plant(false);
        let first = summary.broken.into_iter().next();
        let by = first.and_then(|(seed, run)| Some((seed, run.violation?)));
        let found = Found { name, by };
        on_result(&found);
        found
    };
    bugs().into_iter().map(find).collect()
}

type Planted = (&'static str, Box<dyn Fn(bool)>);

#[cfg(not(feature = "planted-bugs"))]
fn bugs() -> Vec<Planted> {
    Vec::new()
}

#[cfg(feature = "planted-bugs")]
fn bugs() -> Vec<Planted> {
    use accede_core::planted as core;
    use accede_log::planted as log;

    let in_core = core::Bug::ALL.into_iter().map(|bug| -> Planted {
        (
            bug.name(),
            Box::new(move |on| core::plant(on.then_some(bug))),
        )
    });
    let in_log = log::Bug::ALL.into_iter().map(|bug| -> Planted {
        (
            bug.name(),
            Box::new(move |on| log::plant(on.then_some(bug))),
        )
    });
    let in_model = [
        ("sessions-outlive-the-office", Bug::SessionsOutliveTheOffice),
        ("answers-without-majority", Bug::AnswersWithoutMajority),
    ];
    let in_model = in_model.map(|(name, bug)| -> Planted {
        (
            name,
            Box::new(move |on| IN_MODEL.store(if on { bug as u8 } else { 0 }, Relaxed)),
        )
    });
    in_core.chain(in_log).chain(in_model).collect()
}
