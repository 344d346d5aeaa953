//! Fails a write whose condition strict mode rejects, such as `code = 0` for a text column.
//!
//! The agent evaluates the condition in a query, which only warns, and there it matches nearly every
//! row.

use sqlx::{Executor as _, MySqlConnection, Row as _};

use crate::{at::statement::WriteKind, store::mariadb::session};

/// The number of the warning about a value that cannot be converted.
const TRUNCATED_WRONG_VALUE: u32 = 1292;

/// Must directly follow the locking query. Fails with the server's own error.
pub(super) async fn check(
    connection: &mut MySqlConnection,
    kind: WriteKind,
) -> Result<(), sqlx::Error> {
    let warnings = connection.fetch_all(sqlx::raw_sql("SHOW WARNINGS")).await?;
    let mut warnings = warnings.iter();
    let Some(warning) =
        warnings.find(|row| row.try_get_unchecked(1).ok() == Some(TRUNCATED_WRONG_VALUE))
    else {
        return Ok(());
    };
    let is_strict = match kind {
        // MariaDB's DELETE only warns too.
        WriteKind::Delete => {
            "SELECT 1 FROM DUAL WHERE /*M!0 AND*/ @@sql_mode LIKE '%STRICT%' LIMIT 1"
        }
        _ => "SELECT 1 FROM DUAL WHERE @@sql_mode LIKE '%STRICT%' LIMIT 1",
    };
    if session::send(connection, is_strict.to_owned())
        .await?
        .is_none()
    {
        return Ok(());
    }
    let message = String::from_utf8_lossy(warning.try_get_unchecked(2)?);
    let message: String = message.chars().filter(|&c| c != '\\').take(120).collect();
    let signal = format!(
        "SIGNAL SQLSTATE '22007' SET MYSQL_ERRNO = {TRUNCATED_WRONG_VALUE}, MESSAGE_TEXT = '{}'",
        message.replace('\'', "''")
    );
    session::send(connection, signal).await.map(drop)
}
