//! An instance's copy of the state, and how it follows the log.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use prost::Message;
use tokio::sync::Mutex;

use super::connection::Connection;
use super::format::{self, Entries, Header, Kind, Lead, Link, Recovered, Row};
use super::instance::Instance;
use super::snapshots::{self, Base};
use super::tables::StoreError;
use super::tail::{Next, Tail};
use super::trouble::Trouble;
use crate::clock::Stopwatch;
use crate::raft::machine::run_blocking;
use crate::{ClusterId, StateMachine};

/// The state machine. Whoever takes a snapshot holds the lock meanwhile.
pub(super) type Machine<S> = Arc<Mutex<S>>;

/// How much the log has grown since the last snapshot that this instance wrote or loaded.
#[derive(Clone, Copy, Default)]
pub(super) struct Growth {
    /// Rows without entries count as one, so an idle log is trimmed too.
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

/// Owned by the instance's main task, which is the only one that applies entries.
pub(super) struct Replica<S> {
    pub(super) instance: Instance,
    pub(super) database: Connection,
    pub(super) machine: Machine<S>,
    pub(super) tail: Tail,
    pub(super) growth: Growth,
    header: Header,
}

impl Instance {
    /// Runs work that takes long, on another thread unless time is simulated.
    pub(super) async fn aside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if self.0.log.writes_inline {
            work()
        } else {
            run_blocking(work).await
        }
    }

    /// Reads the header, if the store has a log, and checks that it is the configured cluster's.
    pub(super) async fn header(
        &self,
        database: &mut Connection,
    ) -> Result<Option<(Header, ClusterId)>, Trouble> {
        let body = database.run(|db| db.header()).await?;
        let header = body
            .map(Header::read)
            .transpose()
            .map_err(Trouble::Unusable)?;
        match (&header, self.0.log.cluster_id) {
            (Some((_, found)), Some(expected)) if *found != expected => {
                Err(Trouble::Unusable(format!(
                    "it belongs to cluster {found}, but this daemon is configured for cluster \
                     {expected}: point it at the right database"
                )))
            }
            _ => Ok(header),
        }
    }

    /// Creates a log, and returns its header. That is another process's if it was faster.
    pub(super) async fn create(
        &self,
        database: &mut Connection,
        header: &Header,
        first: Row,
    ) -> Result<(Header, ClusterId), Trouble> {
        let rows = (format::encode(header), first);
        let create = database.with(&rows, |db, (header, first)| db.create(header, first));
        create.await?;
        let missing =
            || StoreError::outage("it does not show the log that was just created").into();
        self.header(database).await?.ok_or_else(missing)
    }

    /// Replaces the state with a snapshot, and returns a tail that begins at its row.
    async fn restore<S: StateMachine>(
        &self,
        base: Base,
        machine: &Machine<S>,
    ) -> Result<Tail, Trouble> {
        let (counters, index) = (Arc::clone(&self.0.counters), base.row.last_index());
        if let Some((lead, content)) = base.snapshot {
            let mut machine = Arc::clone(machine).lock_owned().await;
            let restore = move || {
                machine.restore(&content)?;
                counters.applied_index.store(index, Release);
                counters.snapshot_index.store(index, Release);
                counters.snapshot_bytes.store(content.len() as u64, Relaxed);
                Ok::<_, String>(())
            };
            self.aside(restore).await.map_err(|why| {
                Trouble::damaged(format!(
                    "the snapshot at row {index} cannot be read ({why})"
                ))
            })?;
            self.update(|state| state.lead = (base.row.kind == Kind::ENTRIES).then_some(lead));
        }
        Ok(Tail::new(base.row, self.0.config.remembered_bytes))
    }
}

pub(super) fn body<M: Message + Default>(row: &Row) -> Result<M, Trouble> {
    let unreadable = |_| Trouble::damaged(format!("row {} of accede_log cannot be read", row.idx));
    M::decode(row.body.clone()).map_err(unreadable)
}

impl<S: StateMachine> Replica<S> {
    /// Loads the newest snapshot into a state machine that is still in its initial state.
    pub(super) async fn new(
        instance: &Instance,
        mut database: Connection,
        header: Header,
        machine: &Machine<S>,
    ) -> Result<Self, Trouble> {
        let base = snapshots::load(&mut database, instance.0.own.level).await?;
        Ok(Self {
            tail: instance.restore(base, machine).await?,
            instance: instance.clone(),
            database,
            machine: Arc::clone(machine),
            growth: Growth::default(),
            header,
        })
    }

    /// Applies the rows up to the end of the log. Returns whether the log has changed.
    pub(super) async fn catch_up(&mut self) -> Result<bool, Trouble> {
        let before = self.tail.last().link();
        loop {
            if self.tail.last().kind == Kind::RETIRED {
                return Err(Trouble::Retired);
            }
            let asked = Stopwatch::start();
            match self.tail.next(&mut self.database).await? {
                Next::Rows(rows, is_end) => {
                    for row in rows {
                        self.apply(row).await?;
                    }
                    if is_end && self.tail.last().kind != Kind::RETIRED {
                        self.instance.update(|state| state.current = Some(asked));
                        return Ok(self.tail.last().link() != before);
                    }
                }
                Next::Trimmed => self.reload().await?,
                Next::Missing(end) => return Err(self.refill(end).await),
            }
        }
    }

    /// Appends the remembered rows after `end` again. Returns the trouble to report until the next
    /// look at the log.
    pub(super) async fn refill(&mut self, end: Link) -> Trouble {
        self.instance.set_trouble(Some(Trouble::Refilling));
        let refilled = self.tail.refill(&mut self.database, end).await;
        refilled.err().unwrap_or(Trouble::Refilling)
    }

    async fn reload(&mut self) -> Result<(), Trouble> {
        // A log that was restored in place of this one also begins after the last row.
        let header = self.instance.header(&mut self.database).await?;
        if header.is_none_or(|(header, _)| header != self.header) {
            return Err(Trouble::Diverged);
        }
        let base = snapshots::load(&mut self.database, self.instance.0.own.level).await?;
        // The database may have gone back in time since it showed the trim.
        if base.row.idx > self.tail.last().idx {
            self.tail = self.instance.restore(base, &self.machine).await?;
            self.growth = Growth::default();
        }
        Ok(())
    }

    /// Applies a row for which no proposer waits.
    pub(super) async fn apply(&mut self, row: Row) -> Result<(), Trouble> {
        let shared = Arc::clone(&self.machine);
        let mut machine = shared.lock().await;
        let mut leader = None;
        match row.kind {
            Kind::ENTRIES => {
                for (index, entry) in (row.idx..).zip(body::<Entries>(&row)?.entries) {
                    machine.apply(index, &entry);
                }
            }
            Kind::LEAD => match body::<Lead>(&row)? {
                lead if lead.level > self.instance.0.own.level => {
                    return Err(Trouble::NeedsUpgrade);
                }
                lead => leader = Some(lead),
            },
            Kind::RECOVERED => {
                let Recovered {
                    wall_ms,
                    by,
                    reason,
                } = body(&row)?;
                tracing::warn!(
                    idx = row.idx,
                    by,
                    reason,
                    "the log continues after a possible loss"
                );
                machine.skip_lost(wall_ms);
            }
            Kind::RESIGN | Kind::RETIRED => {}
            _ => return Err(Trouble::NeedsUpgrade),
        }
        self.instance.update(|state| {
            state.heard = Some(Stopwatch::start());
            if row.kind != Kind::ENTRIES {
                state.lead = leader;
            }
        });
        self.remember(row);
        self.mark_applied();
        Ok(())
    }

    /// Makes a row that is in the database the last one.
    pub(super) fn remember(&mut self, row: Row) {
        let counters = &self.instance.0.counters;
        counters.durable_index.store(row.last_index(), Release);
        self.growth.entries += if row.kind == Kind::ENTRIES {
            row.span
        } else {
            1
        };
        self.growth.bytes += row.body.len() as u64;
        self.tail.push(row);
    }

    pub(super) fn mark_applied(&self) {
        let applied = &self.instance.0.counters.applied_index;
        applied.store(self.tail.last().last_index(), Release);
    }
}
