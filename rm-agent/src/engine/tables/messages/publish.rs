//! The local transaction types that messages can be published in.

use futures_util::future::BoxFuture;
use sqlx::{MySqlConnection, PgConnection, SqliteConnection};

use super::outbox::{self, NewRow};
use super::outgoing::{Message, MessageId};
use crate::engine::{
    dialect::{Concurrent, Driver as _},
    tables::{fence::FencedTransaction, own_tables::OwnTables},
    transaction::AtConnection,
    xa::transaction::XaConnection,
};
use crate::error::Error;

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
    /// any, has committed. With sqlx's own transactions on MySQL and MariaDB, publish after the change
    /// that the message announces.
    ///
    /// # Errors
    /// [`Error::TooLarge`], or a database error. If the table
    /// `accede_outbox` is missing, run `accede schema create`. On PostgreSQL, the error may surface
    /// at the next statement or at the commit instead, and nothing is committed.
    fn publish(
        &mut self,
        message: Message,
    ) -> impl Future<Output = Result<MessageId, sqlx::Error>> + Send;
}

/// Implements `Publish` for sqlx's own connection types.
macro_rules! impl_publish {
    ($($connection:ident: $database:ident),*) => {$(
        impl Publish for $connection {
            async fn publish(&mut self, message: Message) -> Result<MessageId, sqlx::Error> {
                let insert = outbox::insert::<sqlx::$database>(NewRow::new(&message, None)?);
                let written = sqlx::$database::send(self, insert).await;
                written.map_err(outbox::explain::<sqlx::$database>)?;
                Ok(message.id)
            }
        }
    )*};
}

impl_publish!(PgConnection: Postgres, MySqlConnection: MySql, SqliteConnection: Sqlite);

impl<DB: OwnTables> Publish for AtConnection<DB> {
    async fn publish(&mut self, message: Message) -> Result<MessageId, sqlx::Error> {
        if self.autocommits {
            return self.publish_autocommit(message).await;
        }
        let sender = self.xid().map(|xid| (xid, None));
        let mut running = self.next_writes().statement(true)?;
        let written = async { self.write_message(NewRow::new(&message, sender)?).await }.await;
        running.end(written.as_ref().err());
        written?;
        self.has_published = true;
        self.next_writes().note_write(true);
        Ok(message.id)
    }
}

impl<DB: OwnTables> AtConnection<DB> {
    fn publish_autocommit(
        &mut self,
        message: Message,
    ) -> BoxFuture<'_, Result<MessageId, sqlx::Error>> {
        Box::pin(async move {
            let one = self.one_transaction().await?;
            let id = one.0.publish(message).await?;
            one.0.commit_keeping_connection().await.map(|()| id)
        })
    }
}

impl<DB: Concurrent + OwnTables> Publish for XaConnection<DB> {
    async fn publish(&mut self, message: Message) -> Result<MessageId, sqlx::Error> {
        // The outbox row is invisible until the prepared transaction commits, so it need not name a
        // global transaction to wait for.
        let insert = outbox::insert::<DB>(NewRow::new(&message, None)?);
        // This statement does not count as one that follows the earlier messages.
        let earlier = std::mem::take(&mut self.published);
        let written = sqlx::raw_sql(sqlx::AssertSqlSafe(insert))
            .execute(&mut *self)
            .await;
        self.published = earlier;
        let done = written.map_err(|error| match Error::from_sqlx(&error) {
            Some(Error::WriteOutsideTransaction { .. }) => error,
            _ => outbox::explain::<DB>(error),
        })?;
        self.published.note::<DB>(&done);
        self.at.written().notify_one();
        Ok(message.id)
    }
}

impl<DB: OwnTables> Publish for FencedTransaction<DB> {
    async fn publish(&mut self, message: Message) -> Result<MessageId, sqlx::Error> {
        let (row, pool) = (
            NewRow::new(&message, self.undecided())?,
            self.pool().clone(),
        );
        let written = DB::write_message(&pool, self.connection(), row).await;
        self.published
            .note::<DB>(&written.map_err(outbox::explain::<DB>)?);
        pool.written().notify_one();
        Ok(message.id)
    }
}
