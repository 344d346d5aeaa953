//! The statements on the simulated database, and what can happen to them on their way.

use std::{fmt, sync::Arc, time::Duration};

use accede_log::rows::{
    Append, Digest, InstanceRow, Kind, Link, Row, SnapshotId, Store, StoreError, StoredSnapshot,
    Tables,
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::time::{Instant, sleep, sleep_until};

use super::database::{Content, Database, Flaw, Server, now};

type Outcome<T> = Result<T, StoreError>;

const TICK: Duration = Duration::from_millis(20);

/// One process's way to the database.
#[derive(Clone)]
pub(super) struct Wire {
    database: Database,
    /// Until then, statements and answers wait. To all others, the process is paused.
    held_until: Arc<Mutex<Instant>>,
    /// How long the next append takes to reach the server, after its sender got an error.
    pub(super) next_append_takes: Arc<Mutex<Option<Duration>>>,
    /// How long the next append takes between its two steps.
    pub(super) next_append_stalls: Arc<Mutex<Option<Duration>>>,
}

impl Wire {
    pub(super) fn new(database: &Database) -> Self {
        Self {
            database: Arc::clone(database),
            held_until: Arc::new(Mutex::new(now())),
            next_append_takes: Arc::default(),
            next_append_stalls: Arc::default(),
        }
    }

    pub(super) fn hold(&self, time: Duration) {
        *self.held_until.lock() = now() + time;
    }

    async fn travel(&self) {
        let latency = self.database.lock().millis(0..4);
        sleep(latency).await;
        while now() < *self.held_until.lock() {
            sleep(TICK).await;
        }
    }
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated database")
    }
}

#[async_trait]
impl Store for Wire {
    async fn connect(&self) -> Outcome<Box<dyn Tables>> {
        let session = Session {
            wire: self.clone(),
            disconnects: self.database.lock().disconnects,
        };
        session.select(|_| ()).await?;
        Ok(Box::new(session))
    }
}

fn broken<T>() -> Outcome<T> {
    Err(StoreError::outage("the connection broke"))
}

/// A write that has reached the server.
struct Running {
    database: Database,
    boots: u64,
    is_late: bool,
}

impl Running {
    /// Does one atomic step, unless a crash or a failover has aborted the statement.
    fn step<T>(&self, step: impl FnOnce(&mut Server) -> T) -> Outcome<T> {
        let mut server = self.database.lock();
        if server.boots == self.boots {
            Ok(step(&mut server))
        } else {
            broken()
        }
    }

    /// Does the last step. If that commits a change, which is visible at once, forces it to the disk
    /// and waits for the synchronous replica.
    async fn durably(&self, step: impl FnOnce(&mut Server)) -> Outcome<bool> {
        let before = self.step(|server| server.version())?;
        self.step(step)?;
        let version = self.step(|server| server.version())?;
        if version == before {
            return Ok(false);
        }
        self.step(Server::flush)?;
        sleep(self.step(|server| server.millis(0..4))?).await;
        let began = now();
        while self.step(|server| now() < server.stalled_until)? {
            sleep(TICK.max((now() - began) / 4)).await;
        }
        self.step(|server| server.replicated = server.replicated.max(version))?;
        Ok(true)
    }

    /// Finds and locks the predecessor, and inserts the row a moment later.
    async fn append(
        self,
        after: Link,
        row: Row,
        how: Append,
        stall: Option<Duration>,
    ) -> Outcome<bool> {
        let (flaw, identity) = self.step(|server| (server.flaw, server.identity))?;
        let found = self.step(|server| server.content().find(after).map(|stored| stored.1))?;
        let is_same_server = found == Some(Some(identity));
        let fits = found.is_some() && (is_same_server || how != Append::OnSameServer);
        if !fits && flaw != Some(Flaw::NoPredecessor) {
            return Ok(false);
        }
        let gap = self.step(|server| {
            server
                .locks
                .extend((flaw != Some(Flaw::NoLock)).then_some(after.idx));
            if server.random.random_bool(server.mishaps / 2.0) {
                server.millis(0..12_000)
            } else {
                server.millis(0..2)
            }
        })?;
        sleep(stall.unwrap_or(gap)).await;
        let insert = |server: &mut Server| {
            if let Some(at) = server.locks.iter().position(|idx| *idx == after.idx) {
                server.locks.swap_remove(at);
            }
            if server.content().log.contains_key(&row.idx) {
                return false;
            }
            let end = server.content().last().map(Row::link);
            server.ledger.inserted(end, Some(after), &row);
            let is_by_leader = matches!(row.kind, Kind::ENTRIES | Kind::RESIGN);
            if is_by_leader && how == Append::OnAnyServer && !is_same_server {
                server.ledger.carried(row.chain, self.is_late);
            }
            let (idx, taken_by) = (row.idx, (how != Append::Refill).then_some(identity));
            let stored = Arc::new((row, taken_by));
            server.commit(|all| drop(Arc::make_mut(&mut all.log).insert(idx, stored)));
            true
        };
        match flaw {
            Some(Flaw::AsyncCommit) => self.step(insert),
            _ => self.durably(|server| _ = insert(server)).await,
        }
    }

    async fn trim(self, after: Option<u64>, through: u64, kept: SnapshotId) -> Outcome<bool> {
        let is_doomed = |idx: &u64| Some(*idx) > after && *idx <= through;
        while self.step(|server| server.locks.iter().any(is_doomed))? {
            sleep(TICK).await;
        }
        let delete = |server: &mut Server| {
            let all = server.content();
            let follows = after.is_none_or(|idx| !all.log.contains_key(&idx));
            if all.has_head(kept) && follows && all.log.keys().any(is_doomed) {
                server.commit(|all| Arc::make_mut(&mut all.log).retain(|idx, _| !is_doomed(idx)));
                server.check_tables();
            }
        };
        self.durably(delete).await
    }
}

struct Session {
    wire: Wire,
    disconnects: u64,
}

impl Session {
    /// Travels to the server. Returns whether something will go wrong with this statement.
    async fn arrive(&self) -> Outcome<bool> {
        self.wire.travel().await;
        let server = &mut *self.wire.database.lock();
        if server.disconnects == self.disconnects && now() >= server.down_until {
            Ok(server.random.random_bool(server.mishaps))
        } else {
            broken()
        }
    }

    async fn select<T>(&self, query: impl FnOnce(&Content) -> T) -> Outcome<T> {
        if self.arrive().await? {
            return broken();
        }
        let result = query(self.wire.database.lock().visible());
        self.wire.travel().await;
        Ok(result)
    }

    /// Runs a write in its own task, because it continues when its sender gives up.
    async fn write<T: Send + 'static, F: Future<Output = Outcome<T>> + Send + 'static>(
        &self,
        mut delay: Option<Duration>,
        statement: impl FnOnce(Running) -> F + Send + 'static,
    ) -> Outcome<T> {
        let (has_mishap, database) = (self.arrive().await?, Arc::clone(&self.wire.database));
        let (is_lost, is_silent) = {
            let server = &mut *database.lock();
            if has_mishap && server.random.random() {
                delay = Some(server.millis(0..15_000));
            }
            let is_lost = has_mishap || server.random.random_bool(server.lost_answers);
            (is_lost, has_mishap && server.random.random_bool(0.1))
        };
        let task = tokio::spawn(async move {
            // A pooler keeps the statement, and passes it to whichever server is the primary then.
            if let Some(delay) = delay {
                sleep(delay).await;
                let up = database.lock().down_until;
                sleep_until(up).await;
            }
            let (boots, is_late) = (database.lock().boots, delay.is_some());
            statement(Running {
                database,
                boots,
                is_late,
            })
            .await
        });
        if is_silent {
            std::future::pending::<()>().await;
        }
        let result = if is_lost || delay.is_some() {
            broken()
        } else {
            task.await.unwrap()
        };
        self.wire.travel().await;
        result
    }

    async fn durably(&self, step: impl FnOnce(&mut Server) + Send + 'static) -> Outcome<()> {
        let statement = async |running: Running| running.durably(step).await.map(drop);
        self.write(None, statement).await
    }

    async fn lazily(&self, change: impl FnOnce(&mut Content) + Send + 'static) -> Outcome<()> {
        let statement = async |running: Running| running.step(|server| server.commit(change));
        self.write(None, statement).await
    }
}

fn without_body(row: &Row) -> Row {
    Row {
        body: Bytes::new(),
        ..row.clone()
    }
}

#[async_trait]
impl Tables for Session {
    async fn header(&mut self) -> Outcome<Option<Bytes>> {
        self.select(|all| all.header.clone()).await
    }

    async fn create(&mut self, header: &[u8], first: &Row) -> Outcome<()> {
        let (header, first) = (Bytes::copy_from_slice(header), first.clone());
        self.durably(move |server| {
            if server.content().header.is_none() {
                server.ledger.inserted(None, None, &first);
                let log = [(first.idx, Arc::new((first, Some(server.identity))))];
                server.commit(|all| (all.header, all.log) = (Some(header), Arc::new(log.into())));
            }
        })
        .await
    }

    async fn check(&mut self) -> Outcome<()> {
        self.select(|_| ()).await
    }

    /// The protocol is also tested on a server that loses rows in spite of its settings.
    async fn why_asynchronous(&mut self) -> Outcome<Option<String>> {
        Ok(None)
    }

    async fn has_failed_over(&mut self) -> Outcome<bool> {
        unreachable!("only an asynchronous server is asked")
    }

    async fn append(&mut self, after: Link, row: &Row, how: Append) -> Outcome<bool> {
        let (row, delay) = (row.clone(), self.wire.next_append_takes.lock().take());
        let stall = self.wire.next_append_stalls.lock().take();
        self.write(delay, move |running| running.append(after, row, how, stall))
            .await
    }

    async fn read(&mut self, from: u64, most: usize) -> Outcome<Vec<Row>> {
        let copy = |row: &Row| {
            if row.idx == from {
                without_body(row)
            } else {
                row.clone()
            }
        };
        self.select(|all| {
            all.log
                .range(from..)
                .take(most)
                .map(|(_, stored)| copy(&stored.0))
                .collect()
        })
        .await
    }

    async fn last(&mut self) -> Outcome<Option<Row>> {
        self.select(|all| all.last().map(without_body)).await
    }

    async fn has_gap(&mut self, from: u64) -> Outcome<bool> {
        self.select(|all| {
            let spans: u64 = all.log.range(from..).map(|(_, row)| row.0.span).sum();
            all.last()
                .is_some_and(|last| last.idx + last.span > from + spans)
        })
        .await
    }

    async fn put_part(&mut self, at: Link, digest: Digest, part: u32, body: &[u8]) -> Outcome<()> {
        let key = (
            SnapshotId {
                idx: at.idx,
                digest,
            },
            part,
        );
        let body = Bytes::copy_from_slice(body);
        self.durably(move |server| {
            if server.content().find(at).is_some() && !server.content().parts.contains_key(&key) {
                server.commit(|all| drop(Arc::make_mut(&mut all.parts).insert(key, body)));
            }
        })
        .await
    }

    async fn part(&mut self, of: SnapshotId, part: u32) -> Outcome<Option<Bytes>> {
        self.select(|all| all.parts.get(&(of, part)).cloned()).await
    }

    async fn snapshots(&mut self) -> Outcome<Vec<StoredSnapshot>> {
        self.select(|all| {
            let ids: Vec<_> = all.parts.keys().map(|(id, _)| *id).collect();
            let describe = |parts: &[SnapshotId]| StoredSnapshot {
                id: parts[0],
                parts: parts.len() as u32,
                head: all.parts.get(&(parts[0], 0)).cloned(),
            };
            ids.chunk_by(PartialEq::eq).map(describe).collect()
        })
        .await
    }

    async fn remove_snapshot(&mut self, id: SnapshotId, kept: Option<SnapshotId>) -> Outcome<()> {
        self.durably(move |server| {
            let all = server.content();
            if kept.is_none_or(|kept| all.has_head(kept)) && all.parts.keys().any(|key| key.0 == id)
            {
                server.commit(|all| Arc::make_mut(&mut all.parts).retain(|key, _| key.0 != id));
                server.check_tables();
            }
        })
        .await
    }

    async fn batch_end(
        &mut self,
        after: Option<u64>,
        before: u64,
        most: usize,
    ) -> Outcome<Option<u64>> {
        // Small batches let a short log be trimmed in several statements.
        let most = if most == accede_log::rows::limits::TRIM_ROWS {
            8
        } else {
            most
        };
        self.select(|all| {
            let rows = all.log.range(..before).map(|(idx, _)| *idx);
            rows.filter(|idx| Some(*idx) > after).take(most).last()
        })
        .await
    }

    async fn trim(&mut self, after: Option<u64>, through: u64, kept: SnapshotId) -> Outcome<bool> {
        self.write(None, move |running| running.trim(after, through, kept))
            .await
    }

    async fn put_instance(&mut self, row: &InstanceRow) -> Outcome<()> {
        let row = row.clone();
        self.lazily(|all| drop(Arc::make_mut(&mut all.instances).insert(row.id, row)))
            .await
    }

    async fn instances(&mut self) -> Outcome<Vec<InstanceRow>> {
        self.select(|all| all.instances.values().cloned().collect())
            .await
    }

    async fn remove_instance(&mut self, id: u64, beat: u64) -> Outcome<()> {
        self.lazily(move |all| {
            Arc::make_mut(&mut all.instances).retain(|_, row| row.id != id || row.beat > beat);
        })
        .await
    }
}
