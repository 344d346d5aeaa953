//! Emulates the terminals that a reader of the guide uses.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    time::Duration,
};

use accede_tests::{daemon::without_settings, eventually};
use anyhow::{Context as _, bail, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

/// Printed after each command, with its exit code.
const DONE: &str = "-- done with ";

/// The log directory and environment variables that all terminals share.
#[derive(Debug)]
pub(crate) struct Environment {
    /// The directory for the terminals' output.
    pub(crate) logs: PathBuf,
    pub(crate) variables: BTreeMap<&'static str, String>,
}

impl Environment {
    fn start(&self, name: &str, folder: &Path, mut command: Command) -> anyhow::Result<Process> {
        let log = self.logs.join(name);
        // Truncate the log, which may have the output of an earlier program in the same terminal.
        let output = File::create(&log)?;
        without_settings(&mut command);
        let child = command
            .envs(&self.variables)
            .current_dir(folder)
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()
            .with_context(|| format!("terminal {name}"))?;
        Ok(Process { child, log })
    }
}

/// A process group that is killed when dropped.
#[derive(Debug)]
struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn signal(&self, signal: Signal) {
        let group = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        // The process may have exited already.
        let _ = group.map(|group| kill_process_group(group, signal));
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }
}

/// A terminal that is occupied by a long-running program.
#[derive(Debug)]
pub(crate) struct BusyTerminal(Process);

impl BusyTerminal {
    pub(crate) fn run(
        environment: &Environment,
        name: &str,
        folder: &Path,
        program: &str,
    ) -> anyhow::Result<Self> {
        let mut command = Command::new("bash");
        command
            .args(["-c", &format!("exec env {program}")])
            .stdin(Stdio::null());
        environment.start(name, folder, command).map(Self)
    }

    /// Returns the program's output so far, or an error if it has exited.
    pub(crate) fn output(&mut self) -> anyhow::Result<String> {
        let output = self.0.output();
        match self.0.child.try_wait()? {
            Some(status) => bail!("ended with {status}: {output}"),
            None => Ok(output),
        }
    }

    /// Presses Ctrl-C, and waits until the program exits.
    pub(crate) async fn interrupt(mut self, limit: Duration) -> anyhow::Result<()> {
        self.0.signal(Signal::INT);
        let child = &mut self.0.child;
        eventually("the program ends after Ctrl-C", limit, || {
            std::future::ready(child.try_wait().ok().flatten())
        })
        .await
        .map(drop)
    }
}

/// The terminal for commands that exit on their own.
#[derive(Debug)]
pub(crate) struct Shell {
    process: Process,
    input: ChildStdin,
    /// The number of output bytes that belong to earlier commands.
    read: usize,
}

impl Shell {
    pub(crate) fn open(environment: &Environment, folder: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new("bash");
        command.stdin(Stdio::piped());
        let mut process = environment.start("shell", folder, command)?;
        let input = process
            .child
            .stdin
            .take()
            .context("standard input is piped")?;
        Ok(Self {
            process,
            input,
            read: 0,
        })
    }

    /// Runs a command and returns its output, or an error if it fails.
    pub(crate) async fn run(&mut self, command: &str, limit: Duration) -> anyhow::Result<String> {
        writeln!(self.input, "{command}\necho \"{DONE}$?\"")?;
        let (process, read) = (&self.process, self.read);
        let whole = |output: &str| {
            let (shown, rest) = output.split_once(DONE)?;
            let (code, _) = rest.split_once('\n')?;
            Some((shown.to_owned(), code.to_owned()))
        };
        let (shown, code) = eventually(command, limit, || {
            std::future::ready(whole(&process.output()[read..]))
        })
        .await
        .with_context(|| process.output())?;
        self.read += shown.len() + DONE.len() + code.len() + 1;
        ensure!(code == "0", "{command} ends with {code}: {shown}");
        Ok(shown)
    }

    /// The shell's working directory.
    pub(crate) async fn folder(&mut self, limit: Duration) -> anyhow::Result<PathBuf> {
        Ok(self.run("pwd", limit).await?.trim_end().into())
    }
}
