//! The tables `accede_inbox` and `accede_answer`, which record processed messages and requests, and
//! the responses to those requests.

use std::time::Duration;

use async_trait::async_trait;
use uuid::Uuid;

use super::{DbResult, MessageTables as _, finds, missing};
use crate::{
    engine::{pool::AtPool, tables::own_tables::OwnTables, transaction::AtConnection},
    limits::{INBOX_DELETE_BATCH, RESPONSE_EXPIRY_MARGIN},
};

#[async_trait]
pub(crate) trait Inbox {
    /// Records, in a branch of the task's global transaction, that a subscription has received a
    /// message. Returns false if that is already recorded.
    async fn note_in_branch(&self, message: Uuid, subscription: &str) -> sqlx::Result<bool>;

    /// Deletes the records of messages that are too old to be delivered again.
    async fn forget_received(&self, age: Duration) -> DbResult;
}

#[async_trait]
impl<DB: InboxTables> Inbox for AtPool<DB> {
    async fn note_in_branch(&self, message: Uuid, subscription: &str) -> sqlx::Result<bool> {
        let mut tx = self.begin().await?;
        let is_new = DB::note(&mut tx, message, subscription).await?;
        tx.commit().await?;
        Ok(is_new)
    }

    async fn forget_received(&self, age: Duration) -> DbResult {
        let of_answers = age.saturating_sub(RESPONSE_EXPIRY_MARGIN);
        for (table, age) in [("accede_answer", of_answers), ("accede_inbox", age)] {
            let old = format!("received <= {}", DB::before(age));
            // More rows expire all the time, so stop after the first batch that is not full instead
            // of waiting for an empty one.
            let beyond =
                format!("SELECT 1 FROM {table} WHERE {old} LIMIT 1 OFFSET {INBOX_DELETE_BATCH}");
            let mut more = self.has(table).await?;
            while more {
                more = finds(self, beyond.clone()).await?;
                DB::finish(
                    self,
                    DB::delete_some(table, "message_id", &old, INBOX_DELETE_BATCH),
                )
                .await?;
            }
        }
        Ok(())
    }
}

/// Access to the inbox tables in one of the application's local transactions. The statements run
/// like the application's own, so undoing a branch undoes them too.
#[async_trait]
pub(crate) trait InboxTables: OwnTables {
    /// Records a received message. Returns false if it is already recorded. If an undecided
    /// transaction recorded it, waits for the decision.
    async fn note(tx: &mut AtConnection<Self>, id: Uuid, subscription: &str) -> sqlx::Result<bool>;

    async fn is_noted(
        tx: &mut AtConnection<Self>,
        id: Uuid,
        subscription: &str,
    ) -> sqlx::Result<bool>;

    async fn keep_answer(tx: &mut AtConnection<Self>, id: Uuid, answer: &[u8]) -> sqlx::Result<()>;

    async fn answer(tx: &mut AtConnection<Self>, id: Uuid) -> sqlx::Result<Option<Vec<u8>>>;

    /// Like [`answer`](Self::answer), without a local transaction.
    async fn peek_answer(pool: &AtPool<Self>, id: Uuid) -> sqlx::Result<Option<Vec<u8>>>;

    /// Makes the transaction's commit wait until the answer can no longer be undone.
    async fn lock_answer(tx: &mut AtConnection<Self>, id: Uuid) -> sqlx::Result<()>;
}

macro_rules! impl_inbox_tables {
    ($($database:ident: $id:literal, $second:literal, $insert:literal, $unless_taken:literal;)*) => {$(
        #[async_trait]
        impl InboxTables for sqlx::$database {
            async fn note(tx: &mut AtConnection<Self>, id: Uuid, subscription: &str) -> sqlx::Result<bool> {
                let insert = concat!(
                    $insert, " INTO accede_inbox (message_id, subscription) VALUES (", $id, ", ", $second, ")",
                    $unless_taken
                );
                let noted = sqlx::query(insert).bind(id.to_string()).bind(subscription).execute(&mut *tx).await;
                let noted = noted.map_err(missing::<Self>("accede_inbox", "recording a message in the inbox"))?;
                let is_new = noted.rows_affected() == 1;
                if !is_new {
                    Self::await_standby(&tx.pool).await?;
                }
                Ok(is_new)
            }

            async fn is_noted(tx: &mut AtConnection<Self>, id: Uuid, subscription: &str) -> sqlx::Result<bool> {
                let query = concat!(
                    "SELECT 1 FROM accede_inbox WHERE message_id = ", $id, " AND subscription = ", $second,
                    " LIMIT 1"
                );
                let query = sqlx::query(query).bind(id.to_string()).bind(subscription);
                Ok(query.fetch_optional(tx).await?.is_some())
            }

            async fn keep_answer(tx: &mut AtConnection<Self>, id: Uuid, answer: &[u8]) -> sqlx::Result<()> {
                let insert = concat!(
                    "INSERT INTO accede_answer (message_id, answer) VALUES (", $id, ", ", $second, ")"
                );
                let kept = sqlx::query(insert).bind(id.to_string()).bind(answer).execute(tx).await;
                Ok(kept.map(drop).map_err(missing::<Self>("accede_answer", "storing a response"))?)
            }

            async fn answer(tx: &mut AtConnection<Self>, id: Uuid) -> sqlx::Result<Option<Vec<u8>>> {
                let query = concat!("SELECT answer FROM accede_answer WHERE message_id = ", $id, " LIMIT 1");
                sqlx::query_scalar(query).bind(id.to_string()).fetch_optional(tx).await
            }

            async fn peek_answer(pool: &AtPool<Self>, id: Uuid) -> sqlx::Result<Option<Vec<u8>>> {
                let query = concat!("SELECT answer FROM accede_answer WHERE message_id = ", $id);
                let found = sqlx::query_scalar(query).bind(id.to_string()).fetch_optional(pool).await;
                Ok(found.map_err(missing::<Self>("accede_answer", "looking up a key"))?)
            }

            async fn lock_answer(tx: &mut AtConnection<Self>, id: Uuid) -> sqlx::Result<()> {
                let update = concat!("UPDATE accede_answer SET answer = answer WHERE message_id = ", $id);
                sqlx::query(update).bind(id.to_string()).execute(tx).await.map(drop)
            }
        }
    )*};
}

impl_inbox_tables! {
    Postgres: "$1::uuid", "$2", "INSERT", " ON CONFLICT DO NOTHING";
    MySql: "?", "?", "INSERT IGNORE", "";
    Sqlite: "?", "?", "INSERT", " ON CONFLICT DO NOTHING";
}
