//! How each process of the shop is started.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use shop_api::mode::ShopMode;

use crate::{
    args::DatabaseUrls,
    cluster::Cluster,
    process::{Process, Start},
    shop::Part,
};

/// What there is to know about a shop before it starts.
pub(crate) struct Plan {
    pub(crate) home: PathBuf,
    pub(crate) programs: PathBuf,
    pub(crate) databases: DatabaseUrls,
    pub(crate) mode: ShopMode,
    pub(crate) ports: [u16; Part::ALL.len()],
    /// `None`: there is one coordinator.
    pub(crate) cluster: Option<Cluster>,
    /// Where steps of orders are told, see [`crate::observer::Observers`].
    pub(crate) observers: String,
    /// What carries the messages, unless the coordinator does.
    pub(crate) broker: Option<String>,
    pub(crate) keep: bool,
}

impl Plan {
    /// In the order in which they start.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let runs = |part: &Part| self.cluster.is_some() || !Part::MEMBERS[1..].contains(part);
        Part::ALL.into_iter().filter(runs).collect()
    }

    fn coordinators(&self) -> String {
        let all = self
            .parts()
            .into_iter()
            .filter(|part| part.is_coordinator());
        all.map(|part| self.url(part)).collect::<Vec<_>>().join(",")
    }

    fn listen(&self, part: Part) -> String {
        format!("127.0.0.1:{}", self.ports[part as usize])
    }

    pub(crate) fn url(&self, part: Part) -> String {
        format!("http://{}", self.listen(part))
    }

    pub(crate) async fn create_schema(&self, url: &str) -> Result<()> {
        let output = tokio::process::Command::new(self.programs.join("accede"))
            .args(["schema", "create", url])
            .kill_on_drop(true)
            .output()
            .await?;
        if !output.status.success() {
            bail!(
                "accede schema create: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(())
    }

    pub(crate) fn start(&self, part: Part) -> Result<Process> {
        let program = match part {
            Part::Coordinator | Part::Second | Part::Third => "accede",
            Part::Stock => "shop-stock",
            Part::Account => "shop-account",
            Part::Order => "shop-order",
            Part::Front => "shop-front",
        };
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(&self.home);
        // The shop's daemon has its defaults, whatever is set for one of the user's own.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ACCEDE_") {
                command.env_remove(name);
            }
        }
        if part.is_coordinator() {
            command
                .args(["serve", "--listen", &self.listen(part)])
                // Orders in the mode saga have steps that tell how far they are.
                .args(["--saga-callbacks", &self.observers, "--data-dir"])
                .arg(self.home.join(part.name()))
                .args(self.cluster.iter().flat_map(|cluster| cluster.flags(part)));
        } else {
            command
                .args(["--listen", &self.listen(part)])
                .args(["--coordinator", &self.coordinators()])
                .env("SHOP_MODE", self.mode.name())
                .env_remove("SHOP_BROKER")
                .envs(self.broker.iter().map(|url| ("SHOP_BROKER", url)));
        }
        match part {
            Part::Coordinator | Part::Second | Part::Third => {}
            // A URL may hold a password: not where others can list it.
            Part::Stock => {
                command.env("STOCK_DATABASE_URL", &self.databases.stock);
            }
            Part::Account => {
                command.env("ACCOUNT_DATABASE_URL", &self.databases.account);
            }
            Part::Order => {
                command.env("ORDER_DATABASE_URL", &self.databases.order);
            }
            Part::Front => {
                command
                    .args(["--stock", &self.url(Part::Stock)])
                    .args(["--account", &self.url(Part::Account)])
                    .args(["--orders", &self.url(Part::Order)])
                    .arg("--allow-observers");
            }
        }
        Process::start(Start {
            name: part.name(),
            command,
            user: None,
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

/// The folder of this program; the others were built into the same one.
pub(crate) fn programs() -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    let folder = own.parent().context("this program is in no folder")?;
    for program in [
        "accede",
        "shop-stock",
        "shop-account",
        "shop-order",
        "shop-front",
    ] {
        ensure!(
            folder.join(program).exists(),
            "{program} is not in {}; run ./dev demo, which builds it",
            folder.display()
        );
    }
    Ok(folder.to_owned())
}
