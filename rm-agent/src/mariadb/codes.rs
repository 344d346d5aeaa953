//! MariaDB and MySQL error numbers, named as in their manuals.

use sqlx::mysql::MySqlDatabaseError;

pub(super) const BAD_FIELD: u16 = 1054;
pub(super) const BAD_NULL: u16 = 1048;
pub(super) const CANT_CREATE_THREAD: u16 = 1135;
pub(super) const CANT_EXECUTE_IN_READ_ONLY_TRANSACTION: u16 = 1792;
pub(super) const CHECKREAD: u16 = 1020;
pub(super) const CHECK_CONSTRAINT_VIOLATED: u16 = 3819;
pub(super) const CLIENT_INTERACTION_TIMEOUT: u16 = 4031;
pub(super) const COLUMNACCESS_DENIED: u16 = 1143;
pub(super) const CONNECTION_KILLED: u16 = 1927;
pub(super) const CONSTRAINT_FAILED: u16 = 4025;
pub(super) const CON_COUNT_ERROR: u16 = 1040;
pub(super) const CTE_MAX_RECURSION_DEPTH: u16 = 3636;
pub(super) const DATA_OUT_OF_RANGE: u16 = 1264;
pub(super) const DATA_TOO_LONG: u16 = 1406;
pub(super) const DISK_FULL: u16 = 1021;
pub(super) const DUP_ENTRY: u16 = 1062;
pub(super) const ERROR_DURING_COMMIT: u16 = 1180;
pub(super) const HOST_IS_BLOCKED: u16 = 1129;
pub(super) const KEY_DOES_NOT_EXITS: u16 = 1176;
pub(super) const LOCK_DEADLOCK: u16 = 1213;
pub(super) const LOCK_NOWAIT: u16 = 3572;
pub(super) const LOCK_TABLE_FULL: u16 = 1206;
pub(super) const LOCK_WAIT_TIMEOUT: u16 = 1205;
pub(super) const MAX_PREPARED_STMT_COUNT_REACHED: u16 = 1461;
pub(super) const NO_DEFAULT_FOR_FIELD: u16 = 1364;
pub(super) const NO_REFERENCED_ROW: u16 = 1216;
pub(super) const NO_REFERENCED_ROW_2: u16 = 1452;
pub(super) const NO_SUCH_TABLE: u16 = 1146;
pub(super) const OPTION_PREVENTS_STATEMENT: u16 = 1290;
pub(super) const OUTOFMEMORY: u16 = 1037;
pub(super) const OUT_OF_RESOURCES: u16 = 1041;
pub(super) const OUT_OF_SORTMEMORY: u16 = 1038;
pub(super) const QUERY_INTERRUPTED: u16 = 1317;
pub(super) const QUERY_TIMEOUT: u16 = 3024;
pub(super) const READ_ONLY_MODE: u16 = 1836;
pub(super) const RECORD_FILE_FULL: u16 = 1114;
pub(super) const ROW_IS_REFERENCED: u16 = 1217;
pub(super) const ROW_IS_REFERENCED_2: u16 = 1451;
pub(super) const SERVER_SHUTDOWN: u16 = 1053;
pub(super) const SP_DOES_NOT_EXIST: u16 = 1305;
pub(super) const SPECIFIC_ACCESS_DENIED: u16 = 1227;
pub(super) const STATEMENT_TIMEOUT: u16 = 1969;
pub(super) const TABLEACCESS_DENIED: u16 = 1142;
pub(super) const TOO_BIG_SELECT: u16 = 1104;
pub(super) const TOO_MANY_USER_CONNECTIONS: u16 = 1203;
pub(super) const TRUNCATED_WRONG_VALUE_FOR_FIELD: u16 = 1366;
pub(super) const UNKNOWN_COM: u16 = 1047;
pub(super) const USER_LIMIT_REACHED: u16 = 1226;
pub(super) const WARN_I_S_SKIPPED_TABLE: u16 = 1684;
pub(super) const WRONG_VALUE_COUNT_ON_ROW: u16 = 1136;
pub(super) const XAER_NOTA: u16 = 1397;
pub(super) const XAER_RMERR: u16 = 1401;

/// The server's error number; `None` if the error did not come from the server.
pub(super) fn error_number(error: &sqlx::Error) -> Option<u16> {
    let database = error.as_database_error()?;
    let mysql = database.try_downcast_ref::<MySqlDatabaseError>()?;
    Some(mysql.number())
}

/// Whether a row has changed since the transaction's snapshot (`innodb_snapshot_isolation`). The
/// local transaction may then succeed on a retry. This error has no specific SQLSTATE.
pub(crate) fn has_older_snapshot(error: &sqlx::Error) -> bool {
    error_number(error) == Some(CHECKREAD)
}
