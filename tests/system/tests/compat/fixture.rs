//! A daemon with the Seata and DTM listeners enabled.

use std::time::Duration;

use accede_tests::{
    daemon::{Daemon, binary, free_port, without_settings},
    eventually,
};
use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tokio::process::Command;

use crate::SOON;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Fixture {
    pub(crate) daemon: Option<Daemon>,
    port: u16,
    /// The address of the Seata listener.
    pub(crate) seata: String,
    /// The addresses of the DTM listeners, for HTTP and for gRPC.
    pub(crate) dtm: [String; 2],
    /// The only address that the daemon may call.
    pub(crate) service: String,
    pub(crate) folder: TempDir,
    /// Extra flags and their values for the next start. A switch has an empty value.
    pub(crate) flags: Vec<[String; 2]>,
}

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl Fixture {
    pub(crate) async fn new() -> Result<Self> {
        let mut fixture = Self {
            daemon: None,
            port: free_port(),
            seata: String::new(),
            dtm: [free_address(), free_address()],
            service: free_address(),
            folder: tempfile::tempdir()?,
            flags: Vec::new(),
        };
        fixture.move_seata_listener().await?;
        Ok(fixture)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Kills the daemon and starts it again.
    pub(crate) async fn crash(&mut self) -> Result<()> {
        self.daemon = None;
        let (seata, [http, grpc], service) = (&self.seata, &self.dtm, &self.service);
        let callbacks = format!("http://{service} grpc://{service}");
        let flags = [
            ["--segment-bytes", "8MiB"],
            ["--seata-listen", seata],
            ["--dtm-listen", http],
            ["--dtm-grpc-listen", grpc],
            ["--saga-callbacks", &callbacks],
        ];
        let is_replaced = |name| self.flags.iter().any(|[more, _]| more == name);
        let more = self
            .flags
            .iter()
            .map(|flag| flag.each_ref().map(String::as_str));
        let flags = flags.into_iter().filter(|[name, _]| !is_replaced(*name));
        let flags = flags.chain(more).flatten();
        let flags: Vec<_> = flags.filter(|word| !word.is_empty()).collect();
        self.daemon = Some(
            Daemon::spawn_as(
                binary(),
                &self.folder.path().join("data"),
                self.port,
                &flags,
            )?
            .serving(SOON)
            .await?,
        );
        Ok(())
    }

    /// Kills the daemon and restarts it with these flags.
    pub(crate) async fn restart_with(&mut self, flags: &[[&str; 2]]) -> Result<()> {
        self.flags = flags.iter().map(|flag| flag.map(str::to_owned)).collect();
        self.crash().await
    }

    /// Stops the daemon gracefully with SIGTERM, and waits until it exits.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        let mut daemon = self.daemon.take().context("the daemon is not running")?;
        let pid = daemon.pid().to_string();
        Command::new("kill").arg(pid).status().await?;
        anyhow::ensure!(daemon.ended(SOON).await?, "{}", daemon.output());
        Ok(())
    }

    /// Waits until the daemon has logged these words at least `times` times.
    pub(crate) async fn until_logged(&self, words: &str, times: usize) -> Result<()> {
        let log = || self.daemon.as_ref().map(Daemon::output).unwrap_or_default();
        let found = eventually(words, SOON, async || {
            (log().matches(words).count() >= times).then_some(())
        });
        found.await.with_context(log)
    }

    /// Kills the daemon and restarts it with the Seata listener on a new address.
    pub(crate) async fn move_seata_listener(&mut self) -> Result<()> {
        self.seata = free_address();
        self.crash().await
    }

    pub(crate) async fn accede(&self, words: &str) -> String {
        let mut command = Command::new(binary());
        without_settings(command.as_std_mut());
        let output = command
            .args(["--coordinator", &self.url()])
            .args(words.split(' '))
            .output()
            .await
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    /// Waits until `accede tx why` prints these words.
    pub(crate) async fn until(&self, xid: &str, words: &str) -> Result<()> {
        let why = async || self.accede(&format!("tx why {xid}")).await;
        let found = eventually(words, SOON, async || {
            // Poll slowly, because each poll starts a process.
            tokio::time::sleep(POLL_INTERVAL).await;
            why().await.contains(words).then_some(())
        })
        .await;
        found.context(why().await)
    }

    pub(crate) async fn repair(&self, xid: &str, verb: &str) {
        self.accede(&format!("tx repair {xid} {verb} --by ann --reason seen"))
            .await;
    }
}
