//! Reads and keeps the undo records whose rows searches are compared with.
//!
//! A record keeps its rows after an undo, because an older snapshot still sees them. On SQLite they are then unknown.

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;

use super::{AtPool, Author, Dialect, Statement};
use crate::{
    at::codec::{UndoRecord, UndoTable},
    engine::{
        phase_two::finish::{UNDOABLE, UNDONE},
        pool::crowd::RecordId,
    },
    limits,
};

/// How many records one query fetches.
const RECORDS_PER_READ: usize = 256;

/// What a record costs beyond its bytes.
const OVERHEAD_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Record {
    stored: Vec<u8>,
    tables: OnceLock<Option<Vec<UndoTable>>>,
    /// The earliest time by which its undo is known to have committed.
    undone_by: Mutex<Option<Instant>>,
}

impl Record {
    /// `None` if the rows are unknown.
    pub(super) fn tables(&self) -> Option<&[UndoTable]> {
        let decode = || Some(UndoRecord::decode(&self.stored).ok()?.tables);
        self.tables.get_or_init(decode).as_deref()
    }

    /// Notes that its undo had committed by this time, if any, and returns the earliest such time.
    pub(super) fn undone_by(&self, known: Option<Instant>) -> Option<Instant> {
        let mut earliest = self.undone_by.lock();
        *earliest = earliest.iter().copied().chain(known).min();
        *earliest
    }
}

/// Two generations of records. The older is dropped when the newer is full.
#[derive(Debug, Default)]
pub(crate) struct Records {
    kept: Mutex<Generations>,
    /// A search has needed a record since the generations last changed.
    is_in_use: AtomicBool,
}

#[derive(Debug, Default)]
struct Generations {
    newer: HashMap<RecordId, Arc<Record>>,
    newer_bytes: usize,
    older: HashMap<RecordId, Arc<Record>>,
}

impl Records {
    /// Keeps the record of one of this pool's own branches, which saves reading it.
    pub(crate) fn offer(&self, id: RecordId, stored: &[u8]) {
        if self.is_in_use.load(Relaxed)
            && (1..=limits::KEPT_RECORD_BYTES / 256).contains(&stored.len())
        {
            self.add(id, stored.to_vec());
        }
    }

    fn add(&self, id: RecordId, stored: Vec<u8>) -> Arc<Record> {
        let record = Arc::new(Record {
            stored,
            tables: OnceLock::new(),
            undone_by: Mutex::default(),
        });
        self.keep(&mut self.kept.lock(), id, Arc::clone(&record));
        record
    }

    fn keep(&self, kept: &mut Generations, id: RecordId, record: Arc<Record>) {
        if kept.newer_bytes >= limits::KEPT_RECORD_BYTES {
            (kept.older, kept.newer_bytes) = (std::mem::take(&mut kept.newer), 0);
            self.is_in_use.store(false, Relaxed);
        }
        kept.newer_bytes += record.stored.len() + OVERHEAD_BYTES;
        kept.newer.insert(id, record);
    }

    fn get(&self, id: RecordId) -> Option<Arc<Record>> {
        let mut kept = self.kept.lock();
        if let Some(record) = kept.older.remove(&id) {
            self.keep(&mut kept, id, record);
        }
        self.is_in_use.store(true, Relaxed);
        kept.newer.get(&id).cloned()
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Leaves out the branches without a record: they have not committed locally yet, or have committed
    /// for good.
    pub(super) async fn records(
        &self,
        ids: impl Iterator<Item = RecordId>,
    ) -> Result<HashMap<RecordId, Arc<Record>>, sqlx::Error> {
        let (records, mut found, mut missing) =
            (&self.searches().records, HashMap::new(), Vec::new());
        for id in ids {
            match records.get(id) {
                Some(record) => drop(found.insert(id, record)),
                None => missing.push(id),
            }
        }
        for ids in missing.chunks(RECORDS_PER_READ) {
            let key = |(xid, branch): &RecordId| format!("xid = {xid} AND branch_id = {branch}");
            let query = format!(
                "SELECT xid, branch_id, rollback_info FROM undo_log \
                 WHERE ({}) AND log_status IN ({UNDOABLE}, {UNDONE})",
                Vec::from_iter(ids.iter().map(key)).join(" OR ")
            );
            for row in self.look_up(Statement::text(query), Author::Agent).await? {
                let id = record_id::<DB>(&row)?;
                found.insert(
                    id,
                    records.add(id, DB::read_bytes(&row, 2)?.unwrap_or_default()),
                );
            }
        }
        Ok(found)
    }
}

/// Reads the first two columns of a row.
pub(super) fn record_id<DB: Dialect>(row: &DB::Row) -> Result<RecordId, sqlx::Error> {
    let branch =
        i32::try_from(DB::read_int(row, 1)?).map_err(|error| sqlx::Error::Decode(error.into()))?;
    Ok((DB::read_int(row, 0)?, branch))
}
