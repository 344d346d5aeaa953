//! `cluster`: compares the three places for the log: a single node, Raft, and PostgreSQL.

mod failover;
mod load;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, ValueEnum};
use serde::Serialize;

use super::MAX_IN_FLIGHT;
use crate::{
    coordinator::Coordinator,
    report::{self, Row, Sample, median, progress, rounded},
    store::Store,
};

#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// What to measure.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "throughput,baseline,overload,failover"
    )]
    part: Vec<Part>,
    /// Transactions in flight.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 256],
          value_parser = clap::value_parser!(u64).range(1..=MAX_IN_FLIGHT))]
    in_flight: Vec<u64>,
    /// Rounds per load level; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of times that the leader is killed, and that it is stopped gracefully.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1000))]
    kills: u32,
    /// Number of instances on the store, except in failover.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=9))]
    instances: u8,
    /// Another `accede` binary, such as that of an earlier commit.
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
}

const EXPLANATION: &str = "\
Runs the transactions of `tc` on one node, on three nodes, and on instances with a store in PostgreSQL.
They alternate, freshly started each time, with fsync and without TLS. All processes share this machine
and its disk. A ratio is the median of the ratios within each round.

Parts:
  throughput  with a fixed number of transactions in flight
  baseline    the same on one and three nodes, alternating with the binary of --baseline
  overload    best is the rate with 1024 in flight or, if higher, the completion rate when 1.5 times as
              many arrive. Transactions then arrive at three times the best rate, whether or not earlier
              ones have ended. After a refused begin, the load generator rejects arrivals for the delay
              that the coordinator asked for, as the client library does
  failover    time from signaling the leader until a client of the library commits again";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Throughput,
    Baseline,
    Overload,
    Failover,
}

/// Where the log is. Each has a column in the results.
#[derive(Clone, Copy, Debug)]
enum Log {
    OneNode,
    ThreeNodes,
    Store,
}

#[derive(Debug, Default, Serialize)]
struct Figure {
    what: String,
    one_node: Option<f64>,
    three_nodes: Option<f64>,
    store: Option<f64>,
}

impl Row for Figure {
    fn head() -> Vec<&'static str> {
        vec!["", "1 node", "3 nodes", "store"]
    }

    fn cells(&self) -> Vec<String> {
        let values = [self.one_node, self.three_nodes, self.store];
        let values = values.map(|value| value.map(|value| value.to_string()).unwrap_or_default());
        [self.what.clone()].into_iter().chain(values).collect()
    }
}

/// What all parts share.
struct Bench<'a> {
    options: &'a Options,
    accede: &'a Path,
    store: Store,
    rows: Vec<Figure>,
}

impl Bench<'_> {
    fn time(&self) -> Duration {
        Duration::from_secs(self.options.seconds)
    }

    /// Starts coordinators with an empty log, and returns them, the leader first. `signal` stops
    /// them, unless it is a single node.
    async fn start(
        &self,
        log: Log,
        program: &Path,
        signal: &str,
    ) -> anyhow::Result<Vec<Coordinator>> {
        match log {
            Log::OneNode => Ok(vec![Coordinator::start(program).await?]),
            Log::ThreeNodes => Coordinator::start_three(program, signal).await,
            Log::Store => {
                self.start_instances(self.options.instances.into(), signal)
                    .await
            }
        }
    }

    /// Starts instances on an empty store.
    async fn start_instances(
        &self,
        count: usize,
        signal: &str,
    ) -> anyhow::Result<Vec<Coordinator>> {
        let url = self.store.create("accede").await?;
        Coordinator::start_instances(self.accede, signal, &url, count).await
    }

    /// Puts the median of `values` into the row `what`, which it adds if necessary.
    fn note(&mut self, what: String, log: Log, values: impl IntoIterator<Item = f64>) {
        let at = self.rows.iter().position(|row| row.what == what);
        let at = at.unwrap_or_else(|| {
            self.rows.push(Figure {
                what,
                ..Figure::default()
            });
            self.rows.len() - 1
        });
        let row = &mut self.rows[at];
        let cell = match log {
            Log::OneNode => &mut row.one_node,
            Log::ThreeNodes => &mut row.three_nodes,
            Log::Store => &mut row.store,
        };
        *cell = Some(rounded_median(values));
    }
}

/// Runs `cluster` and prints its table or JSON.
///
/// # Errors
/// Fails if a process does not start or a transaction does not commit.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    report::print(&measure(options, accede).await?, json)
}

async fn measure(options: &Options, accede: &Path) -> anyhow::Result<Vec<Figure>> {
    let mut bench = Bench {
        options,
        accede,
        store: Store::start().await?,
        rows: Vec::new(),
    };
    for part in &options.part {
        match part {
            Part::Throughput => bench.throughput().await?,
            Part::Baseline => match &options.baseline {
                Some(program) => bench.against_baseline(program).await?,
                None => progress("skipping the baseline: pass its binary with --baseline"),
            },
            Part::Overload => bench.overload().await?,
            Part::Failover => bench.failover().await?,
        }
    }
    bench.store.running.stop().await?;
    Ok(bench.rows)
}

fn rounded_median(values: impl IntoIterator<Item = f64>) -> f64 {
    rounded(median(values.into_iter().map(Sample::quiet)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }

    #[tokio::test]
    async fn short_run_reports_each_ratio_for_the_logs_that_have_it() {
        let accede = accede_tests::daemon::binary();
        let arguments = "cluster --part throughput,baseline,failover --in-flight 4 --rounds 1 \
                         --seconds 1 --kills 1";
        let mut options = Arguments::parse_from(arguments.split(' ')).options;
        options.baseline = Some(accede.to_owned());
        let rows = measure(&options, accede).await.unwrap();
        for (what, expected) in [
            ("4 in flight: ratio to 1 node", [false, true, true]),
            ("4 in flight: ratio to the baseline", [true, true, false]),
            (
                "no commit after SIGKILL: ratio to election_timeout",
                [false, true, true],
            ),
        ] {
            let row = rows.iter().find(|row| row.what == what).expect(what);
            let cells = [row.one_node, row.three_nodes, row.store];
            assert_eq!(cells.map(|cell| cell > Some(0.0)), expected, "{row:?}");
        }
    }
}
