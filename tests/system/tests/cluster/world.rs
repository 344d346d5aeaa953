//! A cluster fixture whose members are numbered from 0 and share one settings file. They keep their
//! log with Raft or in a store.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use accede_tests::daemon::{Daemon, binary, without_settings};
use accede_tm_client::Credentials;
use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    logs::Log,
    store::{PASSWORD, Store},
};

pub(crate) const SOON: Duration = Duration::from_secs(40);
/// The members' port. It differs from the default port, on which a developer's own coordinator may
/// be listening.
pub(crate) const PORT: u16 = 17_700;
/// How often a condition is checked if that costs a process or a connection.
const POLL: Duration = Duration::from_millis(100);

pub(crate) struct World {
    daemons: BTreeMap<u8, Daemon>,
    folder: TempDir,
    store: Option<Store>,
    /// The first three bytes of the members' addresses.
    pub(crate) network: [u8; 3],
    /// The members that the settings file lists. A change applies when a member next starts.
    pub(crate) configured: Vec<u8>,
    pub(crate) snapshot_entries: u64,
    /// Extra lines for the settings file. `IP` is replaced by the member's address.
    pub(crate) more_settings: String,
    has_tls: bool,
}

/// Creates the cluster's directory, in memory if there is enough space. A disk that stalls behind a
/// build would cause unexpected elections.
fn folder() -> std::io::Result<TempDir> {
    match rustix::fs::statvfs("/dev/shm") {
        Ok(memory) if memory.f_bavail * memory.f_frsize > 4 << 30 => {
            tempfile::tempdir_in("/dev/shm")
        }
        _ => tempfile::tempdir(),
    }
}

/// Waits until `attempt` succeeds, or fails with its last error. The limit is generous, because
/// some waits include the pause after a recovery.
pub(crate) async fn until<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let (mut pace, mut last) = (tokio::time::interval(POLL), anyhow!("no response"));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let retrying = async {
        loop {
            pace.tick().await;
            match attempt().await {
                Ok(found) => return found,
                Err(error) => last = error,
            }
        }
    };
    let found = tokio::time::timeout(2 * SOON, retrying).await;
    found.map_err(|_| last)
}

impl World {
    /// Prepares a Raft cluster on loopback addresses that no other test uses.
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            daemons: BTreeMap::new(),
            folder: folder()?,
            store: None,
            network: [127, rand::random_range(1..255), rand::random()],
            configured: vec![0, 1, 2],
            snapshot_entries: 100,
            more_settings: String::new(),
            has_tls: false,
        })
    }

    /// Prepares a cluster with this log.
    pub(crate) async fn on(log: Log) -> Result<Self> {
        match log {
            Log::Raft => Self::new(),
            _ => Self::with(Store::shared(log).await?),
        }
    }

    /// Prepares instances that share this store.
    pub(crate) fn with(store: Store) -> Result<Self> {
        let mut world = Self::new()?;
        world.store = Some(store);
        Ok(world)
    }

    pub(crate) fn store(&mut self) -> &mut Store {
        self.store.as_mut().expect("the log is in a store")
    }

    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn ip(&self, member: u8) -> Ipv4Addr {
        let [a, b, c] = self.network;
        Ipv4Addr::new(a, b, c, member + 1)
    }

    pub(crate) fn name(&self, member: u8) -> String {
        // The instances' certificate does not cover their peer addresses, which may be those of pods.
        let is_elsewhere = self.store.is_some() && self.has_tls;
        let host = member + if is_elsewhere { 100 } else { 0 };
        format!("{}:{}", self.ip(host), PORT + 1)
    }

    pub(crate) fn url(&self, member: u8) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{}:{PORT}", self.ip(member))
    }

    /// Makes members that start from now on use TLS, and accept the clients `admin` and `shop`.
    pub(crate) async fn enable_tls(&mut self) -> Result<()> {
        let [first, second, third] = [0, 1, 2].map(|member| self.ip(member));
        let members = match self.store {
            None => format!("{first},{second},{third}"),
            Some(_) => format!("{first} --also {second},{third}"),
        };
        self.accede(&format!(
            "tls create tls --members {members} --clients admin,shop"
        ))
        .await?;
        if self.store.is_some() {
            // Each instance has its own copy of the one certificate.
            for ending in ["pem", "key"] {
                let file = |ip| self.path(format!("tls/{ip}.{ending}"));
                fs::copy(file(first), file(second))?;
                fs::copy(file(first), file(third))?;
            }
        }
        fs::write(
            self.path("clients"),
            "admin operate\nshop decide serve=left,right\n",
        )?;
        self.has_tls = true;
        Ok(())
    }

    pub(crate) fn credentials(&self, client: &str) -> Credentials {
        let file = |ending| self.path(format!("tls/{client}.{ending}"));
        Credentials::default()
            .ca(self.path("tls/ca.pem"))
            .certificate(file("pem"), file("key"))
    }

    pub(crate) fn start(&mut self, member: u8) -> Result<()> {
        self.start_as(member, Command::new(binary()))
    }

    pub(crate) fn start_as(&mut self, member: u8, mut command: Command) -> Result<()> {
        let (ip, name) = (self.ip(member), self.name(member));
        let listen = SocketAddr::from((ip, PORT));
        let mut settings = format!(
            "name = '{name}'\nlisten = '{listen}'\nsnapshot_entries = {}\n",
            self.snapshot_entries
        );
        settings += &self.more_settings.replace("IP", &ip.to_string());
        if let Some(store) = &self.store {
            settings += &format!("store = '{}'\n", store.url(member));
            for (key, value) in [("peer_listen", &name), ("advertise", &listen.to_string())] {
                if !settings.contains(key) {
                    settings += &format!("{key} = '{value}'\n");
                }
            }
        } else {
            settings += &format!("data_dir = 'disk-{member}/data'\nsegment_bytes = '8MiB'\n");
        }
        if self.store.is_none() && !self.configured.is_empty() {
            let members: Vec<_> = self.configured.iter().map(|one| self.name(*one)).collect();
            settings += &format!("members = {members:?}\n");
        }
        if self.has_tls {
            settings += &format!(
                "tls_certificate = 'tls/{ip}.pem'\ntls_key = 'tls/{ip}.key'\n\
                 tls_ca = 'tls/ca.pem'\nclients_file = 'clients'\n"
            );
        }
        let file = self.path(format!("{member}.toml"));
        fs::write(&file, settings)?;
        command
            .current_dir(&self.folder)
            .args(["serve", "--config"])
            .arg(&file);
        self.daemons.insert(
            member,
            Daemon::run(command, listen, file.with_extension("log"))?,
        );
        Ok(())
    }

    /// Starts the members that are not running, and waits until all take part. Returns the leader.
    pub(crate) async fn start_all(&mut self) -> Result<u8> {
        for member in self.missing() {
            self.start(member)?;
        }
        self.until_healthy().await
    }

    pub(crate) fn missing(&self) -> Vec<u8> {
        self.configured
            .iter()
            .copied()
            .filter(|member| !self.daemons.contains_key(member))
            .collect()
    }

    /// Waits until all members see each other and the same leader, and returns that leader. One
    /// member's view is not enough: a client learns only the addresses that the leader knows.
    pub(crate) async fn until_healthy(&self) -> Result<u8> {
        until(async || {
            let mut leaders = Vec::new();
            for &member in &self.configured {
                leaders.push(self.leader_if_whole(member).await?);
            }
            leaders.dedup();
            ensure!(
                leaders.len() == 1,
                "the members name the leaders {leaders:?}"
            );
            Ok(leaders[0])
        })
        .await
    }

    async fn leader_if_whole(&self, seen_by: u8) -> Result<u8> {
        let command = format!("cluster status --json --coordinator {}", self.url(seen_by));
        let status: Value = self.accede(&command).await?.parse()?;
        let members = status["members"].as_array().context("no members")?;
        let is_current = |one: &&Value| {
            one["present"] == true && one["behind_ms"].as_u64().is_some_and(|ms| ms < 600)
        };
        let count = self.configured.len();
        let all_vote = status["voters"] == count && status["voters_present"] == count;
        let is_whole = members.iter().filter(is_current).count() == count
            && (all_vote || self.store.is_some());
        let mut configured = self.configured.iter().copied();
        let leader = configured.find(|one| status["leader"] == self.name(*one));
        let leader = leader.filter(|_| is_whole);
        leader.with_context(|| format!("the cluster is not whole: {status}"))
    }

    /// Fetches a page as `admin`. Returns the status and the body.
    pub(crate) async fn get(&self, member: u8, page: &str) -> Result<String> {
        let mut curl = tokio::process::Command::new("curl");
        curl.current_dir(&self.folder).args([
            "--silent",
            "--noproxy",
            "*",
            "--write-out",
            "%{http_code}",
        ]);
        if self.has_tls {
            curl.args([
                "--cacert",
                "tls/ca.pem",
                "--cert",
                "tls/admin.pem",
                "--key",
                "tls/admin.key",
            ]);
        }
        let printed = curl
            .arg(format!("{}/{page}", self.url(member)))
            .output()
            .await?
            .stdout;
        let (body, status) = std::str::from_utf8(&printed)?.split_at(printed.len() - 3);
        assert!(!body.contains(PASSWORD), "{page} shows the password");
        Ok(format!("{status} {body}"))
    }

    /// Waits until a page has this status and contains these words.
    pub(crate) async fn until_page(
        &self,
        member: u8,
        page: &str,
        status: u16,
        words: &str,
    ) -> Result<()> {
        until(async || {
            let found = self.get(member, page).await?;
            ensure!(
                found.starts_with(&status.to_string()) && found.contains(words),
                "{page} of member {member} is not {status} {words:?} but: {found}"
            );
            Ok(())
        })
        .await
    }

    pub(crate) async fn metric(&self, member: u8, name: &str) -> Result<f64> {
        let all = self.get(member, "metrics").await?;
        let value = all.lines().find_map(|line| line.strip_prefix(name));
        Ok(value
            .with_context(|| format!("no {name} in {all}"))?
            .trim()
            .parse()?)
    }

    pub(crate) async fn until_ready(&self, member: u8) -> Result<()> {
        self.until_page(member, "readyz", 200, "").await
    }

    pub(crate) async fn leader(&self) -> Result<u8> {
        for &member in self.daemons.keys() {
            if self.get(member, "leaderz").await?.starts_with("200") {
                return Ok(member);
            }
        }
        anyhow::bail!("there is no leader")
    }

    pub(crate) fn kill(&mut self, member: u8) {
        self.daemons.remove(&member);
    }

    pub(crate) fn kill_all(&mut self) {
        self.daemons.clear();
    }

    /// Kills a member and removes its files, of which an instance must have none.
    pub(crate) fn wipe(&mut self, member: u8) -> Result<()> {
        self.kill(member);
        let data = self.path(format!("disk-{member}/data"));
        match self.store {
            None => fs::remove_dir_all(data)?,
            Some(_) => ensure!(!self.path("accede-data").exists()),
        }
        Ok(())
    }

    pub(crate) fn signal(&self, member: u8, signal: Signal) -> Result<()> {
        self.daemons[&member].signal(signal)
    }

    /// Waits until a member exits on its own. Returns whether it exited successfully.
    pub(crate) async fn ended(&mut self, member: u8) -> Result<bool> {
        self.daemons
            .remove(&member)
            .context("the process is running")?
            .ended(SOON)
            .await
    }

    pub(crate) fn log(&self, member: u8) -> String {
        fs::read_to_string(self.path(format!("{member}.log"))).unwrap_or_default()
    }

    pub(crate) async fn until_logged(&self, member: u8, words: &str) -> Result<()> {
        until(async || {
            let is_logged = self.log(member).contains(words);
            ensure!(is_logged, "member {member} has not logged {words:?}");
            Ok(())
        })
        .await
    }

    /// Runs a CLI command as `admin` against the running members. Leading words such as `CA=file`
    /// set the `ACCEDE_CLIENT_…` variables. Returns the output, which is also the error if the
    /// command fails.
    pub(crate) async fn accede(&self, words: &str) -> Result<String> {
        let mut command = Command::new(binary());
        without_settings(&mut command);
        let urls: Vec<_> = self
            .daemons
            .keys()
            .map(|member| self.url(*member))
            .collect();
        command
            .current_dir(&self.folder)
            .env("ACCEDE_COORDINATOR", urls.join(","));
        let words = format!("CA=tls/ca.pem CERTIFICATE=tls/admin.pem KEY=tls/admin.key {words}");
        for word in words.split_whitespace() {
            match word
                .split_once('=')
                .filter(|_| command.get_args().len() == 0)
            {
                Some((name, value)) => command.env(format!("ACCEDE_CLIENT_{name}"), value),
                None => command.arg(word),
            };
        }
        let output = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .output()
            .await?;
        let printed = String::from_utf8([output.stderr, output.stdout].concat())?;
        assert!(!printed.contains(PASSWORD), "{printed}");
        ensure!(output.status.success(), "{printed}");
        Ok(printed)
    }

    /// Waits until a command prints these words, whether or not it succeeds.
    pub(crate) async fn until_says(&self, command: &str, words: &str) -> Result<()> {
        until(async || {
            let printed = self.accede(command).await;
            let printed = printed.unwrap_or_else(|error| error.to_string());
            ensure!(
                printed.contains(words),
                "{command}: no {words:?} in: {printed}"
            );
            Ok(())
        })
        .await
    }
}

impl Drop for World {
    /// Prints the end of each member's log, which is shown if the test fails, and checks that none
    /// contains the store's password.
    fn drop(&mut self) {
        for member in 0..4 {
            let log = self.log(member);
            let is_news = |line: &&str| !line.contains("decided to roll back");
            let lines: Vec<_> = log.lines().filter(is_news).collect();
            println!(
                "--- member {member}\n{}",
                lines[lines.len().saturating_sub(30)..].join("\n")
            );
            let is_hidden = !log.contains(PASSWORD) || std::thread::panicking();
            assert!(is_hidden, "member {member} has logged the password");
        }
    }
}
