//! Simulates the clients and the machines, each of which runs one member.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use accede_log::{
    Leadership, Log, LogConfig, OpenError,
    cluster::{Member, MemberConfig, MemberStatus, Role},
    sim::SimFs,
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    list::{History, List},
    network::{Endpoint, Net},
};

pub(crate) type Name = &'static str;
pub(crate) const THREE: &[Name] = &["a", "b", "c"];
pub(crate) const FIVE: &[Name] = &["a", "b", "c", "d", "e"];

struct Process {
    member: Member,
    list: List,
    log: Arc<OnceLock<Result<Log<List>, OpenError>>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub(crate) struct World {
    pub(crate) net: Arc<Net>,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) disks: BTreeMap<Name, SimFs>,
    processes: BTreeMap<Name, Process>,
    /// The members setting for every member that is started from now on.
    pub(crate) listed: Vec<Name>,
    pub(crate) level: u32,
    /// Whether each member runs its own clients, even if it is not the leader.
    pub(crate) has_clients: bool,
}

/// Sleeps in simulated time.
pub(crate) async fn sleep_secs(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

impl World {
    pub(crate) fn new(names: &[Name]) -> Self {
        Self {
            listed: names.to_vec(),
            has_clients: true,
            ..Self::default()
        }
    }

    pub(crate) async fn bootstrapped(names: &[Name]) -> Self {
        let mut world = Self::new(names);
        world.start_all();
        world.until_healthy().await;
        world
    }

    pub(crate) fn config(&mut self, name: Name) -> LogConfig {
        let disk = self
            .disks
            .entry(name)
            .or_insert_with(|| SimFs::new(rand::random()));
        let mut config = LogConfig::new("/data");
        config.fs = Arc::new(disk.clone());
        config.writes_inline = true;
        config.segment_bytes = accede_log::MIN_SEGMENT_BYTES;
        config.snapshot_every.entries = 25;
        config.cache_bytes = 1024;
        config
    }

    /// Starts a member, unless it is already running.
    pub(crate) fn start(&mut self, name: Name) {
        if self.processes.contains_key(name) {
            return;
        }
        let config = MemberConfig {
            name: name.to_owned(),
            members: self.listed.iter().map(ToString::to_string).collect(),
            level: self.level,
            ..MemberConfig::default()
        };
        let endpoint = Endpoint(Arc::clone(&self.net), name.to_owned());
        let member = Member::start(config, self.config(name), endpoint).unwrap();
        self.net
            .listening
            .lock()
            .insert(name.to_owned(), member.clone());
        let (list, log) = (List::new(&self.history), Arc::new(OnceLock::new()));
        let (history, has_clients) = (Arc::clone(&self.history), self.has_clients);
        let process = Process {
            member: member.clone(),
            list: list.clone(),
            log: Arc::clone(&log),
            _task: AbortOnDropHandle::new(tokio::spawn(async move {
                let opened = Log::open_as(&member, list.clone()).await;
                if let (Ok(log), true) = (log.get_or_init(|| opened), has_clients) {
                    tokio::join!(
                        write(log, &history),
                        write(log, &history),
                        read(log, &list, &history)
                    );
                }
            })),
        };
        self.processes.insert(name, process);
    }

    pub(crate) fn start_all(&mut self) {
        for name in self.listed.clone() {
            self.start(name);
        }
    }

    /// Simulates a power failure on a member, which may lose unsynced data.
    pub(crate) async fn crash(&mut self, name: Name) {
        self.stop(name, SimFs::crash).await;
    }

    /// Stops a member, and applies the kind of crash given by `how` to its disk.
    pub(crate) async fn stop(&mut self, name: Name, how: fn(&SimFs) -> SimFs) {
        self.disks.entry(name).and_modify(|disk| *disk = how(disk));
        self.net.listening.lock().remove(name);
        let log = self.log(name).cloned();
        if let Some(process) = self.processes.remove(name) {
            process.member.stop();
        }
        if let Some(log) = log {
            // The shutdown fails, because the crash has invalidated the disk handle.
            let _ = log.shutdown().await;
        }
    }

    pub(crate) async fn wipe(&mut self, name: Name) {
        self.crash(name).await;
        self.disks.remove(name);
    }

    pub(crate) fn member(&self, name: Name) -> &Member {
        &self.processes[name].member
    }

    pub(crate) fn log(&self, name: Name) -> Option<&Log<List>> {
        self.processes.get(name)?.log.get()?.as_ref().ok()
    }

    /// Returns why a member failed to start or has stopped, if it did.
    pub(crate) fn failure(&self, name: Name) -> Option<String> {
        match self.processes.get(name)?.log.get()? {
            Ok(log) => log.failure().map(|failure| failure.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }

    pub(crate) fn term_led_by(&self, name: Name) -> Option<u64> {
        match *self.log(name)?.leadership().borrow() {
            Leadership::Leader { term } => Some(term),
            Leadership::Follower { .. } => None,
        }
    }

    pub(crate) fn leader(&self) -> Option<Name> {
        let terms = self
            .processes
            .keys()
            .filter_map(|name| Some((self.term_led_by(name)?, *name)));
        terms.max().map(|(_, name)| name)
    }

    pub(crate) fn others(&self, than: Name) -> Vec<Name> {
        self.listed
            .iter()
            .copied()
            .filter(|name| *name != than)
            .collect()
    }

    pub(crate) fn isolate(&self, name: Name) {
        for other in self.others(name) {
            self.net.partition(name, other);
        }
    }

    /// Returns whether there is a leader and every configured member sees exactly the configured
    /// members as running voters.
    pub(crate) fn is_healthy(&self) -> bool {
        self.leader().is_some()
            && self.listed.iter().all(|name| {
                let mut all = self
                    .processes
                    .get(name)
                    .map_or_else(Vec::new, |one| one.member.status());
                all.retain(|member| member.role != Role::Outside);
                all.len() == self.listed.len()
                    && all.iter().all(|one| {
                        one.is_present && one.role != Role::Learner && !has_truncated_log(one)
                    })
            })
    }

    /// Waits for a condition, then checks that the history has no violations.
    pub(crate) async fn until(&self, what: &str, seconds: u64, holds: impl Fn(&Self) -> bool) {
        let held = timeout(Duration::from_secs(seconds), async {
            while !holds(self) {
                sleep(Duration::from_millis(50)).await;
            }
        });
        let in_time = held.await.is_ok();
        assert_eq!(self.history.lock().violations.first(), None);
        let describe = |name: &Name| {
            format!(
                "\n{name}: {:?} {:?}",
                self.failure(name),
                self.member(name).status()
            )
        };
        assert!(
            in_time,
            "not within {seconds} s: {what}{}",
            self.processes.keys().map(describe).collect::<String>()
        );
    }

    pub(crate) async fn until_written(&self, seconds: u64) {
        let before = self.history.lock().numbers.len();
        self.until("clients write", seconds, |world| {
            world.history.lock().acknowledged > before + 2
        })
        .await;
    }

    /// Waits until the cluster is healthy and every member has every entry that any replica ever
    /// applied.
    pub(crate) async fn until_healthy(&self) {
        self.until("the cluster is healthy", 20, Self::is_healthy)
            .await;
        if self.has_clients {
            self.until_written(10).await;
        }
        let all = self.history.lock().numbers.clone();
        let has_all = |name: &Name| self.processes[name].list.numbers.lock().starts_with(&all);
        self.until("all members have every entry", 10, |world| {
            world.listed.iter().all(has_all)
        })
        .await;
    }

    pub(crate) async fn until_stopped(&self, name: Name, words: &str) {
        self.until(words, 10, |world| {
            world.failure(name).is_some_and(|why| why.contains(words))
        })
        .await;
    }
}

pub(crate) fn has_truncated_log(member: &MemberStatus) -> bool {
    member
        .problem
        .as_ref()
        .is_some_and(|problem| problem.contains("truncated the end"))
}

async fn pause() {
    sleep(Duration::from_millis(rand::random_range(1..200))).await;
}

async fn write(log: &Log<List>, history: &Mutex<History>) {
    loop {
        pause().await;
        let number: u64 = rand::random();
        let before = history.lock().acknowledged;
        let written = async {
            log.propose(number.to_le_bytes().repeat(16).into())
                .await?
                .await
        };
        if let Ok(Ok(length)) = timeout(Duration::from_secs(3), written).await {
            let mut history = history.lock();
            if length <= before || history.numbers[length - 1] != number {
                history
                    .violations
                    .push(format!("{number} is not at place {length}, after {before}"));
            }
            history.acknowledged = history.acknowledged.max(length);
        }
    }
}

async fn read(log: &Log<List>, list: &List, history: &Mutex<History>) {
    loop {
        pause().await;
        let before = history.lock().acknowledged;
        if let Ok(Ok(())) = timeout(Duration::from_secs(3), log.read_barrier()).await {
            let seen = list.numbers.lock().len();
            if seen < before {
                history
                    .lock()
                    .violations
                    .push(format!("a read saw {seen} of {before} numbers"));
            }
        }
    }
}
