//! `console`: measures page latency and the cost of viewers with many open transactions.

use std::{path::Path, time::Duration};

use accede_tm_client::{GlobalTransaction, TransactionClient};
use clap::Args;
use serde::Serialize;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{MissedTickBehavior, interval_at, sleep},
};

use super::{cluster::rounded_median, load::Load};
use crate::{
    clock,
    coordinator::Coordinator,
    report::{self, Row, progress, rounded},
};

/// The polling interval of the console's script.
const UPDATE: Duration = Duration::from_secs(2);
const IN_FLIGHT: usize = 256;
const PAGES: [&str; 9] = [
    "",
    "/tx",
    "/tx?status=stuck",
    "/tx?status=open&order=oldest",
    "/tx?waits-for=row-lock",
    "/locks",
    "/messages",
    "/participants",
    "/cluster",
];
/// A search that scans every transaction. For that reason, its page does not refresh automatically.
const SEARCH: &str = "/tx?name=nowhere";

#[derive(Debug, Args)]
#[command(after_help = "\
Three in four viewers watch the list pages; the others each watch a different transaction. They poll as
the console's script does. The load is the `tc` workload with 256 in flight, alternating between two
seconds with viewers and two without. On a noisy machine, the daemon's CPU time for viewers without load
is the more reliable figure.")]
pub(crate) struct Options {
    /// Number of transactions to keep open.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    open: u32,
    /// Number of browsers that keep a page live.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=640))]
    viewers: u32,
    /// Number of rounds, each with and without viewers.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=500))]
    rounds: u32,
}

#[derive(Serialize)]
struct Figure {
    what: String,
    value: f64,
}

impl Row for Figure {
    fn head() -> Vec<&'static str> {
        vec!["what", "value"]
    }

    fn cells(&self) -> Vec<String> {
        vec![self.what.clone(), self.value.to_string()]
    }
}

/// Runs `console` and prints its table or JSON.
///
/// # Errors
/// Fails if the daemon does not start, a page fails, or a transaction does not commit.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let daemon = Coordinator::start(accede).await?;
    let (console, mut rows) = (format!("{}/console", daemon.address), Vec::new());
    let mut note = |what: &str, value| {
        rows.push(Figure {
            what: what.to_owned(),
            value: rounded(value),
        })
    };
    let load = Load::start(&daemon.address, IN_FLIGHT).await?;
    note(
        "transactions/s with none left open",
        rate(&load, UPDATE * 10).await?,
    );
    load.stop().await?;

    let open = open(&daemon.address, options.open).await?;
    let own = |viewer: usize| format!("/tx/{}", open[viewer % open.len()].xid());
    let (viewing, mut viewers) = (watch::Sender::new(false), JoinSet::new());
    for viewer in 0..options.viewers {
        let number = viewer as usize;
        let page = if viewer % 4 == 3 {
            own(number)
        } else {
            PAGES[number % PAGES.len()].to_owned()
        };
        viewers.spawn(view(
            format!("{console}{page}"),
            UPDATE * viewer / options.viewers,
            viewing.subscribe(),
        ));
    }
    for (with_viewers, what) in [(true, "with viewers"), (false, "without viewers")] {
        progress(format!("no load, {what}"));
        viewing.send_replace(with_viewers);
        sleep(UPDATE * 3).await;
        let before = daemon.running.cpu_time()?;
        sleep(UPDATE * 5).await;
        note(
            &format!("% of a core without load, {what}"),
            100.0 * (daemon.running.cpu_time()? - before).div_duration_f64(UPDATE * 5),
        );
    }

    let (load, mut rates) = (
        Load::start(&daemon.address, IN_FLIGHT).await?,
        [Vec::new(), Vec::new()],
    );
    for round in 1..=options.rounds {
        progress(format!("round {round} of {}", options.rounds));
        for with_viewers in [round % 2 == 0, round % 2 == 1] {
            viewing.send_replace(with_viewers);
            rates[usize::from(with_viewers)].push(rate(&load, UPDATE).await?);
        }
    }
    let ratios = rates[1]
        .iter()
        .zip(&rates[0])
        .map(|(with, without)| 100.0 * with / without);
    note(
        "transactions/s without viewers",
        rates[0].iter().sum::<f64>() / f64::from(options.rounds),
    );
    note(
        "% of that with viewers, median over rounds",
        rounded_median(ratios),
    );
    viewing.send_replace(true);
    for page in PAGES.into_iter().chain([&own(0), SEARCH]) {
        let times = times(&format!("{console}{page}")).await?;
        note(
            &format!("ms for /console{page} under load, median"),
            rounded_median(times.clone()),
        );
        note("  maximum", times.into_iter().fold(0.0, f64::max));
    }
    load.stop().await?;
    viewers.try_join_next().transpose()?.transpose()?;
    note(
        "open at the end",
        daemon.status().await?.transactions["active"] as f64,
    );
    // Leak the transactions, because dropping them would request a rollback for each.
    std::mem::forget(open);
    daemon.stop().await?;
    report::print(&rows, json)
}

/// Begins this many transactions without branches.
pub(super) async fn open(address: &str, count: u32) -> anyhow::Result<Vec<GlobalTransaction>> {
    progress(format!("opening {count} transactions"));
    let (client, mut all) = (TransactionClient::builder(address).build()?, Vec::new());
    while all.len() < count as usize {
        let last = client
            .begin(accede_tm_client::Options::new("open").timeout(Duration::from_hours(2)))
            .await?;
        if all.len() % 512 == 0 {
            // Let the daemon catch up, because it would refuse too many concurrent begins.
            client.outcome(last.xid()).await?;
        }
        all.push(last);
    }
    Ok(all)
}

async fn rate(load: &Load, time: Duration) -> anyhow::Result<f64> {
    let before = load.counts();
    load.run_for(time).await?;
    let after = load.counts();
    Ok((after.completed - before.completed) as f64 / (after.at - before.at).as_secs_f64())
}

/// Polls a page like a browser while `viewing` is true. Returns only on an error.
async fn view(url: String, first: Duration, viewing: watch::Receiver<bool>) -> anyhow::Result<()> {
    let (browser, mut ticks) = (
        reqwest::Client::new(),
        interval_at((clock::now() + first).into(), UPDATE),
    );
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        if *viewing.borrow() {
            browser
                .get(&url)
                .header("accede-update", 1)
                .send()
                .await?
                .error_for_status()?
                .bytes()
                .await?;
        }
    }
}

/// Returns the load times of a page in milliseconds, each on a new connection, as when a user opens
/// it.
async fn times(url: &str) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    for _ in 0..20 {
        sleep(UPDATE / 20).await;
        let start = clock::now();
        reqwest::get(url).await?.error_for_status()?.bytes().await?;
        times.push((clock::now() - start).as_secs_f64() * 1e3);
    }
    Ok(times)
}
