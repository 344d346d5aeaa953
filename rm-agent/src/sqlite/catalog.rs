//! The table metadata that AT needs, read for the whole database once per schema version.

mod read;
mod references;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;

use super::plan::Plan;
use crate::{
    at::{
        image::RowImage,
        lock_key::{LockKeys, index_key, named_keys, primary_key},
        named::sqlite::Affinity,
        sqlite::value::Collation,
        table::{Table, quote_qualified},
    },
    limits,
};

pub(super) use read::read;

/// The only database of a connection that branches may write to.
pub(super) const SCHEMA: &str = "main";

/// All tables at one version of the schema.
#[derive(Debug)]
pub(super) struct Catalog {
    /// `PRAGMA schema_version`, which every schema change increments.
    pub(super) version: i64,
    /// The tables, by their own root pages and those of their indexes.
    roots: HashMap<i64, Arc<TableInfo>>,
    /// The tables, by lowercase name.
    names: HashMap<String, Arc<TableInfo>>,
    /// Triggers of views.
    pub(super) view_triggers: Vec<Trigger>,
    /// The root page of `sqlite_sequence`, if there is one.
    pub(super) sequence: Option<i64>,
    /// The number of columns in the widest row image.
    pub(super) widest: usize,
    /// Functions that are part of SQLite.
    pub(super) functions: HashSet<String>,
    plans: Mutex<HashMap<String, Arc<Plan>>>,
}

impl Catalog {
    /// The table with this root page, or with an index of this root page.
    pub(super) fn by_root(&self, root: i64) -> Option<&Arc<TableInfo>> {
        self.roots.get(&root)
    }

    /// Looks up a table by name, ignoring case.
    pub(super) fn by_name(&self, name: &str) -> Option<&Arc<TableInfo>> {
        self.names.get(&name.to_ascii_lowercase())
    }

    pub(super) fn cached_plan(&self, sql: &str) -> Option<Arc<Plan>> {
        self.plans.lock().get(sql).map(Arc::clone)
    }

    pub(super) fn remember(&self, sql: &str, plan: &Arc<Plan>) {
        let mut plans = self.plans.lock();
        if plans.len() >= limits::MAX_REMEMBERED_STATEMENTS {
            plans.clear();
        }
        plans.insert(sql.to_owned(), Arc::clone(plan));
    }
}

/// One column of a row image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: Arc<str>,
    /// Computed by the database; never written.
    pub(super) generated: bool,
    /// The column is the rowid, which the table does not declare.
    pub(super) hidden: bool,
    pub(super) affinity: Affinity,
}

/// A trigger of the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trigger {
    pub(super) name: String,
    /// The trigger's table or view, in lowercase.
    pub(super) table: String,
    /// A hash of the trigger's definition.
    pub(super) fingerprint: u64,
    /// The trigger runs before the row changes.
    pub(super) before: bool,
    /// The trigger's statements may delete conflicting rows (REPLACE).
    pub(super) replaces: bool,
    /// All names that appear in the trigger's definition, in lowercase.
    pub(super) words: HashSet<String>,
}

/// A foreign key of another table (or of this one) that references this table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Incoming {
    /// The referencing table, qualified and quoted.
    pub(super) child: String,
    /// The referencing columns, in the order of `columns`.
    pub(super) child_columns: Vec<String>,
    /// Positions of the referenced columns in the image.
    pub(super) columns: Vec<usize>,
    /// The collations of the referenced columns.
    pub(super) collations: Vec<Collation>,
    /// Deleting a referenced row changes the referencing rows, through an ON DELETE action.
    pub(super) delete_changes: bool,
}

/// A foreign key of this table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outgoing {
    /// The referenced table, qualified and quoted.
    pub(super) parent: String,
    /// The referenced columns, quoted, in the order of `columns`.
    pub(super) parent_columns: Vec<String>,
    /// Positions of the referencing columns in the image.
    pub(super) columns: Vec<usize>,
}

/// The metadata of one table.
#[derive(Debug)]
pub(crate) struct TableInfo {
    pub(super) root: i64,
    pub(super) name: Arc<str>,
    pub(super) without_rowid: bool,
    /// The columns of an image. The first is the hidden rowid, if no declared column is an alias
    /// for it.
    pub(super) columns: Vec<Column>,
    /// The positions in `columns` that identify a row: the rowid, or the primary key of a WITHOUT
    /// ROWID table.
    pub(super) key: Vec<usize>,
    /// The positions of the declared primary key's columns.
    primary: Vec<usize>,
    /// The collations of the columns of `key`.
    pub(super) collations: Vec<Collation>,
    /// A synthetic table from which lock keys are computed. It has a column for each part of the
    /// key and of each unique index, with values normalized so that equal ones are identical.
    locks: Table,
    /// For each column of `locks`, the real column that it comes from, and the collation that
    /// normalizes its value. Without a collation the value stays as it is, because an expression
    /// can tell 1 from 1.0.
    sources: Vec<(usize, Option<Collation>)>,
    pub(super) incoming: Vec<Incoming>,
    pub(super) outgoing: Vec<Outgoing>,
    pub(super) triggers: Vec<Trigger>,
    /// The table's constraints may delete conflicting rows (ON CONFLICT REPLACE).
    pub(super) replaces: bool,
    /// The reason why AT cannot write to the table, and the advice for the user.
    pub(super) obstacle: Option<(String, &'static str)>,
}

impl TableInfo {
    /// The table's name, qualified and quoted.
    pub(super) fn qualified(&self) -> String {
        quote_qualified(SCHEMA, &self.name)
    }

    /// Whether deleting a row may change other rows of the same table. If REPLACE does that, SQLite
    /// itself leaves dangling references.
    pub(super) fn cascades_to_itself(&self) -> bool {
        let name = self.qualified();
        let mut incoming = self.incoming.iter();
        incoming.any(|reference| reference.delete_changes && reference.child == name)
    }

    /// A copy with only the columns at `positions`, for reading and writing rows. They must include
    /// the key.
    pub(super) fn with_columns(
        &self,
        positions: &[usize],
        key: Vec<usize>,
        incoming: Vec<Incoming>,
        outgoing: Vec<Outgoing>,
    ) -> Self {
        let columns = positions
            .iter()
            .map(|&position| self.columns[position].clone());
        Self {
            root: self.root,
            name: Arc::clone(&self.name),
            without_rowid: self.without_rowid,
            columns: columns.collect(),
            key,
            primary: Vec::new(),
            collations: self.collations.clone(),
            locks: Table::default(),
            sources: Vec::new(),
            incoming,
            outgoing,
            triggers: self.triggers.clone(),
            replaces: self.replaces,
            obstacle: None,
        }
    }

    /// The collations of the unique index, or the key, that has these columns.
    fn collations_of(&self, columns: &[usize]) -> Vec<Collation> {
        let indexes = self.locks.unique.iter().map(|index| &index.columns);
        let found = indexes.chain([&self.locks.key]).find(|index| {
            let of_index = |column: &usize| index.iter().any(|&i| self.sources[i].0 == *column);
            index.len() == columns.len() && columns.iter().all(of_index)
        });
        let collation = |column: &usize| {
            let mut sources = found.into_iter().flatten().map(|&i| self.sources[i]);
            let source = sources.find(|(source, _)| source == column);
            let collation = source.and_then(|(_, collation)| collation);
            collation.unwrap_or(Collation::Binary)
        };
        columns.iter().map(collation).collect()
    }

    /// Converts an image so that all values which a unique index treats as equal become identical.
    fn canonical(&self, image: &RowImage) -> RowImage {
        let value = |&(column, collation): &(usize, Option<Collation>)| match collation {
            Some(collation) => collation.canonical(&image.values[column]),
            None => image.values[column].clone(),
        };
        RowImage {
            values: self.sources.iter().map(value).collect(),
        }
    }

    /// Adds the row locks of a changed row.
    pub(super) fn add_locks(
        &self,
        keys: &mut LockKeys,
        before: Option<&RowImage>,
        after: Option<&RowImage>,
    ) {
        let before = before.map(|image| self.canonical(image));
        let after = after.map(|image| self.canonical(image));
        keys.add(&self.locks, before.as_ref(), after.as_ref());
    }

    /// Adds a shared lock on a row that other transactions must not change.
    pub(super) fn rely_on(&self, keys: &mut LockKeys, image: &RowImage) {
        let key = primary_key(&self.locks, &self.canonical(image));
        keys.shared.insert(key);
    }

    /// The row locks of a row of which only some columns are known; the others are NULL.
    pub(super) fn named_keys(&self, image: &RowImage) -> LockKeys {
        named_keys(&self.locks, &self.canonical(image))
    }

    /// The columns of each unique index, with their collations in that index.
    pub(super) fn unique_columns(&self) -> impl Iterator<Item = Vec<(usize, Collation)>> {
        let indexes = self.locks.unique.iter();
        let part = |&position: &usize| {
            let (column, collation) = self.sources[position];
            (column, collation.unwrap_or(Collation::Binary))
        };
        indexes.map(move |index| index.columns.iter().map(part).collect())
    }

    /// The locks of the table's unique indexes on expressions. Each such index has a single lock.
    pub(super) fn expression_locks(&self) -> LockKeys {
        let indexes = self.locks.unique.iter();
        let whole = indexes.filter(|index| index.columns.is_empty());
        LockKeys {
            exclusive: whole.map(|index| index_key(&self.locks, index)).collect(),
            ..LockKeys::default()
        }
    }

    /// The bytes that identify a row of the table. `key` holds the values of its key columns.
    pub(super) fn identity(&self, key: &[crate::at::image::Value]) -> Vec<u8> {
        let mut identity = Vec::new();
        for (value, collation) in key.iter().zip(&self.collations) {
            let value = collation.canonical(value).unwrap_or_default();
            identity.extend((value.len() as u64).to_be_bytes());
            identity.extend(&value[..]);
        }
        identity
    }

    /// The values of the key columns.
    pub(super) fn key_of(&self, image: &RowImage) -> Vec<crate::at::image::Value> {
        self.key
            .iter()
            .map(|&position| image.values[position].clone())
            .collect()
    }
}
