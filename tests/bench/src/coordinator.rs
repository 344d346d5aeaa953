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
use anyhow::{Context as _, bail};
use futures_util::future::try_join_all;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::{child::Running, clock};

/// How long the coordinator may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks of whether the coordinator has started.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running coordinator with its own data directory.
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
            "--data-dir".as_ref(),
            data.as_os_str(),
            "--listen".as_ref(),
            listen.as_ref(),
        ];
        let wrapper = wrapper.iter().map(AsRef::as_ref);
        let argv = wrapper.chain(argv).chain(flags.iter().map(AsRef::as_ref));
        let running = Running::start("the coordinator", signal, folder, argv)?;
        let address = format!("http://{listen}");
        let channel = Endpoint::from_shared(address.clone())?.connect_lazy();
        Ok(Self {
            running,
            address,
            channel,
        })
    }

    async fn wait_for_leader(mut self) -> anyhow::Result<Self> {
        let until = clock::now() + START_TIMEOUT;
        loop {
            match self.status().await {
                Ok(status) if status.leader => return Ok(self),
                other if clock::now() >= until => {
                    let problem = other.map_or_else(
                        |error| format!("{error:#}"),
                        |_| "it is not the leader".to_owned(),
                    );
                    bail!("the coordinator did not start: {problem}; {}", self.tail());
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the leader's status.
    ///
    /// # Errors
    /// Fails if the coordinator does not respond.
    pub(crate) async fn status(&mut self) -> anyhow::Result<CoordinatorStatus> {
        let status = OperatorClient::new(self.channel.clone())
            .get_status(GetStatusRequest {})
            .await;
        Ok(status
            .context("the coordinator did not report its status")?
            .into_inner())
    }

    /// Returns the combined counters of these members since they started.
    ///
    /// # Errors
    /// Fails if a member does not respond.
    pub(crate) async fn total_counters(members: &[Self]) -> anyhow::Result<Counters> {
        let mut counters = Counters::default();
        for Self { channel, .. } in members {
            let mut request = tonic::Request::new(GetStatusRequest {});
            request
                .metadata_mut()
                .insert(header::READ, header::LOCAL.parse()?);
            let status = OperatorClient::new(channel.clone())
                .get_status(request)
                .await?
                .into_inner();
            counters.fsyncs += status.forced_writes;
            counters.log_entries = counters.log_entries.max(status.log_index);
            if members.len() > 1 {
                let seen = ClusterClient::new(channel.clone())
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
