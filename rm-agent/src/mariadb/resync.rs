//! Resynchronizes sqlx's MySQL driver with the server after a canceled call.
//!
//! The driver is not cancel-safe. If a call is dropped while its statement is being prepared:
//!
//! 1. The next call takes the first packet of that response for the whole response.
//! 2. It takes the parameter and column definitions that follow for the start of its own result set.
//! 3. It waits for the end of that result set, which a statement without rows never sends.
//!
//! A query does send one. Its own result is garbled, but the driver is in sync afterward.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use sqlx::{AssertSqlSafe, MySqlConnection, Row as _};

use super::failure::is_statement_level_error;
use crate::limits;

/// How many queries are sent to resynchronize the driver: one that receives the canceled
/// statement's error, one for stray packets, and one that must succeed.
const PROBES: usize = 3;

const UNREADABLE: &str = "the driver could not read the rest of its response";

/// Succeeds only if the server's response to a new query has arrived intact. Otherwise the connection
/// must be closed, and the error says why.
pub(super) async fn resync(connection: &mut MySqlConnection) -> Result<(), String> {
    let limit = limits::CANCELED_STATEMENT_WAIT;
    // If the call was dropped in the middle of a packet, the driver parses garbage and may panic.
    let probe = AssertUnwindSafe(probe(connection)).catch_unwind();
    match tokio::time::timeout(limit, probe).await {
        Ok(probed) => probed.unwrap_or_else(|_| Err(UNREADABLE.to_owned())),
        Err(_) => Err(format!("it did not end within {limit:?}")),
    }
}

async fn probe(connection: &mut MySqlConnection) -> Result<(), String> {
    for _ in 0..PROBES {
        let nonce: u64 = rand::random();
        // The driver mistakes a leftover column definition for "three columns follow", and skips
        // three packets. This query has four columns, so that the end of its result set is not
        // skipped.
        let query = AssertSqlSafe(format!("SELECT '{nonce}', 0, 0, 0 LIMIT 1"));
        match sqlx::raw_sql(query).fetch_all(&mut *connection).await {
            Ok(rows) => {
                let echo = rows
                    .first()
                    .map(|row| row.try_get_unchecked::<String, _>(0));
                if echo.is_some_and(|echo| echo.is_ok_and(|echo| echo == nonce.to_string())) {
                    return Ok(());
                }
            }
            // An error such as a deadlock has rolled back more than the canceled statement, so the
            // transaction cannot continue.
            Err(error @ sqlx::Error::Database(_)) if !is_statement_level_error(&error) => {
                return Err(error.to_string());
            }
            Err(_) => {}
        }
    }
    Err(UNREADABLE.to_owned())
}
