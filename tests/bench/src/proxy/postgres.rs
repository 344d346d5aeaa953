//! The workloads of `proxy` on PostgreSQL.

use std::path::Path;

use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, schema};
use accede_test_servers::postgres::Bouncer;
use anyhow::{Context as _, ensure};
use futures_util::TryStreamExt as _;
use sqlx::{
    Connection as _, PgConnection, PgPool,
    postgres::{PgConnectOptions, PgPoolOptions},
    raw_sql,
};
use tempfile::NamedTempFile;
use tokio::process::Command;

use super::{Bench, Figures, Mode, Options, Proxy, Update, set_xid};
use crate::{
    at::server::{Database, ROWS},
    orders::place::{Delays, Place, Stores},
};

pub(super) const UPDATE: &str = "UPDATE stock SET count = count - 1 WHERE product = $1";

const SELECT_SCRIPT: &str =
    "\\set n random(1, :rows)\nSELECT count FROM stock WHERE product = :n\n";
/// A client of the proxy makes its writes ordinary ones in its first run of the script.
const INSERT_SCRIPT: &str = r"
    \if :is_new_at_proxy
        SET accede.xid = 'local';
        \set is_new_at_proxy 0
    \endif
    \set id random(1, 1 << 62)
    INSERT INTO deliveries VALUES (:id, 1, 1)";

pub(super) async fn measure(
    options: &Options,
    accede: &Path,
    mode: Mode,
) -> anyhow::Result<Vec<Figures>> {
    let database = Database::start_postgres(&[]).await?;
    let bench = Bench::start(options, accede, mode, database).await?;
    let mut rows = on_loopback(&bench).await?;
    bench.stop().await?;

    // An ordinary write does not involve the coordinator, so only the database is delayed.
    let delays = Delays::of(Place::Cloud).await?;
    let database = Database::start_postgres(&delays.wrapper(Stores::Rows)).await?;
    let url = database.url_at(&delays.route(database.address.clone())?);
    let bench = Bench::start(options, accede, mode, database).await?;
    let proxy = set_up_proxy(&bench, &url).await?;
    rows.extend(compare(&bench, "local_cloud", INSERT_SCRIPT, [&url, &proxy.url]).await?);
    proxy.running.stop().await?;
    bench.stop().await?;
    Ok(rows)
}

async fn on_loopback(bench: &Bench<'_>) -> anyhow::Result<Vec<Figures>> {
    let url = bench.database.url();
    let proxy = set_up_proxy(bench, &url).await?;
    let settings = "default_pool_size = 64\nmax_client_conn = 1100";
    let bouncer = Bouncer::start(&url, "transaction", settings).await;
    let mut rows = compare(bench, "plain", SELECT_SCRIPT, [&bouncer.url, &proxy.url]).await?;
    rows.extend(compare(bench, "local", INSERT_SCRIPT, [&url, &proxy.url]).await?);
    for &clients in &bench.options.clients {
        rows.push(Box::pin(branches(bench, &proxy, clients)).await?);
    }
    proxy.running.stop().await?;

    if bench.mode == Mode::At {
        // The pooler keeps the idle connections from needing a thousand server processes.
        let flags = ["--behind-pooler"];
        let proxy = bench.start_proxy(&bouncer.url, &flags, connect).await?;
        rows.push(proxy.peak("copy", copy).await?);
        rows.push(proxy.idle("idle", connect_and_read).await?);
        proxy.running.stop().await?;
    }
    Ok(rows)
}

/// Installs the capture if the mode needs it, and starts a proxy that reaches the database at `url`.
pub(super) async fn set_up_proxy(bench: &Bench<'_>, url: &str) -> anyhow::Result<Proxy> {
    if bench.mode == Mode::At {
        schema::capture(&bench.database.url(), &[]).await?;
    }
    bench.start_proxy(url, &[], connect).await
}

/// Compares the rates of a script at the URLs of the baseline and the proxy.
async fn compare(
    bench: &Bench<'_>,
    workload: &str,
    script: &str,
    urls: [&str; 2],
) -> anyhow::Result<Vec<Figures>> {
    let (seconds, mut rows) = (bench.options.seconds, Vec::new());
    for &clients in &bench.options.clients {
        let measure = async |variant: usize| {
            pgbench(urls[variant], variant == 1, script, clients, seconds).await
        };
        rows.push(bench.alternate(workload, clients, "/s", measure).await?);
    }
    Ok(rows)
}

async fn pgbench(
    url: &str,
    is_proxy: bool,
    script: &str,
    clients: u32,
    seconds: u64,
) -> anyhow::Result<f64> {
    let file = NamedTempFile::new()?;
    std::fs::write(&file, script)?;
    let mut command = Command::new("pgbench");
    command.args([
        "--no-vacuum",
        "--protocol=extended",
        &format!("--define=rows={ROWS}"),
        &format!("--define=is_new_at_proxy={is_proxy}"),
        &format!("--client={clients}"),
    ]);
    command
        .arg(format!("--time={seconds}"))
        .arg("--file")
        .args([file.path(), Path::new(url)]);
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

#[derive(Clone)]
struct Pools {
    library: AtPool,
    proxied: PgPool,
}

impl Update for Pools {
    async fn in_library(&self, product: i64) -> sqlx::Result<()> {
        let update = sqlx::query(UPDATE).bind(product);
        update.execute(&self.library).await.map(drop)
    }

    async fn through_proxy(&self, xid: Xid, product: i64) -> sqlx::Result<()> {
        let mut connection = self.proxied.acquire().await?;
        set_xid(xid).execute(&mut *connection).await?;
        let update = sqlx::query(UPDATE).bind(product);
        update.execute(&mut *connection).await.map(drop)
    }
}

async fn branches(bench: &Bench<'_>, proxy: &Proxy, clients: u32) -> anyhow::Result<Figures> {
    let pool = AtPool::builder(&bench.database.url()).max_connections(clients);
    let agent = RmAgent::builder("bench").coordinator(&bench.coordinator.address);
    let agent = agent.postgres_pool("postgres", pool).start().await?;
    let proxied = PgPoolOptions::new()
        .max_connections(clients)
        .test_before_acquire(false);
    let pools = Pools {
        library: agent.postgres_pool("postgres")?,
        proxied: proxied.connect(&proxy.url).await?,
    };
    let figures = bench.branches(clients, pools.clone()).await;
    agent.shutdown().await;
    pools.proxied.close().await;
    figures
}

async fn copy(url: &str) -> anyhow::Result<()> {
    let mut connection = connect(url).await?;
    for statement in ["BEGIN", "CREATE TEMP TABLE sink (line text)"] {
        raw_sql(statement).execute(&mut connection).await?;
    }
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
    Ok(())
}

async fn connect_and_read(url: &str) -> anyhow::Result<PgConnection> {
    let mut connection = connect(url).await?;
    raw_sql("SELECT 1").execute(&mut connection).await?;
    Ok(connection)
}

/// Connects without `extra_float_digits`, which sqlx sends by default and PgBouncer refuses.
pub(super) async fn connect(url: &str) -> anyhow::Result<PgConnection> {
    let options: PgConnectOptions = url.parse()?;
    Ok(PgConnection::connect_with(&options.extra_float_digits(None)).await?)
}
