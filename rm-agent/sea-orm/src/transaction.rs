//! The counterpart of SeaORM's `DatabaseTransaction`. A nested one is a savepoint.

use std::sync::Arc;

use accede_rm_agent::{
    mariadb,
    message::{Message, MessageId, Publish as _},
    postgres, sqlite,
};
use sea_orm::{DbBackend, DbErr, TransactionOptions, TransactionSession};
use sqlx::AssertSqlSafe;
use tokio::sync::{Mutex, MutexGuard};

use crate::statements::{Backend, exec_error};

type Local = Backend<postgres::AtTransaction, mariadb::AtTransaction, sqlite::AtTransaction>;

/// A transaction of an [`AtDatabase`](crate::AtDatabase). Dropping it rolls it back.
#[derive(Debug)]
pub struct AtDatabaseTransaction {
    shared: Arc<Shared>,
    /// 0 for the outermost transaction. Nested transactions are numbered in the order in which they
    /// begin.
    number: u64,
}

#[derive(Debug)]
struct Shared {
    backend: DbBackend,
    open: Mutex<Open>,
    /// The numbers of the transactions that were dropped since the last statement, and still have
    /// to be rolled back.
    dropped: parking_lot::Mutex<Vec<u64>>,
}

#[derive(Debug)]
struct Open {
    /// `None` once the outermost transaction has ended.
    local: Option<Local>,
    /// The numbers of the open transactions, outermost first.
    numbers: Vec<u64>,
    begun: u64,
}

fn ended() -> DbErr {
    DbErr::Custom("a transaction around this one has already ended".to_owned())
}

impl Open {
    fn executor(&mut self) -> Result<&mut Local, DbErr> {
        self.local.as_mut().ok_or_else(ended)
    }

    async fn savepoint(&mut self, verb: &str, number: u64) -> Result<(), DbErr> {
        let sql = sqlx::raw_sql(AssertSqlSafe(format!("{verb} sea_orm_{number}")));
        on_any!(self.executor()?, |on| sql.execute(on).await.map(drop)).map_err(exec_error)
    }

    /// Ends a transaction and those nested in it.
    async fn end(&mut self, number: u64, commits: bool) -> Result<(), DbErr> {
        match (number, commits) {
            (0, _) => {
                self.numbers.clear();
                on_any!(self.local.take().ok_or_else(ended)?, |local| if commits {
                    // Boxed, so that callers' futures stay below the compiler's depth limit.
                    Box::pin(local.commit()).await
                } else {
                    local.rollback().await
                })
                .map_err(exec_error)
            }
            _ => {
                if !commits {
                    self.savepoint("ROLLBACK TO SAVEPOINT", number).await?;
                }
                self.savepoint("RELEASE SAVEPOINT", number).await?;
                self.numbers.retain(|open| *open < number);
                Ok(())
            }
        }
    }
}

impl AtDatabaseTransaction {
    pub(crate) fn new(local: Local) -> Self {
        let shared = Shared {
            backend: local.name(),
            open: Mutex::new(Open {
                local: Some(local),
                numbers: vec![0],
                begun: 0,
            }),
            dropped: parking_lot::Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            number: 0,
        }
    }

    /// Commits the transaction. For a nested one, this releases its savepoint.
    ///
    /// # Errors
    /// The transaction is rolled back after an error. [`is_retryable`](crate::is_retryable) tells
    /// whether to run it again.
    pub async fn commit(self) -> Result<(), DbErr> {
        self.acquire().await?.end(self.number, true).await
    }

    /// Rolls back the transaction. For a nested one, the transaction around it continues.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub async fn rollback(self) -> Result<(), DbErr> {
        self.acquire().await?.end(self.number, false).await
    }

    /// Writes a message to the outbox. It is sent once this transaction, and the global one if any, has
    /// committed.
    ///
    /// # Errors
    /// As for [`Publish::publish`](accede_rm_agent::message::Publish::publish).
    pub async fn publish(&self, message: Message) -> Result<MessageId, DbErr> {
        let mut open = self.acquire().await?;
        on_any!(open.executor()?, |local| Box::pin(local.publish(message))
            .await)
        .map_err(exec_error)
    }

    fn backend(&self) -> DbBackend {
        self.shared.backend
    }

    /// Waits for the connection, and first rolls back the transactions that were dropped.
    async fn acquire(&self) -> Result<MutexGuard<'_, Open>, DbErr> {
        let mut open = self.shared.open.lock().await;
        // A dropped transaction stays in the list until its rollback completes, because this future
        // may be canceled.
        while let Some(dropped) = self.shared.outermost_dropped(&open) {
            open.end(dropped, false).await?;
        }
        if open.numbers.contains(&self.number) {
            Ok(open)
        } else {
            Err(ended())
        }
    }

    /// As in SeaORM, a savepoint cannot have its own options.
    async fn begin_transaction(&self, _: TransactionOptions) -> Result<Self, DbErr> {
        let mut open = self.acquire().await?;
        open.begun += 1;
        let (shared, number) = (Arc::clone(&self.shared), open.begun);
        open.savepoint("SAVEPOINT", number).await?;
        open.numbers.push(number);
        Ok(Self { shared, number })
    }
}

impl Shared {
    fn outermost_dropped(&self, open: &Open) -> Option<u64> {
        let mut dropped = self.dropped.lock();
        dropped.retain(|number| open.numbers.contains(number));
        dropped.iter().min().copied()
    }
}

impl Drop for AtDatabaseTransaction {
    fn drop(&mut self) {
        self.shared.dropped.lock().push(self.number);
        // Release the database locks now, even if a nested transaction still exists.
        if self.number == 0
            && let Ok(mut open) = self.shared.open.try_lock()
        {
            open.local = None;
        }
    }
}

#[async_trait::async_trait]
impl TransactionSession for AtDatabaseTransaction {
    async fn commit(self) -> Result<(), DbErr> {
        Self::commit(self).await
    }

    async fn rollback(self) -> Result<(), DbErr> {
        Self::rollback(self).await
    }
}

/// Implements `TransactionTrait` with the type's method `begin_transaction`.
macro_rules! begins_transactions {
    ($type:ty) => {
        const _: () = {
            use std::fmt::{Debug, Display};

            use futures_util::future::BoxFuture;
            use sea_orm::{
                AccessMode, DbErr, IsolationLevel, TransactionError, TransactionOptions,
            };
            use $crate::AtDatabaseTransaction as Transaction;

            #[async_trait::async_trait]
            impl sea_orm::TransactionTrait for $type {
                type Transaction = Transaction;

                async fn begin(&self) -> Result<Transaction, DbErr> {
                    self.begin_transaction(TransactionOptions::default()).await
                }

                async fn begin_with_config(
                    &self,
                    isolation_level: Option<IsolationLevel>,
                    access_mode: Option<AccessMode>,
                ) -> Result<Transaction, DbErr> {
                    let options = TransactionOptions {
                        isolation_level,
                        access_mode,
                        sqlite_transaction_mode: None,
                    };
                    self.begin_transaction(options).await
                }

                async fn begin_with_options(
                    &self,
                    options: TransactionOptions,
                ) -> Result<Transaction, DbErr> {
                    self.begin_transaction(options).await
                }

                async fn transaction<F, T, E>(&self, work: F) -> Result<T, TransactionError<E>>
                where
                    F: for<'c> FnOnce(&'c Transaction) -> BoxFuture<'c, Result<T, E>> + Send,
                    T: Send,
                    E: Display + Debug + Send,
                {
                    self.transaction_with_config(work, None, None).await
                }

                async fn transaction_with_config<F, T, E>(
                    &self,
                    work: F,
                    isolation: Option<IsolationLevel>,
                    access: Option<AccessMode>,
                ) -> Result<T, TransactionError<E>>
                where
                    F: for<'c> FnOnce(&'c Transaction) -> BoxFuture<'c, Result<T, E>> + Send,
                    T: Send,
                    E: Display + Debug + Send,
                {
                    let transaction = self.begin_with_config(isolation, access).await?;
                    match work(&transaction).await {
                        Ok(value) => Ok(transaction.commit().await.map(|()| value)?),
                        Err(error) => {
                            transaction.rollback().await?;
                            Err(TransactionError::Transaction(error))
                        }
                    }
                }
            }
        };
    };
}

runs_statements!(AtDatabaseTransaction);
begins_transactions!(AtDatabaseTransaction);
