//! The SQL statements that the benchmark runs, and their parameters.

use std::sync::{Arc, LazyLock};

use sqlx::{AssertSqlSafe, Database, Encode, Type, query::Query};

use super::{BATCH, Job};

/// The SQL texts, which differ between databases only in their placeholders.
pub(super) struct Statements {
    change: Arc<str>,
    change_batch: Arc<str>,
    add_batch: Arc<str>,
}

/// The statements for PostgreSQL.
pub(super) static NUMBERED: LazyLock<Statements> =
    LazyLock::new(|| Statements::new(|number| format!("${number}")));
/// The statements for MariaDB, MySQL and SQLite.
pub(super) static QUESTION_MARKS: LazyLock<Statements> =
    LazyLock::new(|| Statements::new(|_| "?".to_owned()));

pub(super) const IS_UNDO_LEFT: &str = "SELECT EXISTS (SELECT 1 FROM undo_log WHERE log_status = 0)";

impl Statements {
    fn new(parameter: fn(i64) -> String) -> Self {
        let update = "UPDATE stock SET count = count - 1 WHERE product";
        let [first, second] = [1, 2].map(parameter);
        let row = |row| format!("({})", [1, 2, 3].map(|n| parameter(row * 3 + n)).join(", "));
        let rows = Vec::from_iter((0..BATCH).map(row)).join(", ");
        Self {
            change: format!("{update} = {first}").into(),
            change_batch: format!("{update} >= {first} AND product < {second}").into(),
            add_batch: format!("INSERT INTO deliveries (id, product, count) VALUES {rows}").into(),
        }
    }

    pub(super) fn query<DB: Database>(&self, job: Job) -> Query<'static, DB, DB::Arguments>
    where
        i64: for<'q> Encode<'q, DB> + Type<DB>,
    {
        let query = |sql: &Arc<str>| sqlx::query(AssertSqlSafe(Arc::clone(sql)));
        match job {
            Job::Change(product) => query(&self.change).bind(product),
            Job::ChangeBatch(products) => query(&self.change_batch)
                .bind(products.start)
                .bind(products.end),
            Job::AddBatch(ids) => ids.fold(query(&self.add_batch), |query, id| {
                query.bind(id).bind(id % 100).bind(1_i64)
            }),
        }
    }
}
