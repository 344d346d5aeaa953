//! MariaDB and MySQL error numbers, named as in their manuals.

use sqlx::mysql::MySqlDatabaseError;

pub(crate) const BAD_FIELD: u16 = 1054;
pub(crate) const BAD_NULL: u16 = 1048;
pub(crate) const CANT_CREATE_THREAD: u16 = 1135;
pub(crate) const CANT_EXECUTE_IN_READ_ONLY_TRANSACTION: u16 = 1792;
pub(crate) const CHECKREAD: u16 = 1020;
pub(crate) const CHECK_CONSTRAINT_VIOLATED: u16 = 3819;
pub(crate) const CLIENT_INTERACTION_TIMEOUT: u16 = 4031;
pub(crate) const COLUMNACCESS_DENIED: u16 = 1143;
pub(crate) const CONNECTION_KILLED: u16 = 1927;
pub(crate) const CONSTRAINT_FAILED: u16 = 4025;
pub(crate) const CON_COUNT_ERROR: u16 = 1040;
pub(crate) const CTE_MAX_RECURSION_DEPTH: u16 = 3636;
pub(crate) const DATA_OUT_OF_RANGE: u16 = 1264;
pub(crate) const DATA_TOO_LONG: u16 = 1406;
pub(crate) const DISK_FULL: u16 = 1021;
pub(crate) const DUP_ENTRY: u16 = 1062;
pub(crate) const ERROR_DURING_COMMIT: u16 = 1180;
pub(crate) const HOST_IS_BLOCKED: u16 = 1129;
pub(crate) const KEY_DOES_NOT_EXITS: u16 = 1176;
pub(crate) const LOCK_DEADLOCK: u16 = 1213;
pub(crate) const LOCK_NOWAIT: u16 = 3572;
pub(crate) const LOCK_TABLE_FULL: u16 = 1206;
pub(crate) const LOCK_WAIT_TIMEOUT: u16 = 1205;
pub(crate) const MAX_PREPARED_STMT_COUNT_REACHED: u16 = 1461;
pub(crate) const NO_DEFAULT_FOR_FIELD: u16 = 1364;
pub(crate) const NO_REFERENCED_ROW: u16 = 1216;
pub(crate) const NO_REFERENCED_ROW_2: u16 = 1452;
pub(crate) const NO_SUCH_TABLE: u16 = 1146;
pub(crate) const OPTION_PREVENTS_STATEMENT: u16 = 1290;
pub(crate) const OUTOFMEMORY: u16 = 1037;
pub(crate) const OUT_OF_RESOURCES: u16 = 1041;
pub(crate) const OUT_OF_SORTMEMORY: u16 = 1038;
pub(crate) const QUERY_INTERRUPTED: u16 = 1317;
pub(crate) const QUERY_TIMEOUT: u16 = 3024;
pub(crate) const READ_ONLY_MODE: u16 = 1836;
pub(crate) const RECORD_FILE_FULL: u16 = 1114;
pub(crate) const ROW_IS_REFERENCED: u16 = 1217;
pub(crate) const ROW_IS_REFERENCED_2: u16 = 1451;
pub(crate) const SERVER_SHUTDOWN: u16 = 1053;
pub(crate) const SP_DOES_NOT_EXIST: u16 = 1305;
pub(crate) const SPECIFIC_ACCESS_DENIED: u16 = 1227;
pub(crate) const STATEMENT_TIMEOUT: u16 = 1969;
pub(crate) const TABLEACCESS_DENIED: u16 = 1142;
pub(crate) const TOO_BIG_SELECT: u16 = 1104;
pub(crate) const TOO_MANY_USER_CONNECTIONS: u16 = 1203;
pub(crate) const TRUNCATED_WRONG_VALUE_FOR_FIELD: u16 = 1366;
pub(crate) const UNKNOWN_COM: u16 = 1047;
pub(crate) const USER_LIMIT_REACHED: u16 = 1226;
pub(crate) const WARN_I_S_SKIPPED_TABLE: u16 = 1684;
pub(crate) const WRONG_VALUE_COUNT_ON_ROW: u16 = 1136;
pub(crate) const XAER_NOTA: u16 = 1397;
pub(crate) const XAER_RMERR: u16 = 1401;

/// The server's error number; `None` if the error did not come from the server.
pub(crate) fn error_number(error: &sqlx::Error) -> Option<u16> {
    let database = error.as_database_error()?;
    let mysql = database.try_downcast_ref::<MySqlDatabaseError>()?;
    Some(mysql.number())
}

/// Whether a row has changed since the transaction's snapshot (`innodb_snapshot_isolation`). The
/// local transaction may then succeed on a retry. This error has no specific SQLSTATE.
pub(crate) fn has_older_snapshot(error: &sqlx::Error) -> bool {
    error_number(error) == Some(CHECKREAD)
}

/// Whether the error means that the database currently accepts no writes from any client. That is
/// treated like a server that does not respond.
pub(crate) fn is_outage(error: &sqlx::Error) -> bool {
    if error
        .as_database_error()
        .is_some_and(accede_connect::is_tunnel_failure)
    {
        return true;
    }
    matches!(
        error_number(error).unwrap_or_default(),
        // The server accepts no more sessions, or none from this host or user.
        CON_COUNT_ERROR | HOST_IS_BLOCKED | CANT_CREATE_THREAD | TOO_MANY_USER_CONNECTIONS | USER_LIMIT_REACHED
        // The server is shutting down, or has ended the session.
        | SERVER_SHUTDOWN | CONNECTION_KILLED | CLIENT_INTERACTION_TIMEOUT
        // The server is read-only, during a failover or a repair.
        | OPTION_PREVENTS_STATEMENT | CANT_EXECUTE_IN_READ_ONLY_TRANSACTION | READ_ONLY_MODE
        // The disk, a tablespace or the memory is full.
        | DISK_FULL | OUTOFMEMORY | OUT_OF_RESOURCES | RECORD_FILE_FULL
        // The node is not in its Galera cluster, or left it during a commit.
        | UNKNOWN_COM | ERROR_DURING_COMMIT
        // The server hangs: a wait for a row lock would have timed out much earlier.
        | STATEMENT_TIMEOUT | QUERY_TIMEOUT
    )
}
