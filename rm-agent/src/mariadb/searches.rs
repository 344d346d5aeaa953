//! The SQL by which [searches](crate::engine::searches) wait for undecided rows on MariaDB and MySQL.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{Arguments as _, Executor as _, MySql, mysql::MySqlRow};

use super::{AtPool, Statement, codes, error_number, keys::literal, record::hex, session::NOW};
use crate::{
    at::{
        access::{
            Syntax,
            search::{Column, Sort},
        },
        mysql::{quote, types::Class},
    },
    engine::{
        phase_two::finish::UNDOABLE,
        searches::{Author, Cell, Draft, Name, Render, SearchSql, Values},
    },
    limits,
};

pub(super) struct Sql;

/// A name as a constant, by which the catalog can find a table without opening the others.
fn constant(name: &str) -> String {
    format!("_utf8mb4 {}", hex(name.as_bytes()))
}

/// The definitions of the routines of a type, which must follow.
const ROUTINES: &str = "SELECT 'reads', CAST(ROUTINE_DEFINITION AS BINARY), NULL, NULL \
    FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = DATABASE() AND ROUTINE_TYPE =";

impl SearchSql<MySql> for Sql {
    fn catalog_query(&self, name: &Name, _: Option<&str>) -> String {
        match name {
            Name::Relation(table) => {
                let schema = table
                    .schema
                    .as_deref()
                    .map_or("DATABASE()".to_owned(), constant);
                let query = include_str!("searches/relation.sql").replace("$schema", &schema);
                query.replace("$name", &constant(&table.name))
            }
            Name::Cascades(name) => {
                include_str!("searches/cascades.sql").replace("$name", &constant(name))
            }
            Name::Routine(name) if name.is_empty() => format!("{ROUTINES} 'FUNCTION' LIMIT 1"),
            Name::Routine(name) => format!(
                "{ROUTINES} 'FUNCTION' AND ROUTINE_NAME = {}",
                constant(name)
            ),
            Name::Procedure(name) => format!(
                "{ROUTINES} 'PROCEDURE' AND ROUTINE_NAME = {}",
                constant(name)
            ),
        }
    }

    fn records_query(&self, within: Duration) -> String {
        format!(
            "SELECT xid, branch_id, log_status FROM undo_log WHERE log_status = {UNDOABLE} AND undone_by IS NULL \
             UNION ALL SELECT xid, branch_id, log_status \
             FROM (SELECT xid, branch_id, log_status, log_created FROM undo_log FORCE INDEX (undo_log_undone_by) \
                   WHERE undone_by IS NOT NULL ORDER BY undone_by DESC LIMIT {}) latest \
             WHERE log_created >= {NOW} - INTERVAL {} MICROSECOND",
            limits::RECENT_UNDOS,
            within.as_micros()
        )
    }

    fn probe(&self, draft: &Draft<'_>, values: &Values<MySql>) -> Option<Statement> {
        let mut placeholders = Placeholders { used: 0 };
        let sql = draft.render(&mut placeholders)?;
        Some(match values {
            Values::Bound(Some(arguments)) if arguments.len() > 0 => {
                let rest = placeholders.skip_to(arguments.len() + 1);
                Statement::own(sql + &rest, arguments.clone()).cached(false)
            }
            _ => Statement::text(sql),
        })
    }

    fn fetch<'p>(
        &self,
        pool: &'p AtPool,
        query: Statement,
        author: Author,
    ) -> BoxFuture<'p, Result<Vec<MySqlRow>, sqlx::Error>> {
        Box::pin(async move {
            match pool
                .undos()
                .read(|connection| connection.fetch_all(query.clone()))
                .await
            {
                // A migration tool has emptied the database, and `undo_log` with it.
                Err(error)
                    if author == Author::Agent
                        && error_number(&error) == Some(codes::NO_SUCH_TABLE) =>
                {
                    Ok(Vec::new())
                }
                rows => rows,
            }
        })
    }
}

/// A probe takes all of the statement's parameters, in their order. Its other values are literals.
struct Placeholders {
    used: usize,
}

impl Render for Placeholders {
    const SYNTAX: Syntax = Syntax::MySql;

    fn quote(name: &str) -> String {
        quote(name)
    }

    fn value(&mut self, column: &Column, (recorded, value): Cell<'_>) -> Option<String> {
        let (class, signature) = (Class::from_number(recorded.type_oid)?, &*column.signature);
        let value = literal(class, value.as_deref());
        let data_type = signature.split(['(', '|', ' ']).next()?;
        Some(match class {
            Class::Number if column.sort == Sort::Labels => {
                let (labels, collation) = signature.strip_prefix("enum(")?.rsplit_once(")|")?;
                let label = format!("ELT({value} + 1, '', {labels})");
                Class::Text
                    .comparison(&format!("enum|{collation}"))
                    .replacen('?', &label, 1)
            }
            _ if ["date", "uuid"].contains(&data_type) => format!("CAST({value} AS {data_type})"),
            _ => class.comparison(signature).replacen('?', &value, 1),
        })
    }

    fn parameter(&mut self, number: usize) -> Option<String> {
        self.used += 1;
        (self.used == number).then(|| "?".to_owned())
    }

    fn skip_to(&mut self, number: usize) -> String {
        let skipped = number.saturating_sub(self.used + 1);
        self.used += skipped;
        " AND (? IS NULL OR TRUE)".repeat(skipped)
    }
}
