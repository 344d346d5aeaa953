//! The statements that MariaDB and SQLite share: both write a parameter as a question mark.

use std::sync::{Arc, LazyLock};

use sqlx::{AssertSqlSafe, Database, Encode, Type, query::Query};

use super::{BATCH, Job};

const CHANGE: &str = "UPDATE stock SET count = count - 1 WHERE product = ?";
const CHANGE_BATCH: &str = "UPDATE stock SET count = count - 1 WHERE product >= ? AND product < ?";
static ADD_BATCH: LazyLock<Arc<str>> = LazyLock::new(|| {
    let rows = vec!["(?, ?, ?)"; BATCH as usize].join(", ");
    format!("INSERT INTO deliveries (id, product, count) VALUES {rows}").into()
});

pub(super) const IS_UNDO_LEFT: &str = "SELECT EXISTS (SELECT 1 FROM undo_log WHERE log_status = 0)";

pub(super) fn query<DB: Database>(job: Job) -> Query<'static, DB, DB::Arguments>
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
{
    match job {
        Job::Change(product) => sqlx::query(CHANGE).bind(product),
        Job::ChangeBatch(products) => sqlx::query(CHANGE_BATCH)
            .bind(products.start)
            .bind(products.end),
        Job::AddBatch(ids) => {
            let query = sqlx::query(AssertSqlSafe(Arc::clone(&ADD_BATCH)));
            ids.fold(query, |query, id| query.bind(id).bind(id % 100).bind(1_i64))
        }
    }
}
