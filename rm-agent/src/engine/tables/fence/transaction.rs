//! The local transaction that handlers receive.

use accede_proto::Xid;

use crate::engine::{
    dialect::Steps,
    phase_two::finish::BranchKey,
    pool::{AtPool, connection::PooledConnection},
    tables::{
        messages::published::Published,
        own_tables::{Begun, OwnTables},
    },
    transaction::statement::Statement,
};

/// The local transaction that a handler receives for its work.
///
/// It dereferences to the connection, so use it like an sqlx transaction: `.execute(&mut *tx)`. The
/// library commits it atomically with the fence row that records the branch's progress, so do not
/// run `COMMIT` or `ROLLBACK` in it. Savepoints are allowed (`tx.begin()` from
/// [`sqlx::Connection`]).
pub struct FencedTransaction<DB: OwnTables> {
    pub(super) pool: AtPool<DB>,
    pub(super) pooled: PooledConnection<DB>,
    /// When and in which session the transaction began. Set for a TCC or 3PC phase one and for a
    /// saga step; `None` on a phase-two connection.
    pub(super) begun: Option<Begun<DB>>,
    pub(super) key: Option<BranchKey>,
    /// The global decision is still pending, so this work may be rolled back without a trace. False
    /// for a saga step, which takes effect immediately.
    pub(super) is_undecided: bool,
    pub(crate) published: Published,
}

impl<DB: OwnTables> FencedTransaction<DB> {
    /// Returns the XID of the global transaction. It is `None` only before the branch is
    /// registered, which a handler never sees.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        self.key.map(|key| key.xid)
    }

    /// Returns the branch's number within the global transaction, starting at 1.
    #[must_use]
    pub fn branch(&self) -> Option<u32> {
        self.key.map(|key| key.branch)
    }

    /// The branch whose decision this transaction's messages must wait for, if any.
    pub(crate) fn undecided(&self) -> Option<(Xid, Option<u32>)> {
        let key = self.key.filter(|_| self.is_undecided)?;
        Some((key.xid, Some(key.branch)))
    }

    pub(crate) fn pool(&self) -> &AtPool<DB> {
        &self.pool
    }

    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        self.pooled.get()
    }

    pub(crate) fn pooled(&mut self) -> &mut PooledConnection<DB> {
        &mut self.pooled
    }

    #[expect(
        clippy::unused_async,
        reason = "other transactions look at a statement first"
    )]
    pub(crate) async fn start(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        self.published.note_statement(statement.sql.as_str());
        Ok(DB::fetch_many(self.pooled.get(), statement))
    }
}

impl<DB: OwnTables> std::fmt::Debug for FencedTransaction<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FencedTransaction")
            .field("branch", &self.key)
            .finish_non_exhaustive()
    }
}

impl<DB: OwnTables> std::ops::Deref for FencedTransaction<DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        self.pooled.peek()
    }
}

impl<DB: OwnTables> std::ops::DerefMut for FencedTransaction<DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        self.published.note_statement("");
        self.pooled.get()
    }
}

impl<DB: OwnTables> Drop for FencedTransaction<DB> {
    fn drop(&mut self) {
        // The few phase-two connections have their own session settings, so one with an open
        // transaction is closed rather than rolled back.
        if self.begun.is_some() {
            self.pooled.abandon();
        }
    }
}
