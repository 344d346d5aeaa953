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

use super::{Bench, Figures, Proxy, Update, set_xid};
use crate::at::server::ROWS;

const UPDATE: &str = "UPDATE stock SET count = count - 1 WHERE product = $1";

pub(super) async fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<Figures>> {
    let (url, options) = (bench.database.url(), bench.options);
    schema::capture(&url, &[]).await?;
    let settings = "default_pool_size = 64\nmax_client_conn = 1100";
    let bouncer = Bouncer::start(&url, "transaction", settings).await;
    let proxy = bench.start_proxy(&url, &[], connect).await?;
    let mut rows = Vec::new();
    for &clients in &options.clients {
        let urls = [&bouncer.url, &proxy.url];
        let measure = async |variant: usize| pgbench(urls[variant], clients, options.seconds).await;
        rows.push(bench.alternate("plain", clients, measure).await?);
    }
    for &clients in &options.clients {
        rows.push(Box::pin(branches(bench, &proxy, clients)).await?);
    }
    proxy.running.stop().await?;

    // The pooler keeps the idle connections from needing a thousand server processes.
    let flags = ["--behind-pooler"];
    let proxy = bench.start_proxy(&bouncer.url, &flags, connect).await?;
    rows.push(proxy.peak("copy", copy).await?);
    rows.push(proxy.idle("idle", connect_and_read).await?);
    proxy.running.stop().await?;
    Ok(rows)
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
    let agent = agent.pool("postgres", pool).start().await?;
    let proxied = PgPoolOptions::new()
        .max_connections(clients)
        .test_before_acquire(false);
    let pools = Pools {
        library: agent.pool("postgres")?,
        proxied: proxied.connect(&proxy.url).await?,
    };
    let figures = bench.branches(clients, pools.clone()).await;
    agent.shutdown().await;
    pools.proxied.close().await;
    figures
}

async fn copy(url: &str) -> anyhow::Result<()> {
    let mut connection = connect(url).await?;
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
    Ok(())
}

async fn connect_and_read(url: &str) -> anyhow::Result<PgConnection> {
    let mut connection = connect(url).await?;
    raw_sql("SELECT 1").execute(&mut connection).await?;
    Ok(connection)
}

/// Connects without `extra_float_digits`, which sqlx sends by default and PgBouncer refuses.
async fn connect(url: &str) -> anyhow::Result<PgConnection> {
    let options: PgConnectOptions = url.parse()?;
    Ok(PgConnection::connect_with(&options.extra_float_digits(None)).await?)
}
