//! Finds the row that a failed statement has collided with, from the fields of its error.
//!
//! The statement's transaction has failed, so the queries run on other connections, and include its
//! input only as quoted values.

use std::collections::BTreeSet;

use sqlx::{
    AssertSqlSafe, FromRow, PgPool, Row as _,
    postgres::{PgDatabaseError, PgRow},
};

use super::{
    codes,
    lookup::{from_text, in_hex, is_unanswerable, looking_up},
    settings::literal,
};
use crate::{
    at::{
        lock_key::{self, LockKeys},
        postgres::rewrite::image_of,
        table::{Table, quote_qualified},
    },
    error::{Error, sql_state},
};

/// The fields of a unique violation.
#[derive(Clone, Copy, Debug)]
pub struct Duplicate<'a> {
    /// The schema of the table.
    pub schema: &'a str,
    /// The name of the constraint, which is that of its index.
    pub index: &'a str,
    /// The error's detail, which contains `(columns)=(values)` in every language. Empty if the
    /// client may not see the values.
    pub detail: &'a str,
}

/// Describes a unique index of a captured table: the table's id, whether the index is the primary
/// key, its predicate, and its columns or expressions.
const INDEX: &str = "
SELECT accede_capture.identify(i.indrelid), i.indisprimary, coalesce(pg_get_expr(i.indpred, i.indrelid), 'true'),
       ARRAY(SELECT pg_get_indexdef(i.indexrelid, n, true) FROM generate_series(1, i.indnkeyatts) n)
FROM pg_catalog.pg_index i WHERE i.indexrelid = to_regclass($1) AND accede_capture.has_triggers(i.indrelid)";

/// Limits the wait for the table, because the statement's own transaction may have locked it against
/// all other sessions.
const SHORT_LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = 250";

/// How many ways of splitting an error's comma-separated values among the index's columns are tried
/// at most.
const MAX_SPLITS: usize = 32;

/// The result of [`INDEX`].
pub(super) struct Index {
    pub(super) table_id: String,
    is_primary: bool,
    condition: String,
    columns: Vec<String>,
}

async fn query(connections: &PgPool, sql: String) -> Result<Vec<PgRow>, sqlx::Error> {
    let sql = AssertSqlSafe(format!("{SHORT_LOCK_TIMEOUT}; {sql}"));
    sqlx::raw_sql(sql).fetch_all(connections).await
}

/// Turns the failure of a lookup that cannot be answered into no keys.
pub(super) fn or_none(keys: Result<BTreeSet<Vec<u8>>, Error>) -> Result<BTreeSet<Vec<u8>>, Error> {
    match keys {
        Err(Error::Database { source, .. })
            if is_unanswerable(&source)
                || sql_state(&source).as_deref() == Some(codes::LOCK_NOT_AVAILABLE) =>
        {
            tracing::debug!(error = %source, "cannot determine the row that a duplicate collides with");
            Ok(BTreeSet::new())
        }
        keys => keys,
    }
}

impl<'a> Duplicate<'a> {
    pub(super) fn of(error: &'a sqlx::Error) -> Option<Self> {
        let error = error
            .as_database_error()?
            .try_downcast_ref::<PgDatabaseError>()?;
        (error.code() == codes::UNIQUE_VIOLATION).then_some(Self {
            schema: error.schema()?,
            index: error.constraint()?,
            detail: error.detail().unwrap_or_default(),
        })
    }

    /// The violated index, if its table has the capture.
    pub(super) async fn index(&self, connections: &PgPool) -> Result<Option<Index>, Error> {
        let name = literal(&quote_qualified(self.schema, self.index));
        let rows = query(connections, INDEX.replace("$1", &name)).await;
        let Some(row) = rows.map_err(looking_up)?.pop() else {
            return Ok(None);
        };
        let (table_id, is_primary, condition, columns) =
            FromRow::from_row(&row).map_err(looking_up)?;
        Ok(Some(Index {
            table_id,
            is_primary,
            condition,
            columns,
        }))
    }

    /// The lock keys of the row with which the statement has collided.
    pub(super) async fn keys(
        &self,
        connections: &PgPool,
        Index {
            is_primary,
            condition,
            columns,
            ..
        }: Index,
        table: &Table,
    ) -> Result<BTreeSet<Vec<u8>>, Error> {
        let mut keys = BTreeSet::new();
        let Some(values) = values_in(self.detail, &columns) else {
            return Ok(keys);
        };
        for same in conditions(&columns, values) {
            let found = query(
                connections,
                in_hex(&format!(
                    "SELECT {} FROM {} accede_found WHERE ({condition}) AND {same}",
                    image_of(table, "accede_found", "accede_found.tableoid"),
                    quote_qualified(&table.schema, &table.name)
                )),
            );
            let found = match found.await {
                Err(error) if is_unanswerable(&error) => continue,
                found => found.map_err(looking_up)?,
            };
            for row in found {
                let image = from_text(table, row.try_get(0).map_err(looking_up)?)?;
                let mut all = LockKeys::of_row(table, &image);
                // Do not wait for the primary key's lock: a transaction that merely updates the row
                // holds it too, without changing the conflicting unique value.
                if !is_primary && all.len() > 1 {
                    all.remove(&lock_key::primary_key(table, &image));
                }
                keys.extend(all);
            }
        }
        // No conflicting row is visible: it is the transaction's own, or was removed a moment ago,
        // perhaps by an undo. Fall back to the key of the whole table.
        if keys.is_empty() {
            keys.insert(lock_key::of_table(table));
        }
        Ok(keys)
    }
}

/// The list of values in the detail of a unique violation.
fn values_in<'a>(detail: &'a str, columns: &[String]) -> Option<&'a str> {
    let named = format!("({})=(", columns.join(", "));
    let (_, values) = detail.split_once(&named).or(detail.split_once(")=("))?;
    Some(values.rsplit_once(')')?.0)
}

/// The SQL conditions that a row has these values. A comma inside a value makes the list ambiguous,
/// so there is one condition for each way to split it.
fn conditions(columns: &[String], values: &str) -> Vec<String> {
    let equal = |column: &str, value: &str| match value {
        "null" => format!("(({column}) IS NULL OR ({column})::text = 'null')"),
        _ => format!("({column}) = {}", literal(value)),
    };
    let (first, others) = match columns {
        [] => return Vec::new(),
        [only] => return vec![equal(only, values)],
        [first, others @ ..] => (first, others),
    };
    let mut all = Vec::new();
    for (end, comma) in values.match_indices(", ").take(MAX_SPLITS) {
        let rest = &values[end + comma.len()..];
        if all.len() >= MAX_SPLITS || rest.matches(comma).count() + 1 < others.len() {
            break;
        }
        let first = equal(first, &values[..end]);
        all.extend(
            conditions(others, rest)
                .iter()
                .map(|rest| format!("{first} AND {rest}")),
        );
    }
    all.truncate(MAX_SPLITS);
    all
}
