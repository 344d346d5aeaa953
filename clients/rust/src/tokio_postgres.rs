//! Support for a single tokio-postgres client, or one from any pool.

use std::sync::OnceLock;

use tokio_postgres::{Client, Error, SimpleQueryMessage};

/// Makes the client's following statements part of the current task's transaction, or of none.
///
/// The client keeps that XID until the next call, so **every** task that takes the client must call
/// this first, even outside a transaction. The borrow is exclusive because tasks that share a
/// client would write under each other's XIDs.
///
/// # Errors
/// If the connection is lost.
pub async fn join(client: &mut Client) -> Result<(), Error> {
    join_with(client, &OnceLock::new()).await
}

/// Like [`join`], but remembers whether the client's pool may imply `local`.
pub(crate) async fn join_with(
    client: &Client,
    implies_local: &OnceLock<bool>,
) -> Result<(), Error> {
    if implies_local.get().is_none() && crate::needs_no_mark() {
        let answer = client.simple_query(crate::bypass::PROXY_STATE).await?;
        let has_value = |it: &_| matches!(it, SimpleQueryMessage::Row(row) if row.get(0).is_some());
        implies_local.get_or_init(|| answer.iter().any(has_value));
    }
    let implies_local = implies_local.get() == Some(&true) && crate::needs_no_mark();
    client.batch_execute(&crate::statement(implies_local)).await
}

/// Checks that the client is connected to the proxy. Call it once, outside a local transaction, and
/// then call [`join`].
///
/// # Errors
/// With SQLSTATE 0A000 if the client bypasses the proxy, and could write unnoticed because its
/// database has no capture. Also if the connection is lost.
pub async fn require_proxy(client: &mut Client) -> Result<(), Error> {
    for statement in crate::bypass::CHECK {
        client.batch_execute(statement).await?;
    }
    // Otherwise a write that has lost its XID would pass as ordinary work.
    client.batch_execute("SET accede.xid = ''").await
}
