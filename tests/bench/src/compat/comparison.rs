//! Runs the servers in turn under load, in a separate network namespace.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;

use super::{dtm, seata, servers::Server};
use crate::{
    clock, network_namespace, repeat,
    report::{Row, Sample, median, progress, rounded},
};

#[derive(Debug, Args)]
pub(super) struct Comparison {
    /// Transactions in flight; one result row per value and server.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256],
          value_parser = clap::value_parser!(u32).range(1..=400))]
    in_flight: Vec<u32>,
    /// Rounds per result row.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Directory with the libraries of Seata server 2.0.0; ./dev bench sets it if Maven is
    /// installed.
    #[arg(long, env = "SEATA_SERVER", value_name = "FOLDER")]
    seata_server: Option<PathBuf>,
    /// Path to your DTM server binary. It runs with its default file store.
    #[arg(long, env = "DTM_SERVER", value_name = "PROGRAM")]
    dtm_server: Option<PathBuf>,
}

impl Comparison {
    /// Re-executes this program in a loopback-only network namespace, unless it is already in one.
    pub(super) async fn prepare(&self) -> anyhow::Result<()> {
        network_namespace::enter()?;
        dtm::serve_branches().await
    }

    pub(super) async fn seata(&self) -> anyhow::Result<Option<Server>> {
        let Some(folder) = &self.seata_server else {
            progress("skipping the Seata server: it requires a JDK and Maven");
            return Ok(None);
        };
        Server::seata(folder).await.map(Some)
    }

    pub(super) async fn dtm(&self) -> anyhow::Result<Option<Server>> {
        let Some(program) = &self.dtm_server else {
            progress("skipping the DTM server: set DTM_SERVER to its binary");
            return Ok(None);
        };
        Server::dtm(program).await.map(Some)
    }

    /// Measures each server under the workload, and then stops the servers.
    pub(super) async fn run(
        &self,
        servers: Vec<Server>,
        workload: Workload,
    ) -> anyhow::Result<Vec<Figures>> {
        for server in &servers {
            progress(format!("{workload:?}: warming up {}", server.name));
            measure(server, workload, 64, server.warm_up).await?;
        }
        let mut all = Vec::new();
        for &in_flight in &self.in_flight {
            all.extend(rows(self, &servers, workload, in_flight).await?);
        }
        for server in servers {
            server.running.stop().await?;
        }
        Ok(all)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    SeataAt,
    SeataTcc,
    DtmSaga,
    DtmTcc,
}

#[derive(Debug, Serialize)]
pub(super) struct Figures {
    workload: Workload,
    in_flight: u32,
    server: &'static str,
    per_s: f64,
    answered_per_s: f64,
    p50_us: f64,
    p99_us: f64,
    cpu_ms_per_1000: f64,
    /// In another server's row: Accede's throughput relative to that server's.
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
    let client = Arc::new(match workload {
        Workload::SeataAt | Workload::SeataTcc => {
            Client::Seata(seata::Client::connect(workload, server.seata).await?)
        }
        Workload::DtmSaga | Workload::DtmTcc => Client::Dtm(dtm::Client::new(workload, server.dtm)),
    });
    let (latency_us, before) = (
        Arc::new(Mutex::new(Histogram::new(3)?)),
        server.running.cpu_time()?,
    );
    let shared = (Arc::clone(&client), Arc::clone(&latency_us));
    let run_transaction = move || {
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
    let answered_per_s = repeat::per_second(in_flight, time, run_transaction)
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
        cpu: server.running.cpu_time()?.saturating_sub(before),
    })
}

/// Measures each server, and returns a result row for each. Accede must be first in `servers`,
/// because the other rows are compared with its row.
async fn rows(
    options: &Comparison,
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
