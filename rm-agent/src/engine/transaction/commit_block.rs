//! Keeps a global transaction from committing, without deciding it.

use accede_proto::Xid;
use bytes::Bytes;

use super::outcome::Outcome;
use crate::{
    engine::{AtPool, dialect::Dialect},
    registrar::held::{End, Hold, HoldRequest, Holding},
};

/// A held branch without any work. The coordinator must ask it before the transaction commits.
#[derive(Debug)]
pub struct CommitBlock {
    holding: Holding,
    outcome: Outcome,
    is_ordered: bool,
}

impl CommitBlock {
    /// Returns `None` if that fails, or if the transaction has such a branch on this resource.
    pub async fn register<DB: Dialect>(pool: &AtPool<DB>, xid: Xid) -> Option<Self> {
        let request = HoldRequest {
            xid,
            resource: pool.resource().into(),
            commits_last: false,
            holder: Bytes::new(),
            wait_limit: pool.lock_wait(),
        };
        let Ok(Hold::Here(holding)) = pool.registrar().hold(request).await else {
            return None;
        };
        let mut outcome = Outcome::new(pool.registrar().clone(), xid, holding.branch);
        // Dropping the block must not lift it.
        outcome.sent = true;
        Some(Self {
            holding,
            outcome,
            is_ordered: false,
        })
    }

    /// Waits until the transaction wants to commit, or rolls back. Cancel-safe.
    pub async fn ordered(&mut self) {
        self.is_ordered = (&mut self.holding.order).await.is_ok();
    }

    /// Lets the transaction commit.
    pub fn lift(self) {
        if self.is_ordered {
            self.outcome.reported_by_order();
        } else {
            self.outcome.withdrawn();
        }
        self.holding.end(End::ReadOnly);
    }

    /// Makes the transaction roll back.
    pub fn doom(self, why: String) {
        self.outcome.doomed(why.clone());
        self.holding.end(End::RolledBack(why));
    }
}
