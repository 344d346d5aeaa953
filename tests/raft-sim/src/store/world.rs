//! Simulates the processes that share a store, their clients and their operator.

use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use accede_log::{
    Leadership, Log, LogConfig, OpenError, ProposeError,
    rows::{Instance, InstanceConfig, Row, Trouble, offline},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{
    database::{Database, Server, now},
    ledger::Losses,
    machine::Machine,
    statements::Wire,
};

pub(super) type Name = &'static str;
pub(super) const THREE: &[Name] = &["a", "b", "c"];

pub(super) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(super) struct Process {
    pub(super) instance: Instance,
    pub(super) wire: Wire,
    pub(super) machine: Machine,
    log: Arc<OnceLock<Result<Log<Machine>, OpenError>>>,
    _task: AbortOnDropHandle<()>,
}

pub(super) struct World {
    pub(super) database: Database,
    pub(super) processes: BTreeMap<Name, Process>,
    /// The settings of every instance that is started from now on.
    pub(super) config: InstanceConfig,
    pub(super) log_config: LogConfig,
    starts: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        BEGAN.set(Some(now()));
        let mut config = InstanceConfig::new("", wall_ms);
        (config.part_bytes, config.pause_after_loss) = (6, secs(2));
        let mut log_config = LogConfig::new("/unused");
        log_config.writes_inline = true;
        log_config.snapshot_every.entries = 25;
        Self {
            database: Arc::new(Mutex::new(Server::new(seed))),
            processes: BTreeMap::new(),
            config,
            log_config,
            starts: 0,
        }
    }

    /// Starts instances one after the other, so the first one leads.
    pub(super) async fn with(mut self, names: &[Name]) -> Self {
        for name in names {
            self.start(name);
            self.until_healthy().await;
        }
        self
    }

    pub(super) fn server(&self) -> MutexGuard<'_, Server> {
        self.database.lock()
    }

    pub(super) fn last_row(&self) -> Row {
        self.server().content().last().unwrap().clone()
    }

    /// Returns an instance whose log is not open.
    pub(super) fn instance(&mut self, name: Name) -> (Instance, Wire) {
        self.starts += 1;
        let (mut config, wire) = (self.config.clone(), Wire::new(&self.database));
        (config.name, config.id) = (name.to_owned(), Some(self.starts));
        let instance = Instance::new(config, self.log_config.clone(), Arc::new(wire.clone()));
        (instance.unwrap(), wire)
    }

    /// Starts an instance and its clients, unless it is already running.
    pub(super) fn start(&mut self, name: Name) {
        if self.processes.contains_key(name) {
            return;
        }
        let ((instance, wire), id) = (self.instance(name), self.starts);
        let (machine, log) = (Machine::new(&self.database), Arc::new(OnceLock::new()));
        let database = Arc::clone(&self.database);
        let process = Process {
            instance: instance.clone(),
            wire,
            machine: machine.clone(),
            log: Arc::clone(&log),
            _task: AbortOnDropHandle::new(tokio::spawn(async move {
                let opened = Log::open_on(&instance, machine.clone()).await;
                if let Ok(log) = log.get_or_init(|| opened) {
                    tokio::join!(
                        write(log, &database, id),
                        write(log, &database, id),
                        read(log, &machine, &database),
                        watch_terms(log, &database)
                    );
                }
            })),
        };
        self.processes.insert(name, process);
    }

    pub(super) fn kill(&mut self, name: Name) {
        if let Some(process) = self.processes.remove(name) {
            process.instance.stop();
        }
    }

    pub(super) fn kill_all(&mut self) {
        for name in self.names() {
            self.kill(name);
        }
    }

    pub(super) async fn shut_down(&mut self, name: Name) {
        if let Some(log) = self.log(name) {
            self.processes[name].instance.leave();
            log.shutdown().await.unwrap();
        }
        self.kill(name);
    }

    pub(super) fn pause(&self, name: Name, time: Duration) {
        if let Some(process) = self.processes.get(name) {
            process.wire.hold(time);
        }
    }

    pub(super) async fn recover(&mut self) -> Result<u64, OpenError> {
        offline::recover(&self.instance("operator").0, "operator", "a test").await
    }

    pub(super) fn names(&self) -> Vec<Name> {
        self.processes.keys().copied().collect()
    }

    pub(super) fn log(&self, name: Name) -> Option<&Log<Machine>> {
        self.processes.get(name)?.log.get()?.as_ref().ok()
    }

    pub(super) fn trouble(&self, name: Name) -> Option<Trouble> {
        self.processes.get(name)?.instance.trouble()
    }

    /// Returns why an instance failed to start or has stopped, if it did.
    pub(super) fn failure(&self, name: Name) -> Option<String> {
        match self.processes.get(name)?.log.get()? {
            Ok(log) => log.failure().map(|failure| failure.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }

    pub(super) fn term_led_by(&self, name: Name) -> Option<u64> {
        term(self.log(name)?)
    }

    pub(super) fn leader(&self) -> Option<Name> {
        let names = self.processes.keys();
        let terms = names.filter_map(|name| Some((self.term_led_by(name)?, *name)));
        terms.max().map(|(_, name)| name)
    }

    pub(super) fn check(&self) {
        let violation = self.server().ledger.violations.first().cloned();
        assert_eq!(violation, None);
    }

    /// Waits for a condition, then checks that the ledger has no violations.
    pub(super) async fn until(&self, what: &str, seconds: u64, holds: impl Fn(&Self) -> bool) {
        let held = timeout(secs(seconds), async {
            while !holds(self) {
                sleep(Duration::from_millis(20)).await;
            }
        });
        let in_time = held.await.is_ok();
        self.check();
        let describe = |name: Name| {
            let (term, trouble) = (self.term_led_by(name), self.trouble(name));
            format!(
                "\n{name}: term {term:?}, {trouble:?}, {:?}",
                self.failure(name)
            )
        };
        let all: String = self.names().into_iter().map(describe).collect();
        assert!(in_time, "not within {seconds} s: {what}{all}");
    }

    pub(super) async fn until_trouble(&self, name: Name, trouble: &Trouble) {
        let has_it = |world: &Self| world.trouble(name).as_ref() == Some(trouble);
        self.until(&trouble.to_string(), 15, has_it).await;
    }

    pub(super) async fn until_stopped(&self, name: Name, words: &str) {
        let has_stopped = |world: &Self| world.failure(name).is_some_and(|why| why.contains(words));
        self.until(words, 10, has_stopped).await;
    }

    pub(super) async fn until_written(&self) {
        let count = |world: &Self| world.server().ledger.acknowledged.len();
        let before = count(self);
        self.until("clients write", 20, |world| count(world) > before + 2)
            .await;
    }

    /// Waits until the row that is now the last one has been trimmed.
    pub(super) async fn until_trimmed(&self) {
        let idx = self.last_row().idx;
        let is_gone = |world: &Self| !world.server().content().log.contains_key(&idx);
        self.until("the log is trimmed", 90, is_gone).await;
    }

    /// Waits until clients write and every instance has the state after the last row.
    pub(super) async fn until_healthy(&self) -> Losses {
        self.until_written().await;
        self.until("all instances have every entry", 20, |world| {
            let end = world.last_row().chain;
            let state = world.server().ledger.state_after(end);
            let is_current = |one: &Process| {
                *one.machine.state.lock() == state && one.instance.trouble().is_none()
            };
            world.processes.values().all(is_current)
        })
        .await;
        let end = self.last_row().chain;
        let losses = self.server().ledger.losses(end);
        self.check();
        losses
    }
}

fn term(log: &Log<Machine>) -> Option<u64> {
    match *log.leadership().borrow() {
        Leadership::Leader { term } => Some(term),
        Leadership::Follower { .. } => None,
    }
}

async fn pause(log: &Log<Machine>, database: &Database) {
    let longest = if term(log).is_some() { 250 } else { 1000 };
    let time = database.lock().millis(1..longest);
    sleep(time).await;
}

async fn write(log: &Log<Machine>, database: &Database, id: u64) {
    loop {
        pause(log, database).await;
        let number = database.lock().ledger.next_number();
        let (before, term) = (database.lock().ledger.floor, term(log));
        let written = async {
            log.propose(number.to_le_bytes().to_vec().into())
                .await?
                .await
        };
        let answer = timeout(secs(8), written).await;
        let ledger = &mut database.lock().ledger;
        match answer {
            Ok(Ok(state)) => {
                ledger.acknowledge(number, state, before);
                ledger.led(id, term.unwrap());
            }
            Ok(Err(ProposeError::Unknown { .. })) | Err(_) => {}
            Ok(Err(_)) => ledger.refuse(number),
        }
    }
}

async fn read(log: &Log<Machine>, machine: &Machine, database: &Database) {
    loop {
        pause(log, database).await;
        let before = database.lock().ledger.floor;
        if let Ok(Ok(())) = timeout(secs(8), log.read_barrier()).await {
            let length = machine.state.lock().length;
            database.lock().ledger.read(length, before);
        }
    }
}

async fn watch_terms(log: &Log<Machine>, database: &Database) {
    let (mut leadership, mut highest) = (log.leadership(), 0);
    while leadership.changed().await.is_ok() {
        if let Some(term) = term(log)
            && term < std::mem::replace(&mut highest, term)
        {
            database
                .lock()
                .ledger
                .violation(format!("the term went back to {term}"));
        }
    }
}

thread_local! {
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The simulated wall clock. If it stood still, two recoveries at one row would look like one.
fn wall_ms() -> u64 {
    BEGAN.get().map_or(0, |at| (now() - at).as_millis() as u64)
}
