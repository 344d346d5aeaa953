//! Starts a temporary Redis server for the shop's messages.

use std::path::Path;

use anyhow::Result;
use rustix::process::Signal;

use crate::{
    process::{Process, Start},
    server::{run, script},
};

/// Starts Redis with its data under `home`. The services wait for it to be ready on their own.
pub(crate) fn start(home: &Path, port: u16) -> Result<Process> {
    run(script("broker-server").args(["install", "redis"]))?;
    let mut command = script("broker-server");
    command
        .args(["run", "redis"])
        .arg(home.join("redis"))
        .arg(port.to_string());
    Process::start(Start {
        name: "redis",
        command,
        log: home.join("redis.log"),
        stop: Signal::TERM,
        end: Signal::KILL,
        keep: false,
    })
}
