//! Runs a saga and returns its outcome.

use std::collections::BTreeMap;

use accede_link::session::SessionError;
use accede_proto::{
    Xid,
    v1::{self, Decision, StartSagaRequest, refusal::Code, transaction_event, transaction_request},
};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::Saga;
use crate::{
    Error, GlobalTransaction, PhaseTwo, Refusal, RolledBack, TransactionClient, clock,
    retry::{RetryHint, retry_hint},
};

/// The outcome of a saga whose steps all succeeded.
#[derive(Clone, Debug)]
pub struct SagaOutcome {
    /// The saga's transaction.
    pub xid: Xid,
    results: BTreeMap<String, Bytes>,
}

impl SagaOutcome {
    /// Deserializes the result of a step.
    ///
    /// # Errors
    /// [`SagaError::Result`] if the saga has no such step or the result does not match `T`.
    pub fn result<T: DeserializeOwned>(&self, step: &str) -> Result<T, SagaError> {
        let wrong = |reason: String| SagaError::Result {
            step: step.to_owned(),
            reason,
        };
        let bytes = self.results.get(step);
        let bytes = bytes.ok_or_else(|| wrong("the saga has no such step".to_owned()))?;
        let bytes = match &bytes[..] {
            [] => b"null",
            bytes => bytes,
        };
        serde_json::from_slice(bytes).map_err(|error| wrong(error.to_string()))
    }

    /// Returns the name and raw result of each step. A result is JSON or empty.
    pub fn results(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let results = self.results.iter();
        results.map(|(step, result)| (step.as_str(), &result[..]))
    }
}

/// An error from running a saga or reading its results.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SagaError {
    /// The saga rolled back. Its completed steps are or will be compensated in reverse order.
    ///
    /// Remedy: inspect `cause`. For
    /// [`RollBackCause::StepFailed`](crate::RollBackCause::StepFailed), `detail` names the step
    /// that failed. Resolve that failure before you run the saga again.
    #[error("{0}")]
    RolledBack(RolledBack),
    /// The outcome is **unknown**: the saga may have completed, may have rolled back or may still
    /// be running. The coordinator continues it regardless of this process.
    ///
    /// Remedy: call [`TransactionClient::outcome`] to learn how it ended. Do not run it again until
    /// you know.
    #[error("the outcome of the saga in transaction {xid} is unknown: {reason}; query its outcome")]
    Unknown {
        /// The transaction.
        xid: Xid,
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The coordinator refused the plan. None of its steps ran.
    ///
    /// Remedy: fix the problem that `refusal` names. For example, start an agent that serves the
    /// action, or add the URL's prefix to `saga_callbacks`.
    #[error("the saga of transaction {xid} was refused: {refusal}")]
    Refused {
        /// The transaction.
        xid: Xid,
        /// The coordinator's reason.
        refusal: Refusal,
    },
    /// The saga's transaction could not be begun. No step ran.
    ///
    /// Remedy: follow the remedy of the inner [`Error`], and run the saga again.
    #[error(transparent)]
    NotBegun(#[from] Error),
    /// The saga has no step with this name, or the step's result does not deserialize into the
    /// requested type. The transaction is not affected.
    ///
    /// Remedy: check the step's name and the type. `SagaOutcome::results` returns the raw results.
    #[error("the result of step {step:?} cannot be read: {reason}")]
    Result {
        /// The step.
        step: String,
        /// Why it cannot be read.
        reason: String,
    },
}

/// The coordinator's response to a saga plan.
enum SagaReply {
    Done(BTreeMap<String, Bytes>),
    RolledBack(RolledBack),
    Refused(Box<v1::Refusal>),
    Unexpected(String),
}

impl Saga {
    /// Runs the saga in its own transaction and waits for it to end.
    ///
    /// The coordinator commits when the last step succeeds. Once it has the plan, it continues
    /// independently: dropping this future or exiting the process does not cancel the saga.
    ///
    /// # Errors
    /// See [`SagaError`]. [`SagaError::Unknown`] does not mean that the saga failed.
    pub async fn run(&self, client: &TransactionClient) -> Result<SagaOutcome, SagaError> {
        let transaction = client.begin(self.options.clone()).await?;
        let patience = client.inner.timeouts.decision;
        let (xid, deadline) = (transaction.xid(), transaction.context().remaining());
        let patience = deadline.unwrap_or_default() + patience;
        // From here on, dropping the future must not roll the saga back, just as it does not cancel
        // a commit.
        let transaction = transaction.detach();
        self.start(client, xid, true, patience, || transaction.refused())
            .await
    }

    /// Runs the saga's steps as part of an existing transaction and waits for them to finish.
    ///
    /// Commit or roll back the transaction as usual afterward. A rollback compensates the steps. A
    /// transaction can have only one saga. A second one is refused with [`Code::OtherSaga`], even
    /// if it has the same steps.
    ///
    /// # Errors
    /// See [`SagaError`]. After [`SagaError::RolledBack`], the whole transaction is rolled back.
    /// After [`SagaError::Unknown`], either roll it back or commit it; the commit waits for the
    /// steps.
    pub async fn run_in(&self, transaction: &GlobalTransaction) -> Result<SagaOutcome, SagaError> {
        let client = transaction.client();
        let patience = client.inner.timeouts.decision;
        let patience = transaction.context().remaining().unwrap_or_default() + patience;
        let refused = || transaction.refused();
        self.start(client, transaction.xid(), false, patience, refused)
            .await
    }

    async fn start(
        &self,
        client: &TransactionClient,
        xid: Xid,
        commit_when_done: bool,
        patience: std::time::Duration,
        refused: impl Fn() -> Option<Refusal>,
    ) -> Result<SagaOutcome, SagaError> {
        let request = StartSagaRequest {
            xid: xid.as_u64(),
            request: Some(client.inner.next_request()),
            steps: self.steps.clone(),
            commit_when_done,
        };
        let body = transaction_request::Body::StartSaga(request);
        let until = clock::now() + patience;
        let reply = client
            .inner
            .repeat(body, until, |answer| read(xid, answer))
            .await;
        match reply {
            Ok(SagaReply::Done(results)) => Ok(SagaOutcome { xid, results }),
            Ok(SagaReply::RolledBack(back)) => Err(SagaError::RolledBack(back)),
            Ok(SagaReply::Refused(refusal)) => {
                let refusal = match refusal.code() {
                    Code::NotBegun => refused(),
                    _ => None,
                }
                .unwrap_or_else(|| Refusal::from_wire(*refusal));
                Err(SagaError::Refused { xid, refusal })
            }
            Ok(SagaReply::Unexpected(reason)) | Err(reason) => {
                Err(SagaError::Unknown { xid, reason })
            }
        }
    }
}

fn read(
    xid: Xid,
    answer: Result<transaction_event::Body, SessionError>,
) -> Result<SagaReply, RetryHint> {
    match answer {
        Ok(transaction_event::Body::Saga(saga)) => Ok(of_wire(xid, saga)),
        Ok(other) => Ok(SagaReply::Unexpected(format!(
            "the response is not a saga outcome: {other:?}"
        ))),
        Err(SessionError::Refused(refusal)) => match retry_hint(&refusal) {
            Some(retry) => Err(retry),
            None => Ok(SagaReply::Refused(Box::new(refusal))),
        },
        Err(error @ (SessionError::Closed | SessionError::TooLarge { .. })) => {
            Ok(SagaReply::Unexpected(error.to_string()))
        }
        Err(error) => Err((error.to_string(), std::time::Duration::ZERO)),
    }
}

fn of_wire(xid: Xid, saga: v1::SagaOutcome) -> SagaReply {
    if saga.xid != xid.as_u64() {
        let other = saga.xid;
        return SagaReply::Unexpected(format!("the response refers to transaction {other:016x}"));
    }
    if saga.decision() == Decision::RollBack {
        return SagaReply::RolledBack(RolledBack::of_reason(xid, saga.reason, PhaseTwo::Running));
    }
    let results = saga.results.into_iter();
    SagaReply::Done(results.map(|output| (output.step, output.result)).collect())
}
