//! Support for a single tokio-postgres client, or one from any pool.

use tokio_postgres::{Client, Error};

/// Makes the client's following statements part of the current task's transaction, or of none.
///
/// The client keeps that XID until the next call, so **every** task that takes the client must call
/// this first, even outside a transaction. The borrow is exclusive because tasks that share a
/// client would write under each other's XIDs.
///
/// # Errors
/// If the connection is lost.
pub async fn join(client: &mut Client) -> Result<(), Error> {
    client.batch_execute(&crate::set_xid_statement()).await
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
