//! A simulated database server with its replicas: what it has committed, and what a fault loses.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use accede_log::rows::{InstanceRow, Link, Row, SnapshotId};
use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::Instant;

use super::ledger::Ledger;

/// How long a commit that is not forced stays in memory.
const LAZY_FLUSH: Duration = Duration::from_millis(600);

#[expect(clippy::disallowed_methods, reason = "this clock is simulated")]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// A deliberate bug in the statement that appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    NoPredecessor,
    NoLock,
    AsyncCommit,
}

/// A row of the log, and the server that took it.
pub(super) type Stored = Arc<(Row, Option<u64>)>;

/// One committed state of the three tables.
#[derive(Clone, Default)]
pub(super) struct Content {
    pub(super) header: Option<Bytes>,
    pub(super) log: Arc<BTreeMap<u64, Stored>>,
    pub(super) parts: Arc<BTreeMap<(SnapshotId, u32), Bytes>>,
    pub(super) instances: Arc<BTreeMap<u64, InstanceRow>>,
}

impl Content {
    pub(super) fn find(&self, link: Link) -> Option<&Stored> {
        self.log.get(&link.idx).filter(|row| row.0.link() == link)
    }

    pub(super) fn last(&self) -> Option<&Row> {
        self.log.values().next_back().map(|stored| &stored.0)
    }

    pub(super) fn has_head(&self, id: SnapshotId) -> bool {
        self.parts.contains_key(&(id, 0))
    }
}

pub(super) type Database = Arc<Mutex<Server>>;

pub(super) struct Server {
    pub(super) random: StdRng,
    pub(super) ledger: Ledger,
    pub(super) flaw: Option<Flaw>,
    /// Every state since the beginning, for outdated reads and for failovers.
    versions: Vec<(Instant, Content)>,
    /// The newest version on the server's disk.
    flushed: usize,
    /// The newest version on the synchronous replica.
    pub(super) replicated: usize,
    pub(super) identity: u64,
    /// Grows when the running statements are aborted.
    pub(super) boots: u64,
    /// Grows when all connections are closed.
    pub(super) disconnects: u64,
    /// The rows that running appends have locked.
    pub(super) locks: Vec<u64>,
    pub(super) down_until: Instant,
    /// Until then, forced commits are visible but wait for the synchronous replica.
    pub(super) stalled_until: Instant,
    /// The share of statements that are late or slow, or whose answer is lost.
    pub(super) mishaps: f64,
    /// The share of writes whose connection breaks while they run.
    pub(super) lost_answers: f64,
    /// Half of all reads go to a replica that is behind by up to this many milliseconds.
    pub(super) read_lag_ms: u64,
}

impl Server {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            ledger: Ledger::default(),
            flaw: None,
            versions: vec![(now(), Content::default())],
            flushed: 0,
            replicated: 0,
            identity: 0,
            boots: 0,
            disconnects: 0,
            locks: Vec::new(),
            down_until: now(),
            stalled_until: now(),
            mishaps: 0.0,
            lost_answers: 0.0,
            read_lag_ms: 0,
        }
    }

    pub(super) fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(range))
    }

    pub(super) fn version(&self) -> usize {
        self.versions.len() - 1
    }

    pub(super) fn content(&self) -> &Content {
        &self.versions[self.version()].1
    }

    fn version_before(&self, age: Duration) -> usize {
        let now = now();
        let older = self.versions.partition_point(|(at, _)| *at + age <= now);
        older.saturating_sub(1)
    }

    /// What the next read sees.
    pub(super) fn visible(&mut self) -> &Content {
        if self.read_lag_ms == 0 || self.random.random() {
            return self.content();
        }
        let lag = self.millis(0..self.read_lag_ms);
        &self.versions[self.version_before(lag)].1
    }

    pub(super) fn commit(&mut self, change: impl FnOnce(&mut Content)) {
        let mut content = self.content().clone();
        change(&mut content);
        self.versions.push((now(), content));
    }

    pub(super) fn flush(&mut self) {
        self.flushed = self.version();
    }

    fn go_back(&mut self, version: usize) {
        self.versions.truncate(version + 1);
        (self.flushed, self.replicated) = (version, self.replicated.min(version));
        self.boots += 1;
        self.locks.clear();
    }

    /// Closes all connections, and refuses new ones for a while.
    pub(super) fn outage(&mut self, time: Duration) {
        self.disconnects += 1;
        self.down_until = now() + time;
    }

    /// Crashes, which loses the commits that are only in memory.
    pub(super) fn restart(&mut self, time: Duration) {
        self.go_back(self.flushed.max(self.version_before(LAZY_FLUSH)));
        self.outage(time);
    }

    /// Promotes the synchronous replica. Connections stay open, as they do behind a pooler.
    pub(super) fn fail_over(&mut self) {
        self.go_back(self.replicated);
        self.identity += 1;
        self.stalled_until = now();
    }

    /// Promotes a replica that is behind by `lag`, but has the log's header.
    pub(super) fn fail_over_losing(&mut self, lag: Duration) {
        let created = self
            .versions
            .partition_point(|(_, all)| all.header.is_none());
        self.replicated = self.version_before(lag).max(created).min(self.version());
        self.fail_over();
        self.ledger.rewound();
    }

    /// Drops the tables.
    pub(super) fn wipe(&mut self) {
        self.commit(|content| *content = Content::default());
        self.flush();
        self.replicated = self.version();
    }

    pub(super) fn heal(&mut self) {
        (self.down_until, self.stalled_until) = (now(), now());
        (self.mishaps, self.lost_answers, self.read_lag_ms) = (0.0, 0.0, 0);
    }

    /// Checks that the rows have no gap, and that a new instance could load them.
    pub(super) fn check_tables(&mut self) {
        let content = self.content().clone();
        let rows = || content.log.values().map(|stored| &stored.0);
        if let Some((row, _)) = rows()
            .zip(rows().skip(1))
            .find(|(row, next)| row.idx + row.span != next.idx)
        {
            self.ledger
                .violation(format!("the log has a gap after row {}", row.idx));
        }
        let is_usable = |id: SnapshotId| {
            let parts = content.parts.range((id, 1)..=(id, u32::MAX));
            let bytes: usize = parts.map(|(_, body)| body.len()).sum();
            bytes == super::machine::SNAPSHOT_BYTES && content.log.contains_key(&id.idx)
        };
        let mut heads = content.parts.keys().filter(|(_, part)| *part == 0);
        if !content.log.contains_key(&0) && !heads.any(|(id, _)| is_usable(*id)) {
            self.ledger.violation("no snapshot fits the log".to_owned());
        }
    }
}
