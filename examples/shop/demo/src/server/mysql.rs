//! A throw-away MySQL server.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::mariadb::create_databases;
use crate::process::{Process, Start};

/// Finds or installs the server, and runs it.
const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../tests/servers/scripts/mysql-server"
);
/// Where `./dev` has it installed.
const FOLDER: &str = "ACCEDE_MYSQL";

/// Makes a server's data below `home` and starts it.
pub(super) async fn start(home: &Path, port: u16, log: PathBuf, keep: bool) -> Result<Process> {
    let folder = std::env::var_os(FOLDER).map(PathBuf::from);
    let folder = folder.unwrap_or_else(|| std::env::temp_dir().join("accede-mysql"));
    let installed = Command::new(SCRIPT).arg("install").arg(&folder).output()?;
    ensure!(
        installed.status.success(),
        "{}",
        String::from_utf8_lossy(&installed.stderr).trim()
    );
    let mut server = Command::new(SCRIPT);
    server
        .arg("run")
        .arg(&folder)
        .arg(home.join("mysql"))
        .arg(port.to_string())
        .arg("--max-connections=200")
        // Its files go with it: there is no use in writing them out at the end.
        .arg("--innodb-fast-shutdown=2");
    let mut server = Process::start(Start {
        name: "mysql",
        command: server,
        // The script sees to it that it is not root.
        user: None,
        log,
        stop: Signal::TERM,
        end: Signal::KILL,
        keep,
    })?;
    create_databases("MySQL", port, &mut server).await?;
    Ok(server)
}
