//! The pool of one connection that the schema commands use.

use sqlx::{Connection, Database, Pool, pool::PoolOptions};

use crate::{error::Error, limits};

/// Connects to a database for `accede schema`, without retrying.
pub(crate) async fn connect<DB: Database>(
    options: <DB::Connection as Connection>::Options,
) -> Result<Pool<DB>, Error> {
    // Try a single connection first, to get the real error. A pool would retry and report only its
    // timeout.
    let first = tokio::time::timeout(
        limits::START_CHECK_TIMEOUT,
        DB::Connection::connect_with(&options),
    );
    first
        .await
        .unwrap_or(Err(sqlx::Error::PoolTimedOut))
        .map_err(Error::database("connecting to the database"))?
        .close()
        .await
        .map_err(Error::database("connecting to the database"))?;
    PoolOptions::new()
        .max_connections(1)
        .acquire_timeout(limits::START_CHECK_TIMEOUT)
        .connect_with(options)
        .await
        .map_err(Error::database("connecting to the database"))
}
