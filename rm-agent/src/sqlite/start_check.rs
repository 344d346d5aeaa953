//! Checks the database's tables and settings at startup.

use sqlx::{Row as _, SqlitePool, sqlite::SqliteRow};

use crate::{
    engine::pool::start_check::{self, failed, in_time, missing},
    error::Error,
};

/// The oldest supported SQLite version: the first with `unixepoch('subsec')`.
const OLDEST: [u32; 2] = [3, 42];

/// Every column that this library uses, its type, its place in the primary key, and
/// whether it is declared NOT NULL.
const COLUMNS: &[(&str, &str, &str, i64, bool)] = &[
    ("undo_log", "xid", "INTEGER", 1, true),
    ("undo_log", "branch_id", "INTEGER", 2, true),
    ("undo_log", "rollback_info", "BLOB", 0, true),
    ("undo_log", "log_status", "INTEGER", 0, true),
    ("undo_log", "log_created", "INTEGER", 0, true),
    ("accede_meta", "database_id", "TEXT", 0, true),
    ("accede_meta", "cluster_id", "TEXT", 0, false),
    ("accede_meta", "schema_version", "INTEGER", 0, true),
];

/// Like [`COLUMNS`], for the fence table.
const FENCE_COLUMNS: &[(&str, &str, &str, i64, bool)] = &[
    ("accede_fence", "xid", "INTEGER", 1, true),
    ("accede_fence", "branch_id", "INTEGER", 2, true),
    ("accede_fence", "status", "INTEGER", 0, true),
    ("accede_fence", "resource", "TEXT", 0, true),
    ("accede_fence", "created", "INTEGER", 0, true),
    ("accede_fence", "payload", "BLOB", 0, false),
];

/// Checks the database's settings, tables, columns and the undo log's key.
pub(crate) async fn check(pool: &SqlitePool) -> Result<(), Error> {
    in_time(check_all(pool)).await
}

/// Checks the table of fences.
pub(crate) async fn check_fences(pool: &SqlitePool) -> Result<(), Error> {
    in_time(check_columns(pool, FENCE_COLUMNS)).await
}

struct OwnColumn {
    table: String,
    column: String,
    kind: String,
    key: i64,
    not_null: bool,
}

fn read(row: &SqliteRow) -> Result<OwnColumn, sqlx::Error> {
    Ok(OwnColumn {
        table: row.try_get(0)?,
        column: row.try_get(1)?,
        kind: row.try_get(2)?,
        key: row.try_get(3)?,
        not_null: row.try_get(4)?,
    })
}

async fn check_all(pool: &SqlitePool) -> Result<(), Error> {
    check_settings(pool).await?;
    check_columns(pool, COLUMNS).await?;
    check_version(pool).await?;
    let newest =
        sqlx::raw_sql("SELECT 1 FROM main.sqlite_schema WHERE name = 'accede_outbox_checks'");
    let found = newest.fetch_all(pool).await.map_err(failed())?;
    start_check::require_migration("0007", !found.is_empty())
}

async fn check_columns(
    pool: &SqlitePool,
    columns: &[(&str, &str, &str, i64, bool)],
) -> Result<(), Error> {
    let rows = sqlx::query(
        "SELECT m.name, x.name, x.type, x.pk, x.\"notnull\"
         FROM main.sqlite_schema m, pragma_table_info(m.name, 'main') x
         WHERE m.type = 'table' AND m.name IN ('undo_log', 'accede_meta', 'accede_fence')",
    )
    .fetch_all(pool)
    .await
    .map_err(failed())?;
    let found: Result<Vec<OwnColumn>, sqlx::Error> = rows.iter().map(read).collect();
    let found = found.map_err(failed())?;
    for (table, column, kind, key, not_null) in columns {
        if !found.iter().any(|row| row.table == *table) {
            return missing(format!("the table {table} does not exist in the database"));
        }
        let mut rows = found.iter();
        let Some(row) = rows.find(|row| row.table == *table && row.column == *column) else {
            return missing(format!("the table {table} has no column {column}"));
        };
        if row.kind != *kind {
            return missing(format!(
                "{table}.{column} has type {}, not {kind}",
                row.kind
            ));
        }
        if *not_null && !row.not_null {
            return missing(format!("{table}.{column} is not declared NOT NULL"));
        }
        if *table != "accede_meta" && row.key != *key {
            return missing(format!(
                "the primary key of {table} is not (xid, branch_id)"
            ));
        }
    }
    Ok(())
}

async fn check_version(pool: &SqlitePool) -> Result<(), Error> {
    let found: Option<i64> = sqlx::query_scalar("SELECT MAX(schema_version) FROM accede_meta")
        .fetch_one(pool)
        .await
        .map_err(failed())?;
    start_check::check_version(found)
}

async fn check_settings(pool: &SqlitePool) -> Result<(), Error> {
    let row = sqlx::query(
        "SELECT sqlite_version(), j.journal_mode, e.encoding, s.synchronous
         FROM pragma_journal_mode j, pragma_encoding e, pragma_synchronous s",
    )
    .fetch_one(pool)
    .await
    .map_err(failed())?;
    let text = |index: usize| row.try_get_unchecked::<String, _>(index).map_err(failed());
    let wrong = |what: String| Err(Error::Configuration(what));
    let version = text(0)?;
    let numbers: Vec<u32> = version
        .split('.')
        .map_while(|part| part.parse().ok())
        .take(2)
        .collect();
    if numbers.as_slice() < OLDEST.as_slice() {
        return wrong(format!(
            "the SQLite library is version {version}; 3.42 or later is required"
        ));
    }
    let journal = text(1)?;
    if journal == "memory" || journal == "off" {
        return wrong(format!(
            "the database's journal_mode is {journal}: a crash would lose acknowledged \
             commits; use a file database in WAL mode"
        ));
    }
    if journal != "wal" {
        return wrong(format!(
            "the database's journal_mode is {journal}, in which readers block a branch's \
             commit; run PRAGMA journal_mode = WAL once, as `accede schema create` does"
        ));
    }
    let encoding = text(2)?;
    if encoding != "UTF-8" {
        return wrong(format!(
            "the database's encoding is {encoding}; only UTF-8 preserves all text byte for byte"
        ));
    }
    let synchronous: i64 = row.try_get_unchecked(3).map_err(failed())?;
    if synchronous < 2 {
        return wrong(
            "PRAGMA synchronous is below FULL on this library's connections: a crash would \
             lose acknowledged commits; do not set it in after_connect"
                .to_owned(),
        );
    }
    Ok(())
}
