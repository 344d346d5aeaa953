//! Ends a client's transaction and determines its outcome, even if processes are killed meanwhile.

use std::time::Duration;

use accede_tm_client::{
    CommitError, GlobalTransaction, Outcome, RollBackError, TransactionClient, Xid,
};

use crate::eventually;

/// Commits or rolls back `order`, and returns whether it committed.
///
/// # Errors
/// If the coordinator refuses, or the outcome is still unknown after `within`.
pub async fn end(
    transactions: &TransactionClient,
    order: GlobalTransaction,
    commit: bool,
    within: Duration,
) -> anyhow::Result<bool> {
    let xid = order.xid();
    if !commit {
        return match order.rollback("changed my mind").await {
            Ok(_) => Ok(false),
            Err(RollBackError::Unknown { .. }) => ended(transactions, xid, within).await,
            Err(error) => Err(error.into()),
        };
    }
    match order.commit().await {
        Ok(_) => Ok(true),
        Err(CommitError::RolledBack(_) | CommitError::NeverBegun { .. }) => Ok(false),
        Err(CommitError::Unknown { .. }) => ended(transactions, xid, within).await,
        Err(error) => Err(error.into()),
    }
}

/// Waits until a transaction's outcome is known, and returns whether it committed.
///
/// # Errors
/// If the outcome is still unknown after `within`.
pub async fn ended(
    transactions: &TransactionClient,
    xid: Xid,
    within: Duration,
) -> anyhow::Result<bool> {
    eventually("the outcome is known", within, async || match transactions
        .outcome(xid)
        .await
        .ok()?
    {
        Outcome::Committed(_) => Some(true),
        Outcome::RolledBack(_) | Outcome::NotBegun => Some(false),
        _ => None,
    })
    .await
}
