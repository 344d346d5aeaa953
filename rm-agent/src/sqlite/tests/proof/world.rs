//! The two database files that the randomized test compares: one is written through AT, and a
//! reference copy is written directly.

use futures_util::TryStreamExt as _;
use sqlx::{
    AssertSqlSafe, Column as _, Connection as _, Executor, Row as _, Sqlite, SqliteConnection,
    SqlitePool, sqlite::SqliteConnectOptions,
};

use super::{
    super::{AtPool, Fixture, dump, folder, registrar::TestRegistrar},
    schema::Schema,
    statements,
};
use crate::{
    Error,
    at::image::Value,
    engine::tests::{
        proof::{self, Effect, Statement, StatementResult, World},
        random::Random,
    },
    sqlite::{AtTransaction, FOREIGN_KEY, error_number, rows},
};

pub(super) struct Files {
    live: Fixture,
    shadow_pool: SqlitePool,
    shadow: SqliteConnection,
    schema: Schema,
    _folder: tempfile::TempDir,
}

impl World for Files {
    type Database = Sqlite;
    type Value = Value;

    async fn new(_: &Fixture, random: &mut Random) -> Self {
        let schema = Schema::new(random);
        let fill = proof::fill(&schema.tables, |table| {
            statements::fill(random, &schema, table)
        });
        let live = Fixture::with("", |builder| builder.max_connections(2)).await;
        let folder = folder();
        let shadow_url = format!("sqlite://{}", folder.path().join("shadow.db").display());
        crate::schema::create(&shadow_url).await.expect("created");
        let mut copies = Vec::new();
        for url in [&live.url, &shadow_url] {
            let mut connection = SqliteConnection::connect(url).await.expect("opened");
            run_raw(&mut connection, &schema.create)
                .await
                .unwrap_or_else(|error| panic!("{}: {error}", schema.create));
            for sql in &fill {
                // Ignore errors: some statements fail, in the same way in the tested database and
                // in the reference copy.
                let _ = run_raw(&mut connection, sql).await;
            }
            copies.push(connection);
        }
        let options: SqliteConnectOptions = shadow_url.parse().expect("a URL");
        Self {
            live,
            shadow_pool: SqlitePool::connect_lazy_with(options),
            shadow: copies.pop().expect("the second one"),
            schema,
            _folder: folder,
        }
    }

    fn schema(&self) -> &str {
        &self.schema.create
    }

    fn pool(&self) -> &AtPool {
        &self.live.pool
    }

    fn registrar(&self) -> &TestRegistrar {
        &self.live.registrar
    }

    fn choose(&self, random: &mut Random) -> Vec<Statement> {
        statements::branch(random, &self.schema)
    }

    async fn run(tx: &mut AtTransaction, statement: &Statement) -> StatementResult<Value> {
        effect(tx, statement).await
    }

    async fn run_in_shadow(&mut self, statement: &Statement) -> StatementResult<Value> {
        effect(&mut self.shadow, statement).await
    }

    fn may_fail(here: &StatementResult<Value>, there: &StatementResult<Value>) -> bool {
        match (here, there) {
            (Err(here), Err(there)) => {
                class(here).is_some()
                    && class(here) == class(there)
                    && Error::from_sqlx(here).is_none()
            }
            _ => false,
        }
    }

    /// Whether a failed commit violated a deferred foreign key, which the reference copy would
    /// report only at its own commit.
    fn is_found_late(error: &sqlx::Error) -> bool {
        error_number(error) == Some(FOREIGN_KEY)
    }

    async fn tables(&mut self) -> Vec<(String, [Vec<String>; 2])> {
        let names = self.schema.tables.iter().map(|table| table.plain_name);
        let mut tables = Vec::new();
        for table in names.chain(["audit"]) {
            let live = self.live.dump(table).await;
            let shadow = dump(&self.shadow_pool, table).await;
            tables.push((table.to_owned(), [live, shadow]));
        }
        tables
    }

    /// Copies the AUTOINCREMENT counters from the tested database to the reference copy: an undo
    /// never resets them, but the copy's plain rollback does.
    async fn align(&mut self) {
        let there = "SELECT COUNT(*) FROM sqlite_schema WHERE name = 'sqlite_sequence'";
        if self.live.number(there).await == 0 {
            return;
        }
        let numbers: Vec<(String, i64)> = sqlx::query_as("SELECT name, seq FROM sqlite_sequence")
            .fetch_all(self.live.pool.plain())
            .await
            .expect("readable");
        run_raw(&mut self.shadow, "DELETE FROM sqlite_sequence")
            .await
            .expect("writable");
        for (name, number) in numbers {
            sqlx::query("INSERT INTO sqlite_sequence VALUES (?, ?)")
                .bind(name)
                .bind(number)
                .execute(&mut self.shadow)
                .await
                .expect("writable");
        }
    }

    async fn close(self) {
        let pool = &self.live.pool;
        pool.plain().close().await;
        pool.branches().pool().close().await;
        pool.phase_two().close().await;
        self.shadow_pool.close().await;
        let _ = self.shadow.close().await;
    }
}

/// An error's primary code. Only that is compared, because constraints fail in no fixed order.
fn class(error: &sqlx::Error) -> Option<i32> {
    error_number(error).map(|number| number & 0xff)
}

async fn effect<'c>(
    executor: impl Executor<'c, Database = Sqlite>,
    statement: &Statement,
) -> StatementResult<Value> {
    let mut effect = Effect::default();
    let text = AssertSqlSafe(statement.sql.clone());
    let mut steps = match statement.parameters {
        Some((one, two)) => executor.fetch_many(sqlx::query(text).bind(one).bind(two)),
        None => executor.fetch_many(sqlx::query(text)),
    };
    while let Some(step) = steps.try_next().await? {
        match step {
            sqlx::Either::Left(done) => {
                effect.affected += done.rows_affected();
                effect.inserted = done.last_insert_rowid();
            }
            sqlx::Either::Right(row) => {
                let columns = row.columns().iter();
                let values =
                    columns.map(|column| rows::value(&row, column.ordinal()).expect("it is there"));
                effect.rows.push(values.collect());
            }
        }
    }
    effect.rows.sort();
    // SQLite repeats the row count and last rowid of earlier statements, so discard those.
    if statement.shape == "SELECT" {
        effect.affected = 0;
    }
    if !statement.numbers || effect.affected == 0 {
        effect.inserted = 0;
    }
    Ok(effect)
}

async fn run_raw(connection: &mut SqliteConnection, sql: &str) -> Result<(), sqlx::Error> {
    let sql = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    connection.execute(sql).await.map(drop)
}
