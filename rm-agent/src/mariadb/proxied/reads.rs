//! Records the reads that the proxy relays, so that a branch which builds on an undone value fails.

use std::time::Instant;

use accede_proto::Xid;

use super::{Loan, Work};
use crate::{
    at::access::Names,
    engine::reads::{
        Basis, Snapshot,
        sources::{Locks, Source},
    },
    mariadb::{AtPool, undone::snapshot_after},
};

/// The reads of the client's open transaction, until its first write makes it a branch.
#[derive(Debug, Default)]
pub(super) struct EarlyReads(Option<(Xid, Basis)>);

impl EarlyReads {
    pub(super) fn basis(&mut self) -> Option<&mut Basis> {
        self.0.as_mut().map(|(_, basis)| basis)
    }

    /// Takes the reads, if they were made under this XID.
    pub(super) fn take(&mut self, xid: Option<Xid>) -> Option<Basis> {
        let taken = self.0.take_if(|(reader, _)| xid == Some(*reader));
        taken.map(|(_, basis)| basis)
    }
}

/// Precedes the first read of a transaction that may get an XID later. Returns what to pass to
/// [`Loan::inherit_snapshot`] then.
pub async fn count_undos(pool: &AtPool) -> i64 {
    pool.undos().recent_count().await
}

impl Loan {
    /// Notes that the open transaction's snapshot is older than its first read under `xid`. It sees
    /// at least this many undos, and was taken no earlier than `since`.
    ///
    /// # Errors
    /// If the agent's own connection fails.
    pub async fn inherit_snapshot(
        &mut self,
        xid: Xid,
        undos: i64,
        since: Instant,
    ) -> Result<(), sqlx::Error> {
        if self.branch.is_none() {
            let earlier = self.reads.take(Some(xid));
            let mut basis = earlier.unwrap_or_else(|| self.pool.first_reads().new_basis(Some(xid)));
            let both = basis
                .snapshot
                .take()
                .into_iter()
                .chain([snapshot_after(undos)]);
            basis.snapshot = both.reduce(Snapshot::earlier);
            basis.view.open(since);
            // The statements from before the XID are unknown.
            basis.sources.add(Source {
                names: Names::everything(),
                snapshot: basis.snapshot.clone(),
                locks: Locks::None,
            });
            self.reads = EarlyReads(Some((xid, basis)));
        }
        Ok(())
    }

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
        let read = (work.sql, work.parameters.is_some());
        let basis = if let Some(open) = &mut self.branch {
            &mut open.own_branch().basis
        } else if work.autocommits && !work.is_in_transaction {
            self.reads = EarlyReads::default();
            return self
                .pool
                .before_read(xid, &mut Basis::default(), read)
                .await;
        } else {
            let earlier = self.reads.take(work.xid).filter(|_| work.is_in_transaction);
            let basis = earlier.unwrap_or_else(|| self.pool.first_reads().new_basis(work.xid));
            &mut self.reads.0.insert((xid, basis)).1
        };
        self.pool.before_read(xid, basis, read).await
    }

    /// Precedes the end of a branch whose transaction goes on. Its next branch builds on the same
    /// reads.
    pub(super) fn keep_reads(&mut self) {
        if let Some(branch) = self.branch.as_mut().and_then(|open| open.branch.as_mut())
            && let Some(xid) = branch.xid
        {
            self.reads = EarlyReads(Some((xid, std::mem::take(&mut branch.basis))));
        }
    }

    /// Follows each BEGIN, COMMIT or ROLLBACK that the proxy relays. A retry of the next transaction
    /// would not repeat the reads so far.
    pub fn forget_reads(&mut self) {
        (self.reads, self.ordinary_basis, self.published) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use sqlx::MySql;

    use super::*;
    use crate::{
        engine::tests::{Fixture, own, xid},
        error::Error,
        mariadb::session::send,
    };

    const READ: &str = "SELECT count FROM stock";
    const SAVE: &str = "UPDATE stock SET count = 4";

    fn work(sql: &str, is_in_transaction: bool) -> Work<'_> {
        Work {
            xid: Some(xid(2)),
            sql,
            parameters: None,
            is_in_transaction,
            autocommits: true,
        }
    }

    /// Lends a session on the server's own socket, while transaction 1 has an undecided write.
    async fn lend() -> (Fixture<MySql>, Loan) {
        let stock =
            "CREATE TABLE stock (id INT PRIMARY KEY, count INT); INSERT INTO stock VALUES (1, 10)";
        let f = Fixture::<MySql>::new(stock).await;
        let socket = f.rows("SELECT @@socket").await.remove(0);
        let loan = Loan::connect(f.pool.clone(), socket.as_ref(), true).await;
        let mut loan = loan.expect("connects");
        relay(&mut loan, &format!("USE {}", f.pool.database())).await;
        let written = f.branch(xid(1), &["UPDATE stock SET count = 5"]).await;
        written.expect("writes");
        (f, loan)
    }

    async fn relay(loan: &mut Loan, sql: &str) {
        send(loan.pooled.get(), sql.to_owned()).await.expect(sql);
    }

    async fn undo(f: &Fixture<MySql>) {
        f.roll_back(xid(1), 1).await.expect("undone");
        f.registrar.release();
    }

    #[tokio::test]
    async fn lone_write_after_a_relayed_read_of_an_undone_value_is_not_retried() {
        let (f, mut loan) = lend().await;
        loan.before_read(work(READ, false)).await.expect("notes");
        undo(&f).await;
        let error = loan.run(work(SAVE, false)).await.expect_err("stale");
        assert!(matches!(own(&error), Error::StaleRead { .. }), "{error}");
        assert_eq!(f.number(READ).await, 10);
        loan.before_read(work(READ, false)).await.expect("notes");
        loan.run(work(SAVE, false))
            .await
            .expect("it has read again");
    }

    #[tokio::test]
    async fn branch_inherits_the_reads_of_its_own_transaction_only() {
        for is_same_transaction in [true, false] {
            let (f, mut loan) = lend().await;
            relay(&mut loan, "BEGIN").await;
            loan.before_read(work(READ, true)).await.expect("notes");
            if !is_same_transaction {
                relay(&mut loan, "COMMIT; BEGIN").await;
                loan.forget_reads();
            }
            undo(&f).await;
            let take = work("UPDATE stock SET count = count - 5", true);
            loan.run(take).await.expect("updates");
            let committed = loan.commit().await;
            let is_stale = committed.is_err_and(|e| matches!(own(&e), Error::StaleRead { .. }));
            assert_eq!(is_stale, is_same_transaction);
            assert_eq!(f.number(READ).await, if is_stale { 10 } else { 5 });
        }
    }
}
