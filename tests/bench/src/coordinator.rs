//! Runs the coordinator under test: the real daemon, in its own process.

use std::{path::Path, time::Duration};

use accede_proto::{
    header,
    v1::{
        CoordinatorStatus, Empty, GetStatusRequest, cluster_client::ClusterClient,
        operator_client::OperatorClient,
    },
};
use accede_tests::daemon::free_port;
use anyhow::{Context as _, bail, ensure};
use futures_util::future::try_join_all;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::{child::Running, clock};

/// How long the coordinator may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between checks of whether the coordinator has started.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running coordinator, with its own data directory or on a store.
pub(crate) struct Coordinator {
    pub(crate) running: Running,
    /// The coordinator's URL, like `http://127.0.0.1:7700`.
    pub(crate) address: String,
    channel: Channel,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) fsyncs: u64,
    pub(crate) log_entries: u64,
    pub(crate) member_messages: u64,
}

impl Coordinator {
    /// Starts `program serve` and waits until it is the leader.
    ///
    /// # Errors
    /// Fails if the coordinator does not start. The message includes its output.
    pub(crate) async fn start(program: &Path) -> anyhow::Result<Self> {
        Self::start_with(&[], program, &[]).await
    }

    /// Like [`Self::start`], with extra flags. `wrapper` is a command prefix, such as `env
    /// NAME=VALUE`.
    pub(crate) async fn start_with(
        wrapper: &[String],
        program: &Path,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        Self::spawn(wrapper, program, "TERM", flags)?
            .wait_for_leader()
            .await
    }

    /// Starts a cluster of three and returns its members, the leader first. `signal` is the signal
    /// that [`Self::stop`] sends.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(crate) async fn start_three(program: &Path, signal: &str) -> anyhow::Result<Vec<Self>> {
        Self::start_three_with(&[], program, signal, Ok).await
    }

    /// Like [`Self::start_three`], with a command prefix. `route` returns the address through which
    /// the other members reach a member.
    pub(crate) async fn start_three_with(
        wrapper: &[String],
        program: &Path,
        signal: &str,
        route: impl Fn(String) -> anyhow::Result<String>,
    ) -> anyhow::Result<Vec<Self>> {
        let mut addresses = Vec::new();
        for _ in 0..3 {
            let listen = format!("127.0.0.1:{}", free_port());
            addresses.push((route(listen.clone())?, listen));
        }
        // The member whose name sorts first bootstraps the cluster and becomes its leader.
        addresses.sort();
        let names: Vec<&str> = addresses.iter().map(|(name, _)| name.as_str()).collect();
        let members = names.join(",");
        let spawn = async |(name, listen): &(String, String)| {
            let flags = [
                "--name",
                name,
                "--peer-listen",
                listen,
                "--members",
                &members,
            ];
            Self::spawn(wrapper, program, signal, &flags)?
                .wait_for_leader()
                .await
        };
        try_join_all(addresses.iter().map(spawn)).await
    }

    /// Starts `count` instances on the store at `url` and returns them, the leader first. `signal`
    /// is as in [`Self::start_three`].
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(crate) async fn start_instances(
        program: &Path,
        signal: &str,
        url: &str,
        count: usize,
    ) -> anyhow::Result<Vec<Self>> {
        let mut all = Vec::new();
        for _ in 0..count {
            let name = format!("127.0.0.1:{}", free_port());
            let instance = Self::spawn(&[], program, signal, &["--store", url, "--name", &name])?;
            all.push(instance.wait_for_leader().await?);
        }
        let leader = &all[0];
        let knows_all = async || {
            let mut cluster = ClusterClient::new(leader.channel.clone());
            let members = cluster.list_members(Empty {}).await?.into_inner().members;
            let following = members
                .iter()
                .filter(|one| one.present && one.behind_ms.is_some());
            ensure!(following.count() == count, "it lists {members:?}");
            Ok(())
        };
        leader.wait_until(knows_all).await?;
        Ok(all)
    }

    fn spawn(
        wrapper: &[String],
        program: &Path,
        signal: &str,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        if !program.is_file() {
            bail!(
                "{} does not exist: build it with `cargo build --release -p accede-cli`, or \
                 pass its path with --accede",
                program.display()
            );
        }
        let folder = TempDir::with_prefix("accede-bench-")?;
        let listen = format!("127.0.0.1:{}", free_port());
        let data = folder.path().join("data");
        let argv = [
            program.as_os_str(),
            "serve".as_ref(),
            "--listen".as_ref(),
            listen.as_ref(),
        ];
        let data_dir =
            (!flags.contains(&"--store")).then(|| ["--data-dir".as_ref(), data.as_os_str()]);
        let wrapper = wrapper.iter().map(AsRef::as_ref);
        let argv = wrapper
            .chain(argv)
            .chain(data_dir.into_iter().flatten())
            .chain(flags.iter().map(AsRef::as_ref));
        let running = Running::start("the coordinator", signal, folder, argv)?;
        let address = format!("http://{listen}");
        let channel = Endpoint::from_shared(address.clone())?.connect_lazy();
        Ok(Self {
            running,
            address,
            channel,
        })
    }

    async fn wait_for_leader(self) -> anyhow::Result<Self> {
        let has_leader = async || {
            ensure!(self.status().await?.leader, "it is not the leader");
            Ok(())
        };
        self.wait_until(has_leader).await?;
        Ok(self)
    }

    /// Polls until `check` succeeds, which a coordinator that has started lets it do.
    ///
    /// # Errors
    /// Fails after the time that a start may take, with the last error and the coordinator's output.
    async fn wait_until(&self, check: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let until = clock::now() + START_TIMEOUT;
        while let Err(problem) = check().await {
            if clock::now() >= until {
                bail!(
                    "the coordinator did not start: {problem:#}; {}",
                    self.tail()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the leader's status.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond.
    pub(crate) async fn status(&self) -> anyhow::Result<CoordinatorStatus> {
        let status = OperatorClient::new(self.channel.clone())
            .get_status(GetStatusRequest {})
            .await;
        Ok(status
            .context("the coordinator did not report its status")?
            .into_inner())
    }

    /// Returns this coordinator's own status, even if it does not lead.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond.
    async fn local_status(&self) -> anyhow::Result<CoordinatorStatus> {
        let mut request = tonic::Request::new(GetStatusRequest {});
        request
            .metadata_mut()
            .insert(header::READ, header::LOCAL.parse()?);
        let mut operator = OperatorClient::new(self.channel.clone());
        Ok(operator.get_status(request).await?.into_inner())
    }

    /// Returns the combined counters of these members since they started.
    ///
    /// # Errors
    /// Fails if a member does not respond.
    pub(crate) async fn total_counters(members: &[Self]) -> anyhow::Result<Counters> {
        let mut counters = Counters::default();
        for member in members {
            let status = member.local_status().await?;
            counters.fsyncs += status.forced_writes;
            counters.log_entries = counters.log_entries.max(status.log_index);
            if members.len() > 1 {
                let seen = ClusterClient::new(member.channel.clone())
                    .list_members(Empty {})
                    .await?;
                // Count each request and its response.
                counters.member_messages += 2 * seen.get_ref().requests_sent;
            }
        }
        Ok(counters)
    }

    /// Returns the end of the coordinator's output.
    pub(crate) fn tail(&self) -> String {
        self.running.tail()
    }

    /// Stops the coordinator.
    ///
    /// # Errors
    /// Fails if the process does not exit.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.running.stop().await
    }
}
