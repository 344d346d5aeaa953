//! Checks that a branch has written its tables as they are defined, and not as they were cached.
//!
//! From its first write to its commit, a branch holds the table's metadata lock, so no DDL can
//! finish. A definition that is read in that time is therefore the one under which it has written.
//! It is read on the agent's own connections, which have the privileges and no older snapshot.

mod pin;

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use sqlx::{MySql, MySqlConnection, MySqlPool};

use self::pin::Pins;
use super::{
    AtPool,
    catalog::{TableInfo, references::References, required},
    codes, error_number,
    record::hex,
    shared_read::SharedRead,
};
use crate::{
    at::{
        codec::{UndoRecord, UndoTable},
        mysql::quote_qualified,
        statement::TableName,
        table::Table,
    },
    clock,
    error::Error,
    store::dialect::Driver as _,
};

/// A text that changes with a table's columns, indexes, foreign keys, engine and triggers. It is
/// much cheaper to read than a [`TableInfo`].
type Fingerprint = Arc<str>;

async fn read_fingerprint(
    connection: &mut MySqlConnection,
    table: &Table,
) -> Result<Fingerprint, sqlx::Error> {
    let message = format!(
        "SHOW CREATE TABLE {}; SELECT TRIGGER_NAME, EVENT_MANIPULATION FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = _utf8mb4 {} AND EVENT_OBJECT_TABLE = _utf8mb4 {}",
        quote_qualified(&table.schema, &table.name),
        hex(table.schema.as_bytes()),
        hex(table.name.as_bytes()),
    );
    let rows = match MySql::fetch_rows(connection, message).await {
        Err(error) if error_number(&error) == Some(codes::NO_SUCH_TABLE) => Vec::new(),
        rows => rows?,
    };
    let mut text = String::new();
    for row in &rows {
        text += &format!("{} {} ", required(row, 0)?, required(row, 1)?);
    }
    // The next key changes with every INSERT.
    let words = text
        .split_inclusive(' ')
        .filter(|word| !word.starts_with("AUTO_INCREMENT="));
    Ok(words.collect::<String>().into())
}

#[derive(Default)]
struct Checked {
    fingerprint: SharedRead<Fingerprint>,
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
        let since = clock::now();
        for info in &assumed.tables {
            let may_cascade = assumed.deletes || removes_unique_value(info, record);
            let is_current = async {
                Ok(self.has_definition(info, since).await?
                    && (!may_cascade || self.has_references(info, since).await?))
            };
            if !is_current
                .await
                .map_err(Error::database("checking a table's definition"))?
            {
                self.planner().forget();
                let table = info.table.display_name();
                return Err(Error::TableChanged { table });
            }
        }
        Ok(())
    }

    async fn has_definition(
        &self,
        used: &Arc<TableInfo>,
        since: Instant,
    ) -> Result<bool, sqlx::Error> {
        let (definitions, table) = (self.definitions(), &used.table);
        let known = Arc::clone(
            definitions
                .tables
                .lock()
                .entry(Arc::clone(&table.name))
                .or_default(),
        );
        let read = |_| {
            self.undos().read(|connection| {
                let table = Arc::clone(table);
                Box::pin(async move { read_fingerprint(connection, &table).await })
            })
        };
        let fingerprint = match definitions.pins.fingerprint(table) {
            Some(pinned) => pinned,
            None => known.fingerprint.after(since, read).await?,
        };
        let expected = Some((fingerprint, Arc::clone(used)));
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
