//! Computes a branch's final changes, as one net change per row.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::TryStreamExt as _;
use sqlx::{Row as _, SqliteConnection};

use super::{
    capture::{CONFLICTING, DELETED, INSERTED, LOG, UPDATED},
    catalog::{Catalog, SCHEMA, TableInfo},
    identity, rows,
};
use crate::{
    at::{
        codec::{UndoColumn, UndoRecord, UndoRow, UndoTable},
        image::RowImage,
        lock_key::LockKeys,
        sqlite::value,
    },
    engine::planning::allowed::Allowed,
    error::Error,
    limits,
    registrar::RowLocks,
};

/// A branch's undo record and row locks.
#[derive(Debug)]
pub(super) struct NetChanges {
    pub(super) record: UndoRecord,
    pub(super) locks: RowLocks,
    /// The number of entries in the capture log. `events` counts the row changes that they
    /// describe.
    logged: i64,
    events: i64,
}

impl NetChanges {
    /// Whether the branch has no net changes.
    pub(super) fn is_empty(&self) -> bool {
        self.record.tables.is_empty()
    }

    /// Whether the connection changed more rows than were captured, so that the undo would be
    /// incomplete. `changed` counts all changed rows, including the log's own.
    pub(super) fn misses(&self, changed: i64) -> bool {
        changed - self.logged > self.events
    }
}

/// A changed row, while its net change is being computed.
struct Changed {
    order: u32,
    before: Option<RowImage>,
}

type Rows = BTreeMap<Vec<u8>, Changed>;

fn failed() -> impl FnOnce(sqlx::Error) -> Error {
    Error::database("reading the branch's changes")
}

/// Computes the net changes from the capture log and the current rows.
pub(super) async fn net(
    connection: &mut SqliteConnection,
    catalog: &Catalog,
    allowed: &Allowed,
) -> Result<NetChanges, Error> {
    let mut net = NetChanges {
        record: UndoRecord::default(),
        locks: RowLocks::default(),
        logged: 0,
        events: 0,
    };
    let mut tables: BTreeMap<i64, Rows> = BTreeMap::new();
    let mut locks = LockKeys::default();
    read_log(connection, catalog, &mut net, (&mut tables, &mut locks)).await?;
    for (root, rows) in tables {
        let table = catalog.by_root(root).ok_or_else(|| unknown(root))?;
        let now = read_now(connection, table).await.map_err(failed())?;
        let rows = finish(table, rows, now, &mut locks);
        if !rows.is_empty() {
            net.record.tables.push(undo_table(table, rows, allowed));
        }
    }
    if locks.len() > limits::MAX_ROW_LOCKS {
        return Err(Error::TooLarge {
            what: format!("the branch's number of row locks ({})", locks.len()),
            limit: limits::MAX_ROW_LOCKS,
        });
    }
    net.locks = RowLocks::from(&locks);
    Ok(net)
}

fn unknown(root: i64) -> Error {
    Error::TableChanged {
        table: format!("with root page {root}"),
    }
}

async fn read_log(
    connection: &mut SqliteConnection,
    catalog: &Catalog,
    net: &mut NetChanges,
    (tables, locks): (&mut BTreeMap<i64, Rows>, &mut LockKeys),
) -> Result<(), Error> {
    let mut bytes = 0;
    let sql = sqlx::AssertSqlSafe(format!("SELECT * FROM temp.{LOG} ORDER BY seq"));
    let mut log_rows = sqlx::query(sql).fetch(connection);
    while let Some(log_row) = log_rows.try_next().await.map_err(failed())? {
        let root: i64 = log_row.try_get(1).map_err(failed())?;
        let kind: i64 = log_row.try_get(2).map_err(failed())?;
        let table = catalog.by_root(root).ok_or_else(|| unknown(root))?;
        net.logged += 1;
        if matches!(kind, INSERTED | DELETED | UPDATED) {
            net.events += 1;
        }
        let order = u32::try_from(net.events).unwrap_or(u32::MAX);
        if order as usize > limits::MAX_ROWS_PER_BRANCH {
            return Err(too_many_rows());
        }
        let before = match kind {
            DELETED | UPDATED | CONFLICTING => {
                let values = rows::values(&log_row, 3, table.columns.len()).map_err(failed())?;
                Some(RowImage { values })
            }
            _ => None,
        };
        let key = match &before {
            Some(image) => table.key_of(image),
            None => rows::values(&log_row, 3, table.key.len()).map_err(failed())?,
        };
        let rows = tables.entry(table.root).or_default();
        match rows.entry(table.identity(&key)) {
            std::collections::btree_map::Entry::Vacant(entry) => {
                bytes += before.as_ref().map_or(0, RowImage::size);
                check_bytes(bytes)?;
                entry.insert(Changed { order, before });
            }
            std::collections::btree_map::Entry::Occupied(mut entry) => {
                let row = entry.get_mut();
                // Lock intermediate unique values too: each was free only if no other transaction's
                // undo reclaims it.
                if before.is_some() && before != row.before {
                    table.add_locks(locks, row.before.as_ref(), before.as_ref());
                }
                // An inserted row keeps its place in the undo order when it is updated, so that the
                // undo deletes it only after all rows that came to reference it.
                if row.before.is_some() || kind == DELETED || kind == INSERTED {
                    row.order = order;
                }
            }
        }
    }
    Ok(())
}

pub(super) fn too_many_rows() -> Error {
    Error::TooLarge {
        what: "the branch's number of changed rows".to_owned(),
        limit: limits::MAX_ROWS_PER_BRANCH,
    }
}

fn check_bytes(bytes: usize) -> Result<(), Error> {
    if bytes > limits::MAX_UNDO_BYTES {
        return Err(Error::TooLarge {
            what: format!("the size of the branch's row images ({bytes} bytes)"),
            limit: limits::MAX_UNDO_BYTES,
        });
    }
    Ok(())
}

/// The before images of the last `rows` rows of a table that were updated or deleted.
pub(super) async fn last_changed(
    connection: &mut SqliteConnection,
    table: &TableInfo,
    rows: usize,
) -> Result<Vec<RowImage>, Error> {
    let sql = format!(
        "SELECT * FROM temp.{LOG} WHERE t = {} AND k IN ({DELETED}, {UPDATED}) \
         ORDER BY seq DESC LIMIT {rows}",
        table.root
    );
    let log_rows = sqlx::query(sqlx::AssertSqlSafe(sql)).fetch_all(connection);
    let log_rows = log_rows.await.map_err(failed())?;
    let image = |log_row| {
        let values = rows::values(log_row, 3, table.columns.len())?;
        Ok(RowImage { values })
    };
    let images: Result<_, sqlx::Error> = log_rows.iter().map(image).collect();
    images.map_err(failed())
}

/// Reads the current state of a table's logged rows that still exist, by key.
async fn read_now(
    connection: &mut SqliteConnection,
    table: &TableInfo,
) -> Result<BTreeMap<Vec<u8>, RowImage>, sqlx::Error> {
    let kinds = [DELETED, UPDATED, CONFLICTING].map(|kind| kind.to_string());
    let kinds = kinds.join(", ");
    // A whole-row entry has its key at the key columns' positions. A key-only entry has it at the
    // start.
    let keys = |columns: Vec<usize>, condition: String| {
        let columns: Vec<String> = columns
            .iter()
            .enumerate()
            .map(|(index, column)| format!("c{column} AS k{index}"))
            .collect();
        format!(
            "SELECT {} FROM temp.{LOG} WHERE t = {} AND k {condition}",
            columns.join(", "),
            table.root
        )
    };
    let matches: Vec<String> = table
        .key
        .iter()
        .zip(&table.collations)
        .enumerate()
        .map(|(index, (&position, collation))| {
            let name = rows::name(table, position);
            if table.without_rowid {
                format!("r.{name} COLLATE {} = n.k{index}", collation.name())
            } else {
                format!("r.{name} = n.k{index}")
            }
        })
        .collect();
    let sql = format!(
        "SELECT {} FROM ({} UNION {}) n CROSS JOIN {} r ON {}",
        rows::columns(table, "r."),
        keys(table.key.clone(), format!("IN ({kinds})")),
        keys((0..table.key.len()).collect(), format!("NOT IN ({kinds})")),
        table.qualified(),
        matches.join(" AND ")
    );
    let images = rows::read_images(connection, table, sql).await?;
    let images = images
        .into_iter()
        .map(|image| (table.identity(&table.key_of(&image)), image));
    Ok(images.collect())
}

fn finish(
    table: &TableInfo,
    rows: Rows,
    mut now: BTreeMap<Vec<u8>, RowImage>,
    locks: &mut LockKeys,
) -> Vec<UndoRow> {
    let mut net = Vec::new();
    for (identity, Changed { order, before }) in rows {
        let after = now.remove(&identity);
        if before == after {
            // The row is unchanged, but the application saw that it exists, so it needs a shared
            // lock.
            if let Some(row) = &after {
                table.rely_on(locks, row);
            }
            continue;
        }
        table.add_locks(locks, before.as_ref(), after.as_ref());
        net.push(UndoRow {
            order,
            before,
            after,
            escrow: false,
            history: None,
        });
    }
    net
}

fn undo_table(table: &Arc<TableInfo>, rows: Vec<UndoRow>, allowed: &Allowed) -> UndoTable {
    let is_key = |position: usize| table.key.contains(&position);
    let column = |(position, column): (usize, &super::catalog::Column)| UndoColumn {
        name: Arc::clone(&column.name),
        type_oid: value::TYPE,
        text_type: (position == 0).then(|| identity::of(table)),
        generated: column.generated,
        merges: !is_key(position) && allowed.merges(table, &column.name),
    };
    UndoTable {
        definition: None,
        schema: SCHEMA.into(),
        name: Arc::clone(&table.name),
        columns: table.columns.iter().enumerate().map(column).collect(),
        key: table.key.clone(),
        rows,
    }
}
