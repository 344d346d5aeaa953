//! Checks the settings of a client's session that decide how the server reads its statements.

use sqlx::{MySqlConnection, Row as _};

use super::super::{plan::refuse, session};
use crate::error::Error;

const QUERY: &str = "SELECT CAST(@@session.sql_mode AS BINARY), \
     CAST(@@session.character_set_client AS BINARY), CAST(@@session.character_set_results AS BINARY), \
     CAST(@@session.completion_type AS BINARY), CAST(DATABASE() AS BINARY), \
     CAST(@@max_allowed_packet AS BINARY), \
     CAST(/*M!@@session.tx_isolation*//*!80000 @@session.transaction_isolation*/ AS BINARY) LIMIT 1";

/// Room for what the agent adds to a statement.
const ADDED_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) sql_mode: String,
    /// The isolation level is REPEATABLE READ.
    pub(super) repeats_reads: bool,
    max_packet: Option<usize>,
}

impl Settings {
    /// Refuses a statement that would be too long for the server once the agent has rewritten it.
    pub(super) fn admit(&self, sql: &str) -> Result<(), Error> {
        // The server would close the connection.
        if let Some(limit) = self.max_packet
            && sql.len() > limit.saturating_sub(ADDED_BYTES).max(limit / 2)
        {
            return Err(refuse(
                format!(
                    "with its binary strings in hex, its text has {} bytes, and max_allowed_packet \
                     is {limit}",
                    sql.len()
                ),
                "raise that setting, or use a prepared statement",
            ));
        }
        Ok(())
    }
}

/// Reads the session's settings. Fails if the agent could misread a statement.
pub(super) async fn check(
    connection: &mut MySqlConnection,
    served: &str,
) -> Result<Settings, sqlx::Error> {
    let row = session::send(connection, QUERY.to_owned()).await?;
    let row = row.ok_or(sqlx::Error::RowNotFound)?;
    let [
        modes,
        client,
        results,
        completion,
        database,
        packet,
        isolation,
    ] = std::array::from_fn(|index| {
        let value: Option<Vec<u8>> = row.try_get_unchecked(index).ok().flatten();
        String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
    });
    let is_misread = |mode: &&str| ["NO_BACKSLASH_ESCAPES", "ORACLE", "MSSQL"].contains(mode);
    let is_utf8 = |charset: &str| charset.starts_with("utf8") || charset == "ascii";
    let wrong = if let Some(mode) = modes.split(',').find(is_misread) {
        format!("sql_mode includes {mode}, which global transactions do not support; remove it")
    } else if !is_utf8(&client) || !(is_utf8(&results) || ["", "binary"].contains(&&*results)) {
        let charset = if is_utf8(&client) { results } else { client };
        format!(
            "global transactions need UTF-8, but the session uses {charset}; connect with the \
             character set utf8mb4"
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
        return Ok(Settings {
            sql_mode: modes,
            repeats_reads: isolation == "REPEATABLE-READ",
            max_packet: packet.parse().ok(),
        });
    };
    Err(Error::Configuration(wrong).into())
}
