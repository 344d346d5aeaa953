//! Runs the coordinator as a separate process, as users do.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    time::Duration,
};

use accede_proto::v1::{GetStatusRequest, operator_client::OperatorClient};
pub use accede_test_servers::free_port;
use accede_test_servers::{mariadb, postgres};
use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process};

/// How long a start may take on a loaded machine.
const START: Duration = Duration::from_secs(30);

/// A running `accede serve`; killed when dropped.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    /// The address on which the daemon listens.
    pub addr: SocketAddr,
    log: PathBuf,
}

/// The `accede` binary that `ACCEDE_TEST_DAEMON` names. Defaults to the one in this test's target
/// directory, which is built if it is missing or out of date.
///
/// # Panics
/// If it cannot be built.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let named = || std::env::var_os("ACCEDE_TEST_DAEMON").map(PathBuf::from);
    BINARY.get_or_init(|| named().unwrap_or_else(|| built("debug")))
}

/// The `accede` binary built with optimizations, for tests that measure performance.
///
/// # Panics
/// If it cannot be built.
pub fn release_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| built("release"))
}

/// A test with more transactions than this needs an optimized build of the daemon.
pub const MOST_UNOPTIMIZED: u64 = 100_000;

/// The binary that is fast enough for this number of transactions.
#[must_use]
pub fn binary_for(transactions: u64) -> &'static Path {
    if transactions > MOST_UNOPTIMIZED {
        release_binary()
    } else {
        binary()
    }
}

fn built(profile: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own file");
    let target = test.ancestors().nth(6);
    let target = target.expect("tests lie in target/PROFILE/build/PACKAGE/HASH/out");
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--locked"]);
    command.args(["-p", "accede-cli", "--bin", "accede"]);
    if profile == "release" {
        command.arg("--release");
    }
    let status = command.arg("--target-dir").arg(target).status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "the daemon could not be built"
    );
    target.join(profile).join("accede")
}

/// Removes the tests' own `ACCEDE_*` variables from a command's environment, so that the program
/// does not read them as settings.
pub fn without_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ACCEDE_") {
            command.env_remove(name);
        }
    }
}

/// The flags, one per line, for the store that takes the place of a data directory. They are kept
/// in that directory, so that a restarted daemon finds its log.
fn store_flags(server: &str, data_dir: &Path) -> anyhow::Result<String> {
    let file = data_dir.join("store");
    if !file.exists() {
        let url = match server {
            "postgres" => postgres::blocking_database(),
            "mariadb" => mariadb::blocking_database(),
            _ => bail!("ACCEDE_TEST_STORE is {server:?}; set it to postgres or mariadb"),
        };
        std::fs::create_dir_all(data_dir)?;
        let name = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        std::fs::write(&file, format!("--store={url}\n--name={name}"))?;
    }
    Ok(std::fs::read_to_string(file)?)
}

impl Daemon {
    /// Starts a daemon and waits until it serves.
    ///
    /// # Errors
    /// If it exits or does not serve in time. The error contains its output.
    pub async fn start(data_dir: &Path, port: u16) -> anyhow::Result<Self> {
        Self::spawn(data_dir, port)?.serving(START).await
    }

    /// Starts a daemon without queues at rows, so that writers meet the checks behind those.
    ///
    /// # Errors
    /// As [`Daemon::start`].
    pub async fn without_queues(data_dir: &Path) -> anyhow::Result<Self> {
        let daemon = Self::spawn_as(binary(), data_dir, free_port(), &["--wait-first=false"])?;
        daemon.serving(START).await
    }

    /// Waits until the daemon serves as the leader.
    ///
    /// # Errors
    /// As [`Daemon::start`].
    pub async fn serving(self, limit: Duration) -> anyhow::Result<Self> {
        let mut daemon = self;
        let url = daemon.url();
        // The wait also ends if the process exits.
        let serving = crate::eventually("the daemon serves", limit, || {
            let runs = daemon.is_running();
            let url = url.clone();
            async move {
                if !runs {
                    return Some(false);
                }
                let mut client = OperatorClient::connect(url).await.ok()?;
                let status = client.get_status(GetStatusRequest {}).await.ok()?;
                status.get_ref().leader.then_some(true)
            }
        });
        let serves = serving.await;
        match serves {
            Ok(true) => Ok(daemon),
            other => bail!("{other:?}: {}", daemon.output()),
        }
    }

    /// Starts a daemon without waiting for it to serve.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub fn spawn(data_dir: &Path, port: u16) -> anyhow::Result<Self> {
        // With these settings, snapshots are taken and segments are recycled within seconds.
        let often = ["--snapshot-entries", "2000", "--segment-bytes", "8388608"];
        Self::spawn_as(binary(), data_dir, port, &often)
    }

    /// Starts a daemon from `binary` with extra arguments, without waiting for it to serve. If
    /// `ACCEDE_TEST_STORE` is `postgres` or `mariadb`, its log is in a database of that server.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub fn spawn_as(
        binary: &Path,
        data_dir: &Path,
        port: u16,
        arguments: &[&str],
    ) -> anyhow::Result<Self> {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut command = Command::new(binary);
        command.arg("serve").args(arguments);
        command.args(["--listen", &addr.to_string()]);
        match std::env::var("ACCEDE_TEST_STORE") {
            Ok(server) => command.args(store_flags(&server, data_dir)?.lines()),
            Err(_) => command.arg("--data-dir").arg(data_dir),
        };
        Self::run(command, addr, data_dir.with_extension("log"))
    }

    /// Starts a command that serves at `addr`, with its stderr in the file `log` and its stdout
    /// beside that file.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub fn run(mut command: Command, addr: SocketAddr, log: PathBuf) -> anyhow::Result<Self> {
        let output = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&log)?;
        without_settings(&mut command);
        let child = command
            .stdin(Stdio::null())
            .stdout(std::fs::File::create(log.with_extension("stdout"))?)
            .stderr(output)
            .spawn()
            .context("starting the daemon")?;
        Ok(Self { child, addr, log })
    }

    /// The URL to which clients connect.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// The daemon's process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The daemon's log output so far.
    #[must_use]
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// What the daemon has printed to stdout so far.
    #[must_use]
    pub fn stdout(&self) -> String {
        std::fs::read_to_string(self.log.with_extension("stdout")).unwrap_or_default()
    }

    /// Whether the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends a signal to the daemon.
    ///
    /// # Errors
    /// If the process no longer exists.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Kills the daemon with SIGKILL.
    ///
    /// # Errors
    /// If the process cannot be killed.
    pub fn kill(mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits until the daemon exits on its own. Returns whether it exited successfully.
    ///
    /// # Errors
    /// If it still runs after `limit`.
    pub async fn ended(&mut self, limit: Duration) -> anyhow::Result<bool> {
        let child = &mut self.child;
        let status = crate::eventually("the daemon ends", limit, || {
            let ended = child.try_wait().ok().flatten();
            std::future::ready(ended)
        });
        Ok(status.await?.success())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
