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
        capture::{
            BULK, notes,
            report::{Report, unknown_format},
        },
        migration::Migrating,
        undecided::{self, Concern, Unknown},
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
        let mut bulk = rows.iter().find(|(kind, _)| *kind == BULK).map(|row| row.1);
        match self.touched(&rows, report).await {
            Some(touched) => {
                let (locks, orphans) = (RowLocks::from(&touched), touched.orphans());
                let concern = Concern {
                    locks: &locks,
                    orphans,
                };
                self.note_collisions(&locks);
                if bulk.is_none()
                    && (self.commit_if_unconcerned(connection, &concern, label(&rows))).await?
                {
                    return Ok(());
                }
                self.wait_for_written(locks, orphans).await?;
            }
            None => bulk = Some(""),
        }
        if let Some(tables) = bulk {
            let tables: Option<Vec<i64>> = tables.split(' ').map(|it| it.parse().ok()).collect();
            self.wait_for_writers(Unknown::Written(tables.as_deref()))
                .await?;
        }
        let committed = connection.ask(&[request("COMMIT")]).await;
        committed.map(drop).map_err(committing)
    }

    pub(super) async fn confirm_migration(
        &mut self,
        connection: &mut impl Connection,
    ) -> Result<(), Error> {
        let Some(migrating) = self.open.migrating.take().filter(Migrating::needs_check) else {
            return Ok(());
        };
        let rows = connection
            .ask(&[request("SELECT pg_catalog.pg_backend_pid()")])
            .await;
        let backend = rows.map_err(committing)?.concat().concat().parse();
        let backend = backend.map_err(|_| unknown_format())?;
        let confirmed = (self.proxied.pool).confirm_migration(&self.branch, &migrating, backend);
        unless_canceled(&mut self.canceled, Box::pin(confirmed)).await
    }

    fn note_collisions(&self, locks: &RowLocks) {
        let pool = &self.proxied.pool;
        if let (Some((statement, table)), Some(turns)) =
            (&self.open.unnamed, pool.registrar().turns())
        {
            let rows = turns.taken_among(pool.resource(), table, &locks.exclusive);
            if !rows.is_empty() {
                self.proxied.collisions.note(*statement, rows);
            }
        }
    }

    /// The keys of the noted rows; `None` if they are unknown. Such a write is not refused,
    /// because nothing has to be undone. `report` is the result of reading `rows`, if the caller
    /// has it.
    async fn touched(
        &mut self,
        rows: &[(&str, &str)],
        report: Option<Report<'_>>,
    ) -> Option<Changes> {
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
            if self.proxied.pool.is_free_in_crowd(&locks).await {
                return undone::check_basis(&self.proxied.pool, &self.branch.basis).await;
            }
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
    /// since the local transaction began.
    pub(super) async fn wait_for_tables(&mut self, tables: Vec<i64>) -> Result<(), Error> {
        self.wait_for_writers(Unknown::Searched(&tables)).await?;
        self.branch.basis.keys = tables;
        undone::check_basis(&self.proxied.pool, &self.branch.basis).await
    }

    async fn wait_for_writers(&mut self, rows: Unknown<'_>) -> Result<(), Error> {
        let proxied = self.proxied;
        let wait = undecided::wait(&self.branch, rows, |condition| {
            proxied.undecided(condition, "")
        });
        unless_canceled(&mut self.canceled, wait).await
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
