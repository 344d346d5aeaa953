//! `orders`: measures whole shop orders through a front-end service and three services, each with
//! its own database server.

mod books;
mod figures;
mod front;
mod hand_written;
mod java;
mod package;
pub(crate) mod place;
mod round;
mod servers;
pub(crate) mod service;
mod shop;
mod slow_network;
mod way;
mod workload;

use std::{path::Path, time::Duration};

use anyhow::ensure;
use clap::Args;

use self::{
    figures::{Case, Curve, Point},
    java::Java,
    place::Place,
    servers::{ExternalServers, Servers},
    shop::Shop,
    way::Way,
    workload::{Load, Rows, Workload},
};
use crate::{
    network_namespace,
    report::{self, progress},
};

const EXPLANATION: &str = "\
A front calls the stock, order and account services over HTTP, one after another. Each has its own
PostgreSQL server, with autovacuum on, and in Rust its own process. All ways run the same SQL on the tables of the
example shop, and take turns. The CPU time of a proxy counts as that of its service. In the ways
through the proxy, the front begins and commits over HTTP, as the packages do.
A service in Rust asks the coordinator before it runs a call, and reads in held sessions wait for
undecided rows.

Orders arrive at random at a fixed mean rate, and their time counts from when they were due. A way
sustains a rate if the 99th percentile is under 100 ms, at most 1 % of the orders are refused, and
phase two has finished 3 s after the last response. It leaves the run when it is overloaded.
A round counts only if stock, orders and money balance; otherwise the exit status is 1.

\"share\" is the median time of plain SQL in the same language, divided by the way's.

Seata listens on all addresses, so a run that includes it uses a network namespace with only loopback.

Examples:
  ./dev bench orders --way plain,at --place loopback,cloud
  ./dev bench orders --way held,at-proxy --workload order,five-commits --rates 10 --seconds 3 --rounds 5
  ./dev bench orders --way at --rows hot --declined 10
  ./dev bench orders --way held,at-proxy,at --workload read-first --rates 10 --seconds 3 --rounds 5
  ./dev bench orders --workload order,new-order --rows uniform,hot --warm-up 180 --json";

/// The options of `orders`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Ways to make an order atomic. By default, all.
    #[arg(long, value_delimiter = ',')]
    way: Vec<Way>,
    /// Delays to imitate.
    #[arg(long, value_delimiter = ',', default_value = "cloud")]
    place: Vec<Place>,
    /// Kinds of order.
    #[arg(long, value_delimiter = ',', default_value = "order")]
    workload: Vec<Workload>,
    /// How orders are spread over the rows.
    #[arg(long, value_delimiter = ',', default_value = "uniform")]
    rows: Vec<Rows>,
    /// Percentage of orders whose payment is declined, after their other branches have committed.
    #[arg(long, default_value_t = 0, value_name = "PERCENT",
          value_parser = clap::value_parser!(u32).range(0..100))]
    declined: u32,
    /// Orders per second.
    #[arg(long, value_delimiter = ',', default_values_t = [25, 50, 100, 200, 400, 800],
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rates: Vec<u32>,
    /// Rounds per rate; the figures are their medians.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each round, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Longest warm-up of each way in Java, in seconds; it ends after 20,000 orders. The default
    /// is too short for figures that you publish.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    warm_up: u64,
    #[command(flatten)]
    external: ExternalServers,
}

/// How long a service or a server may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// The warm-up of the Rust variants, which only have to open connections and prepare statements.
const RUST_WARM_UP: Duration = Duration::from_secs(1);

/// Runs `orders` and prints its table or JSON.
///
/// # Errors
/// Fails if a server does not start, or if stock, orders and money do not balance after a round.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let ways = Way::with_baselines(&options.way, options.external.is_used())?;
    ensure!(
        !options.external.is_used() || options.place == [Place::Loopback],
        "delays cannot be added to your own servers; pass --place loopback"
    );
    ensure!(
        !options.workload.contains(&Workload::FiveCommits)
            || !ways.iter().any(|way| way.prepares_each()),
        "in XA, the local transactions of five-commits would wait for each other; pass --way without xa, xa-cluster and xa-by-hand"
    );
    // Build before entering the network namespace, because Maven needs the network.
    let java = Java::build_for(&ways)?;
    if ways.contains(&Way::Seata) {
        network_namespace::enter()?;
    }
    let mut curves = Vec::new();
    for &place in &options.place {
        let servers =
            Servers::start(place, &ways, &options.external, accede, java.as_ref()).await?;
        let mut shops = Vec::new();
        let measured = async {
            for &way in &ways {
                progress(format!("starting {way}"));
                shops.push(Shop::open(way, &servers, accede, java.as_ref()).await?);
            }
            measure(options, place, &shops, &servers).await
        };
        let measured = measured.await;
        for shop in shops {
            shop.close().await?;
        }
        servers.stop().await?;
        curves.extend(measured?);
    }
    report::print(&curves, json)?;
    let unbalanced: u32 = curves.iter().map(Curve::unbalanced_rounds).sum();
    ensure!(
        unbalanced == 0,
        "the books did not balance in {unbalanced} rounds, which were left out"
    );
    Ok(())
}

async fn measure(
    options: &Options,
    place: Place,
    shops: &[Shop],
    servers: &Servers,
) -> anyhow::Result<Vec<Curve>> {
    for shop in shops {
        let time = if shop.way.is_java() {
            Duration::from_secs(options.warm_up)
        } else {
            RUST_WARM_UP
        };
        progress(format!("warming up {} for up to {time:?}", shop.way));
        round::warm_up(shop, &options.workload, time).await?;
    }
    let mut curves = Vec::new();
    for &workload in &options.workload {
        for &rows in &options.rows {
            let case = Case {
                place,
                workload,
                rows,
            };
            let points = ramp_up_rate(options, case, shops, servers).await?;
            let ways = shops.iter().map(|shop| shop.way);
            curves.extend(Curve::all(case, &ways.zip(points).collect::<Vec<_>>()));
        }
    }
    Ok(curves)
}

/// Measures each variant of the shop at increasing order rates, up to the first rate that overloads
/// that variant.
async fn ramp_up_rate(
    options: &Options,
    case: Case,
    shops: &[Shop],
    servers: &Servers,
) -> anyhow::Result<Vec<Vec<Point>>> {
    let mut rates = options.rates.clone();
    rates.sort_unstable();
    rates.dedup();
    let mut points: Vec<Vec<Point>> = vec![Vec::new(); shops.len()];
    for rate in rates {
        let keeps_up = |&at: &usize| points[at].last().is_none_or(|point| !point.is_overloaded());
        let mut left: Vec<_> = (0..shops.len())
            .filter(keeps_up)
            .map(|at| (at, Vec::new()))
            .collect();
        for seed in 0..options.rounds {
            let time = Duration::from_secs(options.seconds);
            let load = Load {
                workload: case.workload,
                rows: case.rows,
                declined: options.declined,
                rate,
                time,
                seed,
            };
            for (at, rounds) in &mut left {
                let shop = &shops[*at];
                let round = round::run(shop, servers, load).await?;
                progress(format!("{case}, {rate}/s, {}: {round}", shop.way));
                rounds.push(round);
            }
        }
        for (at, rounds) in left {
            points[at].push(Point::of(rate, &rounds));
        }
    }
    Ok(points)
}
