//! Tells whether a transaction could have seen a value that was undone later.
//!
//! It could if it read a table that the undone transaction had changed, before the undo. Statements are
//! remembered by the names in their texts. The catalog is asked which of those hide further tables only
//! once an undo has been found, so other transactions pay no query.

use std::collections::{BTreeMap, HashSet};

use accede_proto::Xid;

use super::Snapshot;
use crate::{
    at::{access::Names, lock_key::hash, undo::Changes},
    limits,
};

/// Statements that have read through the same names.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) names: Names,
    /// From before the first of them. Without one, they may precede any undo.
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) locks: Locks,
}

/// What the locks of a read prove, on a connection that does not wait for undecided rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Locks {
    None,
    /// Its rows are still locked, so an undo that has succeeded has restored none of them since.
    Held,
    /// Its rows were still locked at this snapshot, so it has seen no branch that committed later.
    /// It has returned only rows with these hashes of their primary keys, if they are known.
    HeldUntil(Snapshot, Option<Vec<i64>>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Sources(pub(crate) Vec<Source>);

impl Sources {
    pub(crate) fn add(&mut self, mut source: Source) {
        if self.0.len() >= limits::MAX_SOURCES {
            (source.names, source.locks) = (Names::everything(), Locks::None);
        }
        let is_same = |it: &&mut Source| it.names == source.names && it.locks == source.locks;
        match self.0.iter_mut().find(is_same) {
            Some(known) => {
                // The known snapshot also precedes a later statement that has none yet.
                let earlier = |known| source.snapshot.into_iter().fold(known, Snapshot::earlier);
                known.snapshot = known.snapshot.take().map(earlier);
            }
            None => self.0.push(source),
        }
    }

    /// The undone transactions that these statements may have seen, each with the names that decide it.
    /// There are none if it is certain. Otherwise, one of the names would have to hide a table.
    pub(super) fn suspects(&self, undos: &[Undo]) -> Vec<(Xid, Option<&Names>)> {
        let mut suspects = Vec::new();
        for Source {
            names,
            snapshot,
            locks,
        } in &self.0
        {
            let missed = Vec::from_iter(undos.iter().filter(|undo| match locks {
                Locks::Held => undo.is_incomplete,
                _ => snapshot.as_ref().is_none_or(|it| !it.sees(undo.number)),
            }));
            let is_named = |undo: &&&Undo| {
                let mut records = undo.records.iter();
                names.is_everything() || records.any(|record| record.was_visible(names, locks))
            };
            if let Some(undo) = missed.iter().find(is_named) {
                return vec![(undo.xid, None)];
            }
            suspects.extend(missed.first().map(|undo| (undo.xid, Some(names))));
        }
        suspects
    }
}

/// The hash by which `undo_log.row_keys` lists the tables with this name, in any schema and case.
pub(crate) fn table_hash(name: &str) -> i64 {
    hash(format!("table {}", name.to_lowercase()).as_bytes())
}

/// The hashes of a branch's tables. That of the empty name shows that its record lists them.
pub(crate) fn table_hashes(changes: &Changes) -> Vec<i64> {
    let tables = changes.tables();
    let names = tables.iter().map(|table| &*table.name);
    names.chain([""]).map(table_hash).collect()
}

/// An undo record of a transaction that has restored one of the rows in question.
pub(crate) struct Record {
    pub(crate) xid: i64,
    /// The id of the undo, once there has been one.
    pub(crate) undone_by: Option<i64>,
    pub(crate) row_keys: Option<Vec<i64>>,
    /// The id of the branch's transaction on PostgreSQL.
    pub(crate) written_by: Option<i64>,
}

impl Record {
    /// Whether a read of these tables could return one of the record's changes.
    fn was_visible(&self, names: &Names, locks: &Locks) -> bool {
        // The records of early releases do not list their tables.
        let lists_tables = |it: &&Vec<i64>| it.is_empty() || it.contains(&table_hash(""));
        let listed = self.row_keys.as_ref().filter(lists_tables);
        let has = |hash: i64| listed.is_none_or(|hashes| hashes.contains(&hash));
        let has_table = names.read().map(table_hash).any(has);
        match locks {
            Locks::HeldUntil(until, keys) => {
                has_table
                    && self.written_by.is_none_or(|id| until.sees(id))
                    && keys.as_ref().is_none_or(|it| it.iter().copied().any(has))
            }
            Locks::None | Locks::Held => has_table,
        }
    }
}

/// The rollback of a transaction that has restored one of the rows in question.
pub(super) struct Undo {
    xid: Xid,
    /// The id of an undo that has restored such a row.
    number: i64,
    /// All of the transaction's records.
    records: Vec<Record>,
    /// Some of its branches have yet to be undone.
    is_incomplete: bool,
}

impl Undo {
    /// The undos of one of `keys` that `since` does not see.
    pub(super) fn all_in(records: Vec<Record>, since: &Snapshot, keys: &[i64]) -> Vec<Self> {
        let keys = HashSet::<&i64>::from_iter(keys);
        let mut transactions: BTreeMap<i64, Vec<Record>> = BTreeMap::new();
        for record in records {
            transactions.entry(record.xid).or_default().push(record);
        }
        let mut undos = Vec::new();
        for (xid, records) in transactions {
            let Some(xid) = Xid::from_u64(xid.cast_unsigned()) else {
                continue;
            };
            let restores = |it: &&Record| it.row_keys.iter().flatten().any(|it| keys.contains(it));
            let numbers = records
                .iter()
                .filter(restores)
                .filter_map(|it| it.undone_by);
            // A transaction's undos in one database follow each other.
            let number = numbers.filter(|it| !since.sees(*it)).max();
            undos.extend(number.map(|number| Self {
                xid,
                number,
                is_incomplete: records.iter().any(|record| record.undone_by.is_none()),
                records,
            }));
        }
        undos
    }
}
