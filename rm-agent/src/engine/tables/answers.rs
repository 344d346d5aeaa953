//! Keeps the results of annotated functions under their idempotency keys, in `accede_answer`.

use std::sync::Arc;

use accede_link::{
    context::suspend,
    idempotency::{Answers, HasAnswers},
};
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::messages::inbox::InboxTables;
use crate::{
    engine::{pool::AtPool, retry::retry},
    error::Error,
};

impl<DB: InboxTables> HasAnswers for AtPool<DB> {
    fn accede_answers(&self) -> Arc<dyn Answers> {
        Arc::new(self.clone())
    }
}

impl<DB: InboxTables> Answers for AtPool<DB> {
    fn look_up(&self, id: Uuid) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>> {
        let look_up = async move {
            // Most keys are new. Outside the transaction, this read makes none of its writes stale.
            if suspend(DB::peek_answer(self, id)).await?.is_none() {
                return Ok(None);
            }
            // The commit waits until the row can no longer be undone.
            let settled = retry(|| async move {
                let mut tx = self.begin().await?;
                DB::lock_answer(&mut tx, id).await?;
                let answer = DB::answer(&mut tx, id).await?;
                tx.commit().await.map(|()| answer)
            });
            let answer = settled.await?;
            DB::await_standby(self).await.map(|()| answer)
        };
        Box::pin(async move { look_up.await.map_err(text) })
    }

    fn store(&self, id: Uuid, answer: Vec<u8>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let answer = &answer[..];
            let stored = retry(|| async move {
                let mut tx = self.begin().await?;
                DB::keep_answer(&mut tx, id, answer).await?;
                tx.commit().await
            });
            match stored.await {
                Ok(()) => Ok(true),
                Err(sqlx::Error::Database(error)) if error.is_unique_violation() => Ok(false),
                Err(error) => Err(text(error)),
            }
        })
    }
}

fn text(error: sqlx::Error) -> String {
    Error::own_or_database("accede_answer")(error).to_string()
}
