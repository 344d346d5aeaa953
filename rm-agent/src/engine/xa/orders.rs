//! Handles orders for branches that may still be open: prepare, one-phase commit and rollback.
//!
//! An agent that does not hold the branch looks up its outcome in the database, and fences it off
//! if it has not ended. The logic is the same for all databases.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{
    BARRED, COMMITTED,
    missing::roll_back_missing,
    open::{End, KeepsOpen, Vote},
};
use crate::{
    engine::{
        dialect::Concurrent,
        phase_two::finish::{
            BranchKey, Ended, PhaseTwoError, PreparedTransactions, UndoPolicy, XaPhaseTwo,
        },
        pool::AtPool,
    },
    limits,
};

/// A pool that can look up branches in its database.
pub(crate) trait FindsBranches: KeepsOpen {
    type BranchSearch: BranchSearch;

    /// Looks for a branch that was registered with this payload.
    fn search(
        &self,
        key: BranchKey,
        payload: &[u8],
    ) -> impl Future<Output = Result<Self::BranchSearch, PhaseTwoError>> + Send;

    /// Commits a prepared branch. A repeated call finds the branch's fence row and does nothing.
    fn commit_branch(
        &self,
        key: BranchKey,
        payload: &[u8],
    ) -> impl Future<Output = Result<(), PhaseTwoError>> + Send;

    /// See [`XaPhaseTwo::prepared`].
    fn list_prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> impl Future<Output = Result<PreparedTransactions, PhaseTwoError>> + Send;

    /// Runs an order, and then waits for a standby if the order's own steps do not.
    fn confirmed<'a, T: Send>(
        &'a self,
        order: impl Future<Output = Result<T, PhaseTwoError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, PhaseTwoError>> {
        Box::pin(order)
    }
}

impl<DB: Concurrent> XaPhaseTwo for AtPool<DB>
where
    Self: FindsBranches,
{
    fn keep_open(&self, most: usize) {
        AtPool::keep_open(self, most);
    }

    fn end_open(&self) -> BoxFuture<'_, ()> {
        Box::pin(AtPool::end_open(self))
    }

    fn reset_identity(&self) {
        self.renew_xa();
    }

    fn commit_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        self.confirmed(self.commit_branch(branch, payload))
    }

    fn roll_back_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
        policy: UndoPolicy,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        self.confirmed(roll_back(self, branch, payload, policy))
    }

    fn prepare_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        self.confirmed(prepare_open(self, branch, payload))
    }

    fn commit_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        self.confirmed(commit_open(self, branch, payload))
    }

    fn prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<PreparedTransactions, PhaseTwoError>> {
        Box::pin(self.list_prepared(older_than, limit))
    }
}

/// The operations on a branch that this agent does not hold open.
pub(crate) trait BranchSearch: Send {
    /// The SQL command with which an operator may have committed the branch manually.
    const COMMITS_BY_HAND: &'static str;

    /// Whether the branch is prepared.
    fn is_prepared(&mut self) -> impl Future<Output = Result<bool, PhaseTwoError>> + Send;

    /// Commits the prepared transaction. Returns false if there is none, or it is not available
    /// now.
    fn commit(&mut self) -> impl Future<Output = Result<bool, PhaseTwoError>> + Send;

    /// Rolls back the prepared transaction. Returns false in the same cases as `commit`.
    fn roll_back(&mut self) -> impl Future<Output = Result<bool, PhaseTwoError>> + Send;

    /// Ensures that an unprepared branch can never be prepared or committed. Returns the status of
    /// its row in `accede_fence`, or `None` if an agent is just ending the branch or has prepared
    /// it. The branch's own uncommitted row blocks this insert from before the prepare until the
    /// branch ends, so this waits only briefly.
    fn fence_off(&mut self) -> impl Future<Output = Result<Option<i16>, PhaseTwoError>> + Send;

    /// Pauses between attempts to end a branch, for databases on which `fence_off` does not wait.
    fn pause(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// The error to return when another session blocked every attempt.
    fn obstructed_error(&self) -> PhaseTwoError;
}

/// Prepares a branch. Both success and refusal are durable when this returns.
async fn prepare_open<P: FindsBranches>(
    pool: &P,
    key: BranchKey,
    payload: &[u8],
) -> Result<Ended, PhaseTwoError> {
    if let Some(open) = pool.kept_open().take(key).await {
        match open.end(pool, End::Prepare).await {
            Vote::Yes => return Ok(Ended::Prepared),
            Vote::No(why) => return Ok(Ended::Refused(why)),
            Vote::Unknown(why) => {
                tracing::debug!(xid = %key.xid, why, "outcome of the prepare is unknown; checking the database")
            }
        }
    }
    let mut search = pool.search(key, payload).await?;
    for attempt in 0..limits::XA_BAR_ATTEMPTS {
        if attempt > 0 {
            search.pause().await;
        }
        if search.is_prepared().await? {
            return Ok(Ended::Prepared);
        }
        match search.fence_off().await? {
            Some(COMMITTED) => {
                return Err(PhaseTwoError::stuck(format!(
                    "branch {} of transaction {} must be prepared, but was committed here: {} \
                     was run manually",
                    key.branch,
                    key.xid,
                    P::BranchSearch::COMMITS_BY_HAND
                )));
            }
            Some(status) => return refused(key, status),
            None => {}
        }
    }
    Err(search.obstructed_error())
}

/// Commits a branch in one phase. Both success and refusal are durable when this returns, and a
/// repeated order finds the fence row.
async fn commit_open<P: FindsBranches>(
    pool: &P,
    key: BranchKey,
    payload: &[u8],
) -> Result<Ended, PhaseTwoError> {
    if let Some(open) = pool.kept_open().take(key).await {
        match open.end(pool, End::CommitOnePhase).await {
            Vote::Yes => return Ok(Ended::Finished),
            Vote::No(why) => return Ok(Ended::Refused(why)),
            Vote::Unknown(why) => {
                tracing::debug!(xid = %key.xid, why, "outcome of the commit is unknown; checking the database")
            }
        }
    }
    let mut search = pool.search(key, payload).await?;
    for attempt in 0..limits::XA_BAR_ATTEMPTS {
        if attempt > 0 {
            search.pause().await;
        }
        // The branch may have been prepared because it could not stay open any longer.
        if search.commit().await? {
            return Ok(Ended::Finished);
        }
        match search.fence_off().await? {
            Some(COMMITTED) => return Ok(Ended::Finished),
            Some(status) => return refused(key, status),
            None => {}
        }
    }
    Err(search.obstructed_error())
}

/// Rolls a branch back, and keeps it from being prepared later. Durable when it returns.
async fn roll_back<P: FindsBranches>(
    pool: &P,
    key: BranchKey,
    payload: &[u8],
    policy: UndoPolicy,
) -> Result<(), PhaseTwoError> {
    if let Some(open) = pool.kept_open().take(key).await
        && open.roll_back::<P>().await
    {
        // Only this agent held the branch, so it cannot be prepared later and needs no fence.
        return Ok(());
    }
    let mut search = pool.search(key, payload).await?;
    for attempt in 0..limits::XA_BAR_ATTEMPTS {
        if attempt > 0 {
            search.pause().await;
        }
        if search.roll_back().await? {
            return Ok(());
        }
        if let Some(status) = search.fence_off().await? {
            return roll_back_missing(key, status, policy, P::BranchSearch::COMMITS_BY_HAND);
        }
    }
    Err(search.obstructed_error())
}

fn refused(key: BranchKey, status: i16) -> Result<Ended, PhaseTwoError> {
    let BranchKey { xid, branch } = key;
    match status {
        BARRED => Ok(Ended::Refused(format!(
            "the session that kept branch {branch} of transaction {xid} open is gone, and the \
             database has rolled it back; retry the work in a new transaction"
        ))),
        other => Err(PhaseTwoError::stuck(format!(
            "accede_fence has the status {other} for branch {branch} of transaction {xid}, \
             which is not an XA status: upgrade the service, then repair with retry"
        ))),
    }
}
