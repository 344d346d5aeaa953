//! Lists the undo records of a database that can still be undone.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use parking_lot::Mutex;
use sqlx::{Row as _, mysql::MySqlRow};
use tokio::sync::OnceCell;

use super::{
    footprint::Footprint,
    marks::{Marks, Overlap},
};
use crate::{
    at::{
        codec::{UndoRecord, UndoTable},
        lock_key::hash,
    },
    clock,
    engine::{
        phase_two::finish::UNDOABLE,
        pool::crowd::{self, Listings, RecordId, relist},
    },
    limits,
    mariadb::{AtPool, codes, error_number, shared_read::SharedRead, undone},
};

/// How many records one query fetches.
const RECORDS_PER_READ: usize = 64;

/// The open records, by XID and branch.
pub(in crate::mariadb) type Listing = Arc<crowd::Listing<OpenRecord>>;

/// An undo record that was open when it was listed.
#[derive(Debug)]
pub(in crate::mariadb) struct OpenRecord {
    pub(super) xid: i64,
    tables: Vec<(UndoTable, OnceCell<Marks>)>,
    /// The hashes of the branch's row locks, if they were stored.
    row_keys: Option<HashSet<i64>>,
    /// The coordinator has released the branch's locks, and the record only awaits its removal.
    is_settled: AtomicBool,
}

impl OpenRecord {
    pub(super) fn settle(&self) {
        self.is_settled.store(true, Ordering::Relaxed);
    }

    pub(in crate::mariadb) fn tables(&self) -> impl Iterator<Item = &UndoTable> {
        self.tables.iter().map(|(undo, _)| undo)
    }

    /// Whether the branch may still hold the lock of a row with one of these hashes.
    pub(super) fn may_hold(&self, keys: &[i64]) -> bool {
        let has_any = |own: &HashSet<i64>| keys.iter().any(|key| own.contains(key));
        !self.is_settled.load(Ordering::Relaxed) && self.row_keys.as_ref().is_none_or(has_any)
    }

    /// Whether the branch has changed any row of the footprint's tables.
    pub(in crate::mariadb) fn shares_table(&self, footprint: &Footprint) -> bool {
        self.tables().any(|undo| footprint.covers(&undo.name))
    }

    pub(super) async fn overlap(
        &self,
        pool: &AtPool,
        footprint: &Footprint,
    ) -> Result<Option<Overlap>, sqlx::Error> {
        for (undo, marks) in &self.tables {
            if self.is_settled.load(Ordering::Relaxed) || !footprint.covers(&undo.name) {
                continue;
            }
            let marks = marks.get_or_try_init(|| Marks::read(pool, undo)).await?;
            let may_be_locked = |key: &[u8]| {
                self.row_keys
                    .as_ref()
                    .is_none_or(|keys| keys.contains(&hash(key)))
            };
            let overlaps = footprint
                .patterns(&undo.name)
                .filter_map(|pattern| marks.overlap(pattern, may_be_locked));
            if let Some(overlap) = overlaps.max_by_key(|overlap| overlap.is_certain) {
                return Ok(Some(overlap));
            }
        }
        Ok(None)
    }
}

/// What a pool knows about the undecided work in its database.
#[derive(Debug, Default)]
pub(in crate::mariadb) struct OpenRecords {
    listing: SharedRead<Listing>,
    of_tables: Listings<OpenRecord>,
    /// When a branch was last seen to write each table.
    written: Mutex<HashMap<Arc<str>, Instant>>,
}

impl OpenRecords {
    pub(in crate::mariadb) fn note_write(&self, table: &Arc<str>) {
        self.written.lock().insert(Arc::clone(table), clock::now());
    }

    /// The records that were open a short while ago, if they are at hand.
    pub(in crate::mariadb) fn last_listed(&self) -> Listing {
        self.listing
            .recent(limits::CONTENDED_FOR)
            .unwrap_or_default()
    }

    /// Whether a branch may be writing a table for which `is_relevant` holds.
    pub(in crate::mariadb) fn is_contended(&self, is_relevant: impl Fn(&str) -> bool) -> bool {
        let (mut written, now) = (self.written.lock(), clock::now());
        written.retain(|_, last| now < *last + limits::CONTENDED_FOR);
        written.keys().any(|table| is_relevant(table))
    }
}

impl AtPool {
    /// The records that are open now. Each is fetched only once.
    pub(in crate::mariadb) async fn list_open_records(&self) -> Result<Listing, sqlx::Error> {
        let read = async |known: Option<Listing>| {
            // The index skips the markers of undone branches, which stay for a while.
            let list = format!(
                "SELECT xid, branch_id FROM undo_log WHERE log_status = {UNDOABLE} AND undone_by IS NULL"
            );
            let listed = self.query_records(&list).await?;
            let id = |row: &MySqlRow| Ok((row.try_get(0)?, row.try_get(1)?));
            let ids = listed.iter().map(id).collect::<Result<_, sqlx::Error>>()?;
            let listing = self.read_records(ids, known.unwrap_or_default()).await?;
            self.crowd().note_count(listing.len());
            if listing.len() <= limits::CROWD {
                self.open_records().of_tables.forget();
            }
            Ok(listing)
        };
        self.open_records().listing.after(clock::now(), read).await
    }

    /// At least those of the open records that have written tables with these names.
    pub(in crate::mariadb) async fn list_open_records_of(
        &self,
        tables: &[String],
    ) -> Result<Listing, sqlx::Error> {
        let Some(writers) = self.writers_in_crowd(tables).await else {
            return self.list_open_records().await;
        };
        let listings = &self.open_records().of_tables;
        let listing = self.read_records(writers, listings.last(tables)).await?;
        listings.keep(tables, &listing);
        Ok(listing)
    }

    /// Counts the open undo records during a [crowd](crate::engine::pool::crowd). At other times, each
    /// listing does.
    pub(in crate::mariadb) async fn count_open_records(self) {
        let query = format!(
            "SELECT 1 FROM undo_log WHERE log_status = {UNDOABLE} AND undone_by IS NULL LIMIT {}",
            limits::CROWD + 1
        );
        if let Ok(records) = self.undos().query(&query).await {
            self.crowd().note_count(records.len());
        }
    }

    async fn query_records(&self, sql: &str) -> Result<Vec<MySqlRow>, sqlx::Error> {
        match self.undos().query(sql).await {
            // A migration tool has emptied the database.
            Err(error) if error_number(&error) == Some(codes::NO_SUCH_TABLE) => Ok(Vec::new()),
            rows => rows,
        }
    }

    /// Those of these records that are `known` or open.
    async fn read_records(
        &self,
        ids: Vec<RecordId>,
        known: Listing,
    ) -> Result<Listing, sqlx::Error> {
        let (mut listing, new) = relist(&known, ids);
        for new in new.chunks(RECORDS_PER_READ) {
            let key = |(xid, branch): &RecordId| format!("xid = {xid} AND branch_id = {branch}");
            let fetch = format!(
                "SELECT xid, branch_id, rollback_info, row_keys FROM undo_log \
                 WHERE log_status = {UNDOABLE} AND ({})",
                Vec::from_iter(new.iter().map(key)).join(" OR ")
            );
            for row in self.query_records(&fetch).await? {
                // The rollback of a damaged record is stuck whatever happens to its rows.
                let tables = UndoRecord::decode(row.try_get(2)?)
                    .unwrap_or_default()
                    .tables;
                for table in &tables {
                    self.open_records().note_write(&table.name);
                }
                let record = OpenRecord {
                    xid: row.try_get(0)?,
                    tables: tables
                        .into_iter()
                        .map(|undo| (undo, OnceCell::new()))
                        .collect(),
                    row_keys: row
                        .try_get::<Option<&[u8]>, _>(3)?
                        .map(|keys| undone::hashes(keys).collect()),
                    is_settled: AtomicBool::new(false),
                };
                listing.insert((record.xid, row.try_get(1)?), Arc::new(record));
            }
        }
        Ok(Arc::new(listing))
    }
}
