//! Turns the rows of an undo record into the lock keys on which its undo depends.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    footprint::{Pattern, Role},
    rows::keys_only,
};
use crate::{
    at::{
        codec::{UndoRow, UndoTable},
        image::{RowImage, Value},
        lock_key::{index_key, named_keys, primary_key, start},
        mysql::quote_qualified,
        named::mysql::{base, is_locked},
        statement::TableName,
        table::Table,
    },
    error::Error,
    mariadb::{AtPool, error_number, images, keys::RowKeys, run::key},
    registrar::LockKey,
};

/// A row of an undo record that a statement may touch.
pub(super) struct Overlap {
    /// `None` if its table has got another primary key since.
    pub(super) lock: Option<LockKey>,
    /// The statement has that very key.
    pub(super) is_certain: bool,
}

/// The keys of the rows that a branch has changed in one table, each with its row's lock.
#[derive(Debug, Default)]
pub(super) struct Marks {
    keys: BTreeMap<Pattern, LockKey>,
    /// The indexes in which some row's key is unknown.
    unknown: BTreeMap<(Pattern, Unknown), LockKey>,
    /// The record lacks a column of the table's primary key, so its rows and their locks are unknown.
    has_other_key: bool,
}

/// Which keys an unknown one may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unknown {
    /// One that the branch has locked, because it has added or removed it.
    Locked,
    Any,
}

impl Marks {
    /// `may_be_locked` says whether a key can be among the branch's row locks.
    pub(super) fn overlap(
        &self,
        pattern: &Pattern,
        may_be_locked: impl Fn(&[u8]) -> bool,
    ) -> Option<Overlap> {
        if self.has_other_key {
            return Some(Overlap {
                lock: None,
                is_certain: false,
            });
        }
        let known = self
            .keys
            .range(pattern..)
            .next()
            .filter(|(key, _)| pattern.covers(key));
        let mut unknown = self.unknown.iter().filter(|((index, unknown), _)| {
            pattern.covers(index)
                || index.covers(pattern)
                    && (*unknown == Unknown::Any || may_be_locked(&pattern.key))
        });
        let (lock, is_certain) = match known {
            Some((key, lock)) => (lock.clone(), key == pattern),
            None => (unknown.next()?.1.clone(), false),
        };
        Some(Overlap {
            lock: Some(lock),
            is_certain,
        })
    }

    pub(super) async fn read(pool: &AtPool, undo: &UndoTable) -> Result<Self, sqlx::Error> {
        let info = pool.undos().read(|connection| {
            let planner = Arc::clone(pool.planner());
            let name = TableName::qualified(&undo.schema, &undo.name);
            Box::pin(async move { Ok(planner.cached_table(&name, connection).await?) })
        });
        let table = match info.await {
            // The table was dropped, so nothing can be undone in it.
            Err(error) if matches!(Error::from_sqlx(&error), Some(Error::Statement { .. })) => {
                return Ok(Self::default());
            }
            info => keys_only(&info?.table),
        };
        let recorded = Recorded::new(&table, undo);
        if table.key.iter().any(|&it| recorded.places[it].is_none()) {
            return Ok(Self {
                has_other_key: true,
                ..Self::default()
            });
        }
        let current = recorded.read_current(pool).await?;
        let mut marks = Self::default();
        for row in &undo.rows {
            let mut images = recorded.widen(row);
            let Some(image) = images.iter().flatten().next() else {
                continue;
            };
            let lock = LockKey::from(primary_key(&table, image));
            for (position, unknown) in recorded.complete(&mut images, &current) {
                marks.add_unknown(&table, position, unknown, &lock);
            }
            let [before, after] = images.map(|image| image.map(|image| named_keys(&table, &image)));
            let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
            marks.add(Role::Row, &before.exclusive | &after.exclusive, &lock);
            marks.add(Role::Removed, &before.exclusive - &after.exclusive, &lock);
            marks.add(Role::Added, &after.exclusive - &before.exclusive, &lock);
            marks.add(Role::Reference, &before.shared | &after.shared, &lock);
        }
        Ok(marks)
    }

    /// Marks the indexes that have a column whose value is unknown.
    fn add_unknown(&mut self, table: &Table, position: usize, unknown: Unknown, lock: &LockKey) {
        let mut add = |role, key, unknown| {
            self.unknown
                .insert((Pattern { role, key }, unknown), lock.clone())
        };
        for index in table
            .unique
            .iter()
            .filter(|index| index.columns.contains(&position))
        {
            add(Role::Row, index_key(table, index), unknown);
            add(Role::Removed, index_key(table, index), Unknown::Locked);
            add(Role::Added, index_key(table, index), Unknown::Locked);
        }
        for key in table
            .outgoing
            .iter()
            .filter(|key| key.columns.contains(&position))
        {
            add(
                Role::Reference,
                start(&key.schema, &key.table, &key.index),
                Unknown::Any,
            );
        }
    }

    fn add(&mut self, role: Role, keys: BTreeSet<Vec<u8>>, lock: &LockKey) {
        let marks = keys
            .into_iter()
            .map(|key| (Pattern { role, key }, lock.clone()));
        self.keys.extend(marks);
    }
}

type Rows = BTreeMap<Vec<Value>, RowImage>;

/// Maps the columns of an undo record to those of its table.
struct Recorded<'a> {
    table: &'a Table,
    undo: &'a UndoTable,
    /// For each of the table's columns, its position in the record's images.
    places: Vec<Option<usize>>,
    /// The columns of lock keys that the record leaves out: foreign keys that an UPDATE did not
    /// change, and collation weights.
    missing: Vec<usize>,
}

impl<'a> Recorded<'a> {
    fn new(table: &'a Table, undo: &'a UndoTable) -> Self {
        let place = |name| undo.columns.iter().position(|column| column.name == name);
        let names = table.columns.iter().map(|column| Arc::clone(&column.name));
        let places: Vec<Option<usize>> = names.map(place).collect();
        let is_missing =
            |&position: &usize| places[position].is_none() && is_locked(table, position);
        Self {
            table,
            undo,
            missing: (0..places.len()).filter(is_missing).collect(),
            places,
        }
    }

    /// A row's before and after image, with all of the table's columns.
    fn widen(&self, row: &UndoRow) -> [Option<RowImage>; 2] {
        [&row.before, &row.after].map(|image| {
            let values = &image.as_ref()?.values;
            let values = self.places.iter().map(|&place| values[place?].clone());
            Some(RowImage {
                values: values.collect(),
            })
        })
    }

    /// Reads the rows as they are committed now, if the record lacks some of their keys.
    async fn read_current(&self, pool: &AtPool) -> Result<Rows, sqlx::Error> {
        let (table, mut current) = (self.table, Rows::new());
        if self.missing.is_empty() || table.key.is_empty() {
            return Ok(current);
        }
        let rows = self.undo.rows.iter().map(|row| self.widen(row));
        let rows: Vec<RowImage> = rows.filter_map(|[_, after]| after).collect();
        // The query gives up rather than wait for the table, which the asking client itself may have
        // locked, or for which DDL may be queued behind that client.
        let sql = format!(
            "/*M!SET STATEMENT lock_wait_timeout = 0 FOR*/ SELECT /*+ MAX_EXECUTION_TIME(500) */ \
             {} FROM {} WHERE {}",
            images::outputs(table).join(", "),
            quote_qualified(&table.schema, &table.name),
            RowKeys::of(table, &rows).literal_condition(None),
        );
        let rows = match pool.undos().query(&sql).await {
            Err(error) if error_number(&error).is_some() => Vec::new(),
            rows => rows?,
        };
        for row in rows {
            let image = images::image(&row, 0, table)?;
            current.insert(key(table, &image), image);
        }
        Ok(current)
    }

    /// Fills in the missing columns from the current row, and returns those that stay unknown.
    fn complete(
        &self,
        images: &mut [Option<RowImage>; 2],
        current: &Rows,
    ) -> Vec<(usize, Unknown)> {
        let now = images[1]
            .as_ref()
            .and_then(|after| current.get(&key(self.table, after)));
        let fill = |image: &mut Option<RowImage>, position: usize| {
            let (image, now, source) = (image.as_mut()?, now?, base(self.table, position)?);
            let is_current = match self.places[source] {
                Some(_) => image.values[source] == now.values[source],
                None => !self.table.columns[source].generated,
            };
            is_current.then(|| image.values[position].clone_from(&now.values[position]))
        };
        let unknown = self.missing.iter().filter_map(|&position| {
            match images.each_mut().map(|image| fill(image, position)) {
                [Some(()), Some(())] => None,
                [None, Some(())] => Some((position, Unknown::Locked)),
                [_, None] => Some((position, Unknown::Any)),
            }
        });
        unknown.collect()
    }
}
