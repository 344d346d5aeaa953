//! How messages are written in local transactions.

use std::future::Future;

use super::{Message, MessageId};

/// A local transaction that messages can be written in: sqlx's own, and those of this crate.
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
    /// Writes a message, which is sent once the local transaction has committed, and the global one as
    /// well if there is one. Publish after the change that the message tells of.
    ///
    /// # Errors
    /// [`Error::TooLarge`](crate::Error::TooLarge), or what the database says: run
    /// `accede schema create` if it has no table `accede_outbox`. On PostgreSQL, the database may say it
    /// to the next statement or to the commit instead; nothing is committed then.
    fn publish(
        &mut self,
        message: Message,
    ) -> impl Future<Output = Result<MessageId, sqlx::Error>> + Send;
}
