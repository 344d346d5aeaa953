//! `proxy`: compares `accede proxy` with a plain relay and with the Rust library, and measures its
//! memory and what it adds to a Django request.

mod django;
mod growth;
mod mysql;
mod postgres;
pub(crate) mod relay;

use std::{path::Path, time::Duration};

use accede_proto::Xid;
use accede_test_servers::{free_port, until};
use accede_tm_client::{Options as TransactionOptions, TransactionClient};
use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;
use sqlx::{AssertSqlSafe, Connection, RawSql, raw_sql};
use tempfile::TempDir;

use crate::{
    at::server::{Database, Kind, ROWS},
    child::Running,
    coordinator::Coordinator,
    repeat,
    report::{self, Row, Sample, median, progress, rounded},
};

const EXPLANATION: &str = "\
The variants of a workload take turns. Results are medians over rounds. In held mode, reads
under an XID or 'local' wait for undecided rows.

Workloads:
  plain        a read of one row without an XID. On PostgreSQL, pgbench sends it, and the baseline is
               PgBouncer in transaction mode. On MariaDB and MySQL, sqlx sends it as a prepared
               statement, and the baseline is a TCP relay that only copies bytes, on one thread
  branch       a global transaction updates one row; the baseline is the Rust library
  idle         the proxy's memory with 1,000 idle connections; the baseline is the proxy without any

On PostgreSQL only, where all workloads but copy and idle run in both modes:
  local        pgbench inserts a row under accede.xid = 'local'; the baseline is a direct connection
  local_cloud  the same with 0.5 ms per round trip to the database, and 1.5 ms per fsync
  copy         the proxy's peak memory while 1 GB is copied in and out; the baseline is its peak before

On MariaDB and MySQL only:
  plain_text   like plain, as text
  local        a prepared UPDATE of one row under accede.xid = 'local', while no undo record is open;
               the baseline is a direct connection
  result       the proxy's peak memory while a result of 1 GB passes; the baseline is its peak before
  idle_branch  like idle, after each connection has run a branch

The results of django_* are the database's CPU time for a request to a Django shop with Accede's
package. The baseline is the same shop without the package, directly on a second server:
  *_get               ten reads by an index, in autocommit mode
  *_post              those reads, and then two INSERTs and an UPDATE in atomic(), without an XID
  *_post_other_table  the same while another table has an undecided row
  *_post_other_rows   the same while other rows of its own tables are undecided
  *_post_xid          the POST in a global transaction, including phase two
  *_proxy             the proxy's own CPU time for that request, against the same baseline

With --growth, the results are PostgreSQL's CPU time for one client's branch, or for its UPDATE under
'local'. The baseline is a second server without the burden:
  *_locks      another session holds 10,000 locks
  *_undone     undo_log has 100,000 undone records
  *_tables     branches have just written to 1,000 tables
  idle_tables  no requests for 9 s after writes to 100 tables; 10 ms/s are 1 % of a core

Examples:
  ./dev bench proxy --django
  ./dev bench proxy --growth --mode at
  ./dev bench proxy --database mariadb --clients 1,32 --json";

const IDLE_CONNECTIONS: u32 = 1_000;

/// The options of `proxy`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// The database behind the proxy.
    #[arg(long, default_value = "postgres")]
    database: Server,
    /// The proxy's modes. MariaDB and MySQL are always measured in AT mode.
    #[arg(long, value_delimiter = ',', default_value = "at,held")]
    mode: Vec<Mode>,
    /// Measure how the database's CPU time grows with its other work, instead of rates and memory.
    #[arg(long, conflicts_with = "clients")]
    growth: bool,
    /// Run only the workloads django_*.
    #[arg(long, conflicts_with_all = ["clients", "growth"])]
    django: bool,
    /// Concurrent clients.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 32], value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: Vec<u32>,
    /// Rounds per result row.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=20))]
    rounds: u32,
    /// Seconds per variant and round. With --growth, they are rounded up to a multiple of 3.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
}

impl Options {
    fn time(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}

/// The databases that the proxy supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Server {
    Postgres,
    #[value(name = "mariadb")]
    MariaDb,
    #[value(name = "mysql")]
    MySql,
}

impl From<Server> for Kind {
    fn from(server: Server) -> Self {
        match server {
            Server::Postgres => Self::Postgres,
            Server::MariaDb => Self::MariaDb,
            Server::MySql => Self::MySql,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    At,
    Held,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::At => "at",
            Self::Held => "held",
        }
    }
}

#[derive(Debug, Serialize)]
struct Figures {
    mode: &'static str,
    workload: String,
    clients: u32,
    unit: &'static str,
    baseline: f64,
    proxy: f64,
    ratio: f64,
}

impl Figures {
    fn new(
        mode: Mode,
        workload: &str,
        clients: u32,
        unit: &'static str,
        [baseline, proxy]: [f64; 2],
    ) -> Self {
        Self {
            mode: mode.name(),
            workload: workload.to_owned(),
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
        vec!["mode", "workload", "clients", "baseline", "proxy", "ratio"]
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.mode.to_owned(),
            self.workload.clone(),
            self.clients.to_string(),
            format!("{:.0} {}", self.baseline, self.unit),
            format!("{:.0} {}", self.proxy, self.unit),
            format!("{:.2}", self.ratio),
        ]
    }
}

/// A process between the clients and the database.
struct Proxy {
    running: Running,
    /// The URL for clients.
    url: String,
}

/// The two ways to update a row of `stock` in a branch.
trait Update: Clone + Send + Sync + 'static {
    /// Updates the row in the current global transaction.
    fn in_library(&self, product: i64) -> impl Future<Output = sqlx::Result<()>> + Send;

    fn through_proxy(
        &self,
        xid: Xid,
        product: i64,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;
}

/// The state that all measurements share.
struct Bench<'a> {
    options: &'a Options,
    accede: &'a Path,
    mode: Mode,
    database: Database,
    coordinator: Coordinator,
}

/// Runs `proxy` and prints its table or JSON.
///
/// # Errors
/// Fails if a server does not start or a statement fails.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let kind = Kind::from(options.database);
    let modes = match kind {
        Kind::Postgres => options.mode.as_slice(),
        _ => &[Mode::At],
    };
    let mut rows = Vec::new();
    for &mode in modes {
        if options.growth {
            ensure!(kind == Kind::Postgres, "--growth needs --database postgres");
            rows.extend(Box::pin(growth::measure(options, accede, mode)).await?);
            continue;
        }
        rows.extend(Box::pin(django::measure(options, accede, mode, kind)).await?);
        if options.django {
            continue;
        }
        if kind == Kind::Postgres {
            rows.extend(Box::pin(postgres::measure(options, accede, mode)).await?);
        } else {
            let bench = Bench::start(options, accede, mode, Database::start(kind).await?).await?;
            rows.extend(Box::pin(mysql::measure(&bench)).await?);
            bench.stop().await?;
        }
    }
    report::print(&rows, json)
}

/// Starts `accede proxy` in front of `url`. Returns it with the address on which it will listen.
pub(crate) fn spawn(
    accede: &Path,
    url: &str,
    coordinator: &Coordinator,
    flags: &[&str],
) -> anyhow::Result<(Running, String)> {
    let listen = format!("127.0.0.1:{}", free_port());
    let coordinator = &coordinator.address;
    let argv = [
        "proxy",
        url,
        "--coordinator",
        coordinator,
        "--listen",
        &listen,
    ];
    let argv = [accede]
        .into_iter()
        .chain(argv.iter().chain(flags).map(Path::new));
    let folder = TempDir::with_prefix("accede-bench-")?;
    Ok((Running::start("the proxy", "TERM", folder, argv)?, listen))
}

impl<'a> Bench<'a> {
    async fn start(
        options: &'a Options,
        accede: &'a Path,
        mode: Mode,
        database: Database,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            options,
            accede,
            mode,
            database,
            coordinator: Coordinator::start(accede).await?,
        })
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.coordinator.stop().await?;
        self.database.stop().await
    }

    /// Starts `accede proxy` in front of `url`, and waits until `connect` succeeds.
    async fn start_proxy<C: Connection>(
        &self,
        url: &str,
        flags: &[&str],
        connect: impl AsyncFn(&str) -> anyhow::Result<C>,
    ) -> anyhow::Result<Proxy> {
        let flags = [&["--mode", self.mode.name()], flags].concat();
        let (running, listen) = spawn(self.accede, url, &self.coordinator, &flags)?;
        let url = self.database.url_at(&listen);
        let listens = until(async || Ok(connect(&url).await?.close().await?));
        listens.await.with_context(|| running.tail())?;
        Ok(Proxy { running, url })
    }

    /// Alternates between the baseline, `measure(0)`, and the proxy, `measure(1)`.
    async fn alternate(
        &self,
        workload: &str,
        clients: u32,
        unit: &'static str,
        measure: impl AsyncFn(usize) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Figures> {
        let measure = async |variant| Ok([measure(variant).await?]);
        let all = self.alternate_all([workload.to_owned()], clients, unit, measure);
        let [figures] = all.await?;
        Ok(figures)
    }

    /// Like [`Self::alternate`], for turns that yield a figure for each of `workloads`.
    async fn alternate_all<const N: usize>(
        &self,
        workloads: [String; N],
        clients: u32,
        unit: &'static str,
        measure: impl AsyncFn(usize) -> anyhow::Result<[f64; N]>,
    ) -> anyhow::Result<[Figures; N]> {
        let mut rounds = Vec::new();
        for round in 1..=self.options.rounds {
            let turns = [measure(0).await?, measure(1).await?];
            let (workload, [baseline, proxy]) = (&workloads[0], turns.map(|turn| turn[0]));
            progress(format!(
                "{workload}, {clients} clients, round {round}: {proxy:.0} against {baseline:.0} {unit}"
            ));
            rounds.push(turns);
        }
        Ok(std::array::from_fn(|at| {
            let medians = [0, 1].map(|variant| {
                median(rounds.iter().map(|turns| Sample::quiet(turns[variant][at])))
            });
            Figures::new(self.mode, &workloads[at], clients, unit, medians)
        }))
    }

    /// Compares the rates of global transactions with one branch.
    ///
    /// The library's agent and the proxy use the same resource name for the database, so either may
    /// finish a branch. That costs the same in both variants.
    async fn branches(&self, clients: u32, update: impl Update) -> anyhow::Result<Figures> {
        let transactions = TransactionClient::connect(&self.coordinator.address).await?;
        let measure = async |variant: usize| {
            let shared = (transactions.clone(), update.clone());
            let work = move || {
                let (transactions, update) = shared.clone();
                async move {
                    let global = transactions.begin(TransactionOptions::new("bench")).await?;
                    if variant == 0 {
                        global.scope(update.in_library(random_product())).await?;
                    } else {
                        update.through_proxy(global.xid(), random_product()).await?;
                    }
                    global.commit().await?;
                    Ok(())
                }
            };
            repeat::per_second(clients, self.options.time(), work).await
        };
        let figures = self.alternate("branch", clients, "/s", measure).await;
        transactions.shutdown().await;
        figures
    }
}

impl Proxy {
    /// Measures the proxy's memory before and after `open` has made the idle connections.
    async fn idle<C>(
        &self,
        workload: &'static str,
        open: impl AsyncFn(&str) -> anyhow::Result<C>,
    ) -> anyhow::Result<Figures> {
        let (before, mut connections) = (self.running.resident_mb()?, Vec::new());
        for _ in 0..IDLE_CONNECTIONS {
            connections.push(open(&self.url).await?);
        }
        let memory = [before, self.running.resident_mb()?];
        Ok(Figures::new(
            Mode::At,
            workload,
            IDLE_CONNECTIONS,
            "MB",
            memory,
        ))
    }

    /// Measures the proxy's peak memory before and after `transfer`.
    async fn peak(
        &self,
        workload: &'static str,
        transfer: impl AsyncFnOnce(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<Figures> {
        let before = self.running.peak_mb()?;
        transfer(&self.url).await?;
        let memory = [before, self.running.peak_mb()?];
        Ok(Figures::new(Mode::At, workload, 1, "MB", memory))
    }
}

fn set_xid(xid: Xid) -> RawSql {
    raw_sql(AssertSqlSafe(format!("SET accede.xid = '{xid}'")))
}

fn random_product() -> i64 {
    rand::random_range(1..=ROWS)
}
