//! Remembers the undecided rows that ordinary work has read, until it writes.
//!
//! A query that has run out of patience puts all of the following writes in doubt. A page has not waited
//! at all, and must still be able to update its session. So its doubts concern only the writes that
//! overwrite a value which the writer has changed.
//!
//! A doubt ends when the same query runs again, and no longer covers a row that another has read again.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use accede_link::context;
use accede_proto::Xid;
use parking_lot::Mutex;

use super::{records::Record, versions::RowId, writers::Candidates};
use crate::{clock, limits};

/// Identifies the work whose writes may build on its reads.
pub(super) type Owner = u64;

/// Whose work the statements outside a global transaction are.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    pub(super) owner: Owner,
    /// False for a page, and for work that a global transaction may be waiting for.
    pub(super) waits: bool,
    /// That transaction, if it is known.
    pub(super) enclosing: Option<Xid>,
}

impl Reader {
    /// The current request or job, or else the task.
    pub(crate) fn of_task() -> Self {
        let (mut hasher, work) = (DefaultHasher::new(), context::ordinary_work());
        (work, tokio::task::try_id().filter(|_| work.is_none())).hash(&mut hasher);
        Self {
            owner: hasher.finish(),
            waits: context::reads_wait(),
            enclosing: context::waiting_xid(),
        }
    }

    /// The work that a proxy's client begins by setting `accede.xid`, or `accede.reads`.
    #[must_use]
    pub fn of_client(waits: bool) -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self {
            owner: LAST.fetch_add(1, Relaxed),
            waits,
            enclosing: None,
        }
    }
}

impl Default for Reader {
    fn default() -> Self {
        Self::of_client(true)
    }
}

/// What an owner has read of one writer's rows.
#[derive(Clone, Debug)]
pub(super) struct Doubt {
    pub(super) records: Vec<Arc<Record>>,
    pub(super) concerns_all_writes: bool,
    /// The rows that it has read again since.
    pub(super) reread: HashSet<RowId>,
    /// The hashes of the queries that have met them, with their values.
    queries: HashSet<u64>,
    until: Instant,
}

/// The doubts of one owner, by their writers.
pub(super) type Read = BTreeMap<Xid, Doubt>;

#[derive(Debug, Default)]
pub(super) struct Doubts {
    all: Mutex<All>,
    /// Saves most statements the lock.
    has_any: AtomicBool,
}

#[derive(Debug, Default)]
struct All {
    of: HashMap<Owner, Read>,
    purged: Option<Instant>,
}

impl Doubts {
    /// Runs `with` on the doubts, of which those that are long overdue have been removed.
    fn with<T>(&self, with: impl FnOnce(&mut HashMap<Owner, Read>) -> T) -> T {
        let (mut all, now) = (self.all.lock(), clock::now());
        if all
            .purged
            .is_none_or(|at| now >= at + limits::DOUBTS_KEPT / 10)
        {
            all.purged = Some(now);
            all.of.retain(|_, read| {
                read.retain(|_, doubt| now < doubt.until);
                !read.is_empty()
            });
        }
        let result = with(&mut all.of);
        self.has_any.store(!all.of.is_empty(), Relaxed);
        result
    }

    pub(super) fn has(&self, owner: Owner) -> bool {
        let has = |all: &mut HashMap<Owner, Read>| all.get(&owner).is_some_and(|it| !it.is_empty());
        self.has_any.load(Relaxed) && self.with(has)
    }

    pub(super) fn of(&self, owner: Owner) -> Read {
        self.with(|all| all.get(&owner).cloned())
            .unwrap_or_default()
    }

    pub(super) fn add(
        &self,
        (owner, query): (Owner, u64),
        writers: Candidates,
        concern_all_writes: bool,
    ) {
        let until = clock::now() + limits::DOUBTS_KEPT;
        self.with(|all| {
            let read = all.entry(owner).or_default();
            for (writer, records) in writers {
                let earlier = read.remove(&writer);
                let concerns_all_writes =
                    concern_all_writes || earlier.as_ref().is_some_and(|it| it.concerns_all_writes);
                let mut queries = earlier.map(|it| it.queries).unwrap_or_default();
                queries.insert(query);
                let reread = HashSet::new();
                read.insert(
                    writer,
                    Doubt {
                        records,
                        concerns_all_writes,
                        reread,
                        queries,
                        until,
                    },
                );
            }
        });
    }

    /// Notes that a query has run, and has certainly read these rows.
    pub(super) fn note_query(&self, (owner, query): (Owner, u64), rows: &[(Xid, RowId)]) {
        self.with(|all| {
            let read = all.entry(owner).or_default();
            read.retain(|_, doubt| {
                doubt.queries.remove(&query);
                !doubt.queries.is_empty()
            });
            for (writer, row) in rows {
                read.get_mut(writer).map(|doubt| doubt.reread.insert(*row));
            }
        });
    }

    pub(super) fn remove(&self, owner: Owner, is_resolved: impl Fn(Xid) -> bool) {
        self.with(|all| {
            all.entry(owner)
                .or_default()
                .retain(|writer, _| !is_resolved(*writer))
        });
    }
}
