//! A throw-away Redis, for the shop's messages.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::process::{Process, Start};

/// Installs the server, and runs it.
const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../tests/servers/scripts/broker-server"
);

/// Starts it with the data that it has below `home`. The services wait for it by themselves.
pub(crate) fn start(home: &Path, port: u16) -> Result<Process> {
    let installed = Command::new(SCRIPT).args(["install", "redis"]).output()?;
    let said = String::from_utf8_lossy(&installed.stderr);
    ensure!(installed.status.success(), "{}", said.trim());
    let mut command = Command::new(SCRIPT);
    command
        .args(["run", "redis"])
        .arg(home.join("redis"))
        .arg(port.to_string());
    Process::start(Start {
        name: "redis",
        command,
        user: None,
        log: home.join("redis.log"),
        stop: Signal::TERM,
        end: Signal::KILL,
        keep: false,
    })
}
