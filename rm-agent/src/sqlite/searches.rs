//! The SQL by which [searches](crate::engine::searches) wait for undecided rows on SQLite.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{Executor as _, Sqlite, sqlite::SqliteRow};

use super::{AtPool, Statement, catalog::SCHEMA};
use crate::{
    at::{
        access::{Syntax, search::Column},
        sqlite::value::Datum,
        table::quote,
    },
    engine::{
        phase_two::finish::UNDOABLE,
        searches::{Author, Cell, Draft, Name, Render, SearchSql, Values},
    },
};

pub(super) struct Sql;

impl SearchSql<Sqlite> for Sql {
    fn catalog_query(&self, name: &Name, _: Option<&str>) -> String {
        let about = |query: &str, name: &str| {
            query.replace("$name", &Datum::Text(name.as_bytes()).literal())
        };
        match name {
            // Branches write to no other database.
            Name::Relation(table)
                if (table.schema.iter()).any(|it| !it.eq_ignore_ascii_case(SCHEMA)) =>
            {
                "SELECT NULL WHERE FALSE".to_owned()
            }
            Name::Relation(table) => about(include_str!("searches/relation.sql"), &table.name),
            Name::Cascades(table) => about(include_str!("searches/cascades.sql"), table),
            // SQLite stores no routines, but a virtual table can be called.
            Name::Routine(name) | Name::Procedure(name) => about(
                "SELECT 'reads', NULL, NULL, NULL FROM main.sqlite_schema \
                 WHERE type = 'table' AND rootpage = 0 AND name = $name COLLATE NOCASE",
                name,
            ),
        }
    }

    /// Leaves out the undone records, which a transaction that has the write lock cannot have seen.
    fn records_query(&self, _: Duration) -> String {
        format!(
            "SELECT xid, branch_id, log_status FROM main.undo_log WHERE log_status = {UNDOABLE}"
        )
    }

    fn probe(&self, draft: &Draft<'_>, values: &Values<Sqlite>) -> Option<Statement> {
        let sql = draft.render(&mut Self)?;
        Some(match values {
            Values::Bound(Some(arguments)) => Statement::own(sql, arguments.clone()).cached(false),
            _ => Statement::text(sql),
        })
    }

    fn fetch<'p>(
        &self,
        pool: &'p AtPool,
        query: Statement,
        _: Author,
    ) -> BoxFuture<'p, Result<Vec<SqliteRow>, sqlx::Error>> {
        Box::pin(async move {
            match pool.own().lookups.fetch_all(query).await {
                // The application's first migration runs before `schema create`, or has dropped all tables.
                Err(error) if lacks_undo_log(&error) => Ok(Vec::new()),
                rows => rows,
            }
        })
    }
}

fn lacks_undo_log(error: &sqlx::Error) -> bool {
    let error = error.as_database_error();
    error.is_some_and(|error| error.message() == "no such table: main.undo_log")
}

impl Render for Sql {
    const SYNTAX: Syntax = Syntax::Sqlite;

    fn quote(name: &str) -> String {
        quote(name)
    }

    /// A cast gives the value its column's affinity, which decides how it is compared. It must not change it.
    fn value(&mut self, column: &Column, (_, value): Cell<'_>) -> Option<String> {
        let (datum, affinity) = (Datum::decode(value)?, &*column.signature);
        match (datum, affinity) {
            (_, "BLOB") => Some(datum.literal()),
            (Datum::Null, _)
            | (Datum::Integer(_), "INTEGER" | "NUMERIC")
            | (Datum::Real(_), "REAL" | "NUMERIC")
            | (Datum::Text(_), "TEXT") => Some(format!("CAST({} AS {affinity})", datum.literal())),
            _ => None,
        }
    }

    fn parameter(&mut self, number: usize) -> Option<String> {
        Some(format!("?{number}"))
    }
}
