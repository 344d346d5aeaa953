//! Delivers a message to a URL, as a POST of its body or through `accede.v1.Subscriber`, with
//! CloudEvents headers.

use std::{error::Error as _, time::Duration};

use accede_core::{Order, Outcome, limits::MAX_TEXT_BYTES};
use accede_proto::{
    callback,
    cloud_event::Binding,
    message::QUESTIONS,
    v1::{MessageDelivery, subscriber_client::SubscriberClient},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request};
use http_body_util::Full;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::{Code, metadata::MetadataMap};
use tower::BoxError;
use url::Url;

use super::{Callbacks, http::retry_after, origin, pool::Unanswered, problem, trust::reason};
use crate::{
    context::ServerContext,
    limits::{CHECK_BACK_BYTES, URL_CHANGE_POLL, URL_DELIVERY, URL_DELIVERY_PAUSE},
};

/// Why a message was not delivered.
pub(super) enum DeliveryError {
    /// The service is down or busy, and may have requested a delay in milliseconds. This does not
    /// use up an attempt.
    Unavailable(String, Option<u32>),
    Failed(String),
    Permanent(String),
}

impl Callbacks {
    /// Returns the URL of the subscription that an order delivers to, or an error if the allowlist
    /// does not permit it.
    pub(super) fn url_of(&self, context: &ServerContext, order: &Order) -> Result<Url, String> {
        let url = context.state.read().url_of(&order.resource).cloned();
        let url = self.allowed.check(&url.unwrap_or_default());
        url.map_err(|why| format!("subscription {:?} {why}", order.resource))
    }

    pub(super) async fn deliver(&self, context: &ServerContext, order: &Order) -> Outcome {
        let limiter = self.subscriptions.of(&order.resource);
        let mut permit = limiter
            .acquire(|| context.settings_of(order).concurrency)
            .await;
        // Wait for a free connection slot before starting the delivery's timeout, because this wait
        // is not the subscriber's fault.
        let slot = self.deliveries.slot(&order.resource).await;
        // Read the URL now, because an operator may have changed it while the message waited.
        let url = self.url_of(context, order);
        let attempt = match &url {
            Ok(url) => Box::pin(permit.run(self.attempt(context, order, url))).await,
            Err(why) => Err(DeliveryError::Unavailable(why.clone(), None)),
        };
        drop(slot);
        let (outcome, requested_delay) = match attempt {
            Ok(()) => return Outcome::Finished,
            Err(DeliveryError::Permanent(why)) => (Outcome::Stuck(problem(why)), None),
            Err(DeliveryError::Failed(why)) => (Outcome::Failed(problem(why)), None),
            Err(DeliveryError::Unavailable(why, requested_delay)) => {
                (Outcome::Unavailable(problem(why)), requested_delay)
            }
        };
        sleep(URL_DELIVERY_PAUSE).await;
        // Release the subscription's concurrency permit before waiting out the service's
        // `Retry-After`, because the service may be throttling only this message's tenant.
        drop(permit);
        // The delay that the service requested applies only to its URL, so stop waiting if an
        // operator changes the subscription's URL.
        let moved = async {
            while self.url_of(context, order) == url {
                sleep(URL_CHANGE_POLL).await;
            }
        };
        let _ = timeout(
            Duration::from_millis(requested_delay.unwrap_or_default().into()),
            moved,
        )
        .await;
        match url {
            Ok(url) => self.redacted(&url, outcome),
            Err(_) => outcome,
        }
    }

    async fn attempt(
        &self,
        context: &ServerContext,
        order: &Order,
        url: &Url,
    ) -> Result<(), DeliveryError> {
        let limit = match context.settings_of(order).timeout_ms {
            0 => URL_DELIVERY,
            ms => Duration::from_millis(ms.into()),
        };
        let is_half = context
            .state
            .read()
            .transaction(order.xid)
            .is_some_and(|known| known.name().starts_with(QUESTIONS));
        let answered = if is_half {
            timeout(limit, self.check_back(context, url, &order.payload)).await
        } else {
            timeout(limit, self.send(order, url)).await
        };
        answered.map_err(|_| {
            DeliveryError::Failed(format!("{} did not respond within {limit:?}", origin(url)))
        })?
    }

    async fn send(&self, order: &Order, url: &Url) -> Result<(), DeliveryError> {
        let message = MessageDelivery::decode(&order.payload[..]).map_err(permanent)?;
        let id = message.id();
        let key = if self.allowed.is_strict(url) {
            format!("\"{id}\"")
        } else {
            id.clone()
        };
        let own = [
            ("idempotency-key".to_owned(), key),
            (callback::ATTEMPT.to_owned(), order.attempt.0.to_string()),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in Binding::HTTP.headers(&message).into_iter().chain(own) {
            headers.insert(
                name.parse::<HeaderName>().map_err(permanent)?,
                value.parse().map_err(permanent)?,
            );
        }
        self.access
            .services()
            .sign(url, &id, &message.body, &mut headers);
        match url.scheme() {
            "grpc" | "grpcs" => self.by_grpc(url, headers, message).await,
            _ => self.post(url, headers, message.body).await.map(drop),
        }
    }

    /// Sends a POST, and returns the body of a successful response, or why it could not be read.
    pub(super) async fn post(
        &self,
        url: &Url,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Result<Bytes, BoxError>, DeliveryError> {
        let request = Request::post(url.as_str()).header(http::header::USER_AGENT, "accede");
        // Without this header, some servers refuse an empty body with 411.
        let request = request.header(http::header::CONTENT_LENGTH, body.len());
        let mut request = request.body(Full::new(body)).map_err(permanent)?;
        request.headers_mut().extend(headers);
        let response = self
            .http
            .send(request, CHECK_BACK_BYTES)
            .await
            .map_err(|error| {
                let why = format!("{} did not respond: {}", origin(url), reason(&error));
                if matches!(error, Unanswered::Unreachable(_)) {
                    DeliveryError::Unavailable(why, None)
                } else {
                    DeliveryError::Failed(why)
                }
            })?;
        let (status, requested_delay) = (response.status(), retry_after(response.headers()));
        let body = response.into_body();
        // Leave out a long error page, because cutting it could hide a secret from the redaction.
        let words = body
            .as_deref()
            .ok()
            .filter(|words| words.len() <= MAX_TEXT_BYTES);
        let description = format!(
            "{} returned {status}: {}",
            origin(url),
            String::from_utf8_lossy(words.unwrap_or_default()).trim()
        );
        match status.as_u16() {
            200..300 => Ok(body),
            410 => Err(DeliveryError::Permanent(description)),
            429 | 502..=504 => Err(DeliveryError::Unavailable(description, requested_delay)),
            _ => Err(DeliveryError::Failed(description)),
        }
    }

    async fn by_grpc(
        &self,
        url: &Url,
        headers: HeaderMap,
        message: MessageDelivery,
    ) -> Result<(), DeliveryError> {
        let channel = self.channel(url).map_err(permanent)?;
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        let Err(status) = SubscriberClient::new(channel).deliver(request).await else {
            return Ok(());
        };
        let description = format!(
            "{} returned {:?}: {}",
            origin(url),
            status.code(),
            status.message()
        );
        Err(match status.code() {
            Code::Unavailable | Code::ResourceExhausted => {
                DeliveryError::Unavailable(description, None)
            }
            Code::FailedPrecondition if status.source().is_none() => {
                DeliveryError::Permanent(description)
            }
            _ => DeliveryError::Failed(description),
        })
    }
}

pub(super) fn permanent(error: impl std::fmt::Display) -> DeliveryError {
    DeliveryError::Permanent(format!("cannot build a request from the message: {error}"))
}
