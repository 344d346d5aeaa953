//! `cluster`: runs the `tc` workload on one and three members, under overload, and across leader
//! failures.

use std::{path::Path, time::Duration};

use accede_tm_client::TransactionClient;
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;

use super::{MAX_IN_FLIGHT, Measured, load::Load, with_load};
use crate::{
    clock,
    coordinator::Coordinator,
    report::{self, Row, Sample, median, progress, rounded},
};

/// The number of transactions in flight that saturates a coordinator.
const SATURATED: usize = 1024;

#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Transactions in flight.
    #[arg(long, value_delimiter = ',', default_values_t = [16, 256],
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
}

const EXPLANATION: &str = "\
Runs the transactions of `tc`. One node and three nodes alternate, freshly started each time, without
TLS. All members and the load generator share this machine and its disk.

  overload   best is the rate with 1024 in flight or, if higher, the completion rate when 1.5 times as
             many arrive. Transactions then arrive at three times the best rate, whether or not earlier
             ones have ended. After a refused begin, the load generator rejects arrivals for the delay
             that the coordinator asked for, as the client library does.
  no commit  time from signaling the leader until a client of the library commits again";

#[derive(Debug, Serialize)]
struct Figure {
    what: String,
    one_node: Option<f64>,
    three_nodes: f64,
}

impl Row for Figure {
    fn head() -> Vec<&'static str> {
        vec!["", "1 node", "3 nodes"]
    }

    fn cells(&self) -> Vec<String> {
        let one_node = self.one_node.map(|value| value.to_string());
        vec![
            self.what.clone(),
            one_node.unwrap_or_default(),
            self.three_nodes.to_string(),
        ]
    }
}

/// The figures of one round, each with its label.
type NamedFigures = Vec<(&'static str, f64)>;

/// Runs `cluster` and prints its table or JSON.
///
/// # Errors
/// Fails if a process does not start or a transaction does not commit.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let time = Duration::from_secs(options.seconds);
    let mut rows = Vec::new();
    for &in_flight in &options.in_flight {
        let measure = async |all: &[Coordinator]| {
            Ok(named(
                with_load(&all[0].address, in_flight as usize, time, all).await?,
            ))
        };
        rows.extend(compare(&format!("{in_flight} in flight"), options, accede, measure).await?);
    }
    rows.extend(
        compare("overload", options, accede, async |all| {
            overload(all, time).await
        })
        .await?,
    );
    for signal in ["KILL", "TERM"] {
        let mut times = Vec::new();
        for round in 1..=options.kills {
            progress(format!("SIG{signal} {round} of {}", options.kills));
            times.push(failover_time(accede, signal).await?.as_secs_f64());
        }
        let Some(longest) = times.iter().copied().reduce(f64::max) else {
            continue;
        };
        for (which, seconds) in [
            ("median", rounded_median(times)),
            ("longest", rounded(longest)),
        ] {
            rows.push(Figure {
                what: format!("no commit after SIG{signal}: {which} s"),
                one_node: None,
                three_nodes: seconds,
            });
        }
    }
    report::print(&rows, json)
}

pub(super) fn rounded_median(values: impl IntoIterator<Item = f64>) -> f64 {
    rounded(median(values.into_iter().map(Sample::quiet)))
}

async fn compare(
    load: &str,
    options: &Options,
    accede: &Path,
    measure: impl AsyncFn(&[Coordinator]) -> anyhow::Result<NamedFigures>,
) -> anyhow::Result<Vec<Figure>> {
    let on = async |members: Vec<Coordinator>| {
        let measured = measure(&members).await.with_context(|| members[0].tail())?;
        for member in members {
            member.stop().await?;
        }
        anyhow::Ok(measured)
    };
    let (mut one, mut three) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        progress(format!("{load}, round {round} of {}", options.rounds));
        one.push(on(vec![Coordinator::start(accede).await?]).await?);
        three.push(on(Coordinator::start_three(accede, "KILL").await?).await?);
    }
    let figures = one[0].iter().enumerate().map(|(at, (name, _))| Figure {
        what: format!("{load}: {name}"),
        one_node: Some(rounded_median(one.iter().map(|round| round[at].1))),
        three_nodes: rounded_median(three.iter().map(|round| round[at].1)),
    });
    Ok(figures.collect())
}

fn named(measured: Measured) -> NamedFigures {
    vec![
        ("transactions/s", measured.transactions_per_s),
        ("p50 µs", measured.p50_us),
        ("p99 µs", measured.p99_us),
        ("fsyncs each", measured.fsyncs_each),
        ("messages with clients each", measured.messages_each),
        (
            "messages between members each",
            measured.member_messages_each,
        ),
    ]
}

async fn overload(members: &[Coordinator], time: Duration) -> anyhow::Result<NamedFigures> {
    let leader = &members[0].address;
    let busy = with_load(leader, SATURATED, time, &[])
        .await?
        .transactions_per_s;
    let load = Load::open_loop(leader).await?;
    // Overload queues more requests and so batches them into larger log entries. The best rate may
    // therefore exceed `busy`, which was measured with a fixed number in flight.
    let best = busy.max(load.offer(1.5 * busy, time).await?);
    load.offer(3.0 * best, time / 2).await?;
    load.reset_latency();
    let finished = load.offer(3.0 * best, time).await?;
    Ok(vec![
        ("best/s", best),
        ("finished/s", finished),
        ("share of the best", finished / best),
        ("p99 µs", load.latency().value_at_quantile(0.99) as f64),
    ])
}

async fn failover_time(accede: &Path, signal: &str) -> anyhow::Result<Duration> {
    let mut members = Coordinator::start_three(accede, signal).await?;
    let client = TransactionClient::connect(&members[0].address).await?;
    let commit = async || {
        let options = accede_tm_client::Options::new("bench");
        anyhow::Ok(client.begin(options).await?.commit().await?)
    };
    // Wait a random time, so that the signal may arrive at any point between two heartbeats.
    let until = clock::now() + Duration::from_millis(rand::random_range(300..600));
    while clock::now() < until {
        commit().await?;
    }
    let signalled = clock::now();
    members.remove(0).stop().await?;
    commit().await?;
    Ok(clock::now() - signalled)
}
