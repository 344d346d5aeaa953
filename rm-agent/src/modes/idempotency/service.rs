//! Handles one request: claims its key, calls the handler, stores the response and commits.

use std::task::{Context, Poll};

use accede_link::idempotency::{self, Answer, Protocol, Verdict, whole};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::Full;
use tonic::body::Body;
use tower_layer::Layer;
use tower_service::Service;
use uuid::Uuid;

use super::{Demand, IdempotencyLayer, Once, REQUESTS, TOKENS, refusal::Refusal};
use crate::engine::tables::messages::inbox::InboxTables;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A service wrapped in an [`IdempotencyLayer`].
#[derive(Debug)]
pub struct Idempotent<S, DB: InboxTables = sqlx::Postgres> {
    inner: S,
    layer: IdempotencyLayer<DB>,
}

impl<S, DB: InboxTables> Layer<S> for IdempotencyLayer<DB> {
    type Service = Idempotent<S, DB>;

    fn layer(&self, inner: S) -> Self::Service {
        Idempotent {
            inner,
            layer: self.clone(),
        }
    }
}

impl<S: Clone, DB: InboxTables> Clone for Idempotent<S, DB> {
    fn clone(&self) -> Self {
        self.layer.layer(self.inner.clone())
    }
}

impl<S: tonic::server::NamedService, DB: InboxTables> tonic::server::NamedService
    for Idempotent<S, DB>
{
    const NAME: &'static str = S::NAME;
}

impl<S, DB, In, Out> Service<Request<In>> for Idempotent<S, DB>
where
    S: Service<Request<Body>, Response = Response<Out>, Future: Send> + Clone + Send + 'static,
    DB: InboxTables,
    In: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // Use the instance for which `poll_ready` succeeded, and leave the clone in its place.
        let Self { mut inner, layer } = std::mem::replace(self, self.clone());
        let protocol = Protocol::of(request.headers());
        let request = request.map(Body::new);
        Box::pin(async move {
            let once = Once::new(layer.pool.clone());
            let answered = match layer.admit(&once, request).await {
                Ok(Admitted::New(mut request, claim)) => {
                    request.extensions_mut().insert(once.clone());
                    let response = inner.call(request).await?.map(Body::new);
                    conclude(once, claim, response, protocol).await
                }
                Ok(Admitted::Repeat(response)) => Ok(response),
                Err(refusal) => Err(refusal),
            };
            Ok(answered.unwrap_or_else(|refusal| refusal.into_response(protocol)))
        })
    }
}

/// An idempotency key that the request's transaction has recorded.
struct Claim {
    id: Uuid,
    digest: Vec<u8>,
}

enum Admitted {
    New(Request<Body>, Option<Claim>),
    Repeat(Response<Body>),
}

impl<DB: InboxTables> IdempotencyLayer<DB> {
    async fn admit(&self, once: &Once<DB>, request: Request<Body>) -> Result<Admitted, Refusal> {
        if request.method().is_safe() {
            return Ok(Admitted::New(request, None));
        }
        let (head, body) = request.into_parts();
        let key = match (idempotency::key(&head)?, self.demand) {
            (Some(key), _) => key,
            (None, Demand::Nothing) => {
                return Ok(Admitted::New(Request::from_parts(head, body), None));
            }
            (None, Demand::Key | Demand::Token) => return Err(Refusal::NoKey),
        };
        // Read the body before the transaction begins, so that a slow caller holds no connection.
        let (body, _) = whole(body).await.ok_or(Refusal::RequestBody)?;
        let caller = self.caller.as_ref().map(|caller| caller(&head));
        let id = idempotency::id(caller.as_deref(), key);
        let digest = idempotency::digest(&head, caller.as_deref(), &body);
        let mut tx = once.transaction().await?;
        // A duplicate that arrives while the first request is running blocks here until that one
        // ends.
        if !DB::note(&mut tx, id, REQUESTS).await? {
            return repeat(DB::answer(&mut tx, id).await?, &digest).map(Admitted::Repeat);
        }
        if self.demand == Demand::Token {
            // Accept only the token's canonical UUID spelling. Another spelling would count as a
            // different idempotency key, and let the token be used twice.
            let token = Uuid::try_parse_ascii(key)
                .ok()
                .filter(|token| token.to_string().as_bytes() == key);
            if !DB::is_noted(&mut tx, token.ok_or(Refusal::NoToken)?, TOKENS).await? {
                return Err(Refusal::NoToken);
            }
        }
        let request = Request::from_parts(head, Body::new(Full::new(body)));
        Ok(Admitted::New(request, Some(Claim { id, digest })))
    }
}

fn repeat(kept: Option<Vec<u8>>, digest: &[u8]) -> Result<Response<Body>, Refusal> {
    let (request, answer) = kept
        .and_then(|kept| Answer::from_kept(&kept))
        .ok_or(Refusal::AnswerForgotten)?;
    if request != digest {
        return Err(Refusal::OtherRequest);
    }
    Ok(answer.into_replay())
}

/// Commits if the response is a success. Any other response rolls back and leaves the key unused.
async fn conclude<DB: InboxTables>(
    once: Once<DB>,
    claim: Option<Claim>,
    response: Response<Body>,
    protocol: Protocol,
) -> Result<Response<Body>, Refusal> {
    let Some((mut tx, _permit)) = once.end().await else {
        return Ok(response);
    };
    let answer = Answer::read(response).await.ok_or(Refusal::AnswerBody)?;
    match answer.verdict(protocol) {
        Verdict::Success => {
            if let Some(claim) = claim {
                DB::keep_answer(&mut tx, claim.id, &answer.to_kept(claim.digest)).await?;
            }
            tx.commit().await?;
        }
        Verdict::Failure => {}
        Verdict::Unclear => return Err(Refusal::AnswerUnclear),
    }
    Ok(answer.into_response())
}
