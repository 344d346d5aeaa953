//! Reads and writes the `accede_fence` table.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{Connection as _, Pool};
use uuid::Uuid;

use super::{FencedTransaction, Fences, Opened, Promise, Status, Tried};
use crate::{
    engine::{
        phase_two::finish::{BranchKey, PhaseTwoError},
        pool::{AtPool, connection::PooledConnection},
        tables::{messages::published::Published, own_tables::OwnTables},
        transaction::{branch::left, nesting, outcome::NotCommitted, watch::Watch},
    },
    error::Error,
};

const TABLE: &str = "accede_fence";
/// The reason given when a handler's transaction is gone: sqlx rolls back the whole transaction
/// when a call of `begin()` fails or is canceled.
const ROLLED_BACK: &str = "it was rolled back when the handler failed to begin a savepoint";

impl<DB: OwnTables> Fences for AtPool<DB> {
    type Transaction = FencedTransaction<DB>;

    fn begin(&self, lock_wait: Duration) -> BoxFuture<'_, Result<FencedTransaction<DB>, Error>> {
        Box::pin(async move {
            let pooled = self.acquire_connection().await?;
            begin(self, pooled, self.sqlx_pool(), lock_wait).await
        })
    }

    fn begin_step(
        &self,
        lock_wait: Duration,
    ) -> BoxFuture<'_, Result<FencedTransaction<DB>, PhaseTwoError>> {
        Box::pin(async move {
            let pooled = self.acquire_for_step().await;
            let pooled = pooled.map_err(|error| PhaseTwoError::Unavailable {
                reason: error.to_string(),
            })?;
            let begun = begin(self, pooled, self.steps(), lock_wait);
            begun.await.map_err(|error| match error {
                Error::Database { source, .. } => DB::failure_of_handler(&source),
                other => PhaseTwoError::Failed {
                    reason: other.to_string(),
                },
            })
        })
    }

    fn join(transaction: &mut FencedTransaction<DB>, key: BranchKey) {
        transaction.key = Some(key);
        transaction.is_undecided = true;
    }

    fn backend(transaction: &FencedTransaction<DB>) -> Option<i64> {
        transaction.begun.as_ref()?.backend
    }

    fn commit_tried<'t>(
        &'t self,
        transaction: &'t mut FencedTransaction<DB>,
        tried: Tried<'t>,
    ) -> BoxFuture<'t, Result<(), NotCommitted>> {
        Box::pin(async move {
            let FencedTransaction {
                pooled,
                begun,
                published,
                ..
            } = transaction;
            let broken = |reason: &str| NotCommitted {
                error: Error::Broken {
                    reason: reason.to_owned(),
                },
                certain: true,
            };
            let begun = begun
                .as_ref()
                .ok_or_else(|| broken("it was not begun as a try"))?;
            if !pooled.peek().is_in_transaction() {
                return Err(broken(ROLLED_BACK));
            }
            let renumbered = published.renumber::<DB>(pooled.get()).await;
            renumbered.map_err(|error| NotCommitted {
                error: Error::database("ordering the branch's messages")(error),
                certain: true,
            })?;
            let insert = format!(
                "INSERT INTO {} (xid, branch_id, status, resource, payload, created) \
                 VALUES ({}, {}, {}, {}, {}, {})",
                DB::table(self, TABLE),
                tried.key.xid_column(),
                tried.key.branch_column(),
                Status::Tried.column(),
                DB::text(tried.resource),
                tried.payload.map_or_else(|| "NULL".to_owned(), DB::bytes),
                DB::in_time(begun, left(begun.at, tried.sent, tried.give_up)),
            );
            let watch = Watch::new(self, Some(tried.key.xid), begun.backend);
            let commit = DB::commit_with(pooled, tried.key.xid, begun, insert);
            watch.over(commit).await?;
            pooled.clean();
            Ok(())
        })
    }

    fn open<'t>(
        &'t self,
        key: BranchKey,
        resource: &'t str,
    ) -> BoxFuture<'t, Opened<FencedTransaction<DB>>> {
        // An existing row is locked and returned unchanged. If a transaction is just committing the
        // row, the statement waits for it.
        let enter = enter::<DB>(TABLE, key, resource, Status::Barred);
        Box::pin(async move {
            let (mut pooled, rows) = DB::open(self, enter).await?;
            nesting::enter::<DB>(pooled.get())
                .await
                .map_err(|error| DB::failure(&error))?;
            let status = status::<DB>(&rows)?;
            let transaction = FencedTransaction {
                pool: self.clone(),
                pooled,
                begun: None,
                key: Some(key),
                is_undecided: false,
                published: Published::default(),
            };
            Ok((transaction, status))
        })
    }

    fn claim<'t>(
        &'t self,
        transaction: &'t mut FencedTransaction<DB>,
        key: BranchKey,
        resource: &'t str,
    ) -> BoxFuture<'t, Result<Status, PhaseTwoError>> {
        let enter = enter::<DB>(&DB::table(self, TABLE), key, resource, Status::Running);
        Box::pin(async move {
            transaction.key = Some(key);
            let rows = DB::fetch_rows(transaction.pooled.get(), enter).await;
            status::<DB>(&rows.map_err(|error| DB::failure(&error))?)
        })
    }

    fn payload<'t>(
        &'t self,
        transaction: &'t mut FencedTransaction<DB>,
        key: BranchKey,
    ) -> BoxFuture<'t, Result<Option<Vec<u8>>, PhaseTwoError>> {
        let select = format!(
            "SELECT payload FROM {} WHERE {}{}",
            DB::table(self, TABLE),
            is_of(key),
            DB::AS_LOCKED,
        );
        Box::pin(async move {
            let read = async {
                let rows = DB::fetch_rows(transaction.pooled.get(), select).await?;
                let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
                DB::read_bytes(row, 0)
            };
            read.await.map_err(|error| DB::failure(&error))
        })
    }

    fn receive<'t>(
        &'t self,
        transaction: &'t mut FencedTransaction<DB>,
        message: Uuid,
        subscription: &'t str,
    ) -> BoxFuture<'t, Result<bool, PhaseTwoError>> {
        let insert = format!(
            "INSERT INTO {} (message_id, subscription) VALUES ('{message}', {})",
            DB::table(self, "accede_inbox"),
            DB::text(subscription),
        );
        Box::pin(async move {
            let is_new = match DB::send(transaction.pooled.get(), insert).await {
                Err(sqlx::Error::Database(error)) if error.is_unique_violation() => {
                    DB::await_standby(self).await.map(|()| false)
                }
                inserted => inserted.map(|_| true),
            };
            is_new.map_err(|error| DB::failure(&error))
        })
    }

    fn close_fence<'t>(
        &'t self,
        transaction: &'t mut FencedTransaction<DB>,
        key: BranchKey,
        status: Option<Status>,
        payload: Option<&'t [u8]>,
    ) -> BoxFuture<'t, Result<(), PhaseTwoError>> {
        let update = status.map_or_else(String::new, |status| {
            let payload = payload.map_or_else(String::new, |payload| {
                format!(", payload = {}", DB::bytes(payload))
            });
            format!(
                "UPDATE {} SET status = {}, created = {}{payload} WHERE {}; ",
                DB::table(self, TABLE),
                status.column(),
                DB::NOW,
                is_of(key),
            )
        });
        Box::pin(commit_after(transaction, update))
    }

    fn commit_received<'t>(
        &'t self,
        transaction: &'t mut FencedTransaction<DB>,
    ) -> BoxFuture<'t, Result<(), PhaseTwoError>> {
        // If the handler has ignored a failed statement, PostgreSQL answers a lone COMMIT by
        // rolling back without an error. The `SELECT 1` before it fails instead.
        Box::pin(commit_after(transaction, "SELECT 1; ".to_owned()))
    }

    fn promises<'t>(
        &'t self,
        resource: &'t str,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'t, Result<Vec<Promise>, PhaseTwoError>> {
        Box::pin(async move {
            let rows = DB::query_pool(
                self.phase_two(),
                promises::<DB>(resource, older_than, limit),
            )
            .await;
            let rows = rows.map_err(|error| DB::failure(&error))?;
            let read = |row: &DB::Row| {
                let number = |column| DB::read_int(row, column);
                let (key, status) = ((number(0)?, number(1)?), number(2)?);
                Ok(Promise::read(
                    key,
                    status,
                    number(3)?,
                    DB::read_bytes(row, 4)?,
                ))
            };
            let found: Result<Vec<Option<Promise>>, sqlx::Error> = rows.iter().map(read).collect();
            let found = found.map_err(|error| DB::failure(&error))?;
            Ok(found.into_iter().flatten().collect())
        })
    }

    fn roll_back(transaction: &mut FencedTransaction<DB>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if transaction.begun.is_none() {
                return DB::roll_back_for_reuse(&mut transaction.pooled).await;
            }
            if transaction.pooled.roll_back().await.is_err() {
                transaction.pooled.close().await;
            }
        })
    }

    fn failure(error: &sqlx::Error) -> PhaseTwoError {
        DB::failure_of_handler(error)
    }
}

async fn commit_after<DB: OwnTables>(
    transaction: &mut FencedTransaction<DB>,
    last: String,
) -> Result<(), PhaseTwoError> {
    if !transaction.is_in_transaction() {
        return Err(PhaseTwoError::Failed {
            reason: format!("the local transaction cannot commit: {ROLLED_BACK}"),
        });
    }
    let FencedTransaction {
        pooled, published, ..
    } = transaction;
    let renumbered = published.renumber::<DB>(pooled.get()).await;
    renumbered.map_err(|error| DB::failure_of_handler(&error))?;
    let commit = DB::commit_fenced(transaction.begun.is_some());
    let closed = DB::send_commit(
        transaction.pooled.get(),
        [DB::STILL_OPEN, &last, commit].concat(),
    );
    closed.await.map_err(|error| DB::failure(&error))?;
    if last.is_empty() {
        let confirmed = DB::confirm_repeat(transaction.pooled.get()).await;
        confirmed.map_err(|error| DB::failure(&error))?;
    }
    transaction.pooled.clean();
    Ok(())
}

async fn begin<DB: OwnTables>(
    at: &AtPool<DB>,
    mut pooled: PooledConnection<DB>,
    of: &Pool<DB>,
    lock_wait: Duration,
) -> Result<FencedTransaction<DB>, Error> {
    let begun = DB::begin_try(at, &mut pooled, of, lock_wait).await?;
    nesting::enter::<DB>(pooled.get())
        .await
        .map_err(Error::database("beginning the branch"))?;
    Ok(FencedTransaction {
        pool: at.clone(),
        pooled,
        begun: Some(begun),
        key: None,
        is_undecided: false,
        published: Published::default(),
    })
}

/// Builds the SQL that inserts a missing fence row with the status `otherwise`, locks the row and
/// returns its status.
fn enter<DB: OwnTables>(table: &str, key: BranchKey, resource: &str, otherwise: Status) -> String {
    let insert = format!(
        "INSERT INTO {table} (xid, branch_id, status, resource, created) \
         VALUES ({}, {}, {}, {}, {})",
        key.xid_column(),
        key.branch_column(),
        otherwise.column(),
        DB::text(resource),
        DB::NOW,
    );
    DB::enter(insert, table, key)
}

fn is_of(key: BranchKey) -> String {
    let (xid, branch) = (key.xid_column(), key.branch_column());
    format!("xid = {xid} AND branch_id = {branch}")
}

fn status<DB: OwnTables>(rows: &[DB::Row]) -> Result<Status, PhaseTwoError> {
    let row = rows.last().ok_or_else(|| PhaseTwoError::Failed {
        reason: "the database did not return the branch's row in accede_fence".to_owned(),
    })?;
    Status::read(DB::read_int(row, 0).map_err(|error| DB::failure(&error))?)
}

/// Builds the query for 3PC branches that have voted yes or are pre-committed. Its condition
/// repeats that of the index `accede_fence_open`, so that the database uses the index.
pub(crate) fn promises<DB: OwnTables>(
    resource: &str,
    older_than: Duration,
    limit: usize,
) -> String {
    format!(
        "SELECT xid, branch_id, status, {}, payload FROM accede_fence \
         WHERE resource = {} AND payload IS NOT NULL AND status IN (0, 4) AND {} \
         ORDER BY created LIMIT {limit}",
        DB::age_ms("created"),
        DB::text(resource),
        DB::is_older("created", older_than),
    )
}
