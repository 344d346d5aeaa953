//! The database-independent logic for keeping a branch's local transaction open and ending it
//! later.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{Xid, v1::Mode};
use bytes::Bytes;
use tokio::time::sleep;

use super::kept_open::{Claim, KeptOpen};
use crate::{
    clock,
    engine::{
        phase_two::finish::BranchKey,
        transaction::{outcome::Outcome, watch::Watched},
    },
    limits,
    registrar::{Refused, Registration, RowLocks},
};

/// A pool that keeps branches open.
pub(crate) trait KeepsOpen: Watched + 'static {
    /// An open branch's local transaction and connection. Dropping it rolls back.
    type Local: Send + 'static;

    /// The branches that are open.
    fn kept_open(&self) -> &KeptOpen<Open<Self::Local>>;

    /// Whether a transaction is waiting for a connection.
    fn has_waiters(&self) -> bool;

    /// Ends an open branch. Whatever the outcome, its connection is then released or closed.
    fn end_local(
        &self,
        key: BranchKey,
        local: &mut Self::Local,
        end: End,
    ) -> impl Future<Output = Vote> + Send;

    /// Rolls back an open branch. Returns whether the rollback is certain.
    fn roll_back_local(local: &mut Self::Local) -> impl Future<Output = bool> + Send;
}

/// How to end an open branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Prepare,
    CommitOnePhase,
}

/// The result of ending an open branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    /// The branch was durably prepared or committed, as requested.
    Yes,
    /// The branch is known to have rolled back.
    No(String),
    /// No response arrived, so the outcome must be looked up in the database.
    Unknown(String),
}

/// An open branch. Dropping it rolls it back and makes the coordinator roll back the global
/// transaction, because the application's commit has already returned success.
#[derive(Debug)]
pub(crate) struct Open<L> {
    key: BranchKey,
    local: L,
    outcome: Outcome,
}

impl<L> Open<L> {
    /// Ends the branch for an order, whose response reports the outcome to the coordinator.
    pub(super) async fn end<P: KeepsOpen<Local = L>>(mut self, pool: &P, end: End) -> Vote {
        let vote = pool.end_local(self.key, &mut self.local, end).await;
        self.outcome.reported_by_order();
        vote
    }

    /// Rolls the branch back for an order. Returns whether the rollback is certain.
    pub(super) async fn roll_back<P: KeepsOpen<Local = L>>(mut self) -> bool {
        let rolled_back = P::roll_back_local(&mut self.local).await;
        self.outcome.reported_by_order();
        rolled_back
    }

    /// Prepares the branch without an order, as if it had never been kept open.
    async fn prepare_without_order<P: KeepsOpen<Local = L>>(mut self, pool: &P) {
        let prepare = pool.end_local(self.key, &mut self.local, End::Prepare);
        match prepare.await {
            Vote::Yes => self.outcome.done(),
            Vote::No(why) | Vote::Unknown(why) => self.outcome.doomed(why),
        }
    }
}

/// A branch that the coordinator has registered.
pub(crate) struct Joined<L> {
    pub(crate) key: BranchKey,
    /// Reports the branch as rolled back if it is dropped before the prepare is sent.
    pub(crate) outcome: Outcome,
    /// When the registration was sent. The branch may be prepared until `give_up` after that.
    pub(crate) sent: Instant,
    pub(crate) give_up: Duration,
    /// The slot that is reserved for the branch, if it is to be kept open.
    claim: Option<Claim<Open<L>>>,
}

/// Registers a branch, which may stay open if a slot is free.
///
/// # Errors
/// The coordinator's refusal.
pub(crate) async fn register<P: KeepsOpen>(
    pool: &P,
    xid: Xid,
    locks: RowLocks,
    payload: Bytes,
    wait_limit: Duration,
) -> Result<Joined<P::Local>, Refused> {
    // Do not keep the branch open, which would tie up its connection, while another task is waiting
    // for one.
    let claim = if pool.has_waiters() {
        None
    } else {
        pool.kept_open().claim(xid)
    };
    let registration = Registration {
        xid,
        resource: pool.resource().into(),
        mode: Mode::Xa,
        row_locks: locks.exclusive,
        escrow_locks: Vec::new(),
        payload,
        wait_limit,
        can_keep_open: claim.is_some(),
    };
    let sent = clock::now();
    let registered = pool
        .registrar()
        .register_sharing(registration, locks.shared)
        .await?;
    let key = BranchKey {
        xid,
        branch: registered.branch,
    };
    Ok(Joined {
        key,
        outcome: Outcome::new(Arc::clone(pool.registrar()), xid, key.branch),
        sent,
        give_up: registered.give_up.min(limits::COMMIT_WITHIN),
        claim: claim.filter(|_| registered.keep_open),
    })
}

impl<L: Send + 'static> Joined<L> {
    /// Whether the branch is to be [kept open](Self::keep).
    pub(crate) fn stays_open(&self) -> bool {
        self.claim.is_some()
    }

    /// Keeps the branch open, and starts the background task that limits for how long.
    pub(crate) fn keep<P: KeepsOpen<Local = L>>(self, pool: &P, local: L) {
        let Self {
            key,
            mut outcome,
            claim,
            ..
        } = self;
        let Some(claim) = claim else { return };
        // From now on, dropping the branch makes the whole global transaction roll back, instead of
        // just removing the branch from it.
        outcome.sent = true;
        let open = Open {
            key,
            local,
            outcome,
        };
        claim.keep(key, open);
        if pool.kept_open().claim_background_task() {
            tokio::spawn(claim_background_task(pool.clone()));
        }
    }
}

/// The background task that prepares open branches for which no order came, and those whose
/// connection another task needs.
async fn claim_background_task<P: KeepsOpen>(pool: P) {
    loop {
        sleep(limits::XA_OPEN_LOOK).await;
        let max_idle = if pool.has_waiters() {
            Duration::ZERO
        } else {
            limits::XA_KEPT_OPEN
        };
        while let Some((open, claim)) = pool.kept_open().take_older(max_idle) {
            let pool = pool.clone();
            tokio::spawn(async move {
                open.prepare_without_order(&pool).await;
                drop(claim);
            });
            if max_idle.is_zero() {
                // Free one connection for the waiting task, then check again.
                break;
            }
        }
        if pool.kept_open().rest() {
            return;
        }
    }
}

/// Stops keeping branches open, and prepares those that are open.
pub(crate) async fn end_all<P: KeepsOpen>(pool: &P) {
    pool.kept_open().allow(0);
    while let Some((open, claim)) = pool.kept_open().take_older(Duration::ZERO) {
        open.prepare_without_order(pool).await;
        drop(claim);
    }
}
