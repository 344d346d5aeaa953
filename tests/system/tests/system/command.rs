//! Runs `accede` commands in a temporary directory, as an operator would.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use accede_tests::daemon::{Daemon, binary, free_port, without_settings};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const SOON: Duration = Duration::from_secs(90);
/// No command may print this. Tests use it as a password.
pub(crate) const PASSWORD: &str = "s3cr3t";

pub(crate) struct Shell {
    folder: TempDir,
    /// Where every daemon of this shell listens, and where its commands call.
    pub(crate) addr: SocketAddr,
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl Shell {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            folder: tempfile::tempdir()?,
            addr: (Ipv4Addr::LOCALHOST, free_port()).into(),
            variables: Vec::new(),
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = Command::new(binary());
        without_settings(&mut command);
        command
            .current_dir(&self.folder)
            .env("ACCEDE_COORDINATOR", self.url())
            .envs(self.variables.clone())
            .args(words.split_whitespace());
        command
    }

    /// Starts `accede serve`, without waiting for it.
    pub(crate) fn spawn(&self, flags: &str) -> Result<Daemon> {
        let words = format!("serve --listen {} --segment-bytes 8MiB {flags}", self.addr);
        Daemon::run(self.command(&words), self.addr, self.path("daemon.log"))
    }

    pub(crate) async fn serve(&self, flags: &str) -> Result<Daemon> {
        self.spawn(flags)?.serving(SOON).await
    }

    /// Runs a command, checks its exit code, and returns its stderr followed by its stdout.
    pub(crate) async fn exits(&self, code: i32, words: &str) -> Result<String> {
        let mut command = tokio::process::Command::from(self.command(words));
        let output = tokio::time::timeout(SOON, command.kill_on_drop(true).output()).await??;
        let printed = String::from_utf8([output.stderr, output.stdout].concat())?;
        ensure!(!printed.contains(PASSWORD), "{words}: {printed}");
        ensure!(output.status.code() == Some(code), "{words}: {printed}");
        Ok(printed)
    }

    /// Like [`Self::exits`], and checks that the command prints `part`.
    pub(crate) async fn says(&self, code: i32, words: &str, part: &str) -> Result<String> {
        let printed = self.exits(code, words).await?;
        ensure!(printed.contains(part), "{words}: no {part:?} in: {printed}");
        Ok(printed)
    }

    pub(crate) async fn json(&self, words: &str) -> Result<Value> {
        let printed = self.exits(0, &format!("--json {words}")).await?;
        Ok(printed.lines().last().context("no output")?.parse()?)
    }
}
