//! The two schemas that the randomized test compares: one is written through AT, and a reference
//! copy is written directly.

use sqlx::{
    AssertSqlSafe, Column as _, Connection as _, Executor, PgConnection, Postgres, Row as _,
    postgres::PgConnectOptions,
};

use super::{
    super::{AtPool, Fixture, TestRegistrar},
    schema::Schema,
    statements,
};
use crate::{
    Error,
    at::names::RESERVED_PREFIX,
    engine::tests::{
        proof::{self, Effect, Statement, StatementResult, World},
        random::Random,
    },
    error::sql_state,
    postgres::AtTransaction,
};

/// A value as the database sends it.
type Value = Option<Vec<u8>>;

pub(super) struct Schemas {
    pool: AtPool,
    registrar: std::sync::Arc<TestRegistrar>,
    live: PgConnection,
    shadow: PgConnection,
    schema: Schema,
}

/// Connection options with this search path.
fn options(fixture: &Fixture, path: &str) -> PgConnectOptions {
    let options: PgConnectOptions = fixture.url.parse().expect("a URL");
    options.options([("search_path", path)])
}

impl World for Schemas {
    type Database = Postgres;
    type Value = Value;

    async fn new(fixture: &Fixture, random: &mut Random) -> Self {
        let schema = Schema::new(random);
        let fill = proof::fill(&schema.tables, |table| {
            statements::fill(random, &schema, table)
        });
        fixture
            .execute(
                "DROP SCHEMA IF EXISTS live, shadow CASCADE; CREATE SCHEMA live; CREATE SCHEMA shadow",
            )
            .await;
        let mut copies = Vec::new();
        for path in ["live,public", "shadow,public"] {
            let connected = PgConnection::connect_with(&options(fixture, path)).await;
            let mut connection = connected.expect("connects");
            run_raw(&mut connection, &schema.create)
                .await
                .unwrap_or_else(|error| panic!("{}: {error}", schema.create));
            for sql in &fill {
                // Ignore errors: some statements conflict with an existing row, in the same way in
                // the tested schema and in the reference copy.
                let _ = run_raw(&mut connection, sql).await;
            }
            copies.push(connection);
        }
        let (shadow, live) = (copies.pop(), copies.pop());
        let pool = fixture.another(&fixture.url, |builder| {
            builder
                .connect_options(options(fixture, "live,public"))
                .max_connections(2)
        });
        Self {
            pool,
            registrar: fixture.registrar.clone(),
            live: live.expect("the first one"),
            shadow: shadow.expect("the second one"),
            schema,
        }
    }

    fn schema(&self) -> &str {
        &self.schema.create
    }

    fn pool(&self) -> &AtPool {
        &self.pool
    }

    fn registrar(&self) -> &TestRegistrar {
        &self.registrar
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
                class(here) == class(there) && Error::from_sqlx(here).is_none()
            }
            // The order in which rows are updated is undefined, so a unique violation may occur in
            // just one of the two compared schemas.
            (Ok(_), Err(error)) | (Err(error), Ok(_)) => {
                sql_state(error).as_deref() == Some("23505")
            }
            (Ok(_), Ok(_)) => false,
        }
    }

    async fn tables(&mut self) -> Vec<(String, [Vec<String>; 2])> {
        let mut tables = Vec::new();
        for table in &self.schema.tables {
            let mut copies = [Vec::new(), Vec::new()];
            for (rows, connection) in copies.iter_mut().zip([&mut self.live, &mut self.shadow]) {
                let dump = sqlx::query_scalar(AssertSqlSafe(table.dump_sql()));
                let dumped = dump.fetch_all(connection).await;
                *rows = dumped.unwrap_or_else(|error| panic!("{}: {error}", table.name));
            }
            tables.push((table.name.to_owned(), copies));
        }
        tables
    }

    async fn close(self) {
        self.pool.plain().close().await;
        self.pool.phase_two().close().await;
        let _ = self.live.close().await;
        let _ = self.shadow.close().await;
    }
}

/// The class of an error's SQLSTATE. Only that is compared, because it is undefined which
/// constraint is violated first.
fn class(error: &sqlx::Error) -> Option<String> {
    sql_state(error).map(|state| state[..2].to_owned())
}

async fn effect<'c>(
    executor: impl Executor<'c, Database = Postgres>,
    statement: &Statement,
) -> StatementResult<Value> {
    use futures_util::TryStreamExt as _;

    let mut effect = Effect::default();
    let text = AssertSqlSafe(statement.sql.clone());
    let mut steps = match statement.parameters {
        Some((one, two)) => executor.fetch_many(sqlx::query(text).bind(one).bind(two)),
        None if statement.shape == statements::SEVERAL => executor.fetch_many(sqlx::raw_sql(text)),
        None => executor.fetch_many(sqlx::query(text)),
    };
    while let Some(step) = steps.try_next().await? {
        match step {
            sqlx::Either::Left(done) => effect.affected += done.rows_affected(),
            sqlx::Either::Right(row) => {
                let columns = row.columns().iter();
                let theirs = columns.filter(|column| !column.name().starts_with(RESERVED_PREFIX));
                let values = theirs.map(|column| {
                    let value = row.try_get_raw(column.ordinal()).expect("it is there");
                    value.as_bytes().ok().map(<[u8]>::to_vec)
                });
                effect.rows.push(values.collect());
            }
        }
    }
    effect.rows.sort();
    Ok(effect)
}

async fn run_raw(connection: &mut PgConnection, sql: &str) -> Result<(), sqlx::Error> {
    let sql = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    connection.execute(sql).await.map(drop)
}
