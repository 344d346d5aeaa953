//! Reads the definitions of stored functions.

use sqlx::{AssertSqlSafe, Executor as _, MySqlConnection};

use super::{query, required};
use crate::at::mysql::{quote_qualified, uses::Call};

#[derive(Debug)]
pub(in crate::mariadb) struct StoredFunction {
    pub(in crate::mariadb) schema: String,
    /// The function is not in the connection's database.
    pub(in crate::mariadb) is_foreign: bool,
    pub(in crate::mariadb) is_sql: bool,
    /// The CREATE FUNCTION statement; empty if the user is not allowed to see it.
    pub(in crate::mariadb) definition: String,
    pub(in crate::mariadb) sql_mode: String,
}

/// Looks a stored function up; `None` if there is none, or the user has no privilege on it.
pub(in crate::mariadb) async fn stored_function(
    connection: &mut MySqlConnection,
    call: &Call,
) -> Result<Option<StoredFunction>, sqlx::Error> {
    let found = query(
        "SELECT COALESCE(EXTERNAL_LANGUAGE, 'SQL'), DATABASE() FROM information_schema.ROUTINES
         WHERE ROUTINE_SCHEMA = COALESCE(?, DATABASE()) AND ROUTINE_NAME = ?
         AND ROUTINE_TYPE = 'FUNCTION'",
    )
    .bind(call.schema.as_deref())
    .bind(&*call.name)
    .fetch_optional(&mut *connection)
    .await?;
    let Some(found) = found else { return Ok(None) };
    let current = required(&found, 1)?;
    let schema = call.schema.clone().unwrap_or_else(|| current.clone());
    // ROUTINE_DEFINITION drops the escapes in strings, so it does not show where they end.
    let show = format!(
        "SHOW CREATE FUNCTION {}",
        quote_qualified(&schema, &call.name)
    );
    let shown = connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(show)));
    let shown = shown.await?;
    let Some(shown) = shown.first() else {
        return Ok(None);
    };
    Ok(Some(StoredFunction {
        is_foreign: schema != current,
        schema,
        is_sql: required(&found, 0)? == "SQL",
        definition: required(shown, 2)?,
        sql_mode: required(shown, 1)?,
    }))
}
