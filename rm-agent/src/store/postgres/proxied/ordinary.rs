//! Commits a local transaction that belongs to no global one, once no global transaction can undo
//! its rows. Otherwise that rollback would find the rows changed, and be stuck.
//!
//! The transaction holds its rows' locks in the database, so every branch that has written one has
//! already committed its undo record. Only if there is such a record is the coordinator asked.
//! Logins and other ordinary writes thus continue while it is down.

use accede_proto::Xid;
use sqlx::{AssertSqlSafe, Row as _};
use tokio::time::sleep;

use super::{
    Connection, Local, Rows, Scope, commit::committing, kinds, request, unless_canceled,
    with_catalog_timeout,
};
use crate::{
    at::{lock_key::hash, statement::Wait},
    error::Error,
    limits,
    registrar::{RefusalCode, Refused, RowLocks},
    store::{
        phase_two::finish::UNDOABLE,
        postgres::{
            capture::{
                notes::{self, Touched},
                report::Report,
            },
            undone,
        },
        transaction::lock_check::LockCheck,
    },
};

/// The value of `kind` that `accede_capture.take_local` returns when the keys of the written rows
/// cannot be known.
const BULK: &str = "bulk";

impl Local<'_> {
    pub(super) async fn commit_ordinary(
        &mut self,
        connection: &mut impl Connection,
        rows: &Rows,
    ) -> Result<(), Error> {
        let rows = kinds(rows)?;
        if self.scope == Scope::Closed {
            // The transaction may only read. The capture triggers have refused writes to their
            // tables, and `Report::read` refuses all other writes.
            Report::read(&self.proxied.pool, &rows, false).await?;
        }
        match self.touched(&rows).await {
            Some(Touched { keys, orphans }) => {
                self.wait_for_rows(RowLocks::from(&keys), orphans).await?;
            }
            None => self.wait_for_all().await?,
        }
        let committed = connection.ask(&[request("COMMIT")]).await;
        committed.map(drop).map_err(committing)
    }

    /// The keys of the written rows; `None` if they are unknown. Such a write is not refused,
    /// because nothing has to be undone.
    async fn touched(&mut self, rows: &[(&str, &str)]) -> Option<Touched> {
        if rows.iter().any(|(kind, _)| *kind == BULK) {
            return None;
        }
        let (proxied, pool) = (self.proxied, &self.proxied.pool);
        let read = async {
            let report = Report::read(pool, rows, false).await?;
            let mut catalog = proxied.catalog().await?;
            let touched = notes::touched(pool.planner(), catalog.get(), &report).await?;
            proxied.release(catalog).await.map(|()| touched)
        };
        let touched = with_catalog_timeout(self.branch.remaining(), read).await;
        let log =
            |error: &Error| tracing::debug!(%error, "could not tell an ordinary write's keys");
        touched.inspect_err(log).ok()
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
        let keys = locks.exclusive.iter().chain(&locks.shared);
        self.branch.basis.keys = keys.map(|key| hash(key)).collect();
        let keys = &self.branch.basis.keys;
        if keys.is_empty() {
            return Ok(());
        }
        let check = self.branch.basis.snapshot.clone().zip(Some(keys.clone()));
        if self.branch.xid.is_none() {
            let overlaps = format!(
                "{orphans} OR row_keys IS NULL OR EXISTS (SELECT FROM pg_catalog.unnest(row_keys) k \
                 WHERE (k IN (SELECT pg_catalog.unnest('{}'::bigint[]))) IS TRUE)",
                undone::array(keys.iter().copied())
            );
            let then = check.as_ref().map(undone::statement).unwrap_or_default();
            if self.undecided(&overlaps, &then).await?.is_empty() {
                return Ok(());
            }
        }
        let (pool, branch, wait) = (&self.proxied.pool, &self.branch, Wait::Block);
        let waits = async {
            let (mut exclusive, mut shared) = (locks.exclusive, locks.shared);
            while !exclusive.is_empty() || !shared.is_empty() {
                let [exclusive, shared] = [&mut exclusive, &mut shared]
                    .map(|keys| keys.split_off(keys.len().saturating_sub(limits::MAX_ROW_LOCKS)));
                let part = RowLocks {
                    exclusive,
                    shared,
                    ..RowLocks::default()
                };
                LockCheck { pool, branch, wait }.all(part).await?;
            }
            Ok(())
        };
        unless_canceled(&mut self.canceled, waits).await?;
        match check {
            Some(check) => undone::check_on_own_connection(pool, &check).await,
            None => Ok(()),
        }
    }

    /// Waits for every transaction that is undecided in this database now. If the rollback of one
    /// needs these rows, it cannot finish, and the wait times out.
    async fn wait_for_all(&mut self) -> Result<(), Error> {
        let mut awaited = self.undecided("true", "").await?;
        while let Some(&first) = awaited.first() {
            if self.branch.wait_limit().is_zero() {
                let holder = Xid::from_u64(first.cast_unsigned());
                let message = format!(
                    "this write is too large to check row by row, or changes a table that it has \
                     locked, so it waits for all global transactions in this database, and {:016x} \
                     has not ended; retry it, or split it into smaller local transactions",
                    first.cast_unsigned()
                );
                let refused = Refused::new(RefusalCode::HolderBlocked, message);
                return Err(Refused { holder, ..refused }.into());
            }
            let pause = async {
                sleep(limits::BLOCKED_AGAIN).await;
                Ok(())
            };
            unless_canceled(&mut self.canceled, pause).await?;
            let among = format!("xid = ANY ('{}')", undone::array(awaited.into_iter()));
            awaited = self.undecided(&among, "").await?;
        }
        Ok(())
    }

    /// The XIDs of the branches that can still be undone and whose undo records meet `condition`.
    /// The SQL in `then` runs afterward, in the same round trip.
    async fn undecided(&mut self, condition: &str, then: &str) -> Result<Vec<i64>, Error> {
        let query = format!(
            "SELECT DISTINCT xid FROM undo_log WHERE log_status = {UNDOABLE} AND ({condition}); {then}"
        );
        let proxied = self.proxied;
        let read = async {
            // Avoid the phase-two connections, which may be waiting for this transaction's rows.
            let mut catalog = proxied.catalog().await?;
            let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(catalog.get());
            let rows = rows
                .await
                .map_err(Error::database("looking for undecided rows"))?;
            proxied.release(catalog).await.map(|()| rows)
        };
        let rows = unless_canceled(
            &mut self.canceled,
            with_catalog_timeout(proxied.pool.lock_wait(), read),
        )
        .await?;
        Ok(rows
            .iter()
            .filter_map(|row| row.try_get("xid").ok())
            .collect())
    }
}
