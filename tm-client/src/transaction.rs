//! The guard that commits or rolls back a transaction.

mod dropped;

use std::pin::Pin;

use accede_link::context::enclosing::Beginning;
use accede_link::{
    context::{DoomWatch, Scoped, TransactionContext, part::Part, rollback::RollsBack, scope},
    reason::one_line,
};
use accede_proto::{
    Xid,
    v1::{self, Decision, refusal::Code, transaction_request},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    CommitError, Committed, Ended, HookError, Outcome, PhaseTwo, Refusal, RollBackCause,
    RollBackError, RolledBack, TransactionClient, client::Inner, limits, retry::Reply,
    worker::RefusedCell,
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
    part: Part,
    /// Present unless it began inside `local` or another transaction.
    beginning: Option<Beginning>,
    doom: DoomWatch,
    /// Set if the coordinator refused the begin request.
    refused: RefusedCell,
    /// The request that the guard sends if it is dropped.
    unanswered: Unanswered,
    /// Whether its end has found a conflict that nothing retried, here or in another service.
    pub(crate) has_conflict: bool,
    /// Set once the coordinator has confirmed a rollback.
    pub(crate) rolled_back: Option<RolledBack>,
}

#[derive(Debug)]
enum Unanswered {
    /// No decision was requested yet, so it sends a rollback.
    NotAsked,
    /// This request may not have been sent.
    Asked(Box<transaction_request::Body>),
    /// It has had its answer, or leaves the decision to the coordinator.
    Nothing,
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
            part: Part::open(TransactionContext::new(xid).with_deadline(deadline)),
            beginning: Beginning::now(),
            doom: DoomWatch::new(xid),
            refused,
            unanswered: Unanswered::NotAsked,
            has_conflict: false,
            rolled_back: None,
        }
    }

    /// Returns the transaction's XID.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.context().xid()
    }

    /// Returns the context that [`scope`](Self::scope) sets, for code that propagates it manually.
    #[must_use]
    pub fn context(&self) -> TransactionContext {
        self.part.context()
    }

    /// Runs `future` inside the transaction. Its database work, and its calls through clients that
    /// propagate the XID, become part of the transaction. You can call this several times, even
    /// concurrently.
    pub fn scope<F: Future>(&self, future: F) -> Scoped<F> {
        scope(Some(self.context()), future)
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
        self.unanswered = Unanswered::Nothing;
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
    pub async fn commit(mut self) -> Result<Committed, CommitError> {
        Box::pin(self.commit_with(None)).await
    }

    /// Commits the transaction. If it has claimed an idempotency key, the coordinator stores
    /// `result` for retries.
    pub(crate) async fn commit_with(
        &mut self,
        result: Option<Vec<u8>>,
    ) -> Result<Committed, CommitError> {
        if let Some(reason) = self.doom.reason() {
            return Err(self.doomed(&reason).await);
        }
        if let Err(error) = self.client.inner.hooks.before_commit(self).await {
            return Err(self.prevented(error).await);
        }
        // With a key, the repeat of a failed request does not take effect again.
        if result.is_none()
            && let Some(beginning) = self.beginning
        {
            beginning.check_commit(&self.part);
        }
        // Check again, because a call made by a hook may have marked the transaction rollback-only.
        let summary = self.part.close();
        self.has_conflict = summary.is_retryable();
        if let Some(reason) = self
            .doom
            .reason()
            .or_else(|| summary.refusal().map(Into::into))
        {
            return Err(self.doomed(&reason).await);
        }
        let mut result = self.ask_to_commit(result).await;
        if let Err(CommitError::RolledBack(back)) = &mut result {
            self.await_undo(back).await;
        }
        self.ended(|| Ended::of_commit(&result));
        result
    }

    /// Rolls back instead of committing, because the transaction is marked rollback-only.
    async fn doomed(&mut self, reason: &str) -> CommitError {
        let (xid, reason) = (self.xid(), reason.to_owned());
        self.roll_back_instead(reason.clone()).await;
        CommitError::Doomed { xid, reason }
    }

    /// Rolls back instead of committing, because a `before_commit` hook failed.
    async fn prevented(&mut self, error: HookError) -> CommitError {
        let (xid, reason) = (self.xid(), error.to_string());
        self.roll_back_instead(format!("before its commit: {reason}"))
            .await;
        CommitError::Prevented { xid, reason }
    }

    async fn roll_back_instead(&mut self, reason: String) {
        let xid = self.xid();
        if let Err(error) = self.roll_back_in_place(reason).await {
            // Only log the failure, because the transaction rolls back at its timeout anyway.
            tracing::warn!(
                %xid,
                %error,
                "could not roll back a transaction that must not commit; it will roll back at \
                 its timeout"
            );
        }
    }

    async fn ask_to_commit(&mut self, result: Option<Vec<u8>>) -> Result<Committed, CommitError> {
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
        let reply = self.ask(body).await;
        self.read_commit(reply)
    }

    /// Requests the decision. If the future is dropped, the guard sends the request again.
    async fn ask(&mut self, body: transaction_request::Body) -> Reply {
        self.unanswered = Unanswered::Asked(Box::new(body.clone()));
        let (reply, is_retryable) = self.client.inner.decide(self.xid(), body).await;
        self.has_conflict |= is_retryable;
        self.unanswered = Unanswered::Nothing;
        reply
    }

    async fn await_undo(&mut self, back: &mut RolledBack) {
        self.rolled_back = Some(back.clone());
        let (inner, (mut pause, longest)) = (&self.client.inner, limits::UNDO_PAUSES);
        let poll = async {
            while back.phase_two == PhaseTwo::Running {
                sleep(pause).await;
                pause = (pause * 2).min(longest);
                if let Ok(Outcome::RolledBack(now)) = inner.ask_outcome(back.xid).await {
                    back.phase_two = now.phase_two;
                }
            }
        };
        if timeout(limits::UNDO_PATIENCE, poll).await.is_err() {
            tracing::warn!(xid = %self.xid(), "the undo has not ended yet; see `accede tx why`");
        }
        self.rolled_back = Some(back.clone());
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

    /// Requests a rollback and waits for the decision, and for up to
    /// [`UNDO_PATIENCE`](limits::UNDO_PATIENCE) for the undo. Operators see `reason` on a single line.
    ///
    /// # Errors
    /// See [`RollBackError`]. Unless the error is [`RollBackError::Committed`], the transaction
    /// rolls back at its timeout.
    pub async fn rollback(
        mut self,
        reason: impl Into<String>,
    ) -> Result<RolledBack, RollBackError> {
        Box::pin(self.roll_back_in_place(reason.into())).await
    }

    pub(crate) async fn roll_back_in_place(
        &mut self,
        reason: String,
    ) -> Result<RolledBack, RollBackError> {
        self.has_conflict |= self.part.close().is_retryable();
        let mut result = self.ask_to_roll_back(reason).await;
        if let Ok(back) = &mut result {
            self.await_undo(back).await;
        }
        self.ended(|| Ended::of_roll_back(self.xid(), &result));
        result
    }

    async fn ask_to_roll_back(&mut self, reason: String) -> Result<RolledBack, RollBackError> {
        let xid = self.xid();
        if let Some(refusal) = self.refused.get() {
            return Ok(nothing_to_undo(xid, refusal));
        }
        let reply = self.ask(roll_back_frame(xid, &reason)).await;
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

impl Inner {
    /// Sends a commit or a rollback until it is decided. Also returns whether a rollback is retryable.
    async fn decide(&self, xid: Xid, body: transaction_request::Body) -> (Reply, bool) {
        let patience = match body {
            transaction_request::Body::RollBack(_) => self.timeouts.roll_back,
            _ => self.timeouts.decision,
        };
        self.ask_with_advice(xid, body, patience, true).await
    }
}

impl RollsBack for Inner {
    fn roll_back<'a>(
        &'a self,
        xid: Xid,
        reason: &'a str,
    ) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>> {
        Box::pin(async move {
            let (reply, _) = self.decide(xid, roll_back_frame(xid, reason)).await;
            matches!(reply, Reply::Outcome(Outcome::RolledBack(_)))
        })
    }
}

fn roll_back_frame(xid: Xid, reason: &str) -> transaction_request::Body {
    transaction_request::Body::RollBack(v1::RollBackRequest {
        xid: xid.as_u64(),
        reason: one_line(format_args!("{reason}"), limits::MAX_REASON_BYTES),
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
