//! The interface through which the agent finishes branches in a participant's database.

use std::{collections::BTreeSet, time::Duration};

use accede_connect::Probe;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use crate::engine::phase_two::finish::Ended;
use crate::engine::{
    AtPool,
    phase_two::{finish::PhaseTwo, ledger, receipts},
    tables::messages,
};

pub(super) use crate::engine::phase_two::finish::{
    BranchKey, Ledger, Leftover, LeftoverKind, Meta, PhaseTwoError, PreparedTransactions,
    UndoPolicy,
};

/// A database, as phase two and the periodic cleanup use it. All methods are idempotent.
pub(super) trait Database: Send + Sync + 'static {
    /// Checks that the database is reachable and has Accede's tables, and reads its identity.
    fn check(&self) -> BoxFuture<'_, Result<Meta, CheckError>>;

    /// Binds the database to a cluster. Does nothing if it is already bound to that cluster.
    fn claim(&self, cluster: [u8; 16]) -> BoxFuture<'_, Result<(), CheckError>>;

    /// Reads the database's identity without further checks.
    fn meta(&self) -> BoxFuture<'_, Result<Meta, CheckError>>;

    /// Moves the database from one cluster to another.
    #[cfg_attr(
        not(feature = "schema"),
        expect(dead_code, reason = "used only by `schema::adopt`")
    )]
    fn hand_over(&self, from: Uuid, to: Uuid) -> BoxFuture<'_, Result<(), CheckError>>;

    /// Discards cached facts about the database after its identity or its cluster has changed.
    fn reset_identity(&self) {}

    /// Durably deletes the undo records of committed branches. Returns the branches that had no
    /// record. `receipt` is the key for their [receipt](receipts).
    fn delete_undo<'a>(
        &'a self,
        branches: &'a [BranchKey],
        receipt: Option<BranchKey>,
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>>;

    /// Returns those of these branches whose commit nothing proves, apart from the receipt `ignored`.
    fn unproven(
        &self,
        branches: BTreeSet<BranchKey>,
        ignored: Option<BranchKey>,
    ) -> BoxFuture<'_, Result<BTreeSet<BranchKey>, PhaseTwoError>>;

    /// Durably undoes one branch.
    fn roll_back(
        &self,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>>;

    /// Durably undoes, in one local transaction, the branches that need no lock wait and no error
    /// report, and returns them. The caller [rolls back](Self::roll_back) the remaining branches
    /// one by one, or all of them after an error.
    fn roll_back_batch<'a>(
        &'a self,
        _: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Checks that the database has the fence table.
    fn check_fences(&self) -> BoxFuture<'_, Result<(), CheckError>>;

    /// Checks that the database has the message tables.
    fn check_messages(&self) -> BoxFuture<'_, Result<(), CheckError>>;

    /// Returns up to `limit` rows of `undo_log` or `accede_fence` that are at least `older_than`
    /// old, in key order, starting after `after`.
    fn leftovers(
        &self,
        ledger: Ledger,
        older_than: Duration,
        after: Option<BranchKey>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Leftover>, PhaseTwoError>>;

    /// Like [`leftovers`](Self::leftovers), for the unfinished branches of any age.
    fn unfinished(
        &self,
        ledger: Ledger,
        after: Option<BranchKey>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Leftover>, PhaseTwoError>> {
        self.leftovers(ledger, Duration::ZERO, after, limit)
    }

    /// Returns a live check of the database, if it has a server.
    fn probe(&self) -> Option<Probe> {
        None
    }

    /// Keeps the open connections from being used again, because the server has changed.
    fn retire_connections(&self) {}

    /// Deletes the rows that mark these branches as finished. Their transactions have ended.
    fn purge_markers<'a>(
        &'a self,
        ledger: Ledger,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;

    /// Durably commits the prepared transaction of an XA branch, which was registered with this
    /// payload.
    fn commit_prepared<'a>(
        &'a self,
        _: BranchKey,
        _payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        xa_unsupported()
    }

    /// Durably rolls back the prepared transaction of an XA branch. If there is none, prevents the
    /// branch from being prepared later.
    fn roll_back_prepared<'a>(
        &'a self,
        _: BranchKey,
        _payload: &'a [u8],
        _: UndoPolicy,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        xa_unsupported()
    }

    /// Prepares an XA branch that was kept open. If its local transaction is gone, prevents the
    /// branch from ever committing instead. Both outcomes are durable.
    fn prepare_open<'a>(
        &'a self,
        _: BranchKey,
        _payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        kept_open_unsupported()
    }

    /// Commits, in one phase, an XA branch that was kept open. If its local transaction is gone,
    /// prevents the branch from ever committing instead. Both outcomes are durable.
    fn commit_open<'a>(
        &'a self,
        _: BranchKey,
        _payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        kept_open_unsupported()
    }

    /// Returns statistics on the database's prepared transactions, and up to `limit` prepared
    /// transactions of this cluster that are older than `older_than`.
    fn prepared(
        &self,
        _older_than: Duration,
        _limit: usize,
    ) -> BoxFuture<'_, Result<PreparedTransactions, PhaseTwoError>> {
        Box::pin(async { Ok(PreparedTransactions::default()) })
    }
}

fn kept_open_unsupported<'a>() -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
    Box::pin(async {
        Err(PhaseTwoError::Failed {
            reason:
                "this agent cannot keep branches open in this kind of database; update the agent"
                    .to_owned(),
        })
    })
}

fn xa_unsupported<'a>() -> BoxFuture<'a, Result<(), PhaseTwoError>> {
    Box::pin(async {
        Err(PhaseTwoError::Failed {
            reason: "this agent does not support XA for this kind of database; update the agent"
                .to_owned(),
        })
    })
}

/// Why a database cannot be used now.
#[derive(Debug)]
pub(super) enum CheckError {
    /// The database is unreachable, which may be temporary.
    Unavailable(String),
    /// The database is up, but lacks Accede's tables or belongs to another cluster. An operator
    /// must act.
    Wrong(crate::error::Error),
}

/// Classifies a failed database check. An error from the database or the connection may be
/// transient; any other error needs manual repair.
pub(super) fn classify(error: crate::error::Error) -> CheckError {
    match error {
        crate::error::Error::Database { .. } => CheckError::Unavailable(error.to_string()),
        other => CheckError::Wrong(other),
    }
}

impl<DB: PhaseTwo> Database for AtPool<DB> {
    fn check(&self) -> BoxFuture<'_, Result<Meta, CheckError>> {
        Box::pin(async move {
            AtPool::check(self).await.map_err(classify)?;
            self.meta().await
        })
    }

    fn claim(&self, cluster: [u8; 16]) -> BoxFuture<'_, Result<(), CheckError>> {
        Box::pin(async move {
            let claimed = ledger::claim_cluster(self.phase_two(), cluster);
            claimed.await.map_err(classify)
        })
    }

    fn meta(&self) -> BoxFuture<'_, Result<Meta, CheckError>> {
        Box::pin(async move { ledger::read_meta(self.phase_two()).await.map_err(classify) })
    }

    fn hand_over(&self, from: Uuid, to: Uuid) -> BoxFuture<'_, Result<(), CheckError>> {
        Box::pin(async move {
            let handed = ledger::hand_over(self.phase_two(), from, to);
            handed.await.map_err(classify)
        })
    }

    fn reset_identity(&self) {
        if let Some(prepares) = DB::prepares(self) {
            prepares.reset_identity();
        }
    }

    fn delete_undo<'a>(
        &'a self,
        branches: &'a [BranchKey],
        receipt: Option<BranchKey>,
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>> {
        Box::pin(ledger::delete_undo(self, branches, receipt))
    }

    fn unproven(
        &self,
        branches: BTreeSet<BranchKey>,
        ignored: Option<BranchKey>,
    ) -> BoxFuture<'_, Result<BTreeSet<BranchKey>, PhaseTwoError>> {
        Box::pin(receipts::unproven(self.phase_two(), branches, ignored))
    }

    fn roll_back(
        &self,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>> {
        <DB as PhaseTwo>::roll_back(self, branch, was_done, policy)
    }

    fn roll_back_batch<'a>(
        &'a self,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>> {
        DB::roll_back_batch(self, branches)
    }

    fn check_fences(&self) -> BoxFuture<'_, Result<(), CheckError>> {
        Box::pin(async move { AtPool::check_fences(self).await.map_err(classify) })
    }

    fn check_messages(&self) -> BoxFuture<'_, Result<(), CheckError>> {
        Box::pin(async move { messages::check(self).await.map_err(classify) })
    }

    fn leftovers(
        &self,
        ledger: Ledger,
        older_than: Duration,
        after: Option<BranchKey>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Leftover>, PhaseTwoError>> {
        let pool = self.phase_two();
        Box::pin(ledger::leftovers(pool, ledger, older_than, after, limit))
    }

    fn unfinished(
        &self,
        ledger: Ledger,
        after: Option<BranchKey>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Leftover>, PhaseTwoError>> {
        Box::pin(ledger::unfinished(self.phase_two(), ledger, after, limit))
    }

    fn probe(&self) -> Option<Probe> {
        AtPool::probe(self)
    }

    fn retire_connections(&self) {
        self.retirement().retire_all();
    }

    fn purge_markers<'a>(
        &'a self,
        ledger: Ledger,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        Box::pin(ledger::purge_markers(self, ledger, branches))
    }

    fn commit_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        match DB::prepares(self) {
            Some(prepares) => prepares.commit_prepared(branch, payload),
            None => xa_unsupported(),
        }
    }

    fn roll_back_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
        policy: UndoPolicy,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        match DB::prepares(self) {
            Some(prepares) => prepares.roll_back_prepared(branch, payload, policy),
            None => xa_unsupported(),
        }
    }

    fn prepare_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        match DB::prepares(self) {
            Some(prepares) => prepares.prepare_open(branch, payload),
            None => kept_open_unsupported(),
        }
    }

    fn commit_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        match DB::prepares(self) {
            Some(prepares) => prepares.commit_open(branch, payload),
            None => kept_open_unsupported(),
        }
    }

    fn prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<PreparedTransactions, PhaseTwoError>> {
        match DB::prepares(self) {
            Some(prepares) => prepares.prepared(older_than, limit),
            None => Box::pin(async { Ok(PreparedTransactions::default()) }),
        }
    }
}
