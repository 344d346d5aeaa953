//! Builds the command line of each process of the shop.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use shop_api::{database::DatabaseKind, mode::ShopMode};

use crate::{
    args::DatabaseUrls,
    clients::Clients,
    cluster::Cluster,
    gateway::Gateway,
    process::{Process, Start},
    shop::Part,
};

/// The configuration from which the shop's processes are started.
pub(crate) struct Plan {
    pub(crate) home: PathBuf,
    pub(crate) programs: PathBuf,
    pub(crate) databases: DatabaseUrls,
    pub(crate) kind: DatabaseKind,
    pub(crate) mode: ShopMode,
    /// The client library of the services, or `None` for the Rust services.
    pub(crate) clients: Option<Clients>,
    pub(crate) gateway: bool,
    /// The coordinator's port for Seata or DTM clients, or the gateway's port for metrics.
    pub(crate) extra_port: u16,
    pub(crate) ports: [u16; Part::ALL.len()],
    /// The port on which each of [`Part::PROXIES`] accepts SQL. Each one's HTTP port is in `ports`.
    pub(crate) sql_ports: [u16; Part::PROXIES.len()],
    /// The TCP proxies between the cluster's members, or `None` if there is only one coordinator.
    pub(crate) cluster: Option<Cluster>,
    /// The callback URL to which saga steps are reported; see [`crate::observer::Observers`].
    pub(crate) observers: String,
    /// The URL of the message broker, or `None` if the coordinator delivers the messages.
    pub(crate) broker: Option<String>,
    pub(crate) keep: bool,
}

impl Plan {
    /// Returns the processes of this shop, in the order in which they start.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let runs = |part: &Part| match part {
            Part::Second | Part::Third => self
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.members().contains(part)),
            Part::Gateway => self.gateway,
            part if part.is_proxy() => self.has_proxies(),
            _ => true,
        };
        Part::ALL.into_iter().filter(runs).collect()
    }

    pub(crate) fn has_proxies(&self) -> bool {
        matches!(self.clients, Some(Clients::Polyglot | Clients::Held))
    }

    fn coordinators(&self) -> String {
        let all = self
            .parts()
            .into_iter()
            .filter(|part| part.is_coordinator());
        all.map(|part| self.url(part)).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn listen(&self, part: Part) -> String {
        format!("127.0.0.1:{}", self.ports[part as usize])
    }

    pub(crate) fn url(&self, part: Part) -> String {
        format!("http://{}", self.listen(part))
    }

    /// Runs `accede schema VERB URL`.
    pub(crate) async fn schema(&self, verb: &str, url: &str) -> Result<()> {
        let output = tokio::process::Command::new(self.programs.join("accede"))
            .args(["schema", verb, url])
            .kill_on_drop(true)
            .output()
            .await?;
        if !output.status.success() {
            bail!(
                "accede schema {verb}: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(())
    }

    fn coordinator(&self, part: Part) -> Command {
        let mut command = Command::new(self.programs.join("accede"));
        // In saga mode, orders have callback steps that report their progress.
        let mut callbacks = vec![self.observers.clone()];
        command.arg("serve");
        if let Some(flag) = self.clients.and_then(Clients::flag) {
            command.args([flag, &self.extra_address()]);
            callbacks.extend(Part::SERVICES.map(|part| self.url(part)));
        }
        command
            .args(["--listen", &self.listen(part)])
            .args(["--saga-callbacks", &callbacks.join(" ")])
            .args(self.cluster.iter().flat_map(|cluster| cluster.flags(part)));
        if self.cluster.iter().all(|cluster| cluster.store.is_none()) {
            command.arg("--data-dir").arg(self.home.join(part.name()));
        }
        command
    }

    fn extra_address(&self) -> String {
        format!("127.0.0.1:{}", self.extra_port)
    }

    /// The databases of [`Part::SERVICES`].
    fn database_urls(&self) -> [&str; 3] {
        let urls = &self.databases;
        [&urls.stock, &urls.account, &urls.order]
    }

    /// The address and the database of the proxy at this position in [`Part::PROXIES`].
    fn proxied(&self, position: usize) -> (String, &str) {
        let listen = format!("127.0.0.1:{}", self.sql_ports[position]);
        (listen, self.database_urls()[position])
    }

    /// Returns the connection string for the service at this position in [`Part::SERVICES`].
    fn connection_string(&self, position: usize) -> String {
        let (proxy, url) = self.proxied(position);
        if !self.has_proxies() {
            return url.to_owned();
        }
        let name = url.rsplit('/').next().unwrap_or_default();
        if self.kind == DatabaseKind::Postgres {
            format!("postgres://postgres@{proxy}/{name}")
        } else {
            format!("mysql://root@{proxy}/{name}")
        }
    }

    fn proxy(&self, part: Part) -> Command {
        let (listen, url) = self.proxied(part as usize - Part::PROXIES[0] as usize);
        let mut command = Command::new(self.programs.join("accede"));
        command
            .args(["proxy", url, "--listen", &listen])
            .args(["--http-listen", &self.listen(part)])
            .args(["--coordinator", &self.coordinators()]);
        if self.clients == Some(Clients::Held) {
            command.args(["--mode", "held"]);
        }
        command
    }

    fn service(&self, part: Part) -> Command {
        let mut command;
        if let Some(clients) = self.clients {
            let coordinator = match clients.flag() {
                Some(_) => self.extra_address(),
                None => self.coordinators(),
            };
            command = clients.command(&self.programs, part);
            command
                .arg(self.listen(part))
                .env("COORDINATOR", coordinator);
        } else {
            command = Command::new(self.programs.join(format!("shop-{}", part.name())));
            command
                .args(["--listen", &self.listen(part)])
                .args(["--coordinator", &self.coordinators()])
                .args((part == Part::Front).then_some("--allow-observers"))
                .args((part == Part::Front && self.gateway).then_some("--behind-gateway"))
                .env("SHOP_MODE", self.mode.name())
                .env_remove("SHOP_BROKER")
                .envs(self.broker.iter().map(|url| ("SHOP_BROKER", url)));
        }
        for (position, service) in Part::SERVICES.into_iter().enumerate() {
            let name = service.name().to_uppercase();
            // Pass the URL in the environment: it may contain a password, and arguments are public.
            if part == service {
                command.env(
                    format!("{name}_DATABASE_URL"),
                    self.connection_string(position),
                );
            } else if part == Part::Front {
                command.env(format!("{name}_URL"), self.url(service));
            }
        }
        command
    }

    pub(crate) fn start(&self, part: Part) -> Result<Process> {
        let mut command = match part.is_coordinator() {
            true => self.coordinator(part),
            false if part == Part::Gateway => Gateway::of(self).command(self)?,
            false if part.is_proxy() => self.proxy(part),
            false => self.service(part),
        };
        command.current_dir(&self.home);
        // Use the default settings, even if the user has set variables for their own coordinator.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ACCEDE_") {
                command.env_remove(name);
            }
        }
        if self.has_proxies() {
            command.env("ACCEDE_COORDINATOR", self.coordinators());
        }
        Process::start(Start {
            name: part.name(),
            command,
            log: log_of(&self.home, part.name()),
            stop: Signal::TERM,
            end: Signal::KILL,
            keep: self.keep,
        })
    }
}

fn log_of(home: &Path, name: &str) -> PathBuf {
    home.join(format!("{name}.log"))
}

/// Returns the demo's own directory, after checking that the other binaries were built there too.
pub(crate) fn programs(clients: Option<Clients>, gateway: bool) -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    let folder = own
        .parent()
        .context("the demo's executable has no parent directory")?;
    let services = match clients {
        Some(clients) => vec![clients.folder()],
        None => vec!["shop-stock", "shop-account", "shop-order", "shop-front"],
    };
    let gateway = gateway.then_some("shop-gateway");
    for program in ["accede"].into_iter().chain(services).chain(gateway) {
        ensure!(
            folder.join(program).exists(),
            "{program} is not in {}; run ./dev demo, which builds it",
            folder.display()
        );
    }
    Ok(folder.to_owned())
}
