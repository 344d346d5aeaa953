//! Runs a locking read whose result has no place for the keys of its rows, such as `COUNT(*)`.
//!
//! The statement runs unchanged, between two runs of a query for the keys of the rows that it matches.
//! The first misses a row that is inserted in between, which READ COMMITTED allows. The second misses
//! a row that stops matching as time passes.

use std::sync::Arc;

use sqlx::MySqlConnection;

use super::{LockingPlan, RowLocks};
use crate::{
    at::{
        mysql::{
            NO_LIMIT,
            merged::{MergedRows, Needed},
            quote,
            types::Class,
        },
        table::{Table, is_same_column},
    },
    engine::transaction::missed::NamedRows,
    error::Error,
    mariadb::{Statement, Step, plan::consume_parameters},
};

/// How often a statement runs while other sessions keep inserting the one row that it depends on.
const MAX_RUNS: usize = 8;

/// The query for the keys. It takes all the user's parameters.
#[derive(Debug)]
pub(super) struct KeyQuery {
    sql: String,
    /// The query without the keys and the locking clause, which the parser may not know.
    pub(super) search: String,
    /// The query returns only the one row that decides the result.
    is_single: bool,
}

impl KeyQuery {
    /// `keys` is the list of output columns, with a leading comma.
    pub(super) fn new(rows: &MergedRows, keys: &str, tables: &[Arc<Table>]) -> Self {
        let mut outputs = vec!["1"];
        outputs.extend(consume_parameters(rows.parameters_before));
        let outputs = outputs.join(", ");
        let condition = format!("({})", rows.condition.as_deref().unwrap_or("TRUE"));
        let mut conditions = vec![condition.as_str()];
        conditions.extend(consume_parameters(rows.parameters_after));
        let source = format!("FROM {} WHERE {}", rows.tables, conditions.join(" AND "));
        let single = match (&rows.needed, tables) {
            (Needed::Any, _) => Some("LIMIT 1".to_owned()),
            (Needed::First { column, descending }, [table]) if is_ordered_key(table, column) => {
                let direction = if *descending { "DESC" } else { "ASC" };
                Some(format!("ORDER BY {} {direction} LIMIT 1", quote(column)))
            }
            _ => None,
        };
        let limit = single.as_deref().unwrap_or(NO_LIMIT);
        Self {
            sql: format!("SELECT {outputs}{keys} {source} {limit} {}", rows.lock),
            search: format!("SELECT {outputs} {source}"),
            is_single: single.is_some(),
        }
    }

    /// Returns the statement's result, and the row locks of the rows that it depends on.
    pub(super) async fn run(
        &self,
        plan: &LockingPlan,
        connection: &mut MySqlConnection,
        statement: &Statement,
        found: &mut NamedRows,
    ) -> Result<(Vec<Step>, RowLocks), sqlx::Error> {
        let (_, mut before) = plan
            .read(connection, statement, &self.sql, false, found)
            .await?;
        for _ in 0..MAX_RUNS {
            let steps = statement.clone().run(connection, true, |_| Ok(())).await?;
            *found = plan.misses[0].begin();
            let (_, after) = plan
                .read(connection, statement, &self.sql, false, found)
                .await?;
            if after == before {
                return Ok((steps, after));
            }
            // If the single row has changed, the statement may have seen a third one.
            if !self.is_single {
                return Ok((steps, [before, after].concat()));
            }
            before = after;
        }
        Err(Error::RowsMoved {
            table: plan.tables[0].display_name(),
            what: "each run of a locking read found another row".to_owned(),
        }
        .into())
    }
}

/// Whether MIN and MAX of the column depend on one row. For a column outside the primary key, the undo
/// of any row can change them. ORDER BY sorts an ENUM by number, but MAX by name.
fn is_ordered_key(table: &Table, name: &str) -> bool {
    let mut key = table.key.iter().map(|&position| &table.columns[position]);
    key.any(|column| is_same_column(&column.name, name) && column.type_oid != Class::Number as u32)
}
