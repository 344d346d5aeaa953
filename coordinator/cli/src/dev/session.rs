//! A connection on which `accede dev` runs its own SQL.

use std::time::Duration;

use accede_connect::Login;
use accede_rm_agent::sqlx::{
    self, AssertSqlSafe, ColumnIndex, Connection as _, Decode, Executor as _, MySqlConnection,
    PgConnection, Row, mysql::MySqlDatabaseError, postgres::PgConnectOptions,
};
use tokio::time::timeout;

use super::dialect::{Dialect, Kind};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Session {
    Postgres(PgConnection),
    MySql(MySqlConnection),
}

/// Why a connection or a statement failed.
#[derive(Debug)]
pub(super) struct SqlError {
    pub(super) cause: Cause,
    pub(super) message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The connection is lost, or could not be made.
    Lost,
    /// The wait for a lock has timed out.
    Locked,
    NoDatabase,
    /// The database accepts no connections, as templates often do.
    NoConnections,
    NoPrivilege,
    NoTable,
    Other,
}

impl Cause {
    fn of(error: &dyn sqlx::error::DatabaseError) -> Self {
        if accede_connect::is_tunnel_failure(error) {
            return Self::Lost;
        }
        if let Some(error) = error.try_downcast_ref::<MySqlDatabaseError>() {
            return match error.number() {
                1053 | 1927 | 4031 => Self::Lost,
                1205 => Self::Locked,
                1049 => Self::NoDatabase,
                1044 | 1142 | 1143 => Self::NoPrivilege,
                1146 => Self::NoTable,
                _ => Self::Other,
            };
        }
        match &*error.code().unwrap_or_default() {
            code if code.starts_with("57P") => Self::Lost,
            "55P03" => Self::Locked,
            "3D000" => Self::NoDatabase,
            "55000" => Self::NoConnections,
            "42501" => Self::NoPrivilege,
            "42P01" => Self::NoTable,
            _ => Self::Other,
        }
    }
}

impl From<sqlx::Error> for SqlError {
    fn from(error: sqlx::Error) -> Self {
        match &error {
            sqlx::Error::Database(error) => Self {
                cause: Cause::of(&**error),
                message: error.message().to_owned(),
            },
            sqlx::Error::Io(error) => Self::lost(crate::schema::sentence(error)),
            other => Self::lost(other.to_string()),
        }
    }
}

impl From<SqlError> for String {
    fn from(error: SqlError) -> Self {
        error.message
    }
}

impl SqlError {
    fn lost(message: String) -> Self {
        let cause = Cause::Lost;
        Self { cause, message }
    }
}

impl Session {
    /// Connects. A statement waits at most `lock_timeout` for a lock, because the client that holds
    /// the lock may be waiting for that statement. MySQL rounds it up to whole seconds.
    pub(super) async fn open(url: &str, lock_timeout: Duration) -> Result<Self, SqlError> {
        let connected = timeout(CONNECT_TIMEOUT, Self::connect(url)).await;
        let silent = |_| SqlError::lost(format!("no response within {CONNECT_TIMEOUT:?}"));
        let mut session = connected.map_err(silent)??;
        let millis = lock_timeout.as_millis();
        let settings = match session {
            Self::Postgres(_) => {
                format!(
                    "SET lock_timeout = {millis}; SET client_min_messages = error; SET jit = off"
                )
            }
            Self::MySql(_) => format!(
                "SET lock_wait_timeout = {seconds}, innodb_lock_wait_timeout = {seconds}, \
                 autocommit = 1, sql_mode = '', sql_safe_updates = 0, sql_select_limit = {}",
                u64::MAX,
                seconds = millis.div_ceil(1000),
            ),
        };
        session.rows(&settings).await?;
        Ok(session)
    }

    async fn connect(url: &str) -> Result<Self, SqlError> {
        Ok(match Kind::of(url) {
            Kind::Postgres => {
                let options: PgConnectOptions = Login::parse(url).map_err(SqlError::lost)?.options;
                let options = options.application_name("accede dev");
                Self::Postgres(PgConnection::connect_with(&options).await?)
            }
            Kind::MySql => {
                let options = Login::parse(url).map_err(SqlError::lost)?.options;
                Self::MySql(MySqlConnection::connect_with(&options).await?)
            }
        })
    }

    pub(super) fn dialect(&self) -> &'static Dialect {
        match self {
            Self::Postgres(_) => Kind::Postgres.dialect(),
            Self::MySql(_) => Kind::MySql.dialect(),
        }
    }

    /// Runs statements, and returns all their rows as text. NULL becomes an empty text.
    pub(super) async fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>, SqlError> {
        let statements = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
        Ok(match self {
            Self::Postgres(connection) => texts(&connection.fetch_all(statements).await?),
            Self::MySql(connection) => texts(&connection.fetch_all(statements).await?),
        })
    }

    /// Runs a query, and returns the first `N` values. Missing ones are empty.
    pub(super) async fn values<const N: usize>(
        &mut self,
        sql: &str,
    ) -> Result<[String; N], SqlError> {
        let mut values = self.rows(sql).await?.into_iter().flatten();
        Ok(std::array::from_fn(|_| values.next().unwrap_or_default()))
    }

    pub(super) async fn close(self) {
        // A connection that cannot say goodbye is closed all the same.
        let _ = match self {
            Self::Postgres(connection) => connection.close().await,
            Self::MySql(connection) => connection.close().await,
        };
    }
}

fn texts<R: Row>(rows: &[R]) -> Vec<Vec<String>>
where
    usize: ColumnIndex<R>,
    for<'r> String: Decode<'r, R::Database>,
{
    let text = |row: &R, index: usize| {
        let value: Option<String> = row.try_get_unchecked(index).ok().flatten();
        value.unwrap_or_default()
    };
    let columns = |row: &R| (0..row.len()).map(|index| text(row, index)).collect();
    rows.iter().map(columns).collect()
}
