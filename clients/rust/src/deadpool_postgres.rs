//! Support for deadpool-postgres pools.

use deadpool_postgres::{Hook, HookError, PoolBuilder};

use crate::tokio_postgres::join;

/// Makes each client of the pool join the transaction of the task that calls `get`, or none.
///
/// Hooks that you add to the returned builder run in that transaction.
pub fn with_hooks(builder: PoolBuilder) -> PoolBuilder {
    // deadpool runs both hooks inside the caller's `get`, and discards the client if a hook fails.
    builder.post_create(hook()).post_recycle(hook())
}

fn hook() -> Hook {
    Hook::async_fn(|client, _| Box::pin(async { join(client).await.map_err(HookError::Backend) }))
}
