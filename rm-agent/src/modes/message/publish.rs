//! Publishes messages from local transactions.

use std::future::Future;

use super::{Message, MessageId};

/// A local transaction that can publish messages. Implemented for sqlx's transactions and this
/// crate's.
///
/// ```no_run
/// use accede_rm_agent::{
///     AtPool,
///     message::{Message, Publish as _},
/// };
///
/// # async fn place(pool: AtPool) -> Result<(), Box<dyn std::error::Error>> {
/// let mut tx = pool.begin().await?;
/// sqlx::query("INSERT INTO orders (id, status) VALUES (17, 'placed')")
///     .execute(&mut tx)
///     .await?;
/// tx.publish(Message::new("order.placed", "17").key(17)).await?;
/// tx.commit().await?;
/// # Ok(())
/// # }
/// ```
pub trait Publish {
    /// Writes a message to the outbox. It is sent once the local transaction, and the global one if
    /// any, has committed. Publish after the change that the message announces.
    ///
    /// # Errors
    /// [`Error::TooLarge`](crate::Error::TooLarge), or a database error. If the table
    /// `accede_outbox` is missing, run `accede schema create`. On PostgreSQL, the error may surface
    /// at the next statement or at the commit instead, and nothing is committed.
    fn publish(
        &mut self,
        message: Message,
    ) -> impl Future<Output = Result<MessageId, sqlx::Error>> + Send;
}
