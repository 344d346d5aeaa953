//! `doors`: the load of Seata's and DTM's clients, on Accede and on their own servers.

mod dtm;
mod seata;
mod servers;

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;

use self::servers::Server;
use crate::{
    clock, repeat,
    report::{self, Row, Sample, median, progress, rounded},
};

const EXPLANATION: &str = "\
Transactions of two branches that do no work; each server forces its writes to disk, and they take
turns. Figures are medians of rounds. The load speaks the clients' protocols itself, so that it leaves
most of the two cores to the server. Seata and DTM listen on all addresses, so everything runs in a
network namespace that has only loopback.

Workloads:
  seata-at   begin, two branches with a row each, commit. Phase two follows the answer: per_s counts
             until its end, answered_per_s and the latencies do not. Seata begins it up to 1 s later
  seata-tcc  the same in TCC, where the answer waits for phase two
  dtm-saga   one submit by HTTP that waits for both steps
  dtm-tcc    prepare, two registrations, and a submit that waits for both confirms

Example:
  DTM_SERVER=~/bin/dtm ./dev bench doors --workload dtm-saga --in-flight 1,64";

/// What `doors` measures.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Workloads.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "seata-at,seata-tcc,dtm-saga,dtm-tcc"
    )]
    workload: Vec<Workload>,
    /// Transactions in flight, one row for each number and server.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256],
          value_parser = clap::value_parser!(u32).range(1..=400))]
    in_flight: Vec<u32>,
    /// Rounds of each row.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// A folder with the libraries of Seata's server 2.0.0; ./dev bench names one where it finds Maven.
    #[arg(long, env = "SEATA_SERVER", value_name = "FOLDER")]
    seata_server: Option<PathBuf>,
    /// Your own binary of DTM's server. It runs with its default store, a file.
    #[arg(long, env = "DTM_SERVER", value_name = "PROGRAM")]
    dtm_server: Option<PathBuf>,
    #[arg(long, hide = true)]
    in_own_network: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Workload {
    SeataAt,
    SeataTcc,
    DtmSaga,
    DtmTcc,
}

impl Workload {
    fn is_of_seata(self) -> bool {
        matches!(self, Self::SeataAt | Self::SeataTcc)
    }
}

#[derive(Debug, Serialize)]
struct Figures {
    workload: Workload,
    in_flight: u32,
    server: &'static str,
    per_s: f64,
    answered_per_s: f64,
    p50_us: f64,
    p99_us: f64,
    cpu_ms_per_1000: f64,
    /// In the row of another server: Accede's transactions for each of its own.
    accede_ratio: Option<f64>,
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec![
            "workload",
            "in flight",
            "server",
            "/s",
            "answered /s",
            "p50 µs",
            "p99 µs",
            "CPU ms / 1000",
            "Accede : it",
        ]
    }

    fn cells(&self) -> Vec<String> {
        let name = self
            .workload
            .to_possible_value()
            .map(|value| value.get_name().to_owned());
        let numbers = [
            self.per_s,
            self.answered_per_s,
            self.p50_us,
            self.p99_us,
            self.cpu_ms_per_1000,
        ];
        [
            name.unwrap_or_default(),
            self.in_flight.to_string(),
            self.server.to_owned(),
        ]
        .into_iter()
        .chain(numbers.map(|number| format!("{number:.0}")))
        .chain([self
            .accede_ratio
            .map(|ratio| format!("{ratio:.1}"))
            .unwrap_or_default()])
        .collect()
    }
}

struct Round {
    per_s: f64,
    answered_per_s: f64,
    latency_us: Histogram<u64>,
    cpu: Duration,
}

enum Client {
    Seata(seata::Client),
    Dtm(dtm::Client),
}

async fn measure(
    server: &Server,
    workload: Workload,
    in_flight: u32,
    time: Duration,
) -> anyhow::Result<Round> {
    let client = Arc::new(match workload.is_of_seata() {
        true => Client::Seata(seata::Client::connect(workload, server.seata).await?),
        false => Client::Dtm(dtm::Client::new(workload, server.dtm)),
    });
    let (latency_us, before) = (
        Arc::new(Mutex::new(Histogram::new(3)?)),
        server.running.on_cpu()?,
    );
    let shared = (Arc::clone(&client), Arc::clone(&latency_us));
    let one = move || {
        let ((client, latency_us), begun) = (shared.clone(), clock::now());
        async move {
            match &*client {
                Client::Seata(client) => client.transaction().await?,
                Client::Dtm(client) => client.transaction().await?,
            }
            Ok(latency_us
                .lock()
                .record((clock::now() - begun).as_micros() as u64)?)
        }
    };
    let begun = clock::now();
    let answered_per_s = repeat::per_second(in_flight, time, one)
        .await
        .with_context(|| server.running.tail())?;
    let latency_us = latency_us.lock().clone();
    if let Client::Seata(client) = &*client {
        client.finished(latency_us.len()).await?;
    }
    let per_s = latency_us.len() as f64 / (clock::now() - begun).as_secs_f64();
    Ok(Round {
        per_s,
        answered_per_s,
        latency_us,
        cpu: server.running.on_cpu()?.saturating_sub(before),
    })
}

/// A row for each server; Accede is the first.
async fn rows(
    options: &Options,
    servers: &[Server],
    workload: Workload,
    in_flight: u32,
) -> anyhow::Result<Vec<Figures>> {
    let mut measured = Vec::from_iter(servers.iter().map(|_| Vec::new()));
    for _ in 0..options.rounds {
        for (server, rounds) in servers.iter().zip(&mut measured) {
            let round = measure(
                server,
                workload,
                in_flight,
                Duration::from_secs(options.seconds),
            )
            .await?;
            progress(format!(
                "{workload:?}, {in_flight} in flight, {}: {:.0}/s",
                server.name, round.per_s
            ));
            rounds.push(round);
        }
    }
    let mut rows: Vec<Figures> = Vec::new();
    for (server, rounds) in servers.iter().zip(measured) {
        let of =
            |value: fn(&Round) -> f64| rounded(median(rounds.iter().map(value).map(Sample::quiet)));
        let per_s = of(|round| round.per_s);
        rows.push(Figures {
            workload,
            in_flight,
            server: server.name,
            per_s,
            answered_per_s: of(|round| round.answered_per_s),
            p50_us: of(|round| round.latency_us.value_at_quantile(0.5) as f64),
            p99_us: of(|round| round.latency_us.value_at_quantile(0.99) as f64),
            cpu_ms_per_1000: of(|round| {
                round.cpu.as_secs_f64() * 1e6 / round.latency_us.len() as f64
            }),
            accede_ratio: rows.first().map(|own| rounded(own.per_s / per_s)),
        });
    }
    Ok(rows)
}

/// Runs `doors` and prints its table or JSON.
///
/// # Errors
/// When a server does not come up, or does not commit a transaction.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    if !options.in_own_network {
        let failed = Command::new("unshare")
            .args([
                "--net",
                "--map-root-user",
                "sh",
                "-c",
                r#"ip link set lo up && exec "$@""#,
                "sh",
            ])
            .args(std::env::args_os())
            .arg("--in-own-network")
            .exec();
        return Err(failed).context("cannot run unshare; install util-linux and iproute2");
    }
    dtm::serve_branches().await?;
    let mut all = Vec::new();
    for &workload in &options.workload {
        let mut servers = vec![Server::accede(accede).await?];
        match (
            workload.is_of_seata(),
            &options.seata_server,
            &options.dtm_server,
        ) {
            (true, Some(folder), _) => servers.push(Server::seata(folder).await?),
            (false, _, Some(program)) => servers.push(Server::dtm(program).await?),
            (true, ..) => progress("Seata's server is left out: it needs a JDK and Maven"),
            (false, ..) => progress("DTM's server is left out: name its binary in DTM_SERVER"),
        }
        for server in &servers {
            progress(format!("{workload:?}: {} warms up", server.name));
            measure(server, workload, 64, server.warm_up).await?;
        }
        for &in_flight in &options.in_flight {
            all.extend(rows(options, &servers, workload, in_flight).await?);
        }
        for server in servers {
            server.running.stop().await?;
        }
    }
    report::print(&all, json)
}
