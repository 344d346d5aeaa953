//! The two databases that the randomized undo test compares: one is changed through branches, the
//! other by plain SQL.

use futures_util::TryStreamExt as _;
use sqlx::{
    AssertSqlSafe, Column as _, Connection as _, Executor, MySql, MySqlConnection, MySqlPool,
    Row as _, mysql::MySqlPoolOptions,
};

use super::{
    super::{AtPool, Fixture, TestRegistrar, dump, time_zones::SUMMER_TIME},
    schema::Schema,
    statements,
};
use crate::{
    Error,
    at::{mysql::lexer::tokenize, names::RESERVED_PREFIX, table, token::TokenKind},
    engine::tests::{
        proof::{self, CONTROL, Effect, Statement, StatementResult, World},
        random::Random,
    },
    error::sql_state,
    mariadb::{AtTransaction, error_number},
};

/// Freezes the session's clock, so that both compared databases get the same timestamps. The time is
/// in the hour that repeats in [`SUMMER_TIME`].
const TIME: &str = "SET SESSION timestamp = 1792891800.5";

/// A value as the database sends it.
pub(super) type Value = Option<Vec<u8>>;

pub(super) struct Databases {
    url: String,
    pool: AtPool,
    registrar: std::sync::Arc<TestRegistrar>,
    shadow_pool: MySqlPool,
    pub(super) shadow: MySqlConnection,
    pub(super) schema: Schema,
    /// The statements that have filled the tables.
    pub(super) fill: Vec<String>,
    /// The SET statement of the sessions that run the statements.
    pub(super) settings: String,
    /// The sessions have `ANSI_QUOTES`, and the statements use them.
    is_ansi: bool,
}

pub(super) async fn fill_copy(connection: &mut MySqlConnection, schema: &Schema, fill: &[String]) {
    run_raw(connection, TIME).await.expect("a session");
    run_raw(connection, &schema.create)
        .await
        .unwrap_or_else(|error| panic!("{}: {error}", schema.create));
    for sql in fill {
        // Ignore errors: a statement that fails does so in both compared databases.
        let _ = run_raw(connection, sql).await;
    }
}

/// Chooses the settings of the sessions that run the statements.
fn settings(random: &mut Random, schema: &Schema, is_ansi: bool) -> String {
    let mut keys = schema.tables.iter().flat_map(|table| &table.key);
    let needs_utc = keys.any(|column| column.kind.sql.starts_with("TIMESTAMP"));
    let mut settings = vec![TIME];
    settings.extend((random.once_in(2) && !needs_utc).then_some(SUMMER_TIME));
    settings.extend(is_ansi.then_some("sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES')"));
    settings.join(", ")
}

/// Puts the names that are in backticks into double quotes.
fn with_double_quotes(sql: &str) -> String {
    let mut text = sql.to_owned();
    for token in tokenize(sql).expect("it is well-formed").into_iter().rev() {
        if token.kind == TokenKind::QuotedIdentifier {
            let name = sql[token.span.start + 1..token.span.end - 1].replace("``", "`");
            text.replace_range(token.span, &table::quote(&name));
        }
    }
    text
}

impl World for Databases {
    type Database = MySql;
    type Value = Value;

    async fn new(fixture: &Fixture, random: &mut Random) -> Self {
        let schema = Schema::new(random);
        let fill = proof::fill(&schema.tables, |table| {
            statements::fill(random, &schema, table)
        });
        let shadow_url = format!("{}_shadow", fixture.url);
        let (_, name) = shadow_url.rsplit_once('/').expect("the URL has a database");
        fixture
            .execute(&format!(
                "DROP DATABASE IF EXISTS {name}; CREATE DATABASE {name} CHARACTER SET utf8mb4"
            ))
            .await;
        let connect = async |url: &str| MySqlConnection::connect(url).await.expect("connects");
        let mut live = connect(&fixture.url).await;
        let mut shadow = connect(&shadow_url).await;
        drop_tables(&mut live, &schema).await;
        fill_copy(&mut live, &schema, &fill).await;
        fill_copy(&mut shadow, &schema, &fill).await;
        let _ = live.close().await;
        let is_ansi = random.once_in(3);
        let settings = settings(random, &schema, is_ansi);
        run_raw(&mut shadow, &settings).await.expect("a session");
        let set = settings.clone();
        let options =
            MySqlPoolOptions::new()
                .max_connections(2)
                .after_connect(move |connection, _| {
                    let set = set.clone();
                    Box::pin(async move { run_raw(connection, &set).await })
                });
        let pool = fixture.another(&fixture.url, |builder| builder.pool_options(options));
        let shadow_pool = MySqlPoolOptions::new()
            .max_connections(1)
            .connect_lazy(&shadow_url);
        Self {
            url: fixture.url.clone(),
            pool,
            registrar: fixture.registrar.clone(),
            shadow_pool: shadow_pool.expect("a pool"),
            shadow,
            schema,
            fill,
            settings,
            is_ansi,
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
        let mut statements = statements::branch(random, &self.schema);
        for statement in statements.iter_mut().filter(|_| self.is_ansi) {
            statement.sql = with_double_quotes(&statement.sql);
        }
        statements
    }

    async fn run(tx: &mut AtTransaction, statement: &Statement) -> StatementResult<Value> {
        effect(tx, statement, false).await
    }

    async fn run_in_shadow(&mut self, statement: &Statement) -> StatementResult<Value> {
        // MySQL cannot run BEGIN as a prepared statement.
        effect(&mut self.shadow, statement, statement.shape == CONTROL).await
    }

    /// Allows row counts to differ: an upsert reports two rows for each that it updated, and the
    /// server can optimize a REPLACE by an equal row into an UPDATE.
    fn is_alike(sql: &str, here: &Effect<Value>, there: &Effect<Value>) -> bool {
        let upsert = sql.contains("ON DUPLICATE KEY UPDATE");
        let (least, most) = if upsert {
            (here.affected, here.affected * 2)
        } else if sql.starts_with("REPLACE") {
            (here.affected.div_ceil(2), here.affected)
        } else {
            return false;
        };
        here.rows == there.rows
            && (upsert || here.inserted == there.inserted)
            && (least..=most).contains(&there.affected)
    }

    fn may_fail(here: &StatementResult<Value>, there: &StatementResult<Value>) -> bool {
        let own = here.as_ref().err().and_then(Error::from_sqlx);
        let theirs = there.as_ref().err();
        match (here, there) {
            (Err(here), Err(there)) if class(here) == class(there) && own.is_none() => true,
            // MySQL rejects a subquery on the table being changed, also through a view, but the
            // agent reads the rows separately.
            _ if matches!(theirs.and_then(error_number), Some(1093 | 1443)) => true,
            // Row order is undefined, so a constraint violation may occur in only one of the two
            // compared databases.
            (Ok(_), Err(error)) | (Err(error), Ok(_)) if class(error).as_deref() == Some("23") => {
                true
            }
            // Strict mode does not apply to the condition of the agent's locking read, so the agent
            // succeeds or fails later with another error.
            (_, Err(error)) if class(error).as_deref() == Some("22") && own.is_none() => true,
            // Two rows of the statement conflicted with each other.
            (Err(_), _) if matches!(own, Some(Error::RowsMoved { .. })) => true,
            // The statement ran, but the agent did not find its rows, or a REPLACE matched another
            // row by a value that compares inexactly (a large BIT). The branch is then broken, and
            // reports that.
            (Err(error), Ok(_)) => ["not found by", "none of the new rows replaces it"]
                .iter()
                .any(|reason| error.to_string().contains(reason)),
            _ => false,
        }
    }

    async fn tables(&mut self) -> Vec<(String, [Vec<String>; 2])> {
        let mut tables = Vec::new();
        for table in &self.schema.tables {
            // Unlike the application's sessions, those of phase two are always in UTC.
            let live = dump(self.pool.phase_two(), table.plain_name).await;
            let shadow = dump(&self.shadow_pool, table.plain_name).await;
            tables.push((table.name.clone(), [live, shadow]));
        }
        tables
    }

    async fn close(self) {
        let live = MySqlConnection::connect(&self.url).await;
        let mut live = live.expect("connects");
        drop_tables(&mut live, &self.schema).await;
        self.pool.plain().close().await;
        self.pool.phase_two().close().await;
        self.shadow_pool.close().await;
        let _ = self.shadow.close().await;
        let _ = live.close().await;
    }
}

/// Drops the tables, children before their parents.
async fn drop_tables(connection: &mut MySqlConnection, schema: &Schema) {
    for table in schema.tables.iter().rev() {
        let sql = format!("DROP TABLE IF EXISTS {}", table.name);
        run_raw(connection, &sql).await.expect("dropped");
    }
}

/// The class of an error's SQLSTATE. Only that is compared, because constraints fail in no fixed
/// order.
fn class(error: &sqlx::Error) -> Option<String> {
    sql_state(error).map(|state| state[..2].to_owned())
}

pub(super) async fn effect<'c>(
    executor: impl Executor<'c, Database = MySql>,
    statement: &Statement,
    as_text: bool,
) -> StatementResult<Value> {
    let mut effect = Effect::default();
    let text = AssertSqlSafe(statement.sql.clone());
    let mut steps = match statement.parameters {
        Some((one, two)) => executor.fetch_many(sqlx::query(text).bind(one).bind(two)),
        None if as_text => executor.fetch_many(sqlx::raw_sql(text)),
        None => executor.fetch_many(sqlx::query(text)),
    };
    while let Some(step) = steps.try_next().await? {
        match step {
            sqlx::Either::Left(done) => {
                effect.affected += done.rows_affected();
                effect.inserted = done.last_insert_id().cast_signed();
            }
            sqlx::Either::Right(row) => {
                let columns = row.columns().iter();
                let theirs = columns.filter(|column| !column.name().starts_with(RESERVED_PREFIX));
                let values = theirs.map(|column| {
                    let value = row.try_get_unchecked::<Value, _>(column.ordinal());
                    value.expect("it is there")
                });
                effect.rows.push(values.collect());
            }
        }
    }
    effect.rows.sort();
    Ok(effect)
}

pub(super) async fn run_raw(
    connection: &mut MySqlConnection,
    sql: &str,
) -> Result<(), sqlx::Error> {
    let sql = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    connection.execute(sql).await.map(drop)
}
