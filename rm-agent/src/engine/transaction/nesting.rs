//! Makes `begin()` on a handler's connection create a savepoint.
//!
//! The agent sends BEGIN and COMMIT together with other statements, so sqlx does not know that a
//! transaction is open. For a nested transaction it would send its own BEGIN and COMMIT, and commit
//! half of the handler's work. Telling sqlx costs a round trip, so a connection stays in that state
//! between transactions until the application can acquire it.

use sqlx::{Connection as _, SqlSafeStr as _, pool::PoolConnection};
use sqlx_core::transaction::TransactionManager as _;

use crate::engine::dialect::Driver;
use crate::limits;

/// Tells sqlx that a transaction is open on this connection.
pub(crate) async fn enter<DB: Driver>(connection: &mut DB::Connection) -> Result<(), sqlx::Error> {
    if connection.is_in_transaction() {
        return Ok(());
    }
    DB::TransactionManager::begin(connection, Some("SELECT 1".into_sql_str())).await
}

/// Before a connection returns to a pool that the application also uses, tells sqlx in the
/// background that no transaction is open on it.
pub(crate) fn leave<DB: Driver>(connection: PoolConnection<DB>) {
    if !connection.is_in_transaction() {
        return;
    }
    let Ok(runtime) = tokio::runtime::Handle::try_current() else {
        return drop(connection.detach());
    };
    let mut guard = NestingGuard(connection);
    runtime.spawn(tokio::time::timeout(
        limits::DROP_ROLLBACK_TIMEOUT,
        async move { leave_now::<DB>(&mut guard.0).await },
    ));
}

/// Tells sqlx that no transaction is open on this connection.
async fn leave_now<DB: Driver>(connection: &mut DB::Connection) -> Result<(), sqlx::Error> {
    if !connection.is_in_transaction() {
        return Ok(());
    }
    // sqlx resets its transaction depth only after it has ended a transaction itself.
    DB::send(connection, "BEGIN".to_owned()).await?;
    DB::TransactionManager::rollback(connection).await
}

/// A guard that closes its connection on drop if sqlx still believes it to be in a transaction.
struct NestingGuard<DB: Driver>(PoolConnection<DB>);

impl<DB: Driver> Drop for NestingGuard<DB> {
    fn drop(&mut self) {
        if self.0.is_in_transaction() {
            self.0.close_on_drop();
        }
    }
}
