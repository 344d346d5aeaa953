//! Implements `--keep`, which leaves the shop running, and `--stop`, which stops it later.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::{shop::Shop, wait::until};

/// The file that lists the processes of a shop that was left running.
const FILE: &str = "processes.json";
/// How long a process may take to stop cleanly before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(20);

#[derive(Debug, Serialize, Deserialize)]
struct Kept {
    name: String,
    pid: i32,
    /// The process's start time, which distinguishes it from a later process with the same id.
    started: u64,
    signal: i32,
}

/// Records the shop's processes and leaves them running. Returns the shop's directory.
pub(crate) fn leave(shop: Shop) -> Result<PathBuf> {
    let mut all = Vec::new();
    for process in shop.running() {
        let pid = i32::try_from(process.id())?;
        all.push(Kept {
            name: process.name().to_owned(),
            pid,
            started: started(pid).with_context(|| format!("{} has exited", process.name()))?,
            signal: process.stop_signal().as_raw(),
        });
    }
    fs::write(shop.home().join(FILE), serde_json::to_vec_pretty(&all)?)?;
    Ok(shop.leave())
}

/// Stops the shop that was left running in this directory, and removes the directory.
pub(crate) async fn stop(folder: &Path) -> Result<()> {
    let file = folder.join(FILE);
    let text = fs::read(&file).with_context(|| {
        format!(
            "cannot read {}; use the directory that --keep printed",
            file.display()
        )
    })?;
    let kept: Vec<Kept> =
        serde_json::from_slice(&text).with_context(|| format!("{} is corrupt", file.display()))?;
    // The file lists the services before their dependencies, so stop them in that order.
    for process in &kept {
        process.stop().await?;
    }
    fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))
}

impl Kept {
    fn runs(&self) -> bool {
        started(self.pid) == Some(self.started)
    }

    fn send(&self, signal: Signal) -> Result<()> {
        if !self.runs() {
            return Ok(());
        }
        let pid = Pid::from_raw(self.pid).context("invalid process id 0")?;
        kill_process(pid, signal).with_context(|| format!("cannot stop {}", self.name))
    }

    async fn gone(&self) -> Result<()> {
        until(
            format_args!("{} has stopped", self.name),
            STOP_LIMIT,
            async || {
                if self.runs() {
                    bail!("it is still running");
                }
                Ok(())
            },
        )
        .await
    }

    async fn stop(&self) -> Result<()> {
        let signal = Signal::from_named_raw(self.signal);
        ensure!(signal.is_some(), "unknown signal {}", self.signal);
        self.send(signal.unwrap_or(Signal::TERM))?;
        if self.gone().await.is_err() {
            self.send(Signal::KILL)?;
            self.gone().await?;
        }
        Ok(())
    }
}

/// Returns a process's start time in kernel ticks, or `None` if it is no longer running.
fn started(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name in `/proc/PID/stat` may contain any character, so skip to its closing
    // parenthesis.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?;
    if matches!(state, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_with_reused_pid_is_not_signaled() {
        let own = i32::try_from(std::process::id()).expect("a process id fits in i32");
        assert_eq!(started(own), started(own));
        assert!(started(own).is_some());
        assert_eq!(started(i32::MAX), None);
        let other = Kept {
            name: "other".into(),
            pid: own,
            started: 1,
            signal: Signal::KILL.as_raw(),
        };
        assert!(!other.runs());
        other.send(Signal::KILL).expect("does nothing");
    }

    #[tokio::test]
    async fn stop_refuses_directory_without_process_list() {
        let folder = tempfile::tempdir().expect("a folder");
        let error = stop(folder.path()).await.unwrap_err();
        assert!(
            format!("{error:#}").contains("use the directory that --keep printed"),
            "{error:#}"
        );
        assert!(folder.path().exists());
    }
}
