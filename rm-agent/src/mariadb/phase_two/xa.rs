//! Commits or rolls back prepared transactions.
//!
//! A prepared transaction shows that its branch is unfinished. Its row in `accede_fence`, which
//! becomes visible on commit, shows that it committed. Everything here is therefore idempotent and
//! may run in two processes concurrently.
//!
//! While the session that prepared a transaction is alive, other sessions get an unknown-XID error
//! even though `XA RECOVER` lists it. A transaction counts as gone only after it is missing from
//! that list twice.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, MySql, Row as _, mysql::MySqlRow};
use tokio::time::sleep;

use super::{
    super::{
        AtPool, codes,
        connection::PooledConnection,
        error_number,
        own_tables::enter,
        session::XA_SETTINGS,
        xa::{Names, XaName},
    },
    failure,
};
use crate::{
    engine::{
        phase_two::finish::{BranchKey, PhaseTwoError, PreparedTransaction, PreparedTransactions},
        tables::own_tables::OwnTables as _,
        xa::{
            BARRED,
            missing::commit_missing,
            orders::{BranchSearch, FindsBranches},
        },
    },
    error::Error,
    limits,
};

/// The state of a branch for which `XA COMMIT` or `XA ROLLBACK` found no transaction.
enum BranchState {
    /// The branch is prepared, and another session holds it.
    Prepared,
    /// The branch is not prepared. Holds the status of its row in `accede_fence`, if there is one.
    Gone(Option<i16>),
}

/// Commits a branch. Durable when it returns; a repeat finds the branch's row and does nothing.
async fn commit_prepared(
    pool: &AtPool,
    key: BranchKey,
    payload: &[u8],
) -> Result<(), PhaseTwoError> {
    let name = name(pool, key, payload).await?;
    let mut gone = false;
    for attempt in 0..limits::XA_BAR_ATTEMPTS {
        if attempt > 0 {
            sleep(limits::XA_LOOK_AGAIN).await;
        }
        if commit(pool, key, &name).await? {
            return Ok(());
        }
        let mut pooled = pool.acquire_for_phase_two().await?;
        match read_state(&mut pooled, pool, key, &name).await? {
            // A prepared transaction can be missing from `XA RECOVER` briefly while its session
            // ends, so look once more.
            BranchState::Gone(None) if !gone => gone = true,
            BranchState::Gone(status) => return commit_missing(key, &name.to_string(), status),
            BranchState::Prepared => gone = false,
        }
    }
    Err(held_elsewhere(&name))
}

impl FindsBranches for AtPool {
    type BranchSearch = BranchLookup;

    async fn commit_branch(&self, key: BranchKey, payload: &[u8]) -> Result<(), PhaseTwoError> {
        commit_prepared(self, key, payload).await
    }

    async fn list_prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> Result<PreparedTransactions, PhaseTwoError> {
        prepared(self, older_than, limit).await
    }

    fn confirmed<'a, T: Send>(
        &'a self,
        order: impl Future<Output = Result<T, PhaseTwoError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, PhaseTwoError>> {
        self.durably(order)
    }

    async fn search(&self, key: BranchKey, payload: &[u8]) -> Result<BranchLookup, PhaseTwoError> {
        Ok(BranchLookup {
            name: name(self, key, payload).await?,
            pool: self.clone(),
            key,
            is_rollback_in_doubt: false,
        })
    }
}

/// The state kept while phase two looks for one XA branch in the database.
pub(crate) struct BranchLookup {
    pool: AtPool,
    key: BranchKey,
    name: XaName,
    /// The database reported the rollback as done, but the branch's row in `accede_fence` was still
    /// locked.
    is_rollback_in_doubt: bool,
}

impl BranchSearch for BranchLookup {
    const COMMITS_BY_HAND: &'static str = "XA COMMIT";

    async fn is_prepared(&mut self) -> Result<bool, PhaseTwoError> {
        is_listed(
            &mut self.pool.acquire_for_phase_two().await?,
            &self.pool,
            &self.name,
        )
        .await
    }

    async fn commit(&mut self) -> Result<bool, PhaseTwoError> {
        commit(&self.pool, self.key, &self.name).await
    }

    async fn roll_back(&mut self) -> Result<bool, PhaseTwoError> {
        let ended = end(&self.pool, self.key, "ROLLBACK", &self.name).await?;
        // A fence row that is still locked does not prove that the rollback failed: another agent
        // may be inserting it to block the branch. `fence_off` distinguishes the two cases later.
        self.is_rollback_in_doubt |= ended == End::Unconfirmed;
        Ok(ended == End::Done)
    }

    async fn fence_off(&mut self) -> Result<Option<i16>, PhaseTwoError> {
        fence_off(
            &mut self.pool.acquire_for_phase_two().await?,
            &self.pool,
            self.key,
        )
        .await
    }

    async fn pause(&mut self) {
        sleep(limits::XA_LOOK_AGAIN).await;
    }

    fn obstructed_error(&self) -> PhaseTwoError {
        if self.is_rollback_in_doubt {
            unconfirmed_error("ROLLBACK", &self.name)
        } else {
            held_elsewhere(&self.name)
        }
    }
}

fn held_elsewhere(name: &XaName) -> PhaseTwoError {
    PhaseTwoError::Failed {
        reason: format!(
            "the session that is preparing or has prepared {name} still holds it; the agent \
             will retry, and that session ends after being idle for {:?}. If this persists and \
             XA RECOVER does not list the transaction, MariaDB has hidden it: see the repair \
             steps in docs/guides/xa.md before you restart the server",
            limits::XA_SESSION_SILENCE
        ),
    }
}

async fn names(pool: &AtPool) -> Result<&Names, PhaseTwoError> {
    let names = pool.xa_known().names(pool).await;
    names.map_err(|error| match error {
        Error::Database { source, .. } => failure(&source),
        other => PhaseTwoError::Failed {
            reason: other.to_string(),
        },
    })
}

async fn name(pool: &AtPool, key: BranchKey, payload: &[u8]) -> Result<XaName, PhaseTwoError> {
    let names = names(pool).await?;
    match payload.try_into() {
        Ok(token) => Ok(names.of(key.xid, u64::from_be_bytes(token))),
        Err(_) => Err(PhaseTwoError::stuck(format!(
            "the phase-two order for branch {} of transaction {} does not identify a prepared \
             transaction: its payload has {} bytes instead of 8; upgrade the service, then \
             repair with retry",
            key.branch,
            key.xid,
            payload.len()
        ))),
    }
}

/// The result of `XA COMMIT` or `XA ROLLBACK`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Done,
    /// The transaction does not exist, or another session holds it.
    NotFound,
    /// The database reported success, but the branch's row in `accede_fence` contradicts that.
    Unconfirmed,
}

/// Commits a prepared transaction. Returns false if it is not found.
async fn commit(pool: &AtPool, key: BranchKey, name: &XaName) -> Result<bool, PhaseTwoError> {
    match end(pool, key, "COMMIT", name).await? {
        End::Unconfirmed => Err(unconfirmed_error("COMMIT", name)),
        ended => Ok(ended == End::Done),
    }
}

/// Ends a prepared transaction. `verb` is `COMMIT` or `ROLLBACK`.
async fn end(
    pool: &AtPool,
    key: BranchKey,
    verb: &str,
    name: &XaName,
) -> Result<End, PhaseTwoError> {
    if let Some(mut pooled) = pool.parked().take(key) {
        let message = format!("XA {verb} {name}; {XA_SETTINGS}");
        let ended = sqlx::raw_sql(AssertSqlSafe(message)).execute(pooled.get());
        match ended.await {
            Ok(_) => {
                pooled.session().xa = None;
                pooled.clean();
                return Ok(End::Done);
            }
            // Close the connection that prepared the transaction, and try to end it from another
            // session.
            Err(error) => {
                tracing::debug!(%name, %error, "a parked session failed to end the prepared transaction")
            }
        }
        pooled.close().await;
    }
    pool.parked().wait_for_handover(key).await;
    let mut pooled = pool.acquire_for_phase_two().await?;
    // If the preparing session did not detach the transaction, MariaDB can report a false success.
    // So check the branch's row: it is visible after a commit, and unlocked after a rollback.
    let commits = verb == "COMMIT";
    let lock = if commits { "" } else { " FOR UPDATE NOWAIT" };
    let message = format!("XA {verb} {name}; {}{lock}", read_status(key));
    // An idle connection may have been lost. Resending is safe, because the message is idempotent.
    let send = pooled.first(pool.phase_two(), |connection, _| {
        Box::pin(sqlx::raw_sql(AssertSqlSafe(message.clone())).fetch_all(connection))
    });
    let ended = match send.await {
        Ok(rows) if commits && rows.is_empty() => End::Unconfirmed,
        Ok(_) => End::Done,
        Err(error) => match error_number(&error) {
            Some(codes::XAER_NOTA) => End::NotFound,
            Some(codes::LOCK_WAIT_TIMEOUT | codes::LOCK_NOWAIT) if !commits => End::Unconfirmed,
            _ => return Err(failure(&error)),
        },
    };
    pooled.clean();
    Ok(ended)
}

/// Looks for a branch among the prepared transactions, then for its row in `accede_fence`.
async fn read_state(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    key: BranchKey,
    name: &XaName,
) -> Result<BranchState, PhaseTwoError> {
    if is_listed(pooled, pool, name).await? {
        return Ok(BranchState::Prepared);
    }
    let rows = sqlx::raw_sql(AssertSqlSafe(read_status(key)))
        .fetch_all(pooled.get())
        .await
        .map_err(|error| failure(&error))?;
    pooled.clean();
    let status = rows.first().map(|row: &MySqlRow| row.try_get(0));
    let status = status.transpose().map_err(|error| failure(&error))?;
    Ok(BranchState::Gone(status))
}

fn read_status(key: BranchKey) -> String {
    format!(
        "SELECT status FROM accede_fence WHERE xid = {} AND branch_id = {}",
        key.xid_column(),
        key.branch_column()
    )
}

fn unconfirmed_error(verb: &str, name: &XaName) -> PhaseTwoError {
    PhaseTwoError::stuck(format!(
        "the database acknowledged XA {verb} of {name} but did not perform it; restart the \
         database server to recover the prepared transaction, run `SET SESSION sql_log_bin = \
         0; XA {verb} {name}` on it, then repair with retry. The statement is already in the \
         binary log, and a duplicate would stop the replicas"
    ))
}

/// A row of `XA RECOVER`.
struct Listed {
    format: i64,
    transaction: Vec<u8>,
    branch: Vec<u8>,
}

impl Listed {
    fn read(row: &MySqlRow) -> Result<Self, sqlx::Error> {
        let length = |column| -> Result<usize, sqlx::Error> {
            Ok(usize::try_from(row.try_get_unchecked::<i64, _>(column)?).unwrap_or_default())
        };
        let mut transaction: Vec<u8> = row.try_get_unchecked(3)?;
        let at = length(1)?.min(transaction.len());
        let branch = transaction.split_off(at);
        Ok(Self {
            format: row.try_get_unchecked(0)?,
            transaction,
            branch,
        })
    }

    /// The transaction's XID and name, if it belongs to this cluster and database.
    fn name(&self, names: &Names) -> Option<(accede_proto::Xid, XaName)> {
        match self.format {
            1 => names.read(&self.transaction, &self.branch),
            _ => None,
        }
    }
}

/// Whether the transaction is prepared, regardless of which session holds it.
async fn is_listed(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    name: &XaName,
) -> Result<bool, PhaseTwoError> {
    let listed = listed(pooled).await.map_err(|error| failure(&error))?;
    let names = names(pool).await?;
    let is_it = |row: &Listed| row.name(names).is_some_and(|(_, found)| found == *name);
    Ok(listed.iter().any(is_it))
}

/// All prepared transactions of the server.
async fn listed(pooled: &mut PooledConnection) -> Result<Vec<Listed>, sqlx::Error> {
    pooled.mark_dirty();
    let rows = sqlx::raw_sql("XA RECOVER").fetch_all(pooled.get()).await?;
    pooled.clean();
    rows.iter().map(Listed::read).collect()
}

/// Ensures that a branch which is not prepared never will be. Returns the status of its fence row,
/// or `None` if an agent is preparing the branch or has prepared it.
async fn fence_off(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    key: BranchKey,
) -> Result<Option<i16>, PhaseTwoError> {
    // An existing row is left unchanged, and is locked exclusively from the start so that two
    // agents cannot deadlock on it. An uncommitted row is not waited for, because waiting for a key
    // blocks inserts of neighboring keys.
    let insert = format!(
        "/*M!SET STATEMENT innodb_lock_wait_timeout = 0 FOR*/ \
         INSERT INTO accede_fence (xid, branch_id, status, resource, created) \
         VALUES ({xid}, {branch}, {BARRED}, {}, SYSDATE(6))",
        MySql::text(pool.resource()),
        xid = key.xid_column(),
        branch = key.branch_column(),
    );
    let message = format!(
        "START TRANSACTION; \
         SELECT status FROM accede_fence WHERE xid = {} AND branch_id = {} FOR UPDATE NOWAIT; \
         {}; COMMIT",
        key.xid_column(),
        key.branch_column(),
        enter(&insert, "accede_fence", key, "status"),
    );
    pooled.mark_dirty();
    let answer = sqlx::raw_sql(AssertSqlSafe(message))
        .fetch_all(pooled.get())
        .await;
    let rows = match answer {
        Ok(rows) => rows,
        Err(error) => {
            // Close the connection, because resetting it would lose this library's phase-two
            // settings.
            pooled.close().await;
            return match error_number(&error) {
                Some(codes::LOCK_WAIT_TIMEOUT | codes::LOCK_NOWAIT | codes::LOCK_DEADLOCK) => {
                    Ok(None)
                }
                _ => Err(failure(&error)),
            };
        }
    };
    pooled.clean();
    let status = rows.last().map(|row| row.try_get(0));
    match status.transpose().map_err(|error| failure(&error))? {
        Some(status) => Ok(Some(status)),
        None => Err(PhaseTwoError::Failed {
            reason: "the database did not return the branch's row in accede_fence".to_owned(),
        }),
    }
}

/// Lists up to `limit` prepared transactions of this cluster and database that were first seen at
/// least `older_than` ago, and counts all on the server. The server itself has no maximum for them,
/// and does not know their ages.
async fn prepared(
    pool: &AtPool,
    older_than: Duration,
    limit: usize,
) -> Result<PreparedTransactions, PhaseTwoError> {
    let names = match pool.xa_known().names(pool).await {
        // A database that belongs to no cluster has no prepared branches.
        Err(Error::Configuration(_)) => return Ok(PreparedTransactions::default()),
        _ => self::names(pool).await?,
    };
    let mut pooled = pool.acquire_for_phase_two().await?;
    let listed = match listed(&mut pooled).await {
        // MySQL's answer to a user without XA_RECOVER_ADMIN, for whom the agent prepares nothing.
        Err(error) if error_number(&error) == Some(codes::XAER_RMERR) => Vec::new(),
        listed => listed.map_err(|error| failure(&error))?,
    };
    let ours: Vec<_> = listed.iter().filter_map(|row| row.name(names)).collect();
    let texts: Vec<String> = ours.iter().map(|(_, name)| name.to_string()).collect();
    let ages = pool.xa_known().ages(&texts);
    let mut old: Vec<PreparedTransaction> = ours
        .iter()
        .zip(texts)
        .zip(&ages)
        .filter(|(_, age)| **age >= older_than)
        .map(|(((xid, _), name), age)| PreparedTransaction {
            xid: *xid,
            branch: None,
            name,
            age: *age,
        })
        .collect();
    old.sort_by_key(|one| std::cmp::Reverse(one.age));
    old.truncate(limit.min(limits::PHASE_TWO_BATCH));
    Ok(PreparedTransactions {
        old,
        ours: ours.len() as u64,
        oldest: ages.iter().max().copied().unwrap_or_default(),
        used: listed.len() as u64,
        most: 0,
    })
}
