//! Registers a branch whose local transaction the proxy holds open until the global commit, and
//! gives the proxy its order.

use std::time::Instant;

use accede_proto::{Xid, retryable};
use bytes::Bytes;

use super::{Proxied, waits};
pub use crate::postgres::branch::FENCE_STATEMENT;
use crate::{
    engine::{
        phase_two::finish::BranchKey,
        transaction::{branch::left, commit_block::CommitBlock, outcome::Outcome},
        xa::name::of_branch,
    },
    error::Error,
    limits,
    postgres::{AtPool, xa::execute_fence},
    registrar::held::{self, End, HoldRequest, Holding, Order},
};

/// Who holds a transaction's branch in this database.
pub type Hold = held::Hold<HeldBranch>;

/// The body of the function `accede_await_writers`, for a database in which not every role may call it.
#[must_use]
pub fn wait_block() -> &'static str {
    let migration = include_str!("../../../migrations/postgres/0013_accede_await_writers.sql");
    let body = migration.split("$$").nth(1);
    body.expect("the migration has one function")
}

/// The response to an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Vote {
    /// The local transaction was prepared, committed or rolled back, as ordered.
    Yes,
    /// The local transaction had nothing to commit, and has ended without a fence or an fsync.
    ReadOnly,
    /// The local transaction has rolled back, and so will the global one.
    No {
        /// The cause and the remedy.
        why: String,
        /// Running the whole global transaction again may succeed.
        is_retryable: bool,
    },
    /// The connection failed for this reason, so the agent looks up the outcome in the database.
    Unknown(String),
}

/// A registered branch whose local transaction is open.
///
/// Wait for its [`order`](Self::order), carry that out, and [`vote`](Self::vote). Dropping the
/// branch before that makes the global transaction roll back, unless the order took effect.
#[derive(Debug)]
pub struct HeldBranch {
    pool: AtPool,
    holding: Holding,
    order: Option<Order>,
    /// `None` once the branch has ended.
    outcome: Option<Outcome>,
    _watched: waits::Holding,
}

impl Proxied {
    /// Like [`check`](Self::check). A database that commits last needs no prepared transactions.
    ///
    /// # Errors
    /// The database is not set up for held sessions.
    pub async fn check_held(&self, commits_last: bool) -> Result<(), Error> {
        if commits_last {
            self.pool.xa_known().fence_table(&self.pool).await.map(drop)
        } else {
            self.check().await
        }
    }

    /// See [`CommitBlock::register`].
    pub async fn block_commit(&self, xid: Xid) -> Option<CommitBlock> {
        CommitBlock::register(&self.pool, xid).await
    }

    /// Registers the transaction's branch in this database, unless it has one. Later callers get
    /// `holder`. While the transaction is being committed, this waits for the outcome.
    ///
    /// # Errors
    /// [`Error::Refused`], for example if the transaction is unknown or has rolled back.
    pub async fn hold(&self, xid: Xid, commits_last: bool, holder: Bytes) -> Result<Hold, Error> {
        let registrar = self.pool.registrar();
        let request = HoldRequest {
            xid,
            resource: self.pool.resource().into(),
            commits_last,
            holder,
            wait_limit: self.pool.lock_wait(),
        };
        Ok(match registrar.hold(request).await? {
            held::Hold::Here(holding) => Hold::Here(HeldBranch {
                pool: self.pool.clone(),
                outcome: Some(Outcome::new(registrar.clone(), xid, holding.branch)),
                holding,
                order: None,
                _watched: self.waits.holding(),
            }),
            held::Hold::Elsewhere(holder) => Hold::Elsewhere(holder),
            held::Hold::Committed => Hold::Committed,
        })
    }
}

impl HeldBranch {
    /// The time after which the branch cannot be prepared.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.holding.sent + self.holding.give_up
    }

    /// Whether the transaction already had a held session in another database when this one joined.
    #[must_use]
    pub fn holds_elsewhere(&self) -> bool {
        self.holding.holds_elsewhere
    }

    /// Waits for the first order, and returns it from then on. Cancel-safe.
    pub async fn order(&mut self) -> Order {
        if let Some(order) = self.order {
            return order;
        }
        let order = (&mut self.holding.order).await;
        *self
            .order
            .insert(order.expect("an open branch keeps its sender"))
    }

    /// The statements that carry out the order: one writes the fence row, and the other prepares or
    /// commits. `begun` is when the response to BEGIN arrived. Unless the session
    /// `has_fence_statement` already, the first one prepares it.
    ///
    /// # Errors
    /// The database cannot be reached or is not set up. The caller rolls back and votes no.
    ///
    /// # Panics
    /// If the branch was not ordered to prepare or to commit.
    pub async fn ending(
        &self,
        begun: Instant,
        has_fence_statement: bool,
    ) -> Result<[String; 2], Error> {
        let (pool, holding) = (&self.pool, &self.holding);
        let key = BranchKey {
            xid: holding.xid,
            branch: holding.branch,
        };
        let (known, left) = (pool.xa_known(), left(begun, holding.sent, holding.give_up));
        let (left, last) = match self.order {
            Some(Order::Prepare) => {
                let name = of_branch(known.prefix(pool).await?, key);
                (left, format!("PREPARE TRANSACTION '{name}'"))
            }
            // The deadline no longer applies, but the COMMIT still needs a time limit: the fence
            // row that would block a long-delayed one is eventually deleted.
            Some(Order::CommitOnePhase) => {
                (left + limits::XA_ONE_PHASE_WITHIN, "COMMIT".to_owned())
            }
            other => panic!("a held branch has no statements for the order {other:?}"),
        };
        let table = known.fence_table(pool).await?;
        let fence = execute_fence(table, key, pool.resource(), has_fence_statement, left);
        Ok([fence, last])
    }

    /// Answers the order. Without an order, this makes the global transaction roll back.
    pub fn vote(mut self, vote: Vote) {
        let end = match (self.order, vote) {
            (None, Vote::No { why, is_retryable }) => return drop(self.doom(why, is_retryable)),
            (None, _) => return,
            (Some(Order::Prepare), Vote::Yes) => End::Prepared,
            (Some(Order::CommitOnePhase), Vote::Yes) => End::Committed,
            (Some(Order::RollBack { .. }), Vote::Yes) => {
                End::RolledBack("its held session was rolled back".to_owned())
            }
            (_, Vote::ReadOnly) => End::ReadOnly,
            (_, Vote::No { why, is_retryable }) => {
                End::RolledBack(retryable::reason(why, is_retryable))
            }
            (_, Vote::Unknown(why)) => {
                tracing::debug!(xid = %self.holding.xid, why, "checking how a held session ended");
                End::Unknown
            }
        };
        if let Some(outcome) = self.outcome.take() {
            outcome.reported_by_order();
            self.holding.end(end);
        }
    }

    /// Makes the global transaction roll back, without an order. The caller rolls back the local
    /// one.
    ///
    /// The future waits briefly until the coordinator has logged this reason, which the
    /// application's own rollback request could otherwise overtake.
    pub fn doom(mut self, why: String, is_retryable: bool) -> impl Future<Output = ()> + Send {
        let why = retryable::reason(why, is_retryable);
        if let Some(outcome) = self.outcome.take() {
            outcome.doomed(why.clone());
            self.holding.end(End::RolledBack(why.clone()));
        }
        let registrar = self.pool.registrar().clone();
        let Holding { xid, branch, .. } = self.holding;
        async move { registrar.confirm_doom(xid, branch, why).await }
    }
}

impl Drop for HeldBranch {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome.take() {
            outcome.doomed("the proxy lost its held session".to_owned());
            self.holding.end(End::Unknown);
        }
    }
}
