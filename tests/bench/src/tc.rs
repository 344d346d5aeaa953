//! `tc`: measures durable two-branch transactions over the network.

pub(crate) mod cluster;
mod ids;
mod load;
pub(crate) mod outbox;

use std::{path::Path, time::Duration};

use anyhow::Context as _;
use clap::Args;
use serde::Serialize;
use tempfile::TempDir;

use crate::{
    coordinator::Coordinator,
    quiet::DiskGate,
    report::{self, Row, Sample, median, progress, rounded},
};
use load::Load;

/// HTTP/2 flow-control window of a stream, as the coordinator and its clients set it.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// HTTP/2 flow-control window of a connection.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// The maximum number of messages that are read from a stream in one batch.
pub(crate) const READ_CHUNK: usize = 256;
/// How long the load runs before measuring starts.
const WARM_UP: Duration = Duration::from_millis(500);
/// The maximum value of `--in-flight`.
const MAX_IN_FLIGHT: u64 = 8192;

/// The options of `tc`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Transactions in flight; one result row per value.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256, 1024],
          value_parser = clap::value_parser!(u64).range(1..=MAX_IN_FLIGHT))]
    in_flight: Vec<u64>,
    /// Rounds per result row; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Maximum wait for a quiet disk before each round, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(0..=600))]
    wait_for_quiet: u64,
}

const EXPLANATION: &str = "\
Each transaction sends a one-way begin, two consecutive registrations with one row lock each, a done
after each registration, and a commit. It then responds to two phase-two orders with finished. It is in
flight until both branches are finished and all of this is durable. The coordinator runs in its own
process, with a new data directory in the system's temporary directory. The client and the server share
this machine.

  transactions_per_s            transactions per second whose branches are finished
  p50_us, p99_us                time from begin to the commit response, as the caller sees it
  p50_in_forced_writes          p50_us divided by the time of a bare write and fdatasync on this
                                disk, measured just before
  phase_two_p50_us, phase_two_p99_us
                                time from the commit response, or the first order if that is earlier,
                                until the coordinator confirms that both branches are finished
  forced_writes_per_transaction fdatasync calls on the coordinator's log
  messages_per_transaction      messages sent and received, on both streams
  log_entries_per_transaction   log entries; each holds all commands that arrived while the previous
                                one was being written
  idle_mb, loaded_mb            the coordinator's resident memory before and after all rounds (Linux)

Results are medians over rounds. Rounds that started on a noisy disk are used only if there are no
others.";

#[derive(Debug, Serialize)]
struct Figures {
    in_flight: u64,
    transactions_per_s: f64,
    p50_us: f64,
    p99_us: f64,
    p50_in_forced_writes: f64,
    phase_two_p50_us: f64,
    phase_two_p99_us: f64,
    forced_writes_per_transaction: f64,
    messages_per_transaction: f64,
    log_entries_per_transaction: f64,
    idle_mb: Option<f64>,
    loaded_mb: Option<f64>,
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec![
            "in flight",
            "transactions/s",
            "p50 µs",
            "p99 µs",
            "p50 in fsyncs",
            "phase two p50 µs",
            "phase two p99 µs",
            "fsyncs each",
            "messages each",
            "log entries each",
            "MB idle",
            "MB loaded",
        ]
    }

    fn cells(&self) -> Vec<String> {
        let whole = |mb: Option<f64>| mb.map(|mb| format!("{mb:.0}")).unwrap_or_default();
        vec![
            self.in_flight.to_string(),
            format!("{:.0}", self.transactions_per_s),
            format!("{:.0}", self.p50_us),
            format!("{:.0}", self.p99_us),
            format!("{:.1}", self.p50_in_forced_writes),
            format!("{:.0}", self.phase_two_p50_us),
            format!("{:.0}", self.phase_two_p99_us),
            format!("{:.3}", self.forced_writes_per_transaction),
            format!("{:.2}", self.messages_per_transaction),
            format!("{:.3}", self.log_entries_per_transaction),
            whole(self.idle_mb),
            whole(self.loaded_mb),
        ]
    }
}

/// One round's measurements of the coordinator and the disk.
#[derive(Clone, Copy)]
struct Round {
    noisy: bool,
    coordinator: Measured,
    fsyncs_per_s: f64,
}

/// The results of one run of the load generator.
#[derive(Clone, Copy)]
struct Measured {
    transactions_per_s: f64,
    messages_each: f64,
    p50_us: f64,
    p99_us: f64,
    phase_two_p50_us: f64,
    phase_two_p99_us: f64,
    fsyncs_each: f64,
    log_entries_each: f64,
    member_messages_each: f64,
}

/// Runs `tc` and prints its table or JSON.
///
/// # Errors
/// Fails if a process does not start or a transaction does not commit.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let folder = TempDir::with_prefix("accede-bench-")?;
    let max_wait = Duration::from_secs(options.wait_for_quiet);
    let mut gate = DiskGate::new(folder.path(), max_wait).await?;
    let mut rows = Vec::new();
    for &in_flight in &options.in_flight {
        let concurrency = usize::try_from(in_flight).context("too many transactions in flight")?;
        let coordinator = Coordinator::start(accede).await?;
        let resident_mb = || coordinator.running.resident_mb().ok().map(rounded);
        let (idle_mb, mut rounds) = (resident_mb(), Vec::new());
        for round in 1..=options.rounds {
            let noisy = gate.wait().await?;
            let fsyncs_per_s = gate.last;
            let time = Duration::from_secs(options.seconds);
            let measured = with_load(
                &coordinator.address,
                concurrency,
                time,
                std::slice::from_ref(&coordinator),
            )
            .await;
            let measured = measured.with_context(|| coordinator.tail())?;
            progress(format!(
                "tc, {in_flight} in flight, round {round} of {}: {:.0} transactions/s",
                options.rounds, measured.transactions_per_s
            ));
            rounds.push(Round {
                noisy,
                coordinator: measured,
                fsyncs_per_s,
            });
        }
        rows.push(Figures {
            idle_mb,
            loaded_mb: resident_mb(),
            ..figures(in_flight, &rounds)
        });
        coordinator.stop().await?;
    }
    gate.summary();
    report::print(&rows, json)
}

/// Runs the load against `address`. The counts of fsyncs, log entries and peer messages come from
/// `members`.
async fn with_load(
    address: &str,
    in_flight: usize,
    time: Duration,
    members: &[Coordinator],
) -> anyhow::Result<Measured> {
    let load = Load::start(address, in_flight).await?;
    load.run_for(WARM_UP).await?;
    load.reset_latency();
    let counters_before = Coordinator::total_counters(members).await?;
    let before = load.counts();
    let after = load.measure(&before, in_flight, time).await?;
    let counters_after = Coordinator::total_counters(members).await?;
    let (latency, phase_two) = (load.latency(), load.phase_two());
    load.stop().await?;
    let seconds = (after.at - before.at).as_secs_f64();
    let transactions = (after.completed - before.completed) as f64;
    let messages = (after.messages - before.messages) as f64;
    Ok(Measured {
        transactions_per_s: transactions / seconds,
        messages_each: messages / transactions,
        p50_us: latency.value_at_quantile(0.50) as f64,
        p99_us: latency.value_at_quantile(0.99) as f64,
        phase_two_p50_us: phase_two.value_at_quantile(0.50) as f64,
        phase_two_p99_us: phase_two.value_at_quantile(0.99) as f64,
        fsyncs_each: (counters_after.fsyncs - counters_before.fsyncs) as f64 / transactions,
        log_entries_each: (counters_after.log_entries - counters_before.log_entries) as f64
            / transactions,
        member_messages_each: (counters_after.member_messages - counters_before.member_messages)
            as f64
            / transactions,
    })
}

fn figures(in_flight: u64, rounds: &[Round]) -> Figures {
    let of = |value: fn(&Round) -> f64| {
        median(rounds.iter().map(|round| Sample {
            value: value(round),
            noisy: round.noisy,
        }))
    };
    Figures {
        in_flight,
        transactions_per_s: rounded(of(|round| round.coordinator.transactions_per_s)),
        p50_us: rounded(of(|round| round.coordinator.p50_us)),
        p99_us: rounded(of(|round| round.coordinator.p99_us)),
        p50_in_forced_writes: rounded(of(|round| {
            round.coordinator.p50_us * round.fsyncs_per_s / 1e6
        })),
        phase_two_p50_us: rounded(of(|round| round.coordinator.phase_two_p50_us)),
        phase_two_p99_us: rounded(of(|round| round.coordinator.phase_two_p99_us)),
        forced_writes_per_transaction: rounded(of(|round| round.coordinator.fsyncs_each)),
        messages_per_transaction: rounded(of(|round| round.coordinator.messages_each)),
        log_entries_per_transaction: rounded(of(|round| round.coordinator.log_entries_each)),
        idle_mb: None,
        loaded_mb: None,
    }
}

#[cfg(test)]
mod tests;
