//! Connects to PostgreSQL, and checks the server.
//!
//! Behind a pooler, each message may run in another session. The server runs the statements of one
//! message as one transaction, so every message makes its own settings.

use accede_log::rows::StoreError;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, PgConnection};

use crate::connection::Connection;
use crate::dialect::Dialect;
use crate::error::Failure;
use crate::limits::{LOCK_TIMEOUT_SECS, STATEMENT_TIMEOUT_SECS};
use crate::statements::Session;

/// The system identifier, the timeline and the table's file. One of them changes when a replica is
/// promoted, after a point-in-time recovery, when the database is replaced by a copy, and when a
/// dump is loaded into a new or truncated table.
const SERVER: &str = "concat((pg_control_system()).system_identifier, '/', \
    left(pg_walfile_name(pg_current_wal_lsn()), 8), '/', pg_relation_filepath('accede_log'))";
const TABLE_ONLY: &str = "pg_relation_filepath('accede_log')";

/// Whether `SERVER` works here. The catalog is asked instead of trying it, so that no passing error
/// can change the identity. Aurora has the functions, but they fail.
const HAS_IDENTITY: &str = "to_regproc('aurora_version') IS NULL \
    AND has_function_privilege(to_regproc('pg_control_system')::oid, 'EXECUTE') \
    AND has_function_privilege(to_regproc('pg_walfile_name')::oid, 'EXECUTE') \
    AND has_function_privilege(to_regproc('pg_current_wal_lsn')::oid, 'EXECUTE')";

/// Only `remote_apply` is stronger than `on`.
const DURABLE: &str = " AND set_config('synchronous_commit', \
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, \
    true) <> ''";

/// Lets a write commit without waiting for the disk or a replica.
pub(crate) const NOT_DURABLE: &str = "SET LOCAL synchronous_commit = off; ";

/// Precedes the schema, because concurrent `CREATE TABLE IF NOT EXISTS` fail on each other. The key
/// is "accede" in ASCII.
pub(crate) const ONE_CREATOR: &str =
    "SET LOCAL client_min_messages = warning; SELECT pg_advisory_xact_lock(107079497245797); ";

/// PostgreSQL accepts any value for this setting, while `accede proxy` refuses this one.
const NOT_THROUGH_PROXY: &str = "SET LOCAL accede.xid = 'store'; ";

pub(crate) async fn connect(
    options: &PgConnectOptions,
    warn: impl Fn(&str),
) -> Result<Session, StoreError> {
    let connection = PgConnection::connect_with(options).await;
    let mut connection = Connection::Postgres(connection.map_err(Failure::from)?);
    // `default_transaction_read_only` stays in force: platforms use it to fence a former primary.
    let begin = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
         SET LOCAL lock_timeout = '{LOCK_TIMEOUT_SECS}s'; \
         SET LOCAL statement_timeout = '{STATEMENT_TIMEOUT_SECS}s'; "
    );
    let query =
        format!("{begin}{NOT_THROUGH_PROXY}SELECT current_setting('fsync'), {HAS_IDENTITY}");
    let settings = match connection.fetch(query).await {
        Err(failure) if failure.message.contains("accede.xid") => {
            return Err(StoreError::refusal(
                "it is an `accede proxy`, which itself depends on the coordinator; specify the \
                 address of the database behind it",
            ));
        }
        other => other?,
    };
    let mut server = SERVER;
    for settings in settings {
        if settings.get::<String>(0)? == "off" {
            warn(
                "the database has fsync = off, so a power failure can lose or corrupt the log; set \
                 fsync = on",
            );
        }
        if settings.get::<String>(1)? != "t" {
            server = TABLE_ONLY;
            warn(
                "this role cannot run pg_control_system, pg_walfile_name or pg_current_wal_lsn, so \
                 a failover or a point-in-time recovery that loses rows goes unnoticed; GRANT \
                 EXECUTE on them, or run `accede cluster recover` after such an event",
            );
        }
    }
    Ok(Session {
        connection,
        dialect: Dialect {
            begin,
            reading: "SET LOCAL bytea_output = hex; ",
            server,
            decode: ("decode('", "', 'base64')"),
            durable: DURABLE,
        },
        is_read_only: false,
    })
}

/// A query for a table's primary key, and for what else makes the table unfit.
pub(crate) fn describe(table: &str) -> String {
    format!(
        "SELECT (SELECT substring(pg_get_constraintdef(oid) FROM '^PRIMARY KEY .(.*).$') \
                 FROM pg_constraint WHERE conrelid = t.oid AND contype = 'p' AND NOT condeferrable), \
           CASE WHEN relpersistence <> 'p' \
                THEN 'is unlogged, so a crash empties it; run ALTER TABLE {table} SET LOGGED' \
                WHEN row_security_active(t.oid) \
                THEN 'has row-level security, which can hide rows; run ALTER TABLE {table} DISABLE \
                      ROW LEVEL SECURITY' END \
         FROM pg_class t WHERE t.oid = '{table}'::regclass"
    )
}

/// A query for the schemas that have a log which this role's `search_path` does not find.
pub(crate) const OTHER_LOGS: &str = "SELECT relnamespace::regnamespace FROM pg_class \
    WHERE relname = 'accede_log' AND relkind = 'r' AND NOT pg_table_is_visible(oid)";

/// A query for the user, as GRANT names it.
pub(crate) const USER: &str = "SELECT quote_ident(current_user)";
