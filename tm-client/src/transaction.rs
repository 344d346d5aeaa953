//! The guard that commits or rolls back a transaction.

use std::{future::Future, sync::Arc};

use accede_link::{
    context::{DoomWatch, Scoped, TransactionContext, scope},
    reason::one_line,
};
use accede_proto::{
    Xid,
    v1::{self, Decision, refusal::Code, transaction_request},
};
use tokio::time::Instant;

use crate::{
    CommitError, Committed, Ended, HookError, Outcome, PhaseTwo, Refusal, RollBackCause,
    RollBackError, RolledBack, TransactionClient, limits, retry::Reply, worker::RefusedCell,
};

/// A transaction that this process began and must end.
///
/// End it with [`commit`](Self::commit) or [`rollback`](Self::rollback). If an early return, a
/// panic or a canceled future drops it first, the client attempts a rollback in the background. If
/// that fails, the transaction rolls back at its timeout. Rows can therefore stay locked slightly
/// longer than after an awaited rollback.
#[derive(Debug)]
#[must_use = "dropping the guard rolls the transaction back"]
pub struct GlobalTransaction {
    client: TransactionClient,
    context: TransactionContext,
    doom: DoomWatch,
    /// Set if the coordinator refused the begin request.
    refused: RefusedCell,
    /// Set once a commit or a rollback was requested, so that dropping the guard does not roll
    /// back.
    ending: bool,
}

impl GlobalTransaction {
    pub(crate) fn new(
        client: TransactionClient,
        xid: Xid,
        deadline: Instant,
        refused: RefusedCell,
    ) -> Self {
        client.inner.hooks.open(xid);
        Self {
            client,
            context: TransactionContext::new(xid).with_deadline(deadline),
            doom: DoomWatch::new(xid),
            refused,
            ending: false,
        }
    }

    /// Returns the transaction's XID.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.context.xid()
    }

    /// Returns the context that [`scope`](Self::scope) sets, for code that propagates it manually.
    #[must_use]
    pub fn context(&self) -> TransactionContext {
        self.context
    }

    /// Runs `future` inside the transaction. Its database work, and its calls through clients that
    /// propagate the XID, become part of the transaction. You can call this several times, even
    /// concurrently.
    pub fn scope<F: Future>(&self, future: F) -> Scoped<F> {
        scope(Some(self.context), future)
    }

    pub(crate) fn client(&self) -> &TransactionClient {
        &self.client
    }

    /// Returns why the coordinator refused to begin the transaction, if it did.
    pub(crate) fn refused(&self) -> Option<Refusal> {
        self.refused.get().cloned()
    }

    /// Leaves the decision to the coordinator: dropping the guard no longer rolls back.
    pub(crate) fn detach(mut self) -> Self {
        self.ending = true;
        self
    }

    /// Requests a commit and waits for the decision. The request is idempotent, and is resent after
    /// a reconnect until the client's decision timeout expires.
    ///
    /// Dropping the future does not cancel the request. Use [`TransactionClient::outcome`] to learn
    /// the outcome.
    ///
    /// # Errors
    /// See [`CommitError`]. [`CommitError::Unknown`] does not mean that the commit failed.
    pub async fn commit(self) -> Result<Committed, CommitError> {
        self.commit_with(None).await
    }

    /// Commits the transaction. If it has claimed an idempotency key, the coordinator stores
    /// `result` for retries.
    pub(crate) async fn commit_with(
        mut self,
        result: Option<Vec<u8>>,
    ) -> Result<Committed, CommitError> {
        if let Some(reason) = self.doom.reason() {
            return Err(self.doomed(&reason).await);
        }
        if let Err(error) = self.client.inner.hooks.before_commit(&self).await {
            return Err(self.prevented(error).await);
        }
        // Check again, because a call made by a hook may have marked the transaction rollback-only.
        if let Some(reason) = self.doom.reason() {
            return Err(self.doomed(&reason).await);
        }
        self.ending = true;
        let result = self.ask_to_commit(result).await;
        self.ended(|| Ended::of_commit(&result));
        result
    }

    /// Rolls back instead of committing, because the transaction is marked rollback-only.
    async fn doomed(self, reason: &str) -> CommitError {
        let (xid, reason) = (self.xid(), reason.to_owned());
        self.roll_back_instead(reason.clone()).await;
        CommitError::Doomed { xid, reason }
    }

    /// Rolls back instead of committing, because a `before_commit` hook failed.
    async fn prevented(self, error: HookError) -> CommitError {
        let (xid, reason) = (self.xid(), error.to_string());
        self.roll_back_instead(format!("before its commit: {reason}"))
            .await;
        CommitError::Prevented { xid, reason }
    }

    async fn roll_back_instead(self, reason: String) {
        let xid = self.xid();
        if let Err(error) = self.roll_back(reason).await {
            // Only log the failure, because the transaction rolls back at its timeout anyway.
            tracing::warn!(
                %xid,
                %error,
                "could not roll back a transaction that must not commit; it will roll back at \
                 its timeout"
            );
        }
    }

    async fn ask_to_commit(&self, result: Option<Vec<u8>>) -> Result<Committed, CommitError> {
        let xid = self.xid();
        if let Some(refusal) = self.refused.get() {
            let refusal = refusal.clone();
            return Err(CommitError::NeverBegun { xid, refusal });
        }
        let body = match result.map(Into::into) {
            Some(result) => transaction_request::Body::CommitWithResult(v1::CommitWithResult {
                xid: xid.as_u64(),
                result,
            }),
            None => transaction_request::Body::Commit(v1::CommitRequest { xid: xid.as_u64() }),
        };
        let inner = &self.client.inner;
        let reply = inner.ask(xid, body, inner.timeouts.decision, true).await;
        self.read_commit(reply)
    }

    fn read_commit(&self, reply: Reply) -> Result<Committed, CommitError> {
        let xid = self.xid();
        let error = match reply {
            Reply::Outcome(Outcome::Committed(committed)) => return Ok(committed),
            Reply::Outcome(Outcome::RolledBack(back)) => CommitError::RolledBack(back),
            Reply::Outcome(Outcome::Forgotten) => CommitError::Forgotten { xid },
            Reply::Outcome(Outcome::NotBegun) => CommitError::NeverBegun {
                xid,
                refusal: self.why_not_begun(),
            },
            Reply::Outcome(Outcome::Active) => CommitError::Unknown {
                xid,
                reason: "the coordinator has not decided yet".into(),
            },
            Reply::NoResponse(reason) => CommitError::Unknown { xid, reason },
            Reply::Refused(refusal) => match decided_before(xid, &refusal) {
                Some(Outcome::Committed(committed)) => return Ok(committed),
                Some(Outcome::RolledBack(back)) => CommitError::RolledBack(back),
                _ => CommitError::Refused {
                    xid,
                    refusal: Refusal::from_wire(refusal),
                },
            },
        };
        Err(error)
    }

    /// Requests a rollback and waits for the decision. The branches are then undone in the
    /// background. Operators see `reason` on a single line.
    ///
    /// # Errors
    /// See [`RollBackError`]. Unless the error is [`RollBackError::Committed`], the transaction
    /// rolls back at its timeout.
    pub async fn rollback(
        mut self,
        reason: impl Into<String>,
    ) -> Result<RolledBack, RollBackError> {
        self.ending = true;
        let result = self.ask_to_roll_back(reason.into()).await;
        self.ended(|| Ended::of_roll_back(self.xid(), &result));
        result
    }

    /// The earlier name of [`rollback`](Self::rollback).
    #[doc(hidden)]
    pub async fn roll_back(self, reason: impl Into<String>) -> Result<RolledBack, RollBackError> {
        self.rollback(reason).await
    }

    async fn ask_to_roll_back(&self, reason: String) -> Result<RolledBack, RollBackError> {
        let xid = self.xid();
        let reason = one_line(format_args!("{reason}"), limits::MAX_REASON_BYTES);
        if let Some(refusal) = self.refused.get() {
            return Ok(nothing_to_undo(xid, refusal));
        }
        let inner = &self.client.inner;
        let body = roll_back_frame(xid, reason);
        let reply = inner.ask(xid, body, inner.timeouts.roll_back, true).await;
        self.read_roll_back(reply)
    }

    fn read_roll_back(&self, reply: Reply) -> Result<RolledBack, RollBackError> {
        let xid = self.xid();
        let error = match reply {
            Reply::Outcome(Outcome::RolledBack(back)) => return Ok(back),
            Reply::Outcome(Outcome::NotBegun) => {
                return Ok(nothing_to_undo(xid, &self.why_not_begun()));
            }
            Reply::Outcome(Outcome::Committed(committed)) => RollBackError::Committed(committed),
            Reply::Outcome(Outcome::Forgotten) => RollBackError::Forgotten { xid },
            Reply::Outcome(Outcome::Active) => RollBackError::Unknown {
                xid,
                reason: "the coordinator has not decided yet".into(),
            },
            Reply::NoResponse(reason) => RollBackError::Unknown { xid, reason },
            Reply::Refused(refusal) => match decided_before(xid, &refusal) {
                Some(Outcome::RolledBack(back)) => return Ok(back),
                Some(Outcome::Committed(committed)) => RollBackError::Committed(committed),
                _ => RollBackError::Refused {
                    xid,
                    refusal: Refusal::from_wire(refusal),
                },
            },
        };
        Err(error)
    }

    fn ended(&self, ended: impl FnOnce() -> Ended) {
        self.client.inner.hooks.ended(ended, self.xid());
    }

    fn why_not_begun(&self) -> Refusal {
        self.refused.get().cloned().unwrap_or_else(|| Refusal {
            code: Code::NotBegun,
            message: "its begin request did not reach the coordinator".into(),
        })
    }
}

impl Drop for GlobalTransaction {
    fn drop(&mut self) {
        let xid = self.xid();
        let inner = &self.client.inner;
        inner.worker.forget(xid);
        if self.refused.get().is_some() {
            return self.ended(|| Ended::NeverBegun { xid });
        }
        let unknown = |reason: &str| Ended::Unknown {
            xid,
            reason: reason.to_owned(),
        };
        if self.ending {
            // The hooks have already run, unless the commit or rollback future was dropped.
            return self.ended(|| unknown("the caller stopped waiting for the response"));
        }
        let Ok(permit) = Arc::clone(&inner.dropped).try_acquire_owned() else {
            tracing::warn!(
                %xid,
                "too many dropped transactions are being rolled back; this one will roll back \
                 at its timeout"
            );
            return self.ended(|| unknown("it was dropped and will roll back at its timeout"));
        };
        let dropped = Self {
            client: self.client.clone(),
            context: self.context,
            doom: DoomWatch::new(xid),
            refused: Arc::clone(&self.refused),
            ending: true,
        };
        inner.runtime.spawn(async move {
            let _permit = permit;
            let told = dropped
                .roll_back("the transaction was dropped without a commit or rollback")
                .await;
            tracing::debug!(%xid, ?told, "requested the rollback of a dropped transaction");
        });
    }
}

fn roll_back_frame(xid: Xid, reason: String) -> transaction_request::Body {
    transaction_request::Body::RollBack(v1::RollBackRequest {
        xid: xid.as_u64(),
        reason,
    })
}

fn nothing_to_undo(xid: Xid, refusal: &Refusal) -> RolledBack {
    RolledBack {
        xid,
        cause: RollBackCause::Requested,
        detail: format!("it was never begun: {refusal}"),
        phase_two: PhaseTwo::Finished,
    }
}

/// Extracts the earlier decision from an `AlreadyDecided` refusal.
fn decided_before(xid: Xid, refusal: &v1::Refusal) -> Option<Outcome> {
    if refusal.code() != Code::AlreadyDecided {
        return None;
    }
    let phase_two = PhaseTwo::Running;
    match refusal.decision() {
        Decision::Commit => Some(Outcome::Committed(Committed { xid, phase_two })),
        Decision::RollBack => Some(Outcome::RolledBack(RolledBack {
            xid,
            cause: RollBackCause::Other,
            detail: refusal.message.clone(),
            phase_two,
        })),
        Decision::Unspecified => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn already_decided_refusal_yields_the_earlier_decision() {
        let xid = Xid::from_u64(5).expect("an id");
        let refusal = |code: Code, decision: Decision| v1::Refusal {
            code: code.into(),
            decision: decision.into(),
            ..v1::Refusal::default()
        };
        let decided = |code, decision| decided_before(xid, &refusal(code, decision));
        assert!(matches!(
            decided(Code::AlreadyDecided, Decision::Commit),
            Some(Outcome::Committed(_))
        ));
        assert!(matches!(
            decided(Code::AlreadyDecided, Decision::RollBack),
            Some(Outcome::RolledBack(_))
        ));
        assert_eq!(decided(Code::AlreadyDecided, Decision::Unspecified), None);
        assert_eq!(decided(Code::Invalid, Decision::Commit), None);
    }
}
