//! Handles one gateway request: begins a transaction, claims the idempotency key, buffers the
//! response, and commits or rolls back.

use accede_link::idempotency::{self, Answer, Protocol, Verdict, whole};
use accede_proto::v1::claim::State;
use http::{Request, Response};
use http_body_util::Full;
use tonic::body::Body;

use super::{TransactionLayer, refusal::Refusal};
use crate::{GlobalTransaction, limits::MAX_RESULT_BYTES};

pub(super) enum Admitted {
    New(Request<Body>, Box<Open>),
    Repeat(Response<Body>),
}

/// The transaction of a request. It rolls back if the caller disconnects or the service fails.
pub(super) struct Open {
    pub(super) transaction: GlobalTransaction,
    /// The request's digest, if it has an idempotency key.
    digest: Option<Vec<u8>>,
}

impl TransactionLayer {
    pub(super) async fn admit(&self, request: Request<Body>) -> Result<Admitted, Refusal> {
        let (head, body) = request.into_parts();
        let Some(key) = idempotency::key(&head)? else {
            if self.requires_key {
                return Err(Refusal::NoKey);
            }
            let open = Open {
                transaction: self.client.begin(self.options.clone()).await?,
                digest: None,
            };
            return Ok(Admitted::New(
                Request::from_parts(head, body),
                Box::new(open),
            ));
        };
        if !self.accepts_forgetting {
            tracing::error!(
                "refused a request with an Idempotency-Key, which the coordinator would forget \
                 within minutes; give the key to #[global_transaction], which stores it in a \
                 database, or call TransactionLayer::keys_without_database"
            );
            return Err(Refusal::KeyNotKept);
        }
        let (body, _) = whole(body).await.ok_or(Refusal::RequestBody)?;
        let caller = self.caller.as_ref().map(|caller| caller(&head));
        let key = idempotency::id(caller.as_deref(), key).to_string();
        let digest = idempotency::digest(&head, caller.as_deref(), &body);
        let transaction = self.client.begin(self.options.clone()).await?;
        let content = u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default());
        let claim = transaction.claim(key, content).await?;
        match claim.state() {
            State::Fresh => {
                let request = Request::from_parts(head, Body::new(Full::new(body)));
                Ok(Admitted::New(
                    request,
                    Box::new(Open {
                        transaction,
                        digest: Some(digest),
                    }),
                ))
            }
            State::Done => Answer::from_kept(&claim.result)
                .filter(|(request, _)| *request == digest)
                .map(|(_, answer)| Admitted::Repeat(answer.into_replay()))
                .ok_or(Refusal::OtherRequest),
            State::OtherContent => Err(Refusal::OtherRequest),
            State::Running | State::Unspecified => Err(Refusal::Running),
        }
    }
}

impl Open {
    pub(super) async fn conclude(
        mut self,
        response: Response<Body>,
        protocol: Protocol,
    ) -> Result<Response<Body>, Refusal> {
        let answer = self
            .transaction
            .scope(Answer::read(response))
            .await
            .ok_or(Refusal::AnswerBody)?;
        let verdict = answer.verdict(protocol);
        if verdict != Verdict::Success {
            // If the rollback request fails, the transaction rolls back at its timeout.
            let _ = self
                .transaction
                .rollback(format!("the response was not a success: {answer}"))
                .await;
            if verdict == Verdict::Unclear {
                return Err(Refusal::AnswerUnclear);
            }
        } else if let Some(digest) = self.digest {
            let kept = answer.to_kept(digest);
            if kept.len() > MAX_RESULT_BYTES {
                return Err(Refusal::AnswerTooLarge);
            }
            self.transaction.commit_with(Some(kept)).await?;
        } else {
            self.transaction.commit().await?;
        }
        Ok(answer.into_response())
    }
}
