//! Starts and stops the shop's processes: the database, the coordinator and the services.

use std::{
    fs,
    net::{TcpListener, UdpSocket},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use shop_api::{database::DatabaseKind, mode::ShopMode};
use tempfile::TempDir;
use tonic::transport::Endpoint;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::{
    args::Chosen,
    clients::Clients,
    cluster::Cluster,
    databases::Databases,
    front::{self, Front},
    gateway::Gateway,
    observer::Observers,
    operator::Operator,
    plan::{Plan, programs},
    process::Process,
    report::Progress,
    scenarios::Layout,
    server,
    side_effects::SideEffects,
    wait::until,
};

/// How long a process may take until it is ready.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// How long dropping the tables from the user's databases may take after an interrupt.
const ABANDON_LIMIT: Duration = Duration::from_secs(5);

/// The processes of the shop, in the order in which they start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Coordinator,
    /// The other two coordinators of a cluster.
    Second,
    Third,
    StockProxy,
    AccountProxy,
    OrderProxy,
    Stock,
    Account,
    Order,
    Front,
    Gateway,
}

impl Part {
    pub(crate) const ALL: [Self; 11] = [
        Self::Coordinator,
        Self::Second,
        Self::Third,
        Self::StockProxy,
        Self::AccountProxy,
        Self::OrderProxy,
        Self::Stock,
        Self::Account,
        Self::Order,
        Self::Front,
        Self::Gateway,
    ];
    /// The services with a database.
    pub(crate) const SERVICES: [Self; 3] = [Self::Stock, Self::Account, Self::Order];
    /// The `accede proxy` processes of the stock, account and order services, when those are
    /// written in Python, Node and Go.
    pub(crate) const PROXIES: [Self; 3] = [Self::StockProxy, Self::AccountProxy, Self::OrderProxy];

    pub(crate) const MEMBERS: [Self; 3] = [Self::Coordinator, Self::Second, Self::Third];

    pub(crate) fn is_coordinator(self) -> bool {
        Self::MEMBERS.contains(&self)
    }

    pub(crate) fn is_proxy(self) -> bool {
        Self::PROXIES.contains(&self)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Second => "coordinator-2",
            Self::Third => "coordinator-3",
            Self::StockProxy => "stock-proxy",
            Self::AccountProxy => "account-proxy",
            Self::OrderProxy => "order-proxy",
            Self::Stock => "stock",
            Self::Account => "account",
            Self::Order => "order",
            Self::Front => "front",
            Self::Gateway => "gateway",
        }
    }
}

/// The running shop. Dropping it ends its processes and removes its files.
pub(crate) struct Shop {
    plan: Plan,
    processes: Vec<Option<Process>>,
    pub(crate) databases: Databases,
    pub(crate) operator: Operator,
    pub(crate) front: Front,
    pub(crate) observers: Observers,
    pub(crate) kind: DatabaseKind,
    pub(crate) mode: ShopMode,
    pub(crate) clients: Option<Clients>,
    /// The check of rows written by cascades and triggers, which only the shop in Python, Node and
    /// Go has.
    pub(crate) side_effects: Option<SideEffects>,
    own_databases: bool,
    // Fields drop in declaration order, so the database server stops after its clients, and the
    // files are removed last.
    server: Option<Process>,
    home: TempDir,
}

/// Whether to keep the shop running at the end, and whether to drop existing tables at the start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choices {
    pub(crate) keep: bool,
    pub(crate) reset: bool,
}

impl Shop {
    /// Starts all of the shop's processes, and reports each activity to `progress`.
    pub(crate) async fn start(
        chosen: Chosen,
        choices: Choices,
        progress: &Progress,
    ) -> Result<Self> {
        let gateway = chosen.layout == Layout::Gateway;
        let programs = programs(chosen.clients, gateway)?;
        let home = tempfile::Builder::new().prefix("accede-demo-").tempdir()?;
        // The database server runs as another user, and must reach its directory inside this one.
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o711))?;
        let own_databases = chosen.own.is_some();
        let port = free_port()?;
        let (databases, server) = match chosen.own {
            Some(urls) => (urls, None),
            None => {
                progress.doing(&format!("starting {}", chosen.kind.name()));
                let (server, urls) =
                    server::start(chosen.kind, home.path(), port, choices.keep).await?;
                (urls, server)
            }
        };
        let observers = Observers::start().await?;
        let plan = Plan {
            home: home.path().to_owned(),
            programs,
            databases,
            kind: chosen.kind,
            mode: chosen.mode,
            clients: chosen.clients,
            gateway,
            extra_port: free_port()?,
            ports: free_ports()?,
            sql_ports: free_ports()?,
            cluster: match chosen.layout {
                Layout::Cluster => Some(Cluster::start(None).await?),
                Layout::Store => {
                    let store = server::url(chosen.kind, home.path(), port, server::STORE);
                    Some(Cluster::start(Some(store)).await?)
                }
                _ => None,
            },
            observers: observers.callback(),
            broker: None,
            keep: choices.keep,
        };
        let databases = Databases::connect(&plan.databases, plan.mode).await?;
        if choices.reset {
            databases.drop_tables().await?;
        } else {
            databases.refuse_used().await?;
        }
        let mut shop = Self {
            operator: Operator::new(plan.url(Part::Coordinator))?,
            front: Front::new(
                plan.url(if plan.gateway {
                    Part::Gateway
                } else {
                    Part::Front
                }),
                plan.clients.is_some(),
            )?,
            observers,
            processes: Part::ALL.iter().map(|_| None).collect(),
            kind: chosen.kind,
            mode: chosen.mode,
            clients: chosen.clients,
            side_effects: None,
            own_databases,
            databases,
            server,
            home,
            plan,
        };
        let opened = shop.open(progress).await;
        if opened.is_err() {
            shop.show_logs(progress);
        }
        opened.map(|()| shop)
    }

    async fn open(&mut self, progress: &Progress) -> Result<()> {
        progress.doing("creating the schemas");
        let databases = &self.plan.databases;
        if let Some(clients) = self.clients {
            self.databases
                .create_tables(self.kind, clients.tables(self.kind))
                .await?;
        }
        let verbs: &[&str] = match self.clients {
            Some(Clients::Polyglot) if self.kind == DatabaseKind::Postgres => {
                &["create", "capture"]
            }
            None | Some(Clients::Polyglot | Clients::Held) => &["create"],
            Some(Clients::Seata | Clients::Dtm) => &[],
        };
        for url in [&databases.order, &databases.stock, &databases.account] {
            for verb in verbs {
                self.plan.schema(verb, url).await?;
            }
        }
        if self.plan.has_proxies() {
            self.side_effects = Some(SideEffects::before_orders(&self.databases, self.kind).await?);
        }
        // The services need not wait for the coordinator, so all start concurrently.
        progress.doing("starting the coordinator and the services");
        for part in self.plan.parts() {
            self.processes[part as usize] = Some(self.plan.start(part)?);
        }
        for part in self.plan.parts() {
            self.ready(part).await?;
        }
        self.databases.fill().await
    }

    /// Whether the proxies hold a session for each order.
    pub(crate) fn is_held(&self) -> bool {
        self.clients == Some(Clients::Held)
    }

    /// The processes that run phase two in the databases.
    pub(crate) fn agents(&self) -> [Part; 3] {
        if self.plan.has_proxies() {
            Part::PROXIES
        } else {
            Part::SERVICES
        }
    }

    fn process(&mut self, part: Part) -> Result<&mut Process> {
        self.processes[part as usize]
            .as_mut()
            .with_context(|| format!("{} is not running", part.name()))
    }

    /// Waits until this process is ready to serve requests.
    pub(crate) async fn ready(&mut self, part: Part) -> Result<()> {
        let url = self.plan.url(part);
        let (operator, speaks_json) = (self.operator.clone(), self.clients.is_some());
        let gateway = self.gateway();
        let process = self.process(part)?;
        until(
            format_args!("{} is ready", part.name()),
            READY_LIMIT,
            async || {
                process.check_alive()?;
                if part.is_coordinator() {
                    ensure!(
                        operator.status().await?.leader,
                        "no leader has been elected yet"
                    );
                    return Ok(());
                }
                if part == Part::Gateway {
                    return gateway.metrics().await.map(drop);
                }
                if speaks_json {
                    let path = if part.is_proxy() { "readyz" } else { "health" };
                    let answer = front::http()
                        .build()?
                        .get(format!("{url}/{path}"))
                        .send()
                        .await?;
                    return Ok(answer.error_for_status().map(drop)?);
                }
                let channel = Endpoint::from_shared(url.clone())?.connect().await?;
                let answer = HealthClient::new(channel)
                    .check(HealthCheckRequest::default())
                    .await?;
                let status = answer.into_inner().status();
                ensure!(
                    status == ServingStatus::Serving,
                    "it is {}",
                    status.as_str_name()
                );
                Ok(())
            },
        )
        .await
    }

    /// Kills a process with SIGKILL.
    pub(crate) fn kill(&mut self, part: Part) -> Result<()> {
        self.process(part)?.kill()?;
        self.processes[part as usize] = None;
        Ok(())
    }

    /// Restarts a process with the same address and data.
    pub(crate) fn restart(&mut self, part: Part) -> Result<()> {
        self.processes[part as usize] = Some(self.plan.start(part)?);
        Ok(())
    }

    /// Restarts the services, with this broker or without one.
    pub(crate) async fn use_broker(&mut self, url: Option<String>) -> Result<()> {
        self.plan.broker = url;
        for part in Part::SERVICES {
            self.stop_part(part).await?;
        }
        self.restore().await
    }

    pub(crate) fn gateway(&self) -> Gateway {
        Gateway::of(&self.plan)
    }

    pub(crate) fn cluster(&self) -> Result<&Cluster> {
        self.plan
            .cluster
            .as_ref()
            .context("the shop has only one coordinator")
    }

    /// Stops a process cleanly with SIGTERM.
    pub(crate) async fn stop_part(&mut self, part: Part) -> Result<()> {
        self.process(part)?.stop().await
    }

    /// Suspends a process with SIGSTOP, so that it stays alive but does not respond.
    pub(crate) fn freeze(&mut self, part: Part) -> Result<()> {
        self.process(part)?.signal(Signal::STOP)
    }

    /// Resumes a suspended process with SIGCONT.
    pub(crate) fn thaw(&mut self, part: Part) -> Result<()> {
        self.process(part)?.signal(Signal::CONT)
    }

    /// Heals any partition, restarts or resumes every process, and waits until all are ready.
    pub(crate) async fn restore(&mut self) -> Result<()> {
        if let Some(cluster) = &self.plan.cluster {
            cluster.cut_off(None);
        }
        for part in self.plan.parts() {
            let runs = match &mut self.processes[part as usize] {
                Some(process) => process.exited()?.is_none(),
                None => false,
            };
            if runs {
                self.thaw(part)?;
            } else {
                self.restart(part)?;
            }
        }
        for part in self.plan.parts() {
            self.ready(part).await?;
        }
        Ok(())
    }

    /// Stops all processes cleanly, each within a time limit, and removes the files.
    pub(crate) async fn stop(mut self) -> Result<()> {
        let mut stopped = Ok(());
        for part in Part::ALL.into_iter().rev() {
            if let Some(mut process) = self.processes[part as usize].take() {
                stopped = stopped.and(process.stop().await);
            }
        }
        if self.own_databases {
            stopped = stopped.and(self.databases.drop_tables().await);
        }
        self.databases.close().await;
        if let Some(mut server) = self.server.take() {
            stopped = stopped.and(server.stop().await);
        }
        stopped
    }

    /// Kills all processes immediately.
    pub(crate) async fn abandon(mut self) {
        for process in self.processes.iter_mut().flatten() {
            // An error means that the process is already gone.
            let _ = process.kill();
        }
        if self.own_databases {
            // Ignore errors, since the user is quitting. The next run reports any leftover tables.
            let _ = tokio::time::timeout(ABANDON_LIMIT, self.databases.drop_tables()).await;
        }
        if let Some(mut server) = self.server.take() {
            let _ = server.quit();
        }
    }

    /// Prints the last lines of each process's log.
    pub(crate) fn show_logs(&self, progress: &Progress) {
        for process in self.running() {
            let (name, tail) = (process.name(), process.log_tail());
            progress.say(&format!("--- last lines of the {name} log ---\n{tail}"));
        }
    }

    /// Returns the running processes in the order in which they should be stopped.
    pub(crate) fn running(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().rev().flatten().chain(&self.server)
    }

    /// Leaves the processes running and the files where they are.
    pub(crate) fn leave(mut self) -> PathBuf {
        for process in self.processes.iter_mut().flatten().chain(&mut self.server) {
            process.leave();
        }
        self.home.disable_cleanup(true);
        self.home.path().to_owned()
    }

    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the addresses of the processes and databases, to show to the user.
    pub(crate) fn addresses(&self) -> Vec<(&'static str, String)> {
        let mut all: Vec<_> = self
            .plan
            .parts()
            .into_iter()
            .map(|part| (part.name(), self.plan.url(part)))
            .collect();
        all.insert(
            0,
            ("console", self.plan.url(Part::Coordinator) + "/console"),
        );
        if !self.own_databases {
            let databases = &self.plan.databases;
            all.push(("order database", databases.order.clone()));
            all.push(("stock database", databases.stock.clone()));
            all.push(("account database", databases.account.clone()));
        }
        all
    }
}

pub(crate) fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let mut ports = [0; N];
    for port in &mut ports {
        *port = free_port()?;
    }
    Ok(ports)
}

/// Returns a free port. It is below the kernel's range for outgoing connections, so that it is
/// still free when a killed process restarts.
pub(crate) fn free_port() -> Result<u16> {
    for _ in 0..1_000 {
        let port = rand::random_range(10_000..32_000);
        let address = ("127.0.0.1", port);
        // The UDP socket stays open, so that another demo does not take the port during a restart.
        if let (Ok(_), Ok(reservation)) = (TcpListener::bind(address), UdpSocket::bind(address)) {
            std::mem::forget(reservation);
            return Ok(port);
        }
    }
    bail!("no free port between 10000 and 32000")
}
