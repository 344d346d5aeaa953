//! Queries a database directly, for assertions.

use anyhow::Result;
use sqlx::{Connection as _, MySqlConnection, PgConnection, Row as _, raw_sql};

/// Runs SQL and returns the first column of all rows, separated by commas.
pub(crate) async fn sql(url: &str, text: &str) -> Result<String> {
    let rows: Vec<String> = if url.starts_with("postgres") {
        let text = sqlx::AssertSqlSafe(text.replace("BLOB", "bytea"));
        raw_sql(text)
            .fetch_all(&mut PgConnection::connect(url).await?)
            .await?
            .iter()
            .map(|row| row.get_unchecked(0))
            .collect()
    } else {
        let text = sqlx::AssertSqlSafe(text.to_owned());
        raw_sql(text)
            .fetch_all(&mut MySqlConnection::connect(url).await?)
            .await?
            .iter()
            .map(|row| row.get_unchecked(0))
            .collect()
    };
    Ok(rows.join(", "))
}
