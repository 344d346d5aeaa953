//! `proxy`: compares `accede proxy` with PgBouncer and with the Rust library, and measures its memory.

use std::{path::Path, time::Duration};

use accede_rm_agent::{AtPool, RmAgent, schema};
use accede_test_servers::{free_port, postgres::Bouncer, until};
use accede_tm_client::{Options as TransactionOptions, TransactionClient};
use anyhow::{Context as _, ensure};
use clap::Args;
use futures_util::TryStreamExt as _;
use serde::Serialize;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, postgres::PgPoolOptions, raw_sql};
use tempfile::{NamedTempFile, TempDir};
use tokio::process::Command;

use crate::{
    at::server::{Database, Kind, ROWS},
    child::Running,
    coordinator::Coordinator,
    repeat,
    report::{self, Row, Sample, median, progress, rounded},
};

const EXPLANATION: &str = "\
The variants of a workload take turns. Results are medians over rounds.

Workloads:
  plain    pgbench reads one row without an XID; the baseline is PgBouncer in transaction mode
  branch   a global transaction updates one row; the baseline is the Rust library
  idle     the proxy's memory with 1,000 idle connections; the baseline is the proxy without any
  copy     its peak memory while 1 GB is copied in and out; the baseline is its peak before that

Example:
  ./dev bench proxy --clients 1,32 --json";

const IDLE_CONNECTIONS: u32 = 1_000;
const UPDATE: &str = "UPDATE stock SET count = count - 1 WHERE product = $1";

/// The options of `proxy`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Concurrent clients.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 32], value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: Vec<u32>,
    /// Rounds per result row.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=20))]
    rounds: u32,
    /// Seconds per variant and round.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
}

#[derive(Debug, Serialize)]
struct Figures {
    workload: &'static str,
    clients: u32,
    unit: &'static str,
    baseline: f64,
    proxy: f64,
    ratio: f64,
}

impl Figures {
    fn new(
        workload: &'static str,
        clients: u32,
        unit: &'static str,
        [baseline, proxy]: [f64; 2],
    ) -> Self {
        Self {
            workload,
            clients,
            unit,
            baseline: rounded(baseline),
            proxy: rounded(proxy),
            ratio: rounded(proxy / baseline),
        }
    }
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec!["workload", "clients", "baseline", "proxy", "ratio"]
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.workload.to_owned(),
            self.clients.to_string(),
            format!("{:.0} {}", self.baseline, self.unit),
            format!("{:.0} {}", self.proxy, self.unit),
            format!("{:.2}", self.ratio),
        ]
    }
}

struct Proxy {
    running: Running,
    url: String,
}

impl Proxy {
    async fn start(
        accede: &Path,
        coordinator: &Coordinator,
        url: &str,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let listen = format!("127.0.0.1:{}", free_port());
        let argv = [
            "proxy",
            url,
            "--coordinator",
            &coordinator.address,
            "--listen",
            &listen,
        ];
        let argv = argv.iter().chain(flags).map(Path::new);
        let folder = TempDir::with_prefix("accede-bench-")?;
        let running = Running::start(
            "the proxy",
            "TERM",
            folder,
            [accede].into_iter().chain(argv),
        )?;
        let url = format!("postgres://postgres@{listen}/postgres");
        let listens = until(async || Ok(connect_pooled(&url).await?.close().await?));
        listens.await.with_context(|| running.tail())?;
        Ok(Self { running, url })
    }
}

/// Runs `proxy` and prints its table or JSON.
///
/// # Errors
/// Fails if a server does not start or a statement fails.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let database = Database::start(Kind::Postgres).await?;
    let (url, coordinator) = (database.url(), Coordinator::start(accede).await?);
    schema::capture(&url, &[]).await?;
    let settings = "default_pool_size = 64\nmax_client_conn = 1100";
    let bouncer = Bouncer::start(&url, "transaction", settings).await;
    let proxy = Proxy::start(accede, &coordinator, &url, &[]).await?;
    let mut rows = Vec::new();
    for &clients in &options.clients {
        let urls = [&bouncer.url, &proxy.url];
        let measure = async |variant: usize| pgbench(urls[variant], clients, options.seconds).await;
        rows.push(alternate(options, "plain", clients, measure).await?);
    }
    for &clients in &options.clients {
        rows.push(Box::pin(branches(options, &coordinator, [&url, &proxy.url], clients)).await?);
    }
    proxy.running.stop().await?;

    // The pooler keeps the idle connections from needing a thousand server processes.
    let proxy = Proxy::start(accede, &coordinator, &bouncer.url, &["--behind-pooler"]).await?;
    rows.push(copy(&proxy).await?);
    rows.push(idle(&proxy).await?);
    proxy.running.stop().await?;
    drop(bouncer);
    coordinator.stop().await?;
    database.stop().await?;
    report::print(&rows, json)
}

/// Alternates between the baseline, `measure(0)`, and the proxy, `measure(1)`.
async fn alternate(
    options: &Options,
    workload: &'static str,
    clients: u32,
    measure: impl AsyncFn(usize) -> anyhow::Result<f64>,
) -> anyhow::Result<Figures> {
    let mut rounds = Vec::new();
    for round in 1..=options.rounds {
        let [baseline, proxy] = [measure(0).await?, measure(1).await?];
        progress(format!(
            "{workload}, {clients} clients, round {round}: {proxy:.0}/s against {baseline:.0}/s"
        ));
        rounds.push([baseline, proxy].map(Sample::quiet));
    }
    let medians = [0, 1].map(|variant| median(rounds.iter().map(|round| round[variant])));
    Ok(Figures::new(workload, clients, "/s", medians))
}

async fn pgbench(url: &str, clients: u32, seconds: u64) -> anyhow::Result<f64> {
    let script = NamedTempFile::new()?;
    let select = format!("\\set n random(1, {ROWS})\nSELECT count FROM stock WHERE product = :n\n");
    std::fs::write(&script, select)?;
    let mut command = Command::new("pgbench");
    command.args([
        "--no-vacuum",
        "--protocol=extended",
        &format!("--client={clients}"),
    ]);
    command
        .arg(format!("--time={seconds}"))
        .arg("--file")
        .args([script.path(), Path::new(url)]);
    let output = command.output().await.context("cannot run pgbench")?;
    ensure!(
        output.status.success(),
        "pgbench: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout)?;
    let rate = text
        .split("tps = ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    Ok(rate.context("pgbench printed no rate")?.parse()?)
}

async fn branches(
    options: &Options,
    coordinator: &Coordinator,
    [direct, proxied]: [&String; 2],
    clients: u32,
) -> anyhow::Result<Figures> {
    // The library's agent and the proxy use the same resource name for the database, so either may
    // finish a branch. That costs the same in both variants.
    let pool = AtPool::builder(direct).max_connections(clients);
    let agent = RmAgent::builder("bench").coordinator(&coordinator.address);
    let agent = agent.pool("postgres", pool).start().await?;
    let library = agent.pool("postgres")?;
    let proxied = PgPoolOptions::new()
        .max_connections(clients)
        .test_before_acquire(false)
        .connect(proxied)
        .await?;
    let transactions = TransactionClient::connect(&coordinator.address).await?;
    let measure = async |variant: usize| {
        let shared = (transactions.clone(), library.clone(), proxied.clone());
        let work = move || {
            let (transactions, library, proxied) = shared.clone();
            async move {
                let global = transactions.begin(TransactionOptions::new("bench")).await?;
                let update = sqlx::query(UPDATE).bind(rand::random_range(1..=ROWS));
                let updated = if variant == 0 {
                    global.scope(update.execute(&library)).await
                } else {
                    let mut connection = proxied.acquire().await?;
                    let set = AssertSqlSafe(format!("SET accede.xid = '{}'", global.xid()));
                    raw_sql(set).execute(&mut *connection).await?;
                    update.execute(&mut *connection).await
                };
                updated?;
                global.commit().await?;
                Ok(())
            }
        };
        repeat::per_second(clients, Duration::from_secs(options.seconds), work).await
    };
    let figures = alternate(options, "branch", clients, measure).await;
    transactions.shutdown().await;
    agent.shutdown().await;
    proxied.close().await;
    figures
}

async fn idle(proxy: &Proxy) -> anyhow::Result<Figures> {
    let (before, mut connections) = (proxy.running.resident_mb()?, Vec::new());
    for _ in 0..IDLE_CONNECTIONS {
        let mut connection = connect_pooled(&proxy.url).await?;
        raw_sql("SELECT 1").execute(&mut connection).await?;
        connections.push(connection);
    }
    let memory = [before, proxy.running.resident_mb()?];
    Ok(Figures::new("idle", IDLE_CONNECTIONS, "MB", memory))
}

async fn copy(proxy: &Proxy) -> anyhow::Result<Figures> {
    let before = proxy.running.peak_mb()?;
    let mut connection = connect_pooled(&proxy.url).await?;
    raw_sql("BEGIN; CREATE TEMP TABLE sink (line text)")
        .execute(&mut connection)
        .await?;
    let megabyte = ("x".repeat(999) + "\n").repeat(1_000);
    let mut input = connection
        .copy_in_raw("COPY sink FROM STDIN WHERE false")
        .await?;
    for _ in 0..1_000 {
        input.send(megabyte.as_bytes()).await?;
    }
    input.finish().await?;
    let rows = "COPY (SELECT repeat('x', 999) FROM generate_series(1, 1000000)) TO STDOUT";
    let output = connection.copy_out_raw(rows).await?;
    let bytes = output
        .try_fold(0, async |bytes, row| Ok(bytes + row.len()))
        .await?;
    ensure!(bytes == 1_000_000_000, "only {bytes} bytes were copied");
    Ok(Figures::new(
        "copy",
        1,
        "MB",
        [before, proxy.running.peak_mb()?],
    ))
}

/// Connects without `extra_float_digits`, which sqlx sends by default and PgBouncer refuses.
async fn connect_pooled(url: &str) -> anyhow::Result<PgConnection> {
    let options: sqlx::postgres::PgConnectOptions = url.parse()?;
    Ok(PgConnection::connect_with(&options.extra_float_digits(None)).await?)
}
