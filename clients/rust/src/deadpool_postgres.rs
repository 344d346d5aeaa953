//! Support for deadpool-postgres pools.

use deadpool_postgres::{Hook, HookError, PoolBuilder};

use crate::{
    bypass::Checked,
    tokio_postgres::{join, require_proxy},
};

/// Makes each client of the pool join the transaction of the task that calls `get`, or none.
///
/// Hooks that you add to the returned builder run in that transaction. In a transaction, `get`
/// fails if the pool bypasses the proxy; see [`require_proxy`].
pub fn with_hooks(builder: PoolBuilder) -> PoolBuilder {
    // deadpool runs both hooks inside the caller's `get`, and discards the client if a hook fails.
    let checked = Checked::default();
    builder
        .post_create(hook(checked.clone()))
        .post_recycle(hook(checked))
}

fn hook(checked: Checked) -> Hook {
    Hook::async_fn(move |client, _| {
        let checked = checked.clone();
        Box::pin(async move {
            if checked.is_due() {
                require_proxy(client).await.map_err(HookError::Backend)?;
                checked.pass();
            }
            join(client).await.map_err(HookError::Backend)
        })
    })
}
