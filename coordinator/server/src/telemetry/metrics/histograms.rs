//! Latency histograms. Buckets are updated immediately, because the exporter would keep every
//! sample until the next scrape.

use std::{
    fmt::Write as _,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use accede_core::{Decision, Happening, Mode, Transaction};

/// The definition of a histogram. All histograms are in seconds.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Histogram {
    /// The name on `/metrics`, before `_bucket`, `_sum` and `_count`.
    pub name: &'static str,
    /// The label that distinguishes its series; empty if there is only one.
    pub label: &'static str,
    /// The help text.
    pub meaning: &'static str,
    values: &'static [&'static str],
}

/// All histograms of the daemon.
pub const HISTOGRAMS: &[Histogram] = &[
    Histogram {
        name: "accede_commit_seconds",
        label: "",
        values: &[""],
        meaning: "Time from a commit request to its response.",
    },
    Histogram {
        name: "accede_undecided_seconds",
        label: "decision",
        values: &["commit", "roll_back"],
        meaning: "Time from the beginning of a transaction to its decision.",
    },
    Histogram {
        name: "accede_lock_wait_seconds",
        label: "outcome",
        values: &["granted", "refused"],
        meaning: "Time that transactions waited for contended row locks.",
    },
    Histogram {
        name: "accede_finish_seconds",
        label: "mode",
        values: &["AT", "XA", "TCC", "Saga", "3PC", "Message"],
        meaning: "Time from the decision until a branch is finished, or from a message's arrival until \
         its delivery.",
    },
    Histogram {
        name: "accede_log_entry_seconds",
        label: "",
        values: &[""],
        meaning: "Time until a log entry is durable (in a cluster, on a quorum) and applied.",
    },
];

/// The upper bounds of the buckets, in microseconds. A final bucket takes all larger values.
const BOUNDS: [u64; 18] = [
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    30_000_000,
    60_000_000,
    300_000_000,
];

/// One series of a histogram.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timed {
    Commit,
    Undecided(Decision),
    LockWait { refused: bool },
    Finish(Mode),
    LogEntry,
}

impl Timed {
    /// The series and the duration to record for a state machine event, if any.
    pub(crate) fn of(
        transaction: &Transaction,
        happening: Happening<'_>,
    ) -> Option<(Self, Duration)> {
        let (timed, ms) = match happening {
            Happening::Decided => (
                Self::Undecided(transaction.decision()?),
                transaction.decided()?.ms(),
            ),
            Happening::Waited { ms, refused, .. } => (
                Self::LockWait {
                    refused: refused.is_some(),
                },
                ms,
            ),
            Happening::Over(branch) if branch.mode() != Mode::Lock => {
                let ms = branch
                    .times()
                    .over?
                    .ms()
                    .checked_sub(transaction.decided()?.ms())?;
                (Self::Finish(branch.mode()), ms)
            }
            _ => return None,
        };
        Some((timed, Duration::from_millis(ms)))
    }
}

#[derive(Default)]
struct Series {
    buckets: [AtomicU64; BOUNDS.len() + 1],
    sum_us: AtomicU64,
}

/// All series, in the order of [`HISTOGRAMS`] and their label values.
pub(crate) struct Histograms(Vec<Vec<Series>>);

impl Histograms {
    pub(super) fn new() -> Self {
        let series = |of: &Histogram| of.values.iter().map(|_| Series::default()).collect();
        Self(HISTOGRAMS.iter().map(series).collect())
    }

    fn series(&self, timed: Timed) -> &Series {
        match timed {
            Timed::Commit => &self.0[0][0],
            Timed::Undecided(decision) => &self.0[1][usize::from(decision == Decision::RollBack)],
            Timed::LockWait { refused } => &self.0[2][usize::from(refused)],
            Timed::Finish(mode) => &self.0[3][mode as usize],
            Timed::LogEntry => &self.0[4][0],
        }
    }

    pub(crate) fn record(&self, timed: Timed, took: Duration) {
        let (series, us) = (self.series(timed), took.as_micros() as u64);
        series.buckets[BOUNDS.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        series.sum_us.fetch_add(us, Relaxed);
    }

    pub(super) fn count(&self, timed: Timed) -> u64 {
        self.series(timed)
            .buckets
            .iter()
            .map(|bucket| bucket.load(Relaxed))
            .sum()
    }

    pub(super) fn render(&self, text: &mut String) -> std::fmt::Result {
        let seconds = |us: u64| (us as f64 / 1e6).to_string();
        for (
            Histogram {
                name,
                label,
                meaning,
                values,
            },
            all,
        ) in HISTOGRAMS.iter().zip(&self.0)
        {
            writeln!(text, "# HELP {name} {meaning}\n# TYPE {name} histogram")?;
            for (value, series) in values.iter().zip(all) {
                let (alone, before_bound) = match *label {
                    "" => Default::default(),
                    _ => (
                        format!("{{{label}={value:?}}}"),
                        format!("{label}={value:?},"),
                    ),
                };
                let bounds = BOUNDS.into_iter().map(seconds).chain(["+Inf".to_owned()]);
                let mut count = 0;
                for (bound, bucket) in bounds.zip(&series.buckets) {
                    count += bucket.load(Relaxed);
                    writeln!(text, "{name}_bucket{{{before_bound}le={bound:?}}} {count}")?;
                }
                let sum = seconds(series.sum_us.load(Relaxed));
                writeln!(text, "{name}_sum{alone} {sum}\n{name}_count{alone} {count}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_counted_in_the_cumulative_buckets_of_its_mode() {
        for mode in Mode::ALL {
            let (histograms, mut text) = (Histograms::new(), String::new());
            histograms.record(Timed::Finish(mode), Duration::from_millis(1));
            histograms.record(Timed::Finish(mode), Duration::from_secs(3_600));
            histograms.render(&mut text).unwrap();
            for end in [
                r#",le="0.0005"} 0"#,
                r#",le="0.001"} 1"#,
                r#",le="300"} 1"#,
                r#",le="+Inf"} 2"#,
                "} 3600.001",
            ] {
                assert!(
                    text.contains(&format!("mode={:?}{end}\n", mode.as_str())),
                    "{end} in {text}"
                );
            }
        }
    }
}
