//! `locks`: compares named locks with those of Redis and ZooKeeper.

mod variants;

use std::{path::Path, time::Duration};

use accede_tm_client::TransactionClient;
use clap::Args;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;

use crate::{
    coordinator::Coordinator,
    report::{self, Row, Sample, median, progress, rounded},
};

const EXPLANATION: &str = "\
Each caller acquires and releases its own lock. The servers alternate, all with fsync on. Results are
medians over rounds, and ratios are relative to Accede.

Example:
  ./dev bench locks --in-flight 1,256";

/// The options of `locks`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Concurrent callers.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 256], value_parser = clap::value_parser!(u32).range(1..=400))]
    in_flight: Vec<u32>,
    /// Rounds per result row.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10))]
    rounds: u32,
}

/// How long each variant is measured in a round.
const ROUND: Duration = Duration::from_secs(1);

/// A variant's name, and a function that measures its rate for a given number of callers.
type Variant = (
    &'static str,
    Box<dyn Fn(u32) -> LocalBoxFuture<'static, anyhow::Result<f64>>>,
);

#[derive(Debug, Serialize)]
struct Figures {
    in_flight: u32,
    way: &'static str,
    per_s: f64,
    ratio: f64,
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec!["in flight", "way", "/s", "ratio"]
    }

    fn cells(&self) -> Vec<String> {
        let Self {
            in_flight,
            way,
            per_s,
            ratio,
        } = self;
        vec![
            in_flight.to_string(),
            (*way).to_owned(),
            format!("{per_s:.0}"),
            format!("{ratio:.2}"),
        ]
    }
}

/// Runs `locks` and prints its table or JSON.
///
/// # Errors
/// Fails if the coordinator does not start or a call fails.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let coordinator = Coordinator::start(accede).await?;
    let client = TransactionClient::connect(&coordinator.address).await?;
    let mut rows = Vec::new();
    let variants = variants::all(&client).await?;
    for &in_flight in &options.in_flight {
        let mut measured = vec![Vec::new(); variants.len()];
        // The first round warms up.
        for round in 0..=options.rounds {
            for ((way, measure), samples) in variants.iter().zip(&mut measured) {
                let per_s = measure(in_flight).await?;
                progress(format!("{in_flight} in flight, {way}: {per_s:.0}/s"));
                samples.extend((round > 0).then(|| Sample::quiet(per_s)));
            }
        }
        let medians: Vec<f64> = measured.into_iter().map(median).collect();
        rows.extend(
            variants
                .iter()
                .zip(&medians)
                .map(|((way, _), per_s)| Figures {
                    in_flight,
                    way,
                    per_s: per_s.round(),
                    ratio: rounded(per_s / medians[0]),
                }),
        );
    }
    coordinator.running.stop().await?;
    report::print(&rows, json)
}
