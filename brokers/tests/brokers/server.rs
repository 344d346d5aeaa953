//! A real broker in a temporary folder.

use std::{
    fs::File,
    path::PathBuf,
    process::{Child, Command},
};

use accede_test_servers::free_port;
use anyhow::{Result, ensure};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::until;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/broker-server");

/// Killed when it is dropped.
pub(crate) struct Server {
    kind: &'static str,
    ports: [u16; 2],
    process: Option<Child>,
    folder: TempDir,
}

impl Server {
    pub(crate) async fn new(kind: &'static str) -> Result<Self> {
        ensure!(
            Command::new(SCRIPT)
                .args(["install", kind])
                .status()?
                .success(),
            "{kind} cannot be installed"
        );
        let mut server = Self {
            kind,
            ports: [free_port(), free_port()],
            process: None,
            folder: tempfile::tempdir()?,
        };
        server.start().await?;
        Ok(server)
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    pub(crate) async fn start(&mut self) -> Result<()> {
        let path = self.folder.path().join("log");
        let (mut command, log) = (Command::new(SCRIPT), File::create(&path)?);
        command
            .args(["run", self.kind])
            .arg(self.data())
            .args(self.ports.map(|port| port.to_string()));
        self.process = Some(command.stderr(log.try_clone()?).stdout(log).spawn()?);
        let listens = until(async || Ok(TcpStream::connect(self.address()).await?)).await;
        listens
            .map(drop)
            .map_err(|error| error.context(std::fs::read_to_string(path).unwrap_or_default()))
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
