//! Runs a job's statements on a connection or on the library's pool.

use accede_proto::Xid;
use accede_rm_agent::{AtPool, mariadb};
use anyhow::bail;
use sqlx::{
    AssertSqlSafe, Connection as _, Database, Encode, Executor, IntoArguments, MySqlConnection,
    PgConnection, Type, raw_sql,
};

use super::work::Statement;

pub(super) enum Client {
    Postgres(PgConnection),
    MySql(MySqlConnection),
    PostgresLibrary(AtPool),
    MySqlLibrary(mariadb::AtPool),
}

async fn run<'c, DB: Database>(
    statement: &Statement,
    executor: impl Executor<'c, Database = DB>,
) -> sqlx::Result<()>
where
    DB::Arguments: IntoArguments<DB>,
    for<'v> i64: Encode<'v, DB> + Type<DB>,
    for<'v> &'v [u8]: Encode<'v, DB> + Type<DB>,
{
    let sql = AssertSqlSafe(statement.sql.clone());
    let Some(number) = statement.number else {
        return raw_sql(sql).execute(executor).await.map(drop);
    };
    let query = sqlx::query(sql).bind(number);
    let query = (statement.bytes.as_deref().into_iter()).fold(query, |it, bytes| it.bind(bytes));
    query.execute(executor).await.map(drop)
}

/// The four kinds of transactions share no trait.
macro_rules! in_transaction {
    ($client:expr, $statements:expr) => {{
        let mut transaction = $client.begin().await?;
        for statement in $statements {
            run(statement, &mut *transaction).await?;
        }
        transaction.commit().await
    }};
}

impl Client {
    pub(super) async fn connect(url: &str) -> anyhow::Result<Self> {
        Ok(if url.starts_with("postgres") {
            Self::Postgres(PgConnection::connect(url).await?)
        } else {
            Self::MySql(MySqlConnection::connect(url).await?)
        })
    }

    pub(super) async fn close(self) -> sqlx::Result<()> {
        match self {
            Self::Postgres(connection) => connection.close().await,
            Self::MySql(connection) => connection.close().await,
            Self::PostgresLibrary(_) | Self::MySqlLibrary(_) => Ok(()),
        }
    }

    pub(super) async fn text(&mut self, sql: &str) -> sqlx::Result<()> {
        self.alone(&Statement::text(sql)).await
    }

    /// Tells a proxy what the next statements belong to.
    pub(super) async fn set_xid(&mut self, xid: Option<Xid>) -> sqlx::Result<()> {
        let value = xid.map_or_else(|| "local".to_owned(), |xid| xid.to_string());
        self.text(&format!("SET accede.xid = '{value}'")).await
    }

    pub(super) async fn alone(&mut self, statement: &Statement) -> sqlx::Result<()> {
        match self {
            Self::Postgres(connection) => run(statement, connection).await,
            Self::MySql(connection) => run(statement, connection).await,
            Self::PostgresLibrary(pool) => run(statement, &*pool).await,
            Self::MySqlLibrary(pool) => run(statement, &*pool).await,
        }
    }

    pub(super) async fn together(&mut self, statements: &[Statement]) -> sqlx::Result<()> {
        match self {
            Self::Postgres(connection) => in_transaction!(connection, statements),
            Self::MySql(connection) => in_transaction!(connection, statements),
            Self::PostgresLibrary(pool) => in_transaction!(pool, statements),
            Self::MySqlLibrary(pool) => in_transaction!(pool, statements),
        }
    }

    pub(super) async fn copy(&mut self, sql: &str, input: &[u8]) -> anyhow::Result<()> {
        match self {
            Self::Postgres(connection) => {
                let mut copy = connection.copy_in_raw(sql).await?;
                copy.send(input).await?;
                copy.finish().await?;
            }
            Self::PostgresLibrary(pool) => {
                let mut transaction = pool.begin().await?;
                let mut copy = transaction.copy_in_raw(sql).await?;
                copy.send(input).await?;
                copy.finish().await?;
                transaction.commit().await?;
            }
            Self::MySql(_) | Self::MySqlLibrary(_) => bail!("only PostgreSQL has COPY"),
        }
        Ok(())
    }
}
