//! The processes and the three databases of one variant.

use std::{
    path::Path,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
};

use accede_test_servers::free_port;
use anyhow::{Context as _, anyhow, ensure};
use futures_util::future::try_join_all;
use reqwest::Url;
use tempfile::TempDir;
use tokio::process::Command;

use super::{
    START_TIMEOUT, books,
    java::{self, Java},
    servers::{Database, Servers},
    service::LOCK_WAIT,
    way::{Decider, Way},
    workload::SERVICES,
};
use crate::child::Running;

pub(super) struct Shop {
    pub(super) way: Way,
    /// The URL that takes orders.
    pub(super) front: String,
    pub(super) processes: Vec<Running>,
    /// The services' databases, in the order of [`SERVICES`].
    pub(super) databases: Vec<Database>,
    last_order: AtomicI64,
}

impl Shop {
    pub(super) async fn open(
        way: Way,
        servers: &Servers,
        accede: &Path,
        java: Option<&Java>,
    ) -> anyhow::Result<Self> {
        let mut databases = Vec::new();
        for (server, mut tables) in servers.databases.iter().zip(books::tables()) {
            if way.is_java() && way.decider() != Decider::Uncoordinated {
                tables += include_str!("../../../../examples/shop/java/undo_log.sql");
            }
            let database = server.create(tables).await?;
            if way.proxy_flags().is_some() {
                change_schema(accede, "create", &database.direct).await?;
            } else if way.has_agent() {
                accede_rm_agent::schema::create(database.direct.as_str()).await?;
            }
            if way == Way::AtProxy {
                change_schema(accede, "capture", &database.direct).await?;
            }
            sqlx::raw_sql("VACUUM ANALYZE")
                .execute(&database.pool)
                .await?;
            databases.push(database);
        }
        let (ports, front) = (SERVICES.map(|_| free_port()), free_port());
        let route = |port| {
            anyhow::Ok(format!(
                "http://{}",
                servers.delays.route(format!("127.0.0.1:{port}"))?
            ))
        };
        let urls = ports
            .iter()
            .map(route)
            .collect::<Result<Vec<_>, _>>()?
            .join(",");
        let decider = servers.address_for(way).to_owned();
        let processes = if let Some(java) = java.filter(|_| way.is_java()) {
            let mut argv = java.services();
            argv.extend([decider, front.to_string(), urls]);
            for (port, database) in ports.iter().zip(&databases) {
                argv.extend([port.to_string(), java::jdbc(&database.routed)]);
            }
            vec![start("the shop in Java", front, argv).await?]
        } else {
            let program = std::env::current_exe()?.display().to_string();
            // A service without an agent asks there whether it may run a call.
            let coordinator = format!("ACCEDE_COORDINATOR={decider}");
            let in_rust = |name: &'static str, port: u16, reaches: &str| {
                let argv = [
                    "env",
                    &coordinator,
                    &program,
                    "shop",
                    &way.to_string(),
                    name,
                    &port.to_string(),
                    &decider,
                    reaches,
                ];
                start(name, port, argv.map(str::to_owned).to_vec())
            };
            let mut processes = Vec::new();
            for ((name, port), database) in SERVICES.into_iter().zip(ports).zip(&databases) {
                let mut url = database.routed.clone();
                if let Some(mode) = way.proxy_flags() {
                    processes.push(start_proxy(accede, mode, &decider, &mut url).await?);
                }
                processes.push(in_rust(name, port, url.as_str()).await?);
            }
            processes.push(in_rust("front", front, &urls).await?);
            processes
        };
        Ok(Self {
            way,
            front: format!("http://127.0.0.1:{front}"),
            processes,
            databases,
            last_order: AtomicI64::new(0),
        })
    }

    pub(super) fn next_order(&self) -> i64 {
        self.last_order.fetch_add(1, Relaxed) + 1
    }

    pub(super) async fn close(self) -> anyhow::Result<()> {
        try_join_all(self.processes.into_iter().map(Running::stop)).await?;
        try_join_all(self.databases.into_iter().map(Database::remove)).await?;
        Ok(())
    }
}

/// Runs `accede schema` with the binary under test, whose migrations may differ from this program's.
async fn change_schema(accede: &Path, verb: &str, url: &Url) -> anyhow::Result<()> {
    let output = Command::new(accede)
        .args(["schema", verb, url.as_str()])
        .output()
        .await
        .with_context(|| format!("cannot run {}", accede.display()))?;
    ensure!(
        output.status.success(),
        "accede schema {verb} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Starts a proxy for the database at `url`, and points `url` at it. It runs beside its service, so
/// only its own connections are delayed.
async fn start_proxy(
    accede: &Path,
    mode: &str,
    coordinator: &str,
    url: &mut Url,
) -> anyhow::Result<Running> {
    let port = free_port();
    let flags = format!(
        "proxy {url} {mode} --coordinator {coordinator} --listen 127.0.0.1:{port} --lock-wait {}s",
        LOCK_WAIT.as_secs()
    );
    let mut argv = vec![accede.display().to_string()];
    argv.extend(flags.split(' ').map(str::to_owned));
    url.set_host(Some("127.0.0.1"))?;
    url.set_port(Some(port))
        .map_err(|()| anyhow!("the database's URL takes no port"))?;
    url.set_query(None);
    start("the proxy", port, argv).await
}

async fn start(name: &'static str, port: u16, argv: Vec<String>) -> anyhow::Result<Running> {
    let running = Running::start(name, "KILL", TempDir::with_prefix("accede-bench-")?, argv)?;
    running.listening(port, START_TIMEOUT).await?;
    Ok(running)
}
