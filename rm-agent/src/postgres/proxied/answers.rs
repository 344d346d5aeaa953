//! Confirms answers that may be true only because of another transaction's undecided change: "no
//! such row", "nothing inserted" and "duplicate key".
//!
//! Each is traced to the row locks of the rows that it is about. The branch waits until no other
//! transaction holds them, and fails if one was undone meanwhile. The library does the same in
//! [`missed`](crate::engine::transaction::missed).

use std::{collections::BTreeSet, sync::Arc};

use super::{Connection, Local, Mode, kinds, request, with_catalog_timeout};
use crate::{
    engine::reads::Snapshot,
    error::Error,
    postgres::{
        capture::{
            notes,
            report::{Report, table_id},
        },
        catalog::TableInfo,
        duplicate::{self, Duplicate},
        lookup::{is_unanswerable, looking_up},
    },
    registrar::{LockKey, RowLocks},
};

pub(super) type Keys = BTreeSet<Vec<u8>>;

impl Local<'_> {
    /// Remembers the rows that `INSERT … ON CONFLICT` has skipped so far, so that
    /// [`confirm`](Self::confirm) waits for their row locks.
    ///
    /// # Errors
    /// If the database fails. After an error from any `doubt_…` method, the caller must fail the
    /// transaction.
    pub async fn doubt_skipped(&mut self, connection: &mut impl Connection) -> Result<(), Error> {
        if self.proxied.mode == Mode::Xa {
            return Ok(());
        }
        let skipped = [request("SELECT * FROM accede_capture.skipped()")];
        let rows = connection.ask(&skipped).await.map_err(looking_up)?;
        let report = Report::read(&self.proxied.pool, &kinds(&rows)?, false).await?;
        self.note_reported_skips(&report, &[]).await
    }

    /// Remembers the rows that the capture reports as skipped by ON CONFLICT, so that `confirm`
    /// waits for their row locks. Leaves out `locked`, which the branch is about to lock anyway.
    pub(super) async fn note_reported_skips(
        &mut self,
        report: &Report<'_>,
        locked: &[LockKey],
    ) -> Result<(), Error> {
        if report.skipped.is_empty() {
            return Ok(());
        }
        // The skips may be those of any earlier statement.
        self.snapshot_for_doubts = None;
        self.proxied.use_locked(report)?;
        let planner = self.proxied.pool.planner();
        let mut catalog = self.proxied.catalog().await?;
        let keys = notes::skipped_keys(planner, catalog.get(), report);
        let mut keys = with_catalog_timeout(self.branch.lock_wait(), keys).await?;
        self.proxied.release(catalog).await?;
        keys.retain(|key| locked.binary_search_by(|known| (**known).cmp(key)).is_err());
        self.unconfirmed.extend(keys);
        Ok(())
    }

    /// Remembers the row that caused a unique violation, so that [`confirm`](Self::confirm) waits
    /// for its row locks.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn doubt_duplicate(&mut self, duplicate: Duplicate<'_>) -> Result<(), Error> {
        if self.proxied.mode == Mode::Xa || duplicate.index.is_empty() {
            return Ok(());
        }
        let (connections, time_limit) = (self.proxied.pool.sqlx_pool(), self.branch.lock_wait());
        let keys = async {
            if let Some(index) = duplicate.index(connections).await?
                && let Some(info) = self.lockable_table(&index.table_id).await?
            {
                return duplicate.keys(connections, index, &info.table).await;
            }
            Ok(Keys::new())
        };
        let keys = duplicate::or_none(with_catalog_timeout(time_limit, keys).await)?;
        self.unconfirmed.extend(keys);
        Ok(())
    }

    /// The metadata of a table that the capture has reported; `None` if no branch can have written
    /// the table.
    pub(super) async fn lockable_table(
        &mut self,
        id: &str,
    ) -> Result<Option<Arc<TableInfo>>, Error> {
        let (planner, id) = (self.proxied.pool.planner(), table_id(id)?);
        let mut catalog = self.proxied.catalog().await?;
        let info = with_catalog_timeout(
            self.branch.lock_wait(),
            planner.captured_table(id, catalog.get()),
        )
        .await;
        match info {
            Err(Error::Table { .. }) => Ok(None),
            Err(Error::Database { source, .. }) if is_unanswerable(&source) => Ok(None),
            Err(error) => Err(error),
            Ok(info) => self.proxied.release(catalog).await.map(|()| Some(info)),
        }
    }

    /// Waits until no other transaction holds the row locks that the `doubt_…` methods have
    /// collected, and fails if one of those rows was undone.
    ///
    /// # Errors
    /// The coordinator's refusal of the wait for a row lock, or the stale read that
    /// [`failed`](Self::failed) explains.
    pub async fn confirm(&mut self) -> Result<(), Error> {
        let first = self.branch.basis.snapshot.clone();
        self.branch.basis.snapshot = self.snapshot_for_doubts.take().or_else(|| first.clone());
        let confirmed = self.wait_for_unconfirmed().await;
        self.branch.basis.snapshot = first;
        confirmed
    }

    /// Names a snapshot that precedes the statements behind the next doubts.
    pub fn doubt_since(&mut self, snapshot: &str) {
        self.snapshot_for_doubts = Snapshot::parse(snapshot);
    }

    async fn wait_for_unconfirmed(&mut self) -> Result<(), Error> {
        let keys = std::mem::take(&mut self.unconfirmed).into_iter();
        let locks = RowLocks {
            shared: keys.map(LockKey::from).collect(),
            ..RowLocks::default()
        };
        self.wait_for_rows(locks, false).await?;
        let tables = Vec::from_iter(std::mem::take(&mut self.unconfirmed_tables));
        if tables.is_empty() {
            return Ok(());
        }
        self.wait_for_tables(tables).await
    }
}
