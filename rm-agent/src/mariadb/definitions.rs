//! Checks that a branch has written its tables as they are defined, and not as they were cached.
//!
//! From its first write to its commit, a branch holds the table's metadata lock, so no DDL can
//! finish. A definition that is read in that time is therefore the one under which it has written.
//! It is read on the agent's own connections, which have the privileges and no older snapshot.

mod pin;

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use sqlx::MySqlPool;

use self::pin::Pins;
use super::{
    AtPool,
    catalog::{
        TableInfo,
        fingerprint::{self, Fingerprint, Fingerprints},
        references::References,
    },
    shared_read::SharedRead,
};
use crate::{
    at::{
        codec::{UndoRecord, UndoTable},
        statement::TableName,
        table::Table,
    },
    clock,
    error::Error,
};

#[derive(Default)]
struct Checked {
    /// The table's fingerprint, and the others that were read with it.
    fingerprints: SharedRead<Fingerprints>,
    /// A fingerprint, and the metadata that was read after it.
    confirmed: Mutex<Option<(Fingerprint, Arc<TableInfo>)>>,
}

/// What a pool knows about the present definitions of its tables.
pub(super) struct Definitions {
    tables: Mutex<HashMap<Arc<str>, Arc<Checked>>>,
    references: SharedRead<Arc<References>>,
    pins: Arc<Pins>,
}

impl Definitions {
    /// `pool` is for the one connection that pins busy tables.
    pub(super) fn new(pool: MySqlPool) -> Self {
        Self {
            tables: Mutex::default(),
            references: SharedRead::default(),
            pins: Pins::new(pool),
        }
    }

    fn of(&self, table: &Table) -> Arc<Checked> {
        let mut tables = self.tables.lock();
        Arc::clone(tables.entry(Arc::clone(&table.name)).or_default())
    }
}

/// The metadata on which a plan or a branch relies.
#[derive(Debug, Default)]
pub(super) struct Assumed {
    tables: Vec<Arc<TableInfo>>,
    /// Rows are deleted, so an unknown foreign key could cascade.
    pub(super) deletes: bool,
}

impl Assumed {
    pub(super) fn add(&mut self, info: &Arc<TableInfo>) {
        if info.obstacle.is_none() && !self.tables.contains(info) {
            self.tables.push(Arc::clone(info));
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.tables.iter().map(|info| &*info.table.name)
    }

    pub(super) fn extend(&mut self, other: &Self) {
        other.tables.iter().for_each(|info| self.add(info));
        self.deletes |= other.deletes;
    }
}

impl AtPool {
    /// Fails with a retryable error if one of these tables is defined differently now. `record`
    /// has the changes that were made to them.
    pub(super) async fn check_definitions(
        &self,
        assumed: &Assumed,
        record: &UndoRecord,
    ) -> Result<(), Error> {
        let (since, failed) = (clock::now(), || {
            Error::database("checking a table's definition")
        });
        let fingerprints = self.fingerprints(assumed, since).await.map_err(failed())?;
        for info in &assumed.tables {
            let may_cascade = assumed.deletes || removes_unique_value(info, record);
            let is_current = async {
                Ok(self
                    .has_definition(info, &fingerprints[&info.table.name])
                    .await?
                    && (!may_cascade || self.has_references(info, since).await?))
            };
            if !is_current.await.map_err(failed())? {
                self.planner().forget();
                let table = info.table.display_name();
                return Err(Error::TableChanged { table });
            }
        }
        Ok(())
    }

    /// The fingerprints of all these tables, as they were after `since`.
    async fn fingerprints(
        &self,
        assumed: &Assumed,
        since: Instant,
    ) -> Result<Fingerprints, sqlx::Error> {
        let (definitions, mut found) = (self.definitions(), Fingerprints::new());
        let mut missing = Vec::new();
        for table in assumed.tables.iter().map(|info| &info.table) {
            match definitions.pins.fingerprint(table) {
                Some(pinned) => drop(found.insert(Arc::clone(&table.name), pinned)),
                None => missing.push(Arc::clone(table)),
            }
        }
        // A read that is shared with another branch may cover only the first table.
        while let Some(first) = missing.first() {
            let read = |_| {
                self.undos().read(|connection| {
                    let tables = missing.clone();
                    Box::pin(async move { fingerprint::read(connection, &tables).await })
                })
            };
            let known = definitions.of(first);
            found.extend(known.fingerprints.after(since, read).await?);
            missing.retain(|table| !found.contains_key(&table.name));
        }
        Ok(found)
    }

    async fn has_definition(
        &self,
        used: &Arc<TableInfo>,
        fingerprint: &Fingerprint,
    ) -> Result<bool, sqlx::Error> {
        let table = &used.table;
        let known = self.definitions().of(table);
        let expected = Some((Arc::clone(fingerprint), Arc::clone(used)));
        if *known.confirmed.lock() != expected {
            // Much DDL changes nothing that a write must record, and must not fail it.
            let current = self.undos().read(|connection| {
                let planner = Arc::clone(self.planner());
                let name = TableName::qualified(&table.schema, &table.name);
                Box::pin(async move { planner.current_table(&name, connection).await })
            });
            if current.await?.as_ref() != Some(used) {
                return Ok(false);
            }
        }
        *known.confirmed.lock() = expected;
        Ok(true)
    }

    /// Whether the same foreign keys reference the table. They are part of other tables' definitions.
    async fn has_references(&self, used: &TableInfo, since: Instant) -> Result<bool, sqlx::Error> {
        let table = &used.table;
        let read = |_| {
            self.undos().read(|connection| {
                let (planner, schema) = (Arc::clone(self.planner()), Arc::clone(&table.schema));
                Box::pin(async move { planner.references(connection, &schema).await })
            })
        };
        let references = self.definitions().references.after(since, read).await?;
        Ok(references.to(&table.name, &table.columns).as_ref() == Ok(&table.incoming))
    }
}

fn removes_unique_value(info: &TableInfo, record: &UndoRecord) -> bool {
    let is_unique = |name: &Arc<str>| {
        let mut parts = info.unique_keys.iter().flat_map(|key| &key.parts);
        parts.any(|&(position, _)| info.table.columns[position].name == *name)
    };
    let has_removed = |undo: &UndoTable| {
        let unique: Vec<usize> = (0..undo.columns.len())
            .filter(|&place| is_unique(&undo.columns[place].name))
            .collect();
        undo.rows.iter().any(|row| match (&row.before, &row.after) {
            (Some(before), Some(after)) => unique
                .iter()
                .any(|&place| before.values[place] != after.values[place]),
            (before, _) => before.is_some(),
        })
    };
    record
        .tables
        .iter()
        .any(|undo| undo.name == info.table.name && has_removed(undo))
}
