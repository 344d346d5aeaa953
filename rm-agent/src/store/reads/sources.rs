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
pub(in crate::store) struct Source {
    pub(in crate::store) names: Names,
    /// From before the first of them. Without one, they may precede any undo.
    pub(in crate::store) snapshot: Option<Snapshot>,
    /// Their rows are still locked, so an undo that has succeeded has restored none of them since.
    pub(in crate::store) is_locked: bool,
}

#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Sources(pub(in crate::store) Vec<Source>);

impl Sources {
    pub(in crate::store) fn add(&mut self, mut source: Source) {
        if self.0.len() >= limits::MAX_SOURCES {
            (source.names, source.is_locked) = (Names::everything(), false);
        }
        let is_same =
            |it: &&mut Source| it.names == source.names && it.is_locked == source.is_locked;
        match self.0.iter_mut().find(is_same) {
            Some(known) => {
                let both = known.snapshot.take().zip(source.snapshot);
                known.snapshot = both.map(|(one, other)| one.earlier(other));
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
            is_locked,
        } in &self.0
        {
            let missed = Vec::from_iter(undos.iter().filter(|undo| match is_locked {
                true => undo.is_incomplete,
                false => snapshot.as_ref().is_none_or(|it| !it.sees(undo.number)),
            }));
            let is_named = |undo: &&&Undo| {
                names.is_everything() || names.read().any(|name| undo.has_changed(name))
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
fn table_hash(name: &str) -> i64 {
    hash(format!("table {}", name.to_lowercase()).as_bytes())
}

/// The hashes of a branch's tables. That of the empty name shows that its record lists them.
pub(in crate::store) fn table_hashes(changes: &Changes) -> Vec<i64> {
    let tables = changes.tables();
    let names = tables.iter().map(|table| &*table.name);
    names.chain([""]).map(table_hash).collect()
}

/// An undo record of a transaction that has restored one of the rows in question.
pub(in crate::store) struct Record {
    pub(in crate::store) xid: i64,
    /// The id of the undo, once there has been one.
    pub(in crate::store) undone_by: Option<i64>,
    pub(in crate::store) row_keys: Option<Vec<i64>>,
}

/// The rollback of a transaction that has restored one of the rows in question.
pub(super) struct Undo {
    xid: Xid,
    /// The id of an undo that has restored such a row.
    number: i64,
    /// The hashes in all of the transaction's records; `None` if one does not list its tables.
    hashes: Option<HashSet<i64>>,
    /// Some of its branches have yet to be undone.
    is_incomplete: bool,
}

impl Undo {
    /// The undos of one of `keys` that `since` does not see.
    pub(super) fn all_in(records: Vec<Record>, since: &Snapshot, keys: &[i64]) -> Vec<Self> {
        let (keys, listed) = (HashSet::<&i64>::from_iter(keys), table_hash(""));
        let mut transactions: BTreeMap<i64, Vec<Record>> = BTreeMap::new();
        for record in records {
            transactions.entry(record.xid).or_default().push(record);
        }
        let mut undos = Vec::new();
        for (xid, records) in transactions {
            let Some(xid) = Xid::from_u64(xid.cast_unsigned()) else {
                continue;
            };
            let lists = records.iter().map(|record| record.row_keys.as_ref());
            let lists = lists.map(|it| it.filter(|it| it.is_empty() || it.contains(&listed)));
            let lists: Option<Vec<&Vec<i64>>> = lists.collect();
            let restores = |it: &&Record| it.row_keys.iter().flatten().any(|it| keys.contains(it));
            let numbers = records
                .iter()
                .filter(restores)
                .filter_map(|it| it.undone_by);
            // A transaction's undos in one database follow each other.
            undos.extend(
                numbers
                    .filter(|it| !since.sees(*it))
                    .max()
                    .map(|number| Self {
                        xid,
                        number,
                        hashes: lists.map(|lists| lists.into_iter().flatten().copied().collect()),
                        is_incomplete: records.iter().any(|record| record.undone_by.is_none()),
                    }),
            );
        }
        undos
    }

    fn has_changed(&self, table: &str) -> bool {
        let is_listed = |hashes: &HashSet<i64>| hashes.contains(&table_hash(table));
        !table.is_empty() && self.hashes.as_ref().is_none_or(is_listed)
    }
}
