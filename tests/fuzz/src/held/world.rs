//! The clients, the database and the global transactions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use accede_proxy_wire::postgres::held::{Branch, Options, Server};

use super::{
    client::{Client, Fate, Rows},
    host::Link,
    server::Session,
    sql,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Open,
    /// The commit waits for the turn.
    Committing,
    Committed,
    RolledBack,
}

#[derive(Default)]
pub(super) struct Global {
    pub(super) stage: Stage,
    /// Absent while a connection has the turn.
    pub(super) branch: Option<Branch<Link>>,
    /// The number of the held session, from the first statement on.
    pub(super) session: Option<usize>,
    pub(super) has_work: bool,
    /// The clients that wait for the turn.
    pub(super) waiters: BTreeSet<usize>,
}

impl Global {
    pub(super) fn roll_back(&mut self) {
        if self.stage != Stage::Committed {
            self.stage = Stage::RolledBack;
        }
    }
}

pub(super) struct World {
    pub(super) options: Options,
    pub(super) clients: Vec<Client>,
    pub(super) sessions: Vec<Session>,
    pub(super) globals: BTreeMap<u64, Global>,
    /// The held sessions that are free for another XID.
    pub(super) idle: Vec<Server<Link>>,
    /// A connection has got further since the last step.
    pub(super) has_progress: bool,
    rows: Rows,
    committed: BTreeSet<usize>,
    /// Each statement and its client, to explain a failure.
    history: Vec<String>,
}

pub(super) fn lock(world: &Mutex<World>) -> MutexGuard<'_, World> {
    // A turn is still returned while a failed check unwinds.
    world.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    pub(super) fn new(options: Options) -> Self {
        Self {
            options,
            clients: Vec::new(),
            sessions: Vec::new(),
            globals: [1, 2].map(|xid| (xid, Global::default())).into(),
            idle: Vec::new(),
            has_progress: false,
            rows: Rows::new(),
            committed: BTreeSet::new(),
            history: Vec::new(),
        }
    }

    pub(super) fn open_session(&mut self) -> usize {
        self.sessions.push(Session::default());
        self.sessions.len() - 1
    }

    /// Returns the numbers of a new client and of its own session.
    pub(super) fn connect(&mut self) -> (usize, usize) {
        self.clients.push(Client::new());
        (self.clients.len() - 1, self.open_session())
    }

    pub(super) fn global(&mut self, xid: u64) -> &mut Global {
        self.globals.entry(xid).or_default()
    }

    pub(super) fn note(&mut self, event: String) {
        self.history.push(event);
    }

    /// One of the two newest XIDs, which clients thus often share.
    fn recent_xid(&self, choice: u8) -> u64 {
        self.globals.len() as u64 - u64::from(choice % 2)
    }

    pub(super) fn start_statement(&mut self, client: usize, choice: u8) {
        if self.clients[client].running.is_none() {
            let xid = if choice >= 192 {
                0
            } else {
                self.recent_xid(choice / 32)
            };
            let sql = sql::statement(choice, client, xid, self.history.len());
            let is_extended = choice & 16 != 0;
            self.note(format!(
                "{client} {}: {sql}",
                if is_extended { "executes" } else { "queries" }
            ));
            self.clients[client].start(sql, is_extended, &mut self.rows);
        }
    }

    pub(super) fn decide(&mut self, choice: u8, commits: bool) {
        self.decide_one(self.recent_xid(choice), commits);
        self.global(self.globals.len() as u64 + 1);
    }

    pub(super) fn decide_all(&mut self, commits: bool) {
        for xid in 1..=self.globals.len() as u64 {
            self.decide_one(xid, commits);
        }
    }

    fn decide_one(&mut self, xid: u64, commits: bool) {
        self.note(format!(
            "{} {xid}",
            if commits { "commit" } else { "roll back" }
        ));
        match self.global(xid) {
            global if !commits => global.roll_back(),
            Global {
                stage: stage @ Stage::Open,
                session: None,
                ..
            } => *stage = Stage::Committed,
            Global {
                stage: stage @ Stage::Open,
                ..
            } => *stage = Stage::Committing,
            _ => {}
        }
    }

    pub(super) fn lose_session(&mut self, choice: u8) {
        let session = usize::from(choice) % self.sessions.len();
        self.note(format!("session {session} is lost"));
        self.sessions[session].is_gone = true;
    }

    /// Lets each client, session and decided transaction go on. Returns whether anything happened.
    pub(super) fn step(&mut self) -> bool {
        for client in &mut self.clients {
            self.has_progress |= client.step(&mut self.rows);
        }
        for session in &mut self.sessions {
            self.has_progress |= session.step(&mut self.committed);
        }
        for xid in 1..=self.globals.len() as u64 {
            self.has_progress |= self.end_branch(xid).is_some();
        }
        std::mem::take(&mut self.has_progress)
    }

    /// Ends a decided transaction's held session as the proxy does, if nobody has the turn.
    fn end_branch(&mut self, xid: u64) -> Option<()> {
        let global = self.globals.get_mut(&xid)?;
        let mut branch = global.branch.take_if(|_| global.stage != Stage::Open)?;
        let session = &mut self.sessions[global.session?];
        if session.is_gone || branch.is_in_use() {
            session.is_gone = true;
            global.roll_back();
            return Some(());
        }
        let mut ending = "ROLLBACK".to_owned();
        if global.stage == Stage::Committing {
            ending = format!("{}; COMMIT", branch.before_end(&self.options));
            global.stage = Stage::Committed;
        }
        assert!(
            session.input.is_empty() && session.output.is_empty(),
            "a turn has ended too early"
        );
        let sql = format!("{ending}; {}", branch.clean_up());
        branch.server.send_query(&sql);
        session
            .input
            .extend_from_slice(&branch.server.pipe.output.split());
        let before = self.committed.len();
        session.step(&mut self.committed);
        session.output.clear();
        assert!(
            self.committed.len() == before || branch.needs_decision().is_some(),
            "rows would commit unprepared"
        );
        self.idle.push(branch.server);
        Some(())
    }

    pub(super) fn check_end(&self) {
        for client in self.clients.iter().filter(|client| !client.is_gone) {
            assert_eq!(client.running, None, "a client hangs");
        }
        for (number, row) in &self.rows {
            let counts = row.xid == 0 || self.globals[&row.xid].stage == Stage::Committed;
            if self.committed.contains(number) {
                assert!(
                    counts && row.fate != Fate::Uncommitted,
                    "{number} has committed: {row:?}"
                )
            } else {
                assert!(
                    !counts || row.fate != Fate::Acknowledged,
                    "{number} is lost: {row:?}"
                )
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("after: {}", self.history.join("; "));
        }
    }
}
