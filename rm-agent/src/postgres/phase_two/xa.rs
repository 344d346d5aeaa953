//! Commits or rolls back prepared transactions.
//!
//! A prepared transaction shows that its branch is unfinished. Its row in `accede_fence`, which
//! becomes visible on commit, shows that it committed. Everything here is therefore idempotent and
//! may run in two processes concurrently.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Postgres, Row as _};

use super::super::{
    AtPool, codes, connection::PooledConnection, pooler::PHASE_TWO_SETTINGS, standby,
};
use crate::{
    clock,
    engine::{
        phase_two::finish::{BranchKey, PhaseTwoError, PreparedTransaction, PreparedTransactions},
        standby::{confirm, confirm_if_slow},
        tables::own_tables::OwnTables as _,
        xa::{
            BARRED,
            missing::commit_missing,
            name::{branch_of, of_branch},
            orders::{BranchSearch, FindsBranches},
        },
    },
    error::{Error, sql_state},
    limits,
};

/// Commits a prepared XA branch durably. A repeated call finds the branch's fence row and does
/// nothing.
async fn commit_prepared(pool: &AtPool, key: BranchKey) -> Result<(), PhaseTwoError> {
    let mut search = pool.search(key, &[]).await?;
    if search.commit().await? {
        return Ok(());
    }
    let read = format!(
        "SELECT status FROM accede_fence WHERE xid = {} AND branch_id = {}",
        key.xid_column(),
        key.branch_column()
    );
    let rows = sqlx::raw_sql(AssertSqlSafe(read))
        .fetch_all(search.pooled.get())
        .await?;
    search.pooled.clean();
    let status: Option<i16> = rows.first().map(|row| row.try_get(0)).transpose()?;
    commit_missing(key, &search.name, status)?;
    search.await_standby().await
}

impl FindsBranches for AtPool {
    type BranchSearch = BranchLookup;

    async fn commit_branch(&self, key: BranchKey, _: &[u8]) -> Result<(), PhaseTwoError> {
        commit_prepared(self, key).await
    }

    async fn list_prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> Result<PreparedTransactions, PhaseTwoError> {
        prepared(self, older_than, limit).await
    }

    async fn search(&self, key: BranchKey, _: &[u8]) -> Result<BranchLookup, PhaseTwoError> {
        Ok(BranchLookup {
            name: of_branch(prefix(self).await?, key),
            pooled: self.acquire_for_phase_two().await?,
            pool: self.clone(),
            key,
        })
    }
}

/// Looks up and finishes one XA branch in the database.
pub(crate) struct BranchLookup {
    pool: AtPool,
    key: BranchKey,
    /// The name of the branch's prepared transaction.
    name: String,
    pooled: PooledConnection,
}

impl BranchSearch for BranchLookup {
    const COMMITS_BY_HAND: &'static str = "COMMIT PREPARED";

    async fn is_prepared(&mut self) -> Result<bool, PhaseTwoError> {
        let query = format!(
            "SELECT FROM pg_catalog.pg_prepared_xacts \
             WHERE gid = '{}' AND database = current_database()",
            self.name
        );
        let pool = self.pool.phase_two();
        let send = self.pooled.first(pool, |connection, _| {
            Box::pin(sqlx::raw_sql(AssertSqlSafe(query.clone())).fetch_all(connection))
        });
        let rows = send.await?;
        self.pooled.clean();
        if !rows.is_empty() {
            self.await_standby().await?;
        }
        Ok(!rows.is_empty())
    }

    async fn commit(&mut self) -> Result<bool, PhaseTwoError> {
        self.end("COMMIT").await
    }

    async fn roll_back(&mut self) -> Result<bool, PhaseTwoError> {
        self.end("ROLLBACK").await
    }

    async fn fence_off(&mut self) -> Result<Option<i16>, PhaseTwoError> {
        fence_off(&mut self.pooled, &self.pool, self.key).await
    }

    fn obstructed_error(&self) -> PhaseTwoError {
        PhaseTwoError::Failed {
            reason: format!(
                "an agent is currently preparing or ending {}; the order will be retried",
                self.name
            ),
        }
    }
}

impl BranchLookup {
    /// Waits until the synchronous standby, if there is one, has all that this connection has seen.
    /// The primary shows a prepare or a commit even if its own wait for the standby has not ended
    /// well.
    async fn await_standby(&mut self) -> Result<(), PhaseTwoError> {
        self.pooled.mark_dirty();
        confirm::<Postgres>(self.pooled.get()).await?;
        self.pooled.clean();
        Ok(())
    }

    /// Switches to the role that has prepared the branch, which any of its members may, and runs
    /// `command`. That command cannot share a transaction with the switch, so this does not work
    /// behind a pooler.
    async fn run_as_owner(&mut self, command: String) -> Result<(), sqlx::Error> {
        let switch = format!(
            "SELECT pg_catalog.set_config('role', owner, false) FROM pg_catalog.pg_prepared_xacts \
             WHERE gid = '{}'",
            self.name
        );
        let switch = sqlx::raw_sql(AssertSqlSafe(switch));
        switch.execute(self.pooled.get()).await?;
        standby::commit(self.pooled.get(), command).await
    }

    /// Runs `{verb} PREPARED` for the branch. Returns false if there is no such prepared
    /// transaction.
    async fn end(&mut self, verb: &str) -> Result<bool, PhaseTwoError> {
        let message = format!("{verb} PREPARED '{}'", self.name);
        let pool = self.pool.phase_two();
        // A cached connection may be dead. Sending again is safe: a repeat finds the branch
        // finished.
        let send = self.pooled.first(pool, |connection, _| {
            Box::pin(standby::commit(connection, message.clone()))
        });
        let mut ended = match send.await {
            // Reconnecting has failed, so the error's code says nothing about the branch.
            Err(error) if self.pooled.is_closed() => return Err(error.into()),
            ended => ended,
        };
        let state = ended.as_ref().err().and_then(sql_state);
        if state.as_deref() == Some(codes::INSUFFICIENT_PRIVILEGE) && self.pool.sessions_stay() {
            ended = self.run_as_owner(message).await;
            // Replace the connection, so that no other work runs under that role.
            self.pooled.renew(self.pool.phase_two()).await?;
            self.pooled.mark_dirty();
        }
        let Err(error) = ended else {
            self.pooled.clean();
            return Ok(true);
        };
        match sql_state(&error).as_deref() {
            Some(codes::UNDEFINED_OBJECT) => {
                self.pooled.clean();
                Ok(false)
            }
            Some(codes::INSUFFICIENT_PRIVILEGE) => Err(PhaseTwoError::Failed {
                reason: other_role(&mut self.pooled, &self.name).await?,
            }),
            // Another session is finishing the prepared transaction right now.
            Some(codes::OBJECT_NOT_IN_PREREQUISITE_STATE) => Err(PhaseTwoError::Failed {
                reason: format!("{}; the agent will retry", super::message(&error)),
            }),
            _ => Err(error.into()),
        }
    }
}

/// Counts the server's prepared transactions, and lists up to `limit` of this cluster's in this
/// database that are older than `older_than`.
async fn prepared(
    pool: &AtPool,
    older_than: Duration,
    limit: usize,
) -> Result<PreparedTransactions, PhaseTwoError> {
    let prefix = prefix(pool).await?;
    let numbers = format!(
        "SELECT current_setting('max_prepared_transactions')::bigint, count(*),
                count(*) FILTER (WHERE ours.yes),
                coalesce(greatest(0, extract(epoch FROM clock_timestamp() -
                    min(prepared) FILTER (WHERE ours.yes)) * 1000), 0)::bigint
         FROM pg_catalog.pg_prepared_xacts
         CROSS JOIN LATERAL
             (SELECT database = current_database() AND starts_with(gid, '{prefix}') AS yes) ours"
    );
    let numbers = sqlx::raw_sql(AssertSqlSafe(numbers)).fetch_one(pool.phase_two());
    let row = numbers.await?;
    let number = |column: usize| -> Result<u64, sqlx::Error> {
        Ok(u64::try_from(row.try_get::<i64, _>(column)?).unwrap_or_default())
    };
    let mut found = PreparedTransactions {
        most: number(0)?,
        used: number(1)?,
        ours: number(2)?,
        oldest: Duration::from_millis(number(3)?),
        old: Vec::new(),
    };
    if found.ours == 0 {
        return Ok(found);
    }
    let old = format!(
        "SELECT gid, greatest(0, extract(epoch FROM clock_timestamp() - prepared) * 1000)::bigint
         FROM pg_catalog.pg_prepared_xacts
         WHERE database = current_database() AND starts_with(gid, '{prefix}')
           AND prepared < clock_timestamp() - {} * interval '1 millisecond'
         ORDER BY prepared LIMIT {}",
        older_than.as_millis(),
        limit.min(limits::PHASE_TWO_BATCH),
    );
    let old = sqlx::raw_sql(AssertSqlSafe(old)).fetch_all(pool.phase_two());
    for row in old.await? {
        let name: String = row.try_get(0)?;
        let age = u64::try_from(row.try_get::<i64, _>(1)?).unwrap_or_default();
        if let Some(key) = branch_of(prefix, &name) {
            found.old.push(PreparedTransaction {
                xid: key.xid,
                branch: Some(key.branch),
                name,
                age: Duration::from_millis(age),
            });
        }
    }
    Ok(found)
}

async fn prefix(pool: &AtPool) -> Result<&str, PhaseTwoError> {
    let prefix = pool.xa_known().prefix(pool);
    prefix.await.map_err(|error| match error {
        Error::Database { source, .. } => source.into(),
        other => PhaseTwoError::Failed {
            reason: other.to_string(),
        },
    })
}

/// Why the database does not let this role end the prepared transaction.
async fn other_role(pooled: &mut PooledConnection, name: &str) -> Result<String, PhaseTwoError> {
    let query = format!(
        "SELECT current_user::text, \
         (SELECT owner::text FROM pg_catalog.pg_prepared_xacts WHERE gid = '{name}')"
    );
    let rows = sqlx::raw_sql(AssertSqlSafe(query))
        .fetch_all(pooled.get())
        .await?;
    pooled.clean();
    let role = |column: usize| -> Result<String, sqlx::Error> {
        let role = rows
            .first()
            .map(|row| row.try_get::<Option<String>, _>(column));
        Ok(role
            .transpose()?
            .flatten()
            .unwrap_or_else(|| "?".to_owned()))
    };
    let (ours, owner) = (role(0)?, role(1)?);
    Ok(format!(
        "{name} was prepared by the database role {owner}, and {ours} is not allowed to end \
         it: run `GRANT {owner} TO {ours}`, or have an agent of the resource connect as {owner}, \
         which is the only way behind a pooler"
    ))
}

/// Writes a fence so that an unprepared branch can never be prepared, and returns the fence's
/// status. Returns `None` if another agent holds the fence's lock.
async fn fence_off(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    key: BranchKey,
) -> Result<Option<i16>, PhaseTwoError> {
    // An existing fence is left unchanged. For an uncommitted one, the INSERT waits.
    let message = format!(
        "{}; {}; SET LOCAL lock_timeout = {}; \
         INSERT INTO accede_fence (xid, branch_id, status, resource, created) \
         VALUES ({}, {}, {BARRED}, {}, clock_timestamp()) \
         ON CONFLICT (xid, branch_id) DO UPDATE SET xid = accede_fence.xid RETURNING status; COMMIT",
        pool.begin_sql(),
        *PHASE_TWO_SETTINGS,
        limits::XA_BAR_LOCK_TIMEOUT.as_millis(),
        key.xid_column(),
        key.branch_column(),
        Postgres::text(pool.resource()),
    );
    pooled.mark_dirty();
    let began = clock::now();
    let answer = sqlx::raw_sql(AssertSqlSafe(message))
        .fetch_all(pooled.get())
        .await;
    let rows = match answer {
        Ok(rows) => rows,
        Err(error) => {
            pooled.roll_back().await?;
            return match sql_state(&error).as_deref() {
                Some(codes::LOCK_NOT_AVAILABLE) => Ok(None),
                _ => Err(error.into()),
            };
        }
    };
    confirm_if_slow::<Postgres>(pooled.get(), began).await?;
    pooled.clean();
    match rows.first() {
        Some(row) => Ok(Some(row.try_get(0)?)),
        None => Err(PhaseTwoError::Failed {
            reason: "the database did not return the branch's row in accede_fence".to_owned(),
        }),
    }
}
