//! The SQL by which [searches](crate::engine::searches) wait for undecided rows on PostgreSQL.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{
    Arguments as _, AssertSqlSafe, Executor as _, Postgres,
    postgres::{PgArguments, PgRow},
};

use super::{
    AtPool, Statement, codes,
    settings::literal,
    values::{RawValue, TEXT_OID},
};
use crate::{
    at::{
        access::{Syntax, search::Column},
        image::Value,
        table::quote,
    },
    engine::{
        phase_two::finish::UNDOABLE,
        pool::connection::Poolable as _,
        searches::{Author, Cell, Draft, Name, Relayed, Render, SearchSql, Values},
    },
    error::sql_state,
    limits,
};

const FIRST_USER_OID: u32 = 16_384;
const TIMESTAMPTZ_OID: u32 = 1184;

/// The types whose values can compare differently once they have the type of a column.
const CASTS: [(u32, &str); 6] = [
    (TEXT_OID, "text"),
    (700, "float4"),
    (701, "float8"),
    (1042, "bpchar"),
    (1114, "timestamp"),
    (1700, "numeric"),
];

pub(super) struct Sql;

impl SearchSql<Postgres> for Sql {
    fn catalog_query(&self, name: &Name, role: Option<&str>) -> String {
        let given =
            |name: Option<&str>| format!("{}::name", name.map_or("NULL".to_owned(), literal));
        match name {
            Name::Relation(table) => {
                let names = [Some(&*table.name), table.schema.as_deref(), role].map(given);
                include_str!("searches/relation.sql").replacen("$given", &names.join(", "), 1)
            }
            Name::Cascades(name) => {
                include_str!("searches/cascades.sql").replacen("$name", &given(Some(name)), 1)
            }
            Name::Routine(name) | Name::Procedure(name) => {
                include_str!("searches/routine.sql").replacen("$name", &given(Some(name)), 1)
            }
        }
    }

    fn records_query(&self, within: Duration) -> String {
        format!(
            "SELECT xid, branch_id, log_status FROM undo_log WHERE log_status = {UNDOABLE}
             UNION ALL SELECT xid, branch_id, log_status
             FROM (SELECT xid, branch_id, log_status, log_created FROM undo_log WHERE undone_by IS NOT NULL
                     AND undone_by < pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::bigint
                   ORDER BY undone_by DESC LIMIT {}) latest
             WHERE log_created >= clock_timestamp() - interval '{} microseconds'",
            limits::RECENT_UNDOS,
            within.as_micros()
        )
    }

    fn probe(&self, draft: &Draft<'_>, values: &Values<Postgres>) -> Option<Statement> {
        let (arguments, relayed) = match values {
            Values::Bound(arguments) => (arguments.clone().unwrap_or_default(), None),
            Values::Relayed(relayed) => (PgArguments::default(), Some(&relayed[..])),
        };
        let mut binder = Binder {
            bound: arguments.len(),
            arguments,
            relayed,
        };
        let sql = draft.render(&mut binder)?;
        Some(Statement::own(sql, binder.arguments).cached(false))
    }

    fn fetch<'p>(
        &self,
        pool: &'p AtPool,
        query: Statement,
        author: Author,
    ) -> BoxFuture<'p, Result<Vec<PgRow>, sqlx::Error>> {
        let run = async move |query: Statement| {
            if author == Author::Agent {
                return pool.phase_two().fetch_all(query).await;
            }
            // With this path, no operator or function of the client runs with the agent's privileges.
            let begin = format!(
                "BEGIN READ ONLY; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL statement_timeout = {}",
                limits::SEARCH_LOOKUP.as_millis()
            );
            let mut transaction = pool.phase_two().begin_with(AssertSqlSafe(begin)).await?;
            let rows = transaction.fetch_all(query).await;
            transaction.rollback().await.and(rows)
        };
        Box::pin(async move {
            let mut attempts = pool.phase_two().size();
            loop {
                match run(query.clone()).await {
                    Err(error) if attempts > 0 && Postgres::is_lost(&error) => attempts -= 1,
                    // A test or a migration tool has emptied the database, and `undo_log` with it.
                    Err(error)
                        if author == Author::Agent
                            && sql_state(&error).as_deref() == Some(codes::UNDEFINED_TABLE) =>
                    {
                        return Ok(Vec::new());
                    }
                    rows => return rows,
                }
            }
        })
    }
}

/// Collects a probe's parameters.
struct Binder<'a> {
    /// They begin with those that the application has bound.
    arguments: PgArguments,
    bound: usize,
    relayed: Option<&'a [Relayed]>,
}

impl Binder<'_> {
    fn add(&mut self, type_oid: u32, value: &Value) -> Option<String> {
        self.arguments.add(RawValue::new(type_oid, value)).ok()?;
        Some(format!("${}", self.arguments.len()))
    }
}

impl Render for Binder<'_> {
    const SYNTAX: Syntax = Syntax::Postgres;

    fn quote(name: &str) -> String {
        quote(name)
    }

    fn value(&mut self, _: &Column, (column, value): Cell<'_>) -> Option<String> {
        match &column.text_type {
            Some(name) => Some(format!("{}::{name}", self.add(TEXT_OID, value)?)),
            None => self.add(column.type_oid, value),
        }
    }

    fn parameter(&mut self, number: usize) -> Option<String> {
        let Some(relayed) = self.relayed else {
            return (number <= self.bound).then(|| format!("${number}"));
        };
        let Relayed {
            type_oid,
            is_binary,
            value,
        } = relayed.get(number.checked_sub(1)?)?;
        // The check of a client's domain could run its code. Without a type, a value gets that of its place.
        let type_oid = if *type_oid < FIRST_USER_OID {
            *type_oid
        } else {
            0
        };
        match value {
            None => Some("NULL".to_owned()),
            // Its comparison with a date depends on the time zone.
            Some(_) if type_oid == TIMESTAMPTZ_OID => None,
            Some(_) if *is_binary => self.add(type_oid, value),
            // The driver sends only binary values.
            Some(text) => {
                let text = literal(str::from_utf8(text).ok().filter(|it| !it.contains('\0'))?);
                Some(match CASTS.iter().find(|(oid, _)| *oid == type_oid) {
                    Some((_, name)) => format!("{text}::{name}"),
                    None => text,
                })
            }
        }
    }

    fn rows(names: &[String], rows: &[Vec<String>]) -> String {
        let rows = Vec::from_iter(rows.iter().map(|row| row.join(", ")));
        format!("(VALUES ({})) v ({})", rows.join("), ("), names.join(", "))
    }
}
