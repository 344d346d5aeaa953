//! Finds the row that a failed statement has collided with, from the fields of its error.
//!
//! The client's transaction has failed, so the queries run on the pool, and include the client's
//! input only as quoted values.

use sqlx::{AssertSqlSafe, FromRow, Row as _};

use super::{
    Local, Mode,
    answers::{Keys, from_text, in_hex, is_unanswerable, looking_up},
    with_catalog_timeout,
};
use crate::{
    at::{
        lock_key::{self, LockKeys},
        postgres::rewrite::image_of,
        table::quote_qualified,
    },
    error::{Error, sql_state},
    postgres::{codes, settings::literal},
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

/// Limits the wait for the table, because the client's own transaction may have locked it against
/// all other sessions.
const SHORT_LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = 250";

/// How many ways of splitting an error's comma-separated values among the index's columns are tried
/// at most.
const MAX_SPLITS: usize = 32;

impl Local<'_> {
    /// Remembers the row that caused a unique violation, so that [`confirm`](Self::confirm) waits
    /// for its row locks.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn doubt_duplicate(&mut self, duplicate: Duplicate<'_>) -> Result<(), Error> {
        if self.proxied.mode == Mode::Xa || duplicate.index.is_empty() {
            return Ok(());
        }
        match with_catalog_timeout(self.branch.lock_wait(), self.duplicate_keys(duplicate)).await {
            Err(Error::Database { source, .. })
                if is_unanswerable(&source)
                    || sql_state(&source).as_deref() == Some(codes::LOCK_NOT_AVAILABLE) =>
            {
                tracing::debug!(error = %source, "cannot determine the row that a duplicate collides with");
            }
            keys => self.unconfirmed.extend(keys?),
        }
        Ok(())
    }

    async fn duplicate_keys(&mut self, duplicate: Duplicate<'_>) -> Result<Keys, Error> {
        let pool = self.proxied.pool.sqlx_pool();
        let run_query = |sql: String| {
            sqlx::raw_sql(AssertSqlSafe(format!("{SHORT_LOCK_TIMEOUT}; {sql}"))).fetch_all(pool)
        };
        let index = literal(&quote_qualified(duplicate.schema, duplicate.index));
        let index = run_query(INDEX.replace("$1", &index)).await;
        let Some(index) = index.map_err(looking_up)?.pop() else {
            return Ok(Keys::new());
        };
        let (id, is_primary, condition, columns): (String, bool, String, Vec<String>) =
            FromRow::from_row(&index).map_err(looking_up)?;
        let values = values_in(duplicate.detail, &columns);
        let (Some(info), Some(values)) = (self.lockable_table(&id).await?, values) else {
            return Ok(Keys::new());
        };
        let (table, mut keys) = (&*info.table, Keys::new());
        for same in conditions(&columns, values) {
            let found = run_query(in_hex(&format!(
                "SELECT {} FROM {} accede_found WHERE ({condition}) AND {same}",
                image_of(table, "accede_found", "accede_found.tableoid"),
                quote_qualified(&table.schema, &table.name)
            )));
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
        // No conflicting row is visible: it is the client's own, or was removed a moment ago,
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
