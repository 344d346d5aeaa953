//! Support for deadpool-postgres pools.

use std::sync::Arc;

use deadpool_postgres::{Hook, HookError, PoolBuilder};

use crate::{
    bypass::Known,
    tokio_postgres::{join_with, require_proxy},
};

/// Makes each client of the pool join the transaction of the task that calls `get`, or none.
///
/// Hooks that you add to the returned builder run in that transaction. In a transaction, `get`
/// fails if the pool bypasses the proxy; see [`require_proxy`].
pub fn with_hooks(builder: PoolBuilder) -> PoolBuilder {
    // The builder shows its connections' options in no other way.
    let known = Known::of(&format!("{builder:?}"));
    // deadpool runs both hooks inside the caller's `get`, and discards the client if a hook fails.
    builder
        .post_create(hook(Arc::clone(&known)))
        .post_recycle(hook(known))
}

fn hook(known: Arc<Known>) -> Hook {
    Hook::async_fn(move |client, _| {
        let known = Arc::clone(&known);
        Box::pin(async move {
            if known.is_check_due() {
                require_proxy(client).await.map_err(HookError::Backend)?;
                known.pass();
            }
            let joined = join_with(client, &known.implies_local).await;
            joined.map_err(HookError::Backend)
        })
    })
}
