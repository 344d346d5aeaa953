//! The live check of a database: whether it accepts a login, responds, and takes writes.

use accede_proto::v1::DatabasePlace;
use sqlx::{
    AssertSqlSafe, Connection as _, Executor as _, MySqlConnection, PgConnection, Row as _,
    mysql::{MySqlConnectOptions, MySqlRow},
    postgres::PgConnectOptions,
    raw_sql,
};
use tokio::time::{Instant, timeout};

use crate::{
    Login, Problem, clock,
    limits::{PING_TIMEOUT, PROBE_INTERVAL, PROBE_LOGIN_INTERVAL, PROBE_LOGIN_TIMEOUT},
    semi_sync,
};

/// Whether the role can read PostgreSQL's system identifier and timeline. The catalog is asked
/// instead of trying it, so that no passing error can change the answer. Aurora has the functions,
/// but they fail.
pub const HAS_IDENTITY: &str = "to_regproc('aurora_version') IS NULL \
    AND has_function_privilege(to_regproc('pg_control_system')::oid, 'EXECUTE') \
    AND has_function_privilege(to_regproc('pg_walfile_name')::oid, 'EXECUTE') \
    AND has_function_privilege(to_regproc('pg_current_wal_lsn')::oid, 'EXECUTE')";

/// The result of a check.
#[derive(Debug)]
pub struct Health {
    /// Where the database has just been seen to take writes, perhaps on an earlier connection.
    pub place: Option<DatabasePlace>,
    /// Why it cannot be used.
    pub problem: Option<Problem>,
}

/// A database server, and how to log in to it.
#[derive(Clone, Debug)]
pub enum Server {
    /// PostgreSQL.
    Postgres(Login<PgConnectOptions>),
    /// MySQL or MariaDB.
    MySql(Login<MySqlConnectOptions>),
}

/// Checks a database on a connection of its own, so that a busy pool does not look like an outage.
pub struct Probe {
    server: Server,
    session: Option<Session>,
    /// The instance to which the address has led while the former one still took writes. A lost
    /// connection does not prove that the former one has stopped, so it does not clear this.
    rival: Option<String>,
}

struct Session {
    connection: Connection,
    /// Selects 1 if the database takes writes, and then its instance, origin and server.
    query: String,
    opened: Instant,
    /// Read at the login.
    is_synchronous: Option<bool>,
}

enum Connection {
    Postgres(PgConnection),
    MySql(MySqlConnection),
}

impl Probe {
    /// Connects at the first check.
    #[must_use]
    pub fn new(server: Server) -> Self {
        Self {
            server,
            session: None,
            rival: None,
        }
    }

    /// Checks the database.
    pub async fn check(&mut self) -> Health {
        if let Some(mut session) = self.session.take() {
            match timeout(PROBE_INTERVAL, self.server.place(&mut session)).await {
                Ok(Ok(Some(place))) => {
                    let problem = self.renew(&mut session, &place).await;
                    self.session = Some(session);
                    return self.health(Some(place), problem);
                }
                Ok(Ok(None)) => self.rival = None,
                _ => {}
            }
        }
        // Only a new connection's failure counts, because the address may have moved.
        let problem = match timeout(PROBE_LOGIN_TIMEOUT, self.server.reach()).await {
            Ok(Ok((session, place))) if self.rival.as_ref() == Some(&place.instance) => {
                session.connection.close().await;
                Problem::TwoServers
            }
            Ok(Ok((session, place))) => {
                (self.session, self.rival) = (Some(session), None);
                return self.health(Some(place), None);
            }
            Ok(Err(problem)) => problem,
            Err(_) => Problem::Silent,
        };
        self.health(None, Some(problem))
    }

    /// Whether each commit waits for a replica, if the database is up and has said so.
    #[must_use]
    pub fn is_synchronous(&self) -> Option<bool> {
        self.session.as_ref()?.is_synchronous
    }

    /// The instance to which the address has led, as long as the former one may take writes.
    #[must_use]
    pub fn rival(&self) -> Option<&str> {
        self.rival.as_deref()
    }

    /// Accepts the rival, unless the former server still responds.
    pub fn follow_rival(&mut self) {
        if self.session.is_none() {
            self.rival = None;
        }
    }

    fn health(&self, place: Option<DatabasePlace>, problem: Option<Problem>) -> Health {
        let problem = self.rival.as_ref().map(|_| Problem::TwoServers).or(problem);
        Health { place, problem }
    }

    /// Replaces a session that works, if it is old. A server that is only full is no outage.
    async fn renew(&mut self, session: &mut Session, place: &DatabasePlace) -> Option<Problem> {
        let overdue = (clock::now() - session.opened).checked_sub(PROBE_LOGIN_INTERVAL)?;
        // The first attempts are short, so that one slow login does not delay the checks.
        let is_last_try = overdue > PROBE_LOGIN_TIMEOUT;
        let limit = if is_last_try {
            PROBE_LOGIN_TIMEOUT
        } else {
            PROBE_INTERVAL
        };
        match timeout(limit, self.server.reach()).await {
            Ok(Ok((new, found))) if found.instance == place.instance => {
                self.rival = None;
                std::mem::replace(session, new).connection.close().await;
            }
            Ok(Ok((other, found))) => {
                self.rival = Some(found.instance);
                other.connection.close().await;
            }
            Ok(Err(problem)) if problem.is_full() => session.opened = clock::now(),
            Ok(Err(problem)) => return Some(problem),
            Err(_) => return is_last_try.then_some(Problem::Silent),
        }
        None
    }
}

impl Server {
    async fn reach(&self) -> Result<(Session, DatabasePlace), Problem> {
        let mut session = self.log_in().await.map_err(Problem::Failed)?;
        if let Some(place) = self.place(&mut session).await.map_err(Problem::Failed)? {
            return Ok((session, place));
        }
        session.connection.close().await;
        Err(Problem::ReadOnly)
    }

    /// Returns where a session's database is, unless it is read-only.
    async fn place(&self, session: &mut Session) -> sqlx::Result<Option<DatabasePlace>> {
        let [is_writable, instance, origin, server] =
            session.connection.row(&session.query).await?;
        let address = match self {
            Self::Postgres(login) => login.address(),
            Self::MySql(login) => login.address(),
        };
        Ok((is_writable == "1").then_some(DatabasePlace {
            address,
            instance,
            origin,
            server,
        }))
    }

    async fn log_in(&self) -> sqlx::Result<Session> {
        let unreadable = |why: String| sqlx::Error::Configuration(why.into());
        let (mut connection, query) = match self {
            Self::Postgres(login) => {
                let connected =
                    PgConnection::connect_with(&login.current().map_err(unreadable)?).await;
                let mut connection = Connection::Postgres(connected?);
                let [has_identity] = connection.row(&format!("SELECT {HAS_IDENTITY}")).await?;
                (connection, postgres_query(has_identity == "t"))
            }
            Self::MySql(login) => {
                let connected =
                    MySqlConnection::connect_with(&login.current().map_err(unreadable)?).await;
                let mut connection = Connection::MySql(connected?);
                let [version] = connection.row("SELECT VERSION() LIMIT 1").await?;
                (connection, mysql_query(version.contains("MariaDB")))
            }
        };
        Ok(Session {
            is_synchronous: connection.is_synchronous().await.ok(),
            connection,
            query,
            opened: clock::now(),
        })
    }
}

/// The instance needs no privilege, so that all roles agree on it. A standby is always read-only.
fn postgres_query(has_identity: bool) -> String {
    let (system, timeline) = if has_identity {
        (
            "(pg_control_system()).system_identifier",
            "CASE WHEN NOT pg_is_in_recovery() \
         THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END",
        )
    } else {
        ("NULL::text", "NULL::text")
    };
    format!(
        "SELECT (current_setting('transaction_read_only') = 'off')::int, \
           concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), oid, meta), \
           concat_ws('/', {system}, oid, meta), concat_ws('/', {system}, {timeline}) \
         FROM pg_catalog.pg_database, (SELECT to_regclass('accede_meta')::oid AS meta) own \
         WHERE datname = current_database()"
    )
}

/// The uptime counts up to the statement's start, so the difference is constant. The nodes of a
/// Galera cluster or a replication group are one server.
fn mysql_query(is_mariadb: bool) -> String {
    let (schema, id, read_only) = if is_mariadb {
        ("information_schema", "@@server_id", "@@tx_read_only")
    } else {
        (
            "performance_schema",
            "@@server_uuid",
            "@@transaction_read_only",
        )
    };
    let value = |table: &str, name: &str| {
        format!(
            "(SELECT NULLIF(variable_value, '') FROM {schema}.global_{table} \
             WHERE variable_name = '{name}')"
        )
    };
    format!(
        "SELECT CONCAT(@@read_only) IN ('0', 'OFF') AND NOT {read_only}, \
           CONCAT_WS('/', IFNULL(nodes, CONCAT_WS('/', {id}, @@hostname, @@port, started)), DATABASE()), \
           '', IFNULL(nodes, {id}) \
         FROM (SELECT CAST(IFNULL({}, {}) AS BINARY) AS nodes, UNIX_TIMESTAMP() - {} AS started) own \
         LIMIT 1",
        value("status", "wsrep_cluster_state_uuid"),
        value("variables", "group_replication_group_name"),
        value("status", "Uptime"),
    )
}

impl Connection {
    /// Runs a query as plain text, which works behind any pooler. NULL is read as the empty string.
    async fn row<const N: usize>(&mut self, query: &str) -> sqlx::Result<[String; N]> {
        let query = raw_sql(AssertSqlSafe(query.to_owned()));
        let text = |value: sqlx::Result<String>| value.unwrap_or_default();
        match self {
            Self::Postgres(to) => (to.fetch_one(query).await)
                .map(|row| std::array::from_fn(|column| text(row.try_get_unchecked(column)))),
            Self::MySql(to) => (to.fetch_one(query).await)
                .map(|row| std::array::from_fn(|column| text(row.try_get_unchecked(column)))),
        }
    }

    async fn is_synchronous(&mut self) -> sqlx::Result<bool> {
        let Self::MySql(to) = self else {
            let query = "SELECT current_setting('synchronous_standby_names') <> '' \
                AND current_setting('synchronous_commit') NOT IN ('off', 'local')";
            return self.row(query).await.map(|[waits]| waits == "t");
        };
        let rows = to.fetch_all(raw_sql(semi_sync::VARIABLES)).await?;
        let get = |name: &str| {
            let is_named =
                |row: &&MySqlRow| row.try_get_unchecked(0).is_ok_and(|it: &str| it == name);
            let value = rows
                .iter()
                .find(is_named)
                .map(|row| row.try_get_unchecked(1));
            value.and_then(Result::ok).unwrap_or_default()
        };
        Ok(semi_sync::why_asynchronous(get).is_none() && !semi_sync::shows_commits_early(get))
    }

    /// Says goodbye if it can, because servers log a connection that just ends.
    async fn close(self) {
        let _ = match self {
            Self::Postgres(to) => timeout(PING_TIMEOUT, to.close()).await,
            Self::MySql(to) => timeout(PING_TIMEOUT, to.close()).await,
        };
    }
}
