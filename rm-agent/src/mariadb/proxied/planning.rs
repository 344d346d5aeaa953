//! Plans the statements of the proxy's clients, without using their sessions.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sqlx::MySqlConnection;

use crate::{
    error::Error,
    mariadb::{
        AtPool,
        plan::{Plan, Planner},
    },
};

/// The length from which a text is planned on another thread, so that other clients do not wait.
const LONG_TEXT_BYTES: usize = 64 << 10;

/// Plans a client's statement. A text with its values in it seldom comes again, so only the plans of
/// prepared statements are cached.
pub(in crate::mariadb) async fn plan(
    pool: &AtPool,
    sql: &str,
    is_prepared: bool,
) -> Result<Arc<Plan>, sqlx::Error> {
    if let Some(plan) = is_prepared
        .then(|| pool.planner().cached_plan(sql))
        .flatten()
    {
        return Ok(plan);
    }
    with_catalog(pool, sql, move |planner, sql, connection| {
        Box::pin(async move {
            if is_prepared {
                planner.plan(&sql, connection).await
            } else {
                Ok(planner.plan_once(&sql, connection).await?.0)
            }
        })
    })
    .await
}

/// Analyzes a client's text. The catalog is read on one of the agent's own connections, so that the
/// client needs no privilege for it, and its session does not change.
pub(in crate::mariadb) async fn with_catalog<T: Send + 'static>(
    pool: &AtPool,
    sql: &str,
    analyze: impl Fn(Arc<Planner>, Arc<str>, &mut MySqlConnection) -> BoxFuture<'_, Result<T, Error>>
    + Send
    + Sync
    + 'static,
) -> Result<T, sqlx::Error> {
    let (pool, sql) = (pool.clone(), Arc::<str>::from(sql));
    let is_long = sql.len() >= LONG_TEXT_BYTES;
    let planning = async move {
        let mut own = pool.acquire_connection().await?;
        let result = own.first(pool.sqlx_pool(), |connection, _| {
            let analysis = analyze(Arc::clone(pool.planner()), Arc::clone(&sql), connection);
            Box::pin(async move { Ok(analysis.await?) })
        });
        let result = result.await;
        let error = result.as_ref().err();
        if error.is_none_or(|e| Error::from_sqlx(e).is_some()) && !own.is_closed() {
            own.clean();
        }
        result
    };
    if !is_long {
        return planning.await;
    }
    let runtime = tokio::runtime::Handle::current();
    let planned = tokio::task::spawn_blocking(move || runtime.block_on(planning));
    planned.await.unwrap_or(Err(sqlx::Error::WorkerCrashed))
}

/// Clears the cached metadata, after a client may have changed a table.
pub fn forget_tables(pool: &AtPool) {
    pool.planner().forget();
}
