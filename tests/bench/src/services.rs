//! `services`: compares locks, ids and the gateway layer with common alternatives, and measures the
//! registry.

mod gateway;
mod ids;
mod locks;
mod registry;

use std::{path::Path, time::Duration};

use accede_tm_client::TransactionClient;
use clap::{Args, ValueEnum};
use futures_util::future::LocalBoxFuture;
use serde::Serialize;

use crate::{
    coordinator::Coordinator,
    report::{self, Row, Sample, median, progress, rounded},
};

const EXPLANATION: &str = "\
A workload's variants alternate. Results are medians over rounds; ratios are relative to the first variant.

Workloads:
  locks    each caller acquires and releases its own lock. All servers run with fsync on
  ids      generated in one thread, in bursts of two million, and compared with a coordinator sequence
  registry processes of one service start together and run until each has discovered all the others
  gateway  a proxy in front of a service that takes 5 ms and has no branch, with and without the layer

Example:
  ./dev bench services --workload locks --in-flight 1,256";

/// The options of `services`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Workloads to run.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "locks,ids,registry,gateway"
    )]
    workload: Vec<Workload>,
    /// Concurrent callers for locks and the gateway; processes for the registry.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 256], value_parser = clap::value_parser!(u32).range(1..=400))]
    in_flight: Vec<u32>,
    /// Rounds per result row.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10))]
    rounds: u32,
}

/// How long each variant is measured in a round.
const ROUND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Workload {
    Locks,
    Ids,
    Registry,
    Gateway,
}

/// A variant's name, and a function that measures its rate for a given number of callers.
type Variant = (
    &'static str,
    Box<dyn Fn(u32) -> LocalBoxFuture<'static, anyhow::Result<f64>>>,
);

#[derive(Debug, Serialize)]
struct Figures {
    workload: Workload,
    in_flight: u32,
    way: &'static str,
    per_s: f64,
    ratio: f64,
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec!["workload", "in flight", "way", "/s", "ratio"]
    }

    fn cells(&self) -> Vec<String> {
        let Self {
            workload,
            in_flight,
            way,
            per_s,
            ratio,
        } = self;
        vec![
            format!("{workload:?}").to_lowercase(),
            in_flight.to_string(),
            (*way).to_owned(),
            format!("{per_s:.0}"),
            format!("{ratio:.2}"),
        ]
    }
}

/// Runs `services` and prints its table or JSON.
///
/// # Errors
/// Fails if the coordinator does not start or a call fails.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let coordinator = Coordinator::start(accede).await?;
    let client = TransactionClient::connect(&coordinator.address).await?;
    let mut rows = Vec::new();
    for &workload in &options.workload {
        let (variants, in_flight) = match workload {
            Workload::Locks => (locks::variants(&client).await?, &options.in_flight[..]),
            Workload::Ids => (ids::variants(&client).await?, &[1][..]),
            Workload::Registry => (
                registry::variants(&coordinator.address),
                &options.in_flight[..],
            ),
            Workload::Gateway => (
                gateway::variants(&coordinator.address).await?,
                &options.in_flight[..],
            ),
        };
        for &in_flight in in_flight {
            let mut measured = vec![Vec::new(); variants.len()];
            // The first round warms up.
            for round in 0..=options.rounds {
                for ((way, measure), samples) in variants.iter().zip(&mut measured) {
                    let per_s = measure(in_flight).await?;
                    progress(format!(
                        "{workload:?}, {in_flight} in flight, {way}: {per_s:.0}/s"
                    ));
                    samples.extend((round > 0).then(|| Sample::quiet(per_s)));
                }
            }
            let medians: Vec<f64> = measured.into_iter().map(median).collect();
            rows.extend(
                variants
                    .iter()
                    .zip(&medians)
                    .map(|((way, _), per_s)| Figures {
                        workload,
                        in_flight,
                        way,
                        per_s: per_s.round(),
                        ratio: rounded(per_s / medians[0]),
                    }),
            );
        }
    }
    coordinator.running.stop().await?;
    report::print(&rows, json)
}
