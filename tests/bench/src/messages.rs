//! `messages`: measures the path from the local transaction to the subscriber.

mod body;
mod fixture;
mod paced;
mod publish;
mod relay;
mod session;

use std::{path::Path, time::Duration};

use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;
use serde::Serialize;
use tempfile::TempDir;

use crate::{
    quiet::DiskGate,
    report::{self, Row, Sample, median, rounded},
};

/// How long the load runs before measuring starts.
const WARM_UP: Duration = Duration::from_millis(500);
/// The histogram's upper bound, in microseconds.
const MAX_LATENCY_US: u64 = 60_000_000;

const EXPLANATION: &str = "\
Sends 200-byte messages to one subscription. Uses a temporary PostgreSQL server in the
system's temporary directory, with fsync on. The database, coordinator, agent and subscriber share this
machine. Results are medians over rounds.

Workloads, and what the load column (at_once in JSON) counts in each:
  publish   tasks that change a random row and write a message in one local transaction. per_s counts
            transactions; beside_per_s is the same without a message. Nothing is relayed meanwhile
  relay     per_s counts messages that the agent relays from a table of 100,000; beside_per_s is a
            hand-written relay that uses SELECT FOR UPDATE SKIP LOCKED
  paced     publish transactions per second. Latency is from before the local transaction until the
            subscriber receives the message";

/// The options of `messages`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Workloads to run; all by default.
    #[arg(long, value_delimiter = ',', value_name = "WORKLOAD")]
    workload: Vec<Workload>,
    /// Publishing tasks; one result row per value.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 32],
          value_parser = clap::value_parser!(u32).range(1..=64))]
    concurrency: Vec<u32>,
    /// Messages written per second; one result row per value.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1000, 5000],
          value_parser = clap::value_parser!(u64).range(16..=100_000))]
    pace: Vec<u64>,
    /// Rounds per result row; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Maximum wait for a quiet disk before each `publish` measurement, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(0..=600))]
    wait_for_quiet: u64,
}

impl Options {
    fn wants(&self, workload: Workload) -> bool {
        self.workload.is_empty() || self.workload.contains(&workload)
    }

    fn time(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}

/// A workload of `messages`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Workload {
    Publish,
    Relay,
    Paced,
}

#[derive(Debug, Serialize)]
struct Figures {
    workload: Workload,
    at_once: u64,
    per_s: f64,
    beside_per_s: Option<f64>,
    ratio: Option<f64>,
    p50_us: Option<f64>,
    p99_us: Option<f64>,
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec![
            "workload",
            "load",
            "/s",
            "beside /s",
            "ratio",
            "p50 µs",
            "p99 µs",
        ]
    }

    fn cells(&self) -> Vec<String> {
        let whole =
            |value: Option<f64>| value.map_or_else(String::new, |value| format!("{value:.0}"));
        let exact =
            |value: Option<f64>| value.map_or_else(String::new, |value| format!("{value:.2}"));
        vec![
            format!("{:?}", self.workload).to_lowercase(),
            self.at_once.to_string(),
            whole(Some(self.per_s)),
            whole(self.beside_per_s),
            exact(self.ratio),
            whole(self.p50_us),
            whole(self.p99_us),
        ]
    }
}

impl Figures {
    fn new(workload: Workload, at_once: u64, per_s: f64) -> Self {
        Self {
            workload,
            at_once,
            per_s: rounded(per_s),
            beside_per_s: None,
            ratio: None,
            p50_us: None,
            p99_us: None,
        }
    }

    /// Builds a row that compares a rate with its baseline.
    fn compared(workload: Workload, at_once: u64, per_s: f64, beside_per_s: f64) -> Self {
        Self {
            beside_per_s: Some(rounded(beside_per_s)),
            ratio: Some(rounded(per_s / beside_per_s)),
            ..Self::new(workload, at_once, per_s)
        }
    }

    /// Builds a row from the medians of these rounds.
    fn of(workload: Workload, at_once: u64, rounds: &[Round]) -> Self {
        let of =
            |value: fn(&Round) -> f64| rounded(median(rounds.iter().map(value).map(Sample::quiet)));
        Self {
            p50_us: Some(of(|round| round.latency.value_at_quantile(0.50) as f64)),
            p99_us: Some(of(|round| round.latency.value_at_quantile(0.99) as f64)),
            ..Self::new(workload, at_once, of(|round| round.per_s))
        }
    }
}

/// The rate and the latencies of the messages delivered in one round.
struct Round {
    per_s: f64,
    latency: Histogram<u64>,
}

impl Round {
    fn new() -> anyhow::Result<Self> {
        Ok(Self {
            per_s: 0.0,
            latency: Histogram::new_with_bounds(1, MAX_LATENCY_US, 3)?,
        })
    }

    fn record(&mut self, latency: Duration) {
        let micros = latency.as_micros() as u64;
        self.latency.saturating_record(micros.max(1));
    }

    fn over(mut self, time: Duration) -> Self {
        self.per_s = self.latency.len() as f64 / time.as_secs_f64();
        self
    }
}

/// Runs `messages` and prints its table or JSON.
///
/// # Errors
/// Fails if the database or the coordinator does not start, or if a message is refused.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    if options.wants(Workload::Publish) {
        let folder = TempDir::with_prefix("accede-bench-")?;
        let max_wait = Duration::from_secs(options.wait_for_quiet);
        let mut gate = DiskGate::new(folder.path(), max_wait).await?;
        rows.extend(publish::rows(options, accede, &mut gate).await?);
        gate.summary();
    }
    if options.wants(Workload::Relay) {
        rows.extend(relay::rows(options, accede).await?);
    }
    if options.wants(Workload::Paced) {
        rows.extend(paced::rows(options, accede).await?);
    }
    report::print(&rows, json)
}
