//! Runs one seed with its trace, or many seeds on all cores.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use crate::{
    oracle::Violation,
    rush,
    trace::Trace,
    world::{Run, World},
};

/// Runs one seed.
#[must_use]
pub fn run(seed: u64) -> Run {
    run_with(seed, &Trace::new(false))
}

/// Runs one seed and returns its trace. Each line has the time, actor, XID and event; the last line
/// is the verdict.
#[must_use]
pub fn run_traced(seed: u64) -> (Run, String) {
    let trace = Trace::new(true);
    let run = run_with(seed, &trace);
    let mut text = trace.take();
    text.push_str(&verdict(seed, &run));
    text.push('\n');
    (run, text)
}

fn run_with(seed: u64, trace: &Trace) -> Run {
    let world = || {
        let run = World::new(seed, trace.clone()).run();
        let violation = run.violation.or_else(|| rush::run(seed, trace));
        Run { violation, ..run }
    };
    catch_unwind(AssertUnwindSafe(world)).unwrap_or_else(|panic| {
        let violation = Violation {
            invariant: "no_panic",
            at_ms: 0,
            what: what_panicked(panic.as_ref()),
        };
        Run {
            violation: Some(violation),
            ..Run::default()
        }
    })
}

fn what_panicked(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "something panicked".to_owned())
}

/// Summarizes a run in one sentence.
#[must_use]
pub fn verdict(seed: u64, run: &Run) -> String {
    match &run.violation {
        None => format!(
            "seed {seed}: all invariants hold; {} transactions, {} faults, {} s of simulated time",
            run.transactions,
            run.faults,
            run.ended_at_ms / 1000
        ),
        Some(Violation {
            invariant,
            at_ms,
            what,
        }) => format!(
            "seed {seed}: {invariant} is violated at {}.{:03} s: {what}\nreplay it with: \
             ./dev sim --seed {seed}",
            at_ms / 1000,
            at_ms % 1000
        ),
    }
}

/// The results of many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of runs.
    pub seeds: u64,
    /// Transactions begun in all runs.
    pub transactions: u64,
    /// Faults injected in all runs.
    pub faults: u64,
    /// Runs without injected faults.
    pub harmless: u64,
    /// Seeds whose run violated an invariant, in ascending order.
    pub broken: Vec<(u64, Run)>,
}

impl Summary {
    fn add(&mut self, seed: u64, run: Run) {
        self.seeds += 1;
        self.transactions += run.transactions;
        self.faults += run.faults;
        self.harmless += u64::from(run.faults == 0);
        if run.violation.is_some() {
            self.broken.push((seed, run));
        }
    }
}

/// Runs the seeds starting at `from` on all cores, and reports the number completed to `progress`.
/// With `stop_at_first`, no new run starts after a violation.
pub fn run_many(
    from: u64,
    count: u64,
    stop_at_first: bool,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Summary {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let summary = Mutex::new(Summary::default());
    let work = || {
        loop {
            let place = next.fetch_add(1, Relaxed);
            if place >= count || (stop_at_first && stop.load(Relaxed)) {
                return;
            }
            let run = run(from + place);
            if run.violation.is_some() {
                stop.store(true, Relaxed);
            }
            let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
            summary.add(from + place, run);
            let (done, broken) = (summary.seeds, summary.broken.len() as u64);
            drop(summary);
            progress(done, broken);
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(work);
        }
    });
    let mut summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
    summary.broken.sort_by_key(|(seed, _)| *seed);
    summary
}
