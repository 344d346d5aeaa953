//! Commits a local transaction that belongs to no global one, once no global transaction can undo
//! its rows. Otherwise that rollback would find the rows changed, and be stuck.
//!
//! The transaction holds its rows' locks in the database, so every branch that has written one has
//! already committed its undo record. Only if there is such a record is the coordinator asked.
//! Logins and other ordinary writes thus continue while it is down.

use sqlx::{AssertSqlSafe, Postgres, postgres::PgRow};

use super::{
    Connection, Local, Proxied, Rows, Scope, commit::committing, kinds, request, unless_canceled,
    with_catalog_timeout,
};
use crate::{
    at::{lock_key::hash, statement::Wait, undo::Changes},
    engine::{pool::connection::Poolable as _, transaction::lock_check::LockCheck},
    error::Error,
    postgres::{
        capture::{BULK, notes, report::Report},
        undecided::{self, Concern},
        undone,
    },
    registrar::RowLocks,
};

fn hashes(locks: &RowLocks) -> Vec<i64> {
    let keys = locks.exclusive.iter().chain(&locks.shared);
    keys.map(|key| hash(key)).collect()
}

/// A number that stands for the tables in the capture's rows.
fn label(rows: &[(&str, &str)]) -> u64 {
    let tables = rows.iter().filter(|(kind, _)| *kind == "table");
    let hashes = tables.map(|(_, table)| hash(table.as_bytes()).cast_unsigned());
    hashes.fold(0, u64::wrapping_add)
}

impl Local<'_> {
    pub(super) async fn commit_ordinary(
        &mut self,
        connection: &mut impl Connection,
        rows: &Rows,
    ) -> Result<(), Error> {
        let rows = kinds(rows)?;
        let mut report = None;
        if self.scope == Scope::Closed {
            // The transaction may only read. The capture triggers have refused writes to their
            // tables, and `Report::read` refuses all other writes.
            report = Some(Report::read(&self.proxied.pool, &rows, false).await?);
        }
        match self.touched(&rows, report).await {
            Some(touched) => {
                let (locks, orphans) = (RowLocks::from(&touched), touched.orphans());
                let concern = Concern {
                    locks: &locks,
                    orphans,
                };
                if self
                    .commit_if_unconcerned(connection, &concern, label(&rows))
                    .await?
                {
                    return Ok(());
                }
                self.wait_for_written(locks, orphans).await?;
            }
            None => self.wait_for_tables(None).await?,
        }
        let committed = connection.ask(&[request("COMMIT")]).await;
        committed.map(drop).map_err(committing)
    }

    /// The keys of the written rows; `None` if they are unknown. Such a write is not refused,
    /// because nothing has to be undone. `report` is the result of reading `rows`, if the caller
    /// has it.
    async fn touched(
        &mut self,
        rows: &[(&str, &str)],
        report: Option<Report<'_>>,
    ) -> Option<Changes> {
        if rows.iter().any(|(kind, _)| *kind == BULK) {
            return None;
        }
        let (proxied, pool) = (self.proxied, &self.proxied.pool);
        let read = async {
            let report = match report {
                Some(report) => report,
                None => Report::read(pool, rows, false).await?,
            };
            let mut catalog = proxied.catalog().await?;
            let touched = notes::touched(pool.planner(), catalog.get(), &report).await?;
            proxied.release(catalog).await.map(|()| touched)
        };
        let touched = with_catalog_timeout(self.branch.lock_wait(), read).await;
        let log =
            |error: &Error| tracing::debug!(%error, "could not tell an ordinary write's keys");
        touched.inspect_err(log).ok()
    }

    /// Like [`wait_for_rows`](Self::wait_for_rows), but an undo matters only if the transaction may have
    /// seen a change before it.
    async fn wait_for_written(&mut self, locks: RowLocks, orphans: bool) -> Result<(), Error> {
        if !self.branch.basis.spans_wait {
            match self.wait_for_rows(locks.clone(), orphans).await {
                Err(Error::Database { source, .. }) if undone::undone_in(&source).is_some() => {}
                waited => return waited,
            }
        }
        let since = self.branch.basis.snapshot.take();
        self.wait_for_rows(locks, orphans).await?;
        let Some(since) = since else { return Ok(()) };
        let check = (since, self.branch.basis.keys.clone());
        self.branch.check_unseen(&self.proxied.pool, &check).await
    }

    /// Waits until no other transaction holds these rows, and fails if one was undone since the
    /// local transaction began. An undo commits before its locks are released.
    ///
    /// `orphans` means that a key was removed which a branch may reference; undo records do not
    /// show such references.
    pub(super) async fn wait_for_rows(
        &mut self,
        locks: RowLocks,
        orphans: bool,
    ) -> Result<(), Error> {
        self.branch.basis.keys = hashes(&locks);
        let keys = &self.branch.basis.keys;
        if keys.is_empty() {
            return Ok(());
        }
        if self.branch.xid.is_none() {
            let condition = Concern {
                locks: &locks,
                orphans,
            }
            .condition();
            let check = self.branch.basis.snapshot.clone().zip(Some(keys.clone()));
            let then = check.as_ref().map(undone::statement).unwrap_or_default();
            let holders = self.proxied.undecided(condition, &then);
            if unless_canceled(&mut self.canceled, holders)
                .await?
                .is_empty()
            {
                return Ok(());
            }
        }
        let (pool, branch, wait) = (&self.proxied.pool, &self.branch, Wait::Block);
        let check = LockCheck { pool, branch, wait };
        unless_canceled(&mut self.canceled, check.all(locks)).await?;
        undone::check_basis(pool, &self.branch.basis).await
    }

    /// Waits for the undecided writers of the tables with these hashes, and fails if one was undone
    /// since the local transaction began. With `None`, it only waits, for those of all tables.
    pub(super) async fn wait_for_tables(&mut self, tables: Option<Vec<i64>>) -> Result<(), Error> {
        let proxied = self.proxied;
        let wait = undecided::wait(&self.branch, tables.as_deref(), |condition| {
            proxied.undecided(condition, "")
        });
        unless_canceled(&mut self.canceled, wait).await?;
        self.branch.basis.keys = tables.unwrap_or_default();
        undone::check_basis(&proxied.pool, &self.branch.basis).await
    }
}

impl Proxied {
    /// Runs the [`undecided::query`] for `condition` and then the SQL `then`, and returns the XIDs.
    async fn undecided(&self, condition: String, then: &str) -> Result<Vec<i64>, Error> {
        let query = undecided::query(&condition, self.has_checkpoint());
        let rows = self.read_records(format!("{query}; {then}")).await?;
        Ok(undecided::xids(&rows))
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        let facts = self.facts.get();
        facts.is_some_and(|facts| facts.checkpoints.is_some())
    }

    /// Runs queries that look for undecided rows.
    pub(super) async fn read_records(&self, sql: String) -> Result<Vec<PgRow>, Error> {
        let ask = async || {
            // Avoid the phase-two connections, which may be waiting for the client's rows.
            let mut catalog = self.catalog().await?;
            let rows = sqlx::raw_sql(AssertSqlSafe(sql.clone())).fetch_all(catalog.get());
            Ok::<_, Error>((rows.await, catalog))
        };
        let read = async {
            let (mut rows, mut catalog) = ask().await?;
            // A connection that has only been borrowed lately may have died unnoticed.
            if rows.as_ref().is_err_and(Postgres::is_lost) {
                catalog.close().await;
                (rows, catalog) = ask().await?;
            }
            let rows = rows.map_err(Error::database(undecided::LOOKING))?;
            self.release(catalog).await.map(|()| rows)
        };
        with_catalog_timeout(self.pool.lock_wait(), read).await
    }
}
