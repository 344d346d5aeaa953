//! Child processes that stop when this process exits, for any reason.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::File,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use accede_test_servers::{
    free_port,
    launch::{Kind, script},
};
use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use crate::{clock, report};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a program may take to exit, and its supervisor to remove its files.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// How much of a program's output is shown when it fails.
const TAIL_BYTES: usize = 2000;

/// A running program.
pub(crate) struct Running {
    supervisor: Child,
    name: &'static str,
    output: PathBuf,
    /// The last CPU time seen of each process's threads, including those that have ended.
    threads: Mutex<HashMap<String, HashMap<OsString, Duration>>>,
}

impl Running {
    /// Starts a program under a supervisor, which takes ownership of `folder`. The program's output
    /// goes to a file there. `signal` is the signal that stops the program.
    ///
    /// # Errors
    /// Fails if there is no shell, or if the directory is not writable.
    pub(crate) fn start(
        name: &'static str,
        signal: &str,
        folder: TempDir,
        argv: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> anyhow::Result<Self> {
        let output = folder.path().join("output");
        let file = File::create(&output)
            .with_context(|| format!("cannot write {name}'s output to {}", output.display()))?;
        let mut shell = Command::new(script("supervise"));
        // Measure with the default settings, even if the user has set variables for their own
        // daemon.
        for (variable, _) in std::env::vars_os() {
            if variable.as_encoded_bytes().starts_with(b"ACCEDE_") {
                shell.env_remove(variable);
            }
        }
        let supervisor = shell
            .arg(signal)
            .arg(folder.path())
            .args(argv)
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            // With a separate process group, Ctrl-C reaches only the benchmark. Its exit closes the
            // supervisor's stdin, which stops the program.
            .process_group(0)
            .spawn()
            .context("cannot start a shell")?;
        // From here on, the supervisor process removes the directory when the program stops.
        let _ = folder.keep();
        Ok(Self {
            supervisor,
            name,
            output,
            threads: Mutex::default(),
        })
    }

    /// Starts a new database server with these options, and returns the process and its address.
    /// `wrapper` is a prefix for the server's command, such as `env NAME=VALUE`.
    pub(crate) fn database(
        name: &'static str,
        server: Kind,
        wrapper: &[String],
        options: &[&str],
    ) -> anyhow::Result<(Self, String)> {
        let (folder, port) = (server.init(&std::env::temp_dir())?, free_port());
        let mut argv: Vec<OsString> = wrapper.iter().map(Into::into).collect();
        argv.extend(server.server(folder.path(), port));
        argv.extend(options.iter().map(Into::into));
        let running = Self::start(name, server.stop_signal(), folder, argv)?;
        Ok((running, format!("127.0.0.1:{port}")))
    }

    /// Returns the program's CPU time. Linux only.
    pub(crate) fn cpu_time(&self) -> anyhow::Result<Duration> {
        cpu_time(&[self.program()?])
    }

    /// The CPU time of the program and all its descendants, including those that have exited.
    pub(crate) fn cpu_time_with_children(&self) -> anyhow::Result<Duration> {
        let (mut total, mut processes) = (Duration::ZERO, vec![self.program()?]);
        while let Some(process) = processes.pop() {
            let read = |file: &str| std::fs::read_to_string(format!("/proc/{process}/{file}"));
            // The process may have exited in the meantime.
            let stat = read("stat").unwrap_or_default();
            let after_name = stat.rsplit(')').next().unwrap_or_default();
            // These fields of `/proc/PID/stat` are the times of the children that have exited.
            for ticks in after_name.split_whitespace().skip(13).take(2) {
                total += Duration::from_millis(10) * ticks.parse::<u32>()?;
            }
            // The times of threads are much finer than those of their process.
            let mut seen = self.threads.lock();
            let threads = seen.entry(process.clone()).or_default();
            threads.extend(thread_times(&process).unwrap_or_default());
            total += threads.values().sum::<Duration>();
            let children = read(&format!("task/{process}/children")).unwrap_or_default();
            processes.extend(children.split_whitespace().map(str::to_owned));
        }
        Ok(total)
    }

    /// Waits until the program accepts connections on this port.
    pub(crate) async fn listening(&self, port: u16, limit: Duration) -> anyhow::Result<()> {
        let until = clock::now() + limit;
        while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            let (name, has_exited) = (self.name, self.has_exited());
            ensure!(
                !has_exited && clock::now() < until,
                "{name} did not start; {}",
                self.tail()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether the program has exited. An exited program stays a zombie, because its supervisor
    /// process reaps it only when asked to stop.
    fn has_exited(&self) -> bool {
        let stat = |process| std::fs::read_to_string(format!("/proc/{process}/stat"));
        let stat = self.program().ok().and_then(|process| stat(process).ok());
        stat.is_some_and(|stat| stat.contains(") Z "))
    }

    /// Returns the program's resident memory in MB, including its code. Linux only.
    pub(crate) fn resident_mb(&self) -> anyhow::Result<f64> {
        self.megabytes("VmRSS:")
    }

    /// Returns the program's peak resident memory in MB.
    pub(crate) fn peak_mb(&self) -> anyhow::Result<f64> {
        self.megabytes("VmHWM:")
    }

    fn megabytes(&self, field: &str) -> anyhow::Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.program()?))?;
        let mut fields = status.split_whitespace().skip_while(|word| *word != field);
        let kib: f64 = fields.nth(1).context("the process has exited")?.parse()?;
        Ok(kib * 1024.0 / 1e6)
    }

    /// Returns the program's process id.
    fn program(&self) -> anyhow::Result<String> {
        let supervisor = self.supervisor.id().context("the process has exited")?;
        let child =
            std::fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children"))?;
        Ok(child.trim().to_owned())
    }

    /// The last lines that the program wrote, for an error message.
    pub(crate) fn tail(&self) -> String {
        let output = std::fs::read(&self.output).unwrap_or_default();
        let from = output.len().saturating_sub(TAIL_BYTES);
        let tail = String::from_utf8_lossy(&output[from..]);
        format!("{} wrote:\n{}", self.name, tail.trim())
    }

    /// Signals the program to stop, and waits until it exits.
    ///
    /// # Errors
    /// Fails if the program does not exit in time.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        drop(self.supervisor.stdin.take());
        match tokio::time::timeout(STOP_TIMEOUT, self.supervisor.wait()).await {
            Ok(Ok(status)) => {
                if !status.success() && status.code().is_some_and(|code| code < 128) {
                    report::progress(format!("{} exited with {status}", self.name));
                }
                Ok(())
            }
            Ok(Err(error)) => Err(error).context("cannot wait for a process"),
            Err(_) => bail!("{} did not exit; {}", self.name, self.tail()),
        }
    }
}

/// Returns the total CPU time of these processes. Linux only.
pub(crate) fn cpu_time(processes: &[String]) -> anyhow::Result<Duration> {
    let mut total = Duration::ZERO;
    for process in processes {
        total += thread_times(process)?.values().sum::<Duration>();
    }
    Ok(total)
}

fn thread_times(process: &str) -> anyhow::Result<HashMap<OsString, Duration>> {
    let mut times = HashMap::new();
    for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = thread?;
        // The thread may have ended in the meantime.
        let Ok(schedstat) = std::fs::read_to_string(thread.path().join("schedstat")) else {
            continue;
        };
        let nanos = schedstat.split(' ').next().unwrap_or_default().parse()?;
        times.insert(thread.file_name(), Duration::from_nanos(nanos));
    }
    Ok(times)
}
