//! Records the reads that the proxy relays, so that a branch which builds on an undone value fails.

use accede_proto::Xid;
use sqlx::{AssertSqlSafe, SqlSafeStr as _};

use super::{Loan, Work};
use crate::store::reads::Basis;

/// The reads of the client's open transaction, until its first write makes it a branch.
#[derive(Debug, Default)]
pub(super) struct EarlyReads(Option<(Xid, Basis)>);

impl EarlyReads {
    /// Removes the reads, and returns them if they were made under this XID in a transaction that
    /// `is_open` still.
    pub(super) fn take(&mut self, xid: Option<Xid>, is_open: bool) -> Option<Basis> {
        let (reader, basis) = self.0.take()?;
        (is_open && xid == Some(reader)).then_some(basis)
    }
}

impl Loan {
    /// Precedes each read that the proxy relays under an XID. It sends nothing to the client's
    /// session.
    ///
    /// # Errors
    /// If the branch can only roll back, or the agent's own connection fails.
    pub async fn before_read(&mut self, work: Work<'_>) -> Result<(), sqlx::Error> {
        if let Some(error) = self.failure() {
            return Err(error.into());
        }
        let Some(xid) = work.xid else { return Ok(()) };
        let basis = if let Some(open) = &mut self.branch {
            &mut open.own_branch().basis
        } else if work.autocommits && !work.is_in_transaction {
            return self
                .pool
                .before_read(xid, &mut Basis::default(), None)
                .await;
        } else {
            let earlier = self.reads.take(work.xid, work.is_in_transaction);
            let basis = earlier.unwrap_or_else(|| self.pool.first_reads().new_basis(work.xid));
            &mut self.reads.0.insert((xid, basis)).1
        };
        let sql = AssertSqlSafe(work.sql).into_sql_str();
        self.pool.before_read(xid, basis, Some(&sql)).await
    }

    /// Follows each BEGIN, COMMIT or ROLLBACK that the proxy relays. A retry of the next transaction
    /// would not repeat the reads so far.
    pub fn forget_reads(&mut self) {
        self.reads = EarlyReads::default();
    }
}
