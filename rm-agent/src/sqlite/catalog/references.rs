//! Foreign keys between tables, and the row locks that protect both ends.

use std::sync::Arc;

use sqlx::{Row as _, SqliteConnection};

use super::{Incoming, Outgoing, SCHEMA, TableInfo, read::rows};
use crate::at::{
    sqlite::value::Collation,
    table::{OutgoingKey, UniqueIndex, quote, quote_qualified, referenced_index},
};

/// A column of a foreign key.
struct KeyRow {
    child: String,
    id: i64,
    parent: String,
    from: String,
    to: Option<String>,
    delete_changes: bool,
}

/// What the referencing table must know about the referenced one.
struct Referenced {
    qualified: String,
    name: Arc<str>,
    /// The referenced columns, quoted, in the order of the foreign key.
    columns: Vec<String>,
    /// The index name in the lock keys with which both tables lock the referenced values.
    index: Arc<str>,
    /// The foreign key's columns in the order in which they appear in the lock key, with their
    /// collations.
    locked: Vec<(usize, Collation)>,
}

/// Adds each foreign key to both its referencing and its referenced table.
pub(super) async fn add(
    connection: &mut SqliteConnection,
    tables: &mut [TableInfo],
) -> Result<(), sqlx::Error> {
    let keys = read(connection).await?;
    for key in keys.chunk_by(|a, b| a.child == b.child && a.id == b.id) {
        let find = |name: &str| {
            tables
                .iter()
                .position(|t| t.name.eq_ignore_ascii_case(name))
        };
        // Without the referenced table there is no row to protect, and no action to follow.
        let (Some(parent), Some(child)) = (find(&key[0].parent), find(&key[0].child)) else {
            continue;
        };
        let referenced = add_incoming(&mut tables[parent], key);
        let added = referenced.and_then(|found| add_outgoing(&mut tables[child], key, found));
        if added.is_none() {
            let (from, to) = (&key[0].child, &key[0].parent);
            let part = format!("a foreign key of {from} does not match the columns of {to}");
            for table in [parent, child] {
                let obstacle = (part.clone(), "correct the foreign key");
                tables[table].obstacle.get_or_insert(obstacle);
            }
        }
    }
    Ok(())
}

/// Reads all foreign keys. The columns of each key are consecutive and in order.
async fn read(connection: &mut SqliteConnection) -> Result<Vec<KeyRow>, sqlx::Error> {
    rows(
        connection,
        "SELECT m.name, f.id, f.\"table\", f.\"from\", f.\"to\", f.on_delete
         FROM main.sqlite_schema m, pragma_foreign_key_list(m.name, 'main') f
         WHERE m.type = 'table' AND m.rootpage > 0 ORDER BY m.name, f.id, f.seq",
        |row| {
            let changes = |action: String| action != "NO ACTION" && action != "RESTRICT";
            Ok(KeyRow {
                child: row.try_get(0)?,
                id: row.try_get(1)?,
                parent: row.try_get(2)?,
                from: row.try_get(3)?,
                to: row.try_get(4)?,
                delete_changes: changes(row.try_get(5)?),
            })
        },
    )
    .await
}

/// Adds a foreign key to the referenced table. Returns `None` if the referenced columns do not
/// exist, which SQLite does not check when it creates a table.
fn add_incoming(parent: &mut TableInfo, key: &[KeyRow]) -> Option<Referenced> {
    let position = |row: &KeyRow| position_of(parent, row.to.as_ref()?);
    // A foreign key without a column list references the primary key.
    let columns: Vec<usize> = match key[0].to {
        Some(_) => key.iter().map(position).collect::<Option<_>>()?,
        None => parent.primary.clone(),
    };
    if columns.len() != key.len() {
        return None;
    }
    let collations = parent.collations_of(&columns);
    let name = |part: usize| Arc::clone(&parent.columns[columns[part]].name);
    // Sort by name, so that the order in which a foreign key lists its columns does not matter.
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|&part| name(part));
    let names: Vec<Arc<str>> = order.iter().map(|&part| name(part)).collect();
    let names: Vec<&str> = names.iter().map(|name| &**name).collect();
    let index = referenced_index(&names);
    let locked: Vec<(usize, Collation)> = order
        .into_iter()
        .map(|part| (part, collations[part]))
        .collect();
    if parent.locks.unique.iter().all(|known| known.name != index) {
        let values = locked.iter();
        let values = values.map(|&(part, collation)| parent.lock_value(columns[part], collation));
        let values = values.collect();
        parent.locks.unique.push(UniqueIndex {
            name: Arc::clone(&index),
            columns: values,
            ..UniqueIndex::default()
        });
    }
    let quoted = columns
        .iter()
        .map(|&column| quote(&parent.columns[column].name));
    let referenced = Referenced {
        qualified: parent.qualified(),
        name: Arc::clone(&parent.name),
        columns: quoted.collect(),
        index,
        locked,
    };
    parent.incoming.push(Incoming {
        child: quote_qualified(SCHEMA, &key[0].child),
        child_columns: key.iter().map(|row| quote(&row.from)).collect(),
        collations,
        columns,
        delete_changes: key[0].delete_changes,
    });
    Some(referenced)
}

/// Adds a foreign key to the referencing table. Returns `None` if its columns do not exist.
fn add_outgoing(child: &mut TableInfo, key: &[KeyRow], referenced: Referenced) -> Option<()> {
    let position = |row: &KeyRow| position_of(child, &row.from);
    let columns: Vec<usize> = key.iter().map(position).collect::<Option<_>>()?;
    let values = referenced.locked.iter();
    let values = values.map(|&(part, collation)| child.lock_value(columns[part], collation));
    let values = values.collect();
    child.locks.outgoing.push(OutgoingKey {
        schema: SCHEMA.into(),
        table: referenced.name,
        index: referenced.index,
        columns: values,
    });
    child.outgoing.push(Outgoing {
        parent: referenced.qualified,
        parent_columns: referenced.columns,
        columns,
    });
    Some(())
}

fn position_of(table: &TableInfo, name: &str) -> Option<usize> {
    let mut columns = table.columns.iter();
    columns.position(|column| column.name.eq_ignore_ascii_case(name))
}
