//! Captures the before image of every row that a connection changes.
//!
//! Temporary triggers on the connection write to a temporary table. That table is transactional, so
//! changes undone by a savepoint rollback or a failed statement disappear from it too. The triggers
//! are kept for the connection's next branch.

use std::collections::BTreeSet;

use sqlx::{Row as _, SqliteConnection};

use super::{
    catalog::{Catalog, TableInfo},
    rows,
};
use crate::{
    at::table::{quote, quote_qualified},
    limits,
};

/// The capture log: the temporary table that the triggers write to.
pub(super) const LOG: &str = "accede_log";
/// The constraint that limits the number of rows in the log.
pub(super) const LOG_LIMIT: &str = "accede_rows";
/// The kind of log entry that holds the key of an inserted row.
pub(super) const INSERTED: i64 = 0;
/// The kind of log entry that holds a whole row before a DELETE.
pub(super) const DELETED: i64 = 1;
/// The kind of log entry that holds a whole row before an UPDATE.
pub(super) const UPDATED: i64 = 2;
/// The kind of log entry that holds the key that an updated row will have.
pub(super) const NEW_KEY: i64 = 3;
/// The kind of log entry that holds a whole row which an UPDATE replaces by giving its key to
/// another row.
pub(super) const CONFLICTING: i64 = 4;

/// The capture log and triggers that exist on a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Capture {
    /// The schema version for which the triggers were created, if there are any.
    pub(super) version: Option<i64>,
    /// The root page of the temporary table.
    pub(super) log_root: Option<i64>,
    /// The root pages of the tables that have capture triggers.
    watched: BTreeSet<i64>,
}

fn trigger_name(version: i64, root: i64, event: &str) -> String {
    format!("accede_{version}_{root}_{}", event.replace(' ', "_"))
}

fn parse_name(name: &str) -> Option<(i64, i64)> {
    let mut parts = name.strip_prefix("accede_")?.split('_');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

impl Capture {
    /// Reads which capture triggers the connection already has.
    pub(super) async fn read(connection: &mut SqliteConnection) -> Result<Self, sqlx::Error> {
        let found = sqlx::query(
            "SELECT name, COALESCE(rootpage, 0) FROM temp.sqlite_schema \
             WHERE name GLOB 'accede_*' ORDER BY rowid",
        )
        .fetch_all(connection)
        .await?;
        let mut capture = Self::default();
        for row in found {
            let name: String = row.try_get(0)?;
            if name == LOG {
                capture.log_root = Some(row.try_get(1)?);
            } else if let Some((version, root)) = parse_name(&name) {
                capture.version = Some(version);
                capture.watched.insert(root);
            }
        }
        Ok(capture)
    }

    /// Drops the triggers and the log, which limit the number of rows and keep DDL from changing
    /// their tables.
    pub(super) async fn remove(connection: &mut SqliteConnection) -> Result<(), sqlx::Error> {
        let objects = sqlx::query_as(
            "SELECT type, name FROM temp.sqlite_schema \
             WHERE name GLOB 'accede_*' ORDER BY rowid DESC",
        );
        let objects: Vec<(String, String)> = objects.fetch_all(&mut *connection).await?;
        for (kind, name) in objects {
            let drop = sqlx::AssertSqlSafe(format!("DROP {kind} temp.{}", quote(&name)));
            sqlx::raw_sql(drop).execute(&mut *connection).await?;
        }
        Ok(())
    }

    /// Creates the capture triggers for a table, unless they exist.
    pub(super) async fn watch(
        &mut self,
        connection: &mut SqliteConnection,
        catalog: &Catalog,
        table: &TableInfo,
    ) -> Result<(), sqlx::Error> {
        if self.watched.contains(&table.root) {
            return Ok(());
        }
        let mut script = String::new();
        if self.log_root.is_none() {
            let columns: Vec<String> = (0..catalog.widest).map(|c| format!("c{c}")).collect();
            script = format!(
                "CREATE TEMP TABLE {LOG} (seq INTEGER PRIMARY KEY \
                 CONSTRAINT {LOG_LIMIT} CHECK (seq <= {}), t, k, {});\n",
                // An update writes two or three log entries.
                3 * limits::MAX_ROWS_PER_BRANCH,
                columns.join(", ")
            );
        }
        // Deletes and updates are logged by BEFORE triggers, because a self-referencing foreign key
        // may change the same row again before AFTER triggers run.
        for (event, statements) in [
            (
                "AFTER INSERT",
                vec![log_row(table, INSERTED, "NEW", &table.key)],
            ),
            (
                "BEFORE DELETE",
                vec![log_row(table, DELETED, "OLD", &all(table))],
            ),
            (
                "BEFORE UPDATE",
                vec![
                    log_row(table, UPDATED, "OLD", &all(table)),
                    log_conflicting(table),
                    log_row(table, NEW_KEY, "NEW", &table.key),
                ],
            ),
        ] {
            let name = trigger_name(catalog.version, table.root, event);
            script.push_str(&format!(
                "CREATE TEMP TRIGGER {} {event} ON {} BEGIN {} END;\n",
                quote(&name),
                quote_qualified(super::catalog::SCHEMA, &table.name),
                statements.concat()
            ));
        }
        sqlx::raw_sql(sqlx::AssertSqlSafe(script))
            .execute(&mut *connection)
            .await?;
        self.watched.insert(table.root);
        self.version = Some(catalog.version);
        if self.log_root.is_none() {
            let root = sqlx::query_scalar(
                "SELECT rootpage FROM temp.sqlite_schema WHERE name = 'accede_log'",
            );
            self.log_root = Some(root.fetch_one(connection).await?);
        }
        Ok(())
    }
}

fn all(table: &TableInfo) -> Vec<usize> {
    (0..table.columns.len()).collect()
}

/// The start of an INSERT into the log, for this number of value columns.
fn insert(columns: usize) -> String {
    let targets: Vec<String> = (0..columns).map(|c| format!("c{c}")).collect();
    format!("INSERT INTO {LOG} (t, k, {})", targets.join(", "))
}

/// The statement that logs these columns of a row.
fn log_row(table: &TableInfo, kind: i64, reference: &str, columns: &[usize]) -> String {
    let values: Vec<String> = columns
        .iter()
        .map(|&position| format!("{reference}.{}", rows::name(table, position)))
        .collect();
    format!(
        "{} VALUES ({}, {kind}, {}); ",
        insert(columns.len()),
        table.root,
        values.join(", ")
    )
}

/// The statement that logs the row whose key an updated row is about to take.
fn log_conflicting(table: &TableInfo) -> String {
    let (mut same, mut differs) = (Vec::new(), Vec::new());
    for (&position, collation) in table.key.iter().zip(&table.collations) {
        let name = rows::name(table, position);
        let collate = if table.without_rowid {
            format!(" COLLATE {}", collation.name())
        } else {
            String::new()
        };
        same.push(format!("r.{name}{collate} = NEW.{name}"));
        differs.push(format!("NEW.{name}{collate} IS NOT OLD.{name}"));
    }
    format!(
        "{} SELECT {}, {CONFLICTING}, {} FROM {} r WHERE ({}) AND {}; ",
        insert(table.columns.len()),
        table.root,
        rows::columns(table, "r."),
        table.qualified(),
        differs.join(" OR "),
        same.join(" AND ")
    )
}
