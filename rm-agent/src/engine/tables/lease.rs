//! Leases and sequences in the application's own database: the tables `accede_lease` and `accede_sequence`.

use std::time::Duration;

use tokio::{task::JoinHandle, time::timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use super::{messages::missing, own_tables::OwnTables};
use crate::engine::{phase_two::finish::PhaseTwoError, pool::AtPool};
use crate::{
    clock,
    error::Error,
    limits::{MAX_LEASE_NAME_BYTES, MAX_LEASE_TERM, MIN_LEASE_TERM},
};

/// A lock held in a database and renewed in the background. Dropping it releases it in the
/// background.
///
/// A holder that was paused may outlive its lease. Only [`fence`](crate::any::AtConnection::fence)
/// stops it from writing.
#[derive(Debug)]
#[must_use = "dropping the lease releases it"]
pub struct Lease {
    token: u64,
    lost: CancellationToken,
    held: DropGuard,
    keeper: JoinHandle<()>,
}

impl Lease {
    /// Returns the fencing token, which is greater than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Waits until the lease is lost and the holder must stop: another holder has it, or it could
    /// not be renewed within its term.
    pub async fn lost(&self) {
        self.lost.cancelled().await;
    }

    /// Releases the lease. If the database is unreachable, the lease expires at the end of its
    /// term.
    pub async fn release(self) {
        drop(self.held);
        // Ignore the error: the renewal task fails only if its runtime shuts down.
        let _ = self.keeper.await;
    }
}

impl<DB: OwnTables> AtPool<DB> {
    /// Acquires the lease `name`, or returns `None` if another holder has it.
    ///
    /// Each `term` is measured by the database's clock. The coordinator is not involved.
    ///
    /// # Errors
    /// Fails if the name or the term is out of bounds, the table is missing, or the database
    /// returns an error.
    pub async fn lease(&self, name: &str, term: Duration) -> Result<Option<Lease>, Error> {
        if !(MIN_LEASE_TERM..=MAX_LEASE_TERM).contains(&term) {
            let text = format!(
                "the term of the lease {name:?} is {term:?}; it must be between \
                 {MIN_LEASE_TERM:?} and {MAX_LEASE_TERM:?}"
            );
            return Err(Error::Configuration(text));
        }
        let (row, owner, asked) = (
            format!("name = {}", name_in_sql::<DB>(name)?),
            Uuid::new_v4(),
            clock::now(),
        );
        let (now, until) = (DB::NOW, DB::after(term));
        // Check with a plain read first whether the lease is taken. Unlike a write, a read does not
        // wait for the row, which the holder's transactions lock.
        if self
            .token_where(&format!("{row} AND until > {now}"))
            .await?
            .is_some()
        {
            return Ok(None);
        }
        let take = format!(
            "INSERT INTO accede_lease (name, token) VALUES ({}, 0) {}; \
             UPDATE accede_lease SET token = token + 1, owner = '{owner}', until = {until} \
             WHERE {row} AND (until IS NULL OR until <= {now})",
            name_in_sql::<DB>(name)?,
            DB::unless_taken("token"),
        );
        DB::finish(self, take)
            .await
            .map_err(failed("acquiring a lease"))?;
        let own = format!("{row} AND owner = '{owner}'");
        let Some(token) = self.token_where(&own).await? else {
            return Ok(None);
        };
        let (pool, lost, released) = (
            self.clone(),
            CancellationToken::new(),
            CancellationToken::new(),
        );
        let (tell, held) = (lost.clone().drop_guard(), released.clone().drop_guard());
        let keeper = tokio::spawn(async move {
            // A renewal is never canceled midway, because it could then take effect after the
            // release.
            pool.renew_until(&released, &own, term, asked.into()).await;
            drop(tell);
            released.cancelled().await;
            let release = format!("UPDATE accede_lease SET owner = NULL, until = NULL WHERE {own}");
            let _ = tokio::time::timeout(term, DB::finish(&pool, release)).await;
        });
        Ok(Some(Lease {
            token,
            lost,
            held,
            keeper,
        }))
    }

    /// Renews the lease until it is released or lost.
    async fn renew_until(
        &self,
        released: &CancellationToken,
        own: &str,
        term: Duration,
        mut renewed: tokio::time::Instant,
    ) {
        while released
            .run_until_cancelled(tokio::time::sleep(term / 3))
            .await
            .is_some()
        {
            let (asked, renew) = (
                clock::now(),
                format!(
                    "UPDATE accede_lease SET until = {} WHERE {own}",
                    DB::after(term)
                ),
            );
            let renewal = async {
                DB::finish(self, renew)
                    .await
                    .map_err(failed("renewing a lease"))?;
                self.token_where(own).await
            };
            match timeout_at(renewed + term, renewal).await {
                Ok(Ok(Some(_))) => renewed = asked.into(),
                Ok(Err(error)) if renewed + term > (clock::now() + term / 3).into() => {
                    tracing::warn!(%error, "failed to renew a lease; retrying")
                }
                _ => return,
            }
        }
    }

    async fn token_where(&self, condition: &str) -> Result<Option<u64>, Error> {
        let rows = DB::query_pool(
            self.phase_two(),
            format!("SELECT token FROM accede_lease WHERE {condition}"),
        )
        .await;
        let token = rows.and_then(|rows| rows.first().map(|row| DB::read_int(row, 0)).transpose());
        Ok(token
            .map_err(missing::<DB>("accede_lease", "reading a lease"))?
            .map(i64::unsigned_abs))
    }

    /// Durably reserves the next `count` numbers of a sequence in this database, and returns the
    /// last one. Use it as a source for `accede_tm_client::Sequence`.
    ///
    /// # Errors
    /// Fails if the name is out of bounds, the table is missing, or the database returns an error.
    pub async fn take_numbers(&self, sequence: &str, count: u32) -> Result<u64, Error> {
        let (name, doing) = (name_in_sql::<DB>(sequence)?, "reserving sequence numbers");
        let take = format!(
            "INSERT INTO accede_sequence (name, taken) VALUES ({name}, {count}) {}; \
             SELECT taken FROM accede_sequence WHERE name = {name}{}",
            DB::or_set("accede_sequence", "taken", &|old| format!(
                "{old} + {count}"
            )),
            DB::AS_LOCKED,
        );
        let (mut pooled, rows) = DB::open(self, take).await.map_err(failed(doing))?;
        let committed = async {
            let last = DB::read_int(rows.last().ok_or(sqlx::Error::RowNotFound)?, 0)?;
            DB::send(pooled.get(), DB::commit_fenced(false).to_owned()).await?;
            pooled.clean();
            Ok(last.unsigned_abs())
        };
        committed.await.map_err(Error::database(doing))
    }
}

pub(crate) fn name_in_sql<DB: OwnTables>(name: &str) -> Result<String, Error> {
    if name.is_empty() || name.len() > MAX_LEASE_NAME_BYTES || name.contains('\0') {
        let text = format!(
            "{name:.60?} is not a valid lock or sequence name; use 1 to \
             {MAX_LEASE_NAME_BYTES} bytes and no NUL"
        );
        return Err(Error::Configuration(text));
    }
    Ok(DB::text(name))
}

fn failed(doing: &'static str) -> impl FnOnce(PhaseTwoError) -> Error {
    move |error| Error::Database {
        doing,
        source: sqlx::Error::Io(std::io::Error::other(error)),
    }
}
