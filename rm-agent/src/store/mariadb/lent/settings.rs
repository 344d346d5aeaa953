//! Checks the settings of a client's session that decide how the server reads its statements.

use sqlx::{MySqlConnection, Row as _};

use super::super::session;
use crate::error::Error;

const QUERY: &str = "SELECT CAST(@@session.sql_mode AS BINARY), \
     CAST(@@session.character_set_client AS BINARY), CAST(@@session.character_set_results AS BINARY), \
     CAST(@@session.completion_type AS BINARY), CAST(DATABASE() AS BINARY) LIMIT 1";

/// Returns the session's `sql_mode`. Fails if the agent could misread a statement.
pub(super) async fn check(
    connection: &mut MySqlConnection,
    served: &str,
) -> Result<String, sqlx::Error> {
    let row = session::send(connection, QUERY.to_owned()).await?;
    let row = row.ok_or(sqlx::Error::RowNotFound)?;
    let [modes, client, results, completion, database] = [0, 1, 2, 3, 4].map(|index| {
        let value: Option<Vec<u8>> = row.try_get_unchecked(index).ok().flatten();
        String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
    });
    let is_misread = |mode: &&str| ["NO_BACKSLASH_ESCAPES", "ORACLE", "MSSQL"].contains(mode);
    let is_utf8 = |charset: &str| charset.starts_with("utf8") || charset == "ascii";
    let wrong = if let Some(mode) = modes.split(',').find(is_misread) {
        format!("sql_mode includes {mode}, which global transactions do not support; remove it")
    } else if !is_utf8(&client) || !(is_utf8(&results) || ["", "binary"].contains(&&*results)) {
        format!(
            "global transactions need UTF-8, but the session sends {client} and receives \
             {results}; connect with the character set utf8mb4"
        )
    } else if completion != "NO_CHAIN" {
        format!(
            "completion_type is {completion}, which global transactions do not support; set it to \
             NO_CHAIN"
        )
    } else if database != served {
        format!(
            "the session uses the database {database:?}, but this proxy runs global transactions \
             only on {served:?}; name that one when you connect, or start another proxy"
        )
    } else {
        return Ok(modes);
    };
    Err(Error::Configuration(wrong).into())
}
