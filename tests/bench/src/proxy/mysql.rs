//! The workloads of `proxy` on MariaDB and MySQL.

use std::{ffi::OsStr, sync::Arc, time::Duration};

use accede_proto::Xid;
use accede_rm_agent::{RmAgent, mariadb::AtPool};
use accede_test_servers::free_port;
use accede_tm_client::{Options as TransactionOptions, TransactionClient};
use anyhow::{Context as _, ensure};
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use sqlx::{
    AssertSqlSafe, Connection as _, MySqlConnection, MySqlPool, Row as _, mysql::MySqlPoolOptions,
    raw_sql,
};
use tempfile::TempDir;

use super::{Bench, Figures, Proxy, Update, random_product, set_xid};
use crate::{child::Running, repeat};

const UPDATE: &str = "UPDATE stock SET count = count - 1 WHERE product = ?";
const RELAY_START_TIMEOUT: Duration = Duration::from_secs(20);

/// The statement that a client repeats.
#[derive(Clone, Copy)]
enum Statement {
    PreparedRead,
    TextRead,
    Write,
    LocalWrite,
}

pub(super) async fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<Figures>> {
    let url = bench.database.url();
    // Each client has a server session of its own, and those of the previous workload may linger.
    let limit = raw_sql("SET GLOBAL max_connections = 2500");
    limit.execute(&mut connect(&url).await?).await?;
    let start_proxy = async || bench.start_proxy(&url, &[], connect).await;

    let (relay, proxy) = (start_relay(bench).await?, start_proxy().await?);
    let (time, mut rows) = (bench.options.time(), Vec::new());
    for (workload, baseline, statements) in [
        ("plain", &relay.url, [Statement::PreparedRead; 2]),
        ("plain_text", &relay.url, [Statement::TextRead; 2]),
        ("local", &url, [Statement::Write, Statement::LocalWrite]),
    ] {
        let urls = [baseline, &proxy.url];
        for &clients in &bench.options.clients {
            let measure = async |variant: usize| {
                rate(urls[variant], statements[variant], clients, time).await
            };
            rows.push(bench.alternate(workload, clients, "/s", measure).await?);
        }
    }
    relay.running.stop().await?;
    for &clients in &bench.options.clients {
        rows.push(Box::pin(branches(bench, &proxy, clients)).await?);
    }
    proxy.running.stop().await?;

    // Each measurement of memory gets a new proxy, which has no freed memory to reuse.
    let proxy = start_proxy().await?;
    rows.push(proxy.peak("result", read_gigabyte).await?);
    proxy.running.stop().await?;
    let proxy = start_proxy().await?;
    rows.push(proxy.idle("idle", connect_and_read).await?);
    proxy.running.stop().await?;
    let proxy = start_proxy().await?;
    rows.push(Box::pin(idle_after_branches(bench, &proxy)).await?);
    proxy.running.stop().await?;
    Ok(rows)
}

/// Starts this program's relay in a separate process.
async fn start_relay(bench: &Bench<'_>) -> anyhow::Result<Proxy> {
    let program = std::env::current_exe().context("cannot determine this program's path")?;
    let port = free_port();
    let listen = format!("127.0.0.1:{port}");
    let argv = ["relay", &listen, &bench.database.address].map(OsStr::new);
    let argv = [program.as_os_str()].into_iter().chain(argv);
    let folder = TempDir::with_prefix("accede-bench-")?;
    let running = Running::start("the relay", "TERM", folder, argv)?;
    running.listening(port, RELAY_START_TIMEOUT).await?;
    let url = bench.database.url_at(&listen);
    Ok(Proxy { running, url })
}

/// Returns the rate at which `clients` run a statement.
async fn rate(
    url: &str,
    statement: Statement,
    clients: u32,
    time: Duration,
) -> anyhow::Result<f64> {
    // sqlx's pool would add a ping to each statement.
    let mut connections = Vec::new();
    for _ in 0..clients {
        let mut connection = connect(url).await?;
        if let Statement::LocalWrite = statement {
            raw_sql("SET accede.xid = 'local'")
                .execute(&mut connection)
                .await?;
        }
        connections.push(connection);
    }
    let connections = Arc::new(Mutex::new(connections));
    let work = move || {
        let connections = Arc::clone(&connections);
        async move {
            let mut connection = connections.lock().pop().context("no idle connection")?;
            run(&mut connection, statement).await?;
            connections.lock().push(connection);
            Ok(())
        }
    };
    repeat::per_second(clients, time, work).await
}

async fn run(connection: &mut MySqlConnection, statement: Statement) -> anyhow::Result<()> {
    let product = random_product();
    let rows = match statement {
        Statement::Write | Statement::LocalWrite => {
            sqlx::query(UPDATE)
                .bind(product)
                .execute(connection)
                .await?;
            return Ok(());
        }
        Statement::PreparedRead => {
            let select = sqlx::query("SELECT count FROM stock WHERE product = ?");
            select.bind(product).fetch_all(connection).await?
        }
        Statement::TextRead => {
            let select = format!("SELECT count FROM stock WHERE product = {product}");
            raw_sql(AssertSqlSafe(select)).fetch_all(connection).await?
        }
    };
    ensure!(rows.len() == 1, "product {product} has {} rows", rows.len());
    Ok(())
}

#[derive(Clone)]
struct Pools {
    library: AtPool,
    proxied: MySqlPool,
}

impl Update for Pools {
    async fn in_library(&self, product: i64) -> sqlx::Result<()> {
        let update = sqlx::query(UPDATE).bind(product);
        update.execute(&self.library).await.map(drop)
    }

    async fn through_proxy(&self, xid: Xid, product: i64) -> sqlx::Result<()> {
        let mut connection = self.proxied.acquire().await?;
        update_in(&mut connection, xid, product).await
    }
}

async fn update_in(connection: &mut MySqlConnection, xid: Xid, product: i64) -> sqlx::Result<()> {
    set_xid(xid).execute(&mut *connection).await?;
    let update = sqlx::query(UPDATE).bind(product);
    update.execute(connection).await.map(drop)
}

async fn branches(bench: &Bench<'_>, proxy: &Proxy, clients: u32) -> anyhow::Result<Figures> {
    let pool = AtPool::builder(&without_tls(&bench.database.url())).max_connections(clients);
    let agent = RmAgent::builder("bench").coordinator(&bench.coordinator.address);
    let agent = agent.mariadb_pool("bench", pool).start().await?;
    let proxied = MySqlPoolOptions::new()
        .max_connections(clients)
        .test_before_acquire(false);
    let pools = Pools {
        library: agent.mariadb_pool("bench")?,
        proxied: proxied.connect(&without_tls(&proxy.url)).await?,
    };
    let figures = bench.branches(clients, pools.clone()).await;
    agent.shutdown().await;
    pools.proxied.close().await;
    figures
}

async fn read_gigabyte(url: &str) -> anyhow::Result<()> {
    let mut connection = connect(url).await?;
    let select = "SELECT REPEAT('x', 1000) FROM stock a JOIN stock b LIMIT 1000000";
    let (mut rows, mut bytes) = (raw_sql(select).fetch(&mut connection), 0);
    while let Some(row) = rows.try_next().await? {
        bytes += row.try_get::<&[u8], _>(0)?.len();
    }
    ensure!(bytes == 1_000_000_000, "only {bytes} bytes were read");
    Ok(())
}

/// A session costs the proxy more memory once it has been lent to the agent.
async fn idle_after_branches(bench: &Bench<'_>, proxy: &Proxy) -> anyhow::Result<Figures> {
    let transactions = TransactionClient::connect(&bench.coordinator.address).await?;
    let open = async |url: &str| {
        let mut connection = connect(url).await?;
        let global = transactions.begin(TransactionOptions::new("bench")).await?;
        update_in(&mut connection, global.xid(), random_product()).await?;
        global.commit().await?;
        anyhow::Ok(connection)
    };
    let figures = proxy.idle("idle_branch", open).await;
    transactions.shutdown().await;
    figures
}

async fn connect_and_read(url: &str) -> anyhow::Result<MySqlConnection> {
    let mut connection = connect(url).await?;
    run(&mut connection, Statement::TextRead).await?;
    Ok(connection)
}

pub(super) async fn connect(url: &str) -> anyhow::Result<MySqlConnection> {
    Ok(MySqlConnection::connect(&without_tls(url)).await?)
}

/// MySQL offers TLS by default, and MariaDB does not.
fn without_tls(url: &str) -> String {
    format!("{url}?ssl-mode=disabled")
}
