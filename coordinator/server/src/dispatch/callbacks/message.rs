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
use url::Url;

use super::{Callbacks, http::retry_after, place, pool::Unanswered, problem, trust::reason};
use crate::{
    context::ServerContext,
    limits::{URL_CHANGE_POLL, URL_DELIVERY, URL_DELIVERY_PAUSE},
};

/// Why a message was not delivered.
pub(super) enum Missed {
    /// The service is away or busy, perhaps for so many milliseconds. No attempt is used up.
    Away(String, Option<u32>),
    Failed(String),
    Never(String),
}

impl Callbacks {
    /// The URL of an order's subscription, if it may be called.
    pub(super) fn url_of(&self, hub: &ServerContext, order: &Order) -> Result<Url, String> {
        let url = hub.state.read().url_of(&order.resource).cloned();
        let url = self.allowed.check(&url.unwrap_or_default());
        url.map_err(|why| format!("subscription {:?} {why}", order.resource))
    }

    pub(super) async fn deliver(&self, hub: &ServerContext, order: &Order) -> Outcome {
        let room = self.subscriptions.of(&order.resource);
        let mut turn = room.turn(|| hub.settings_of(order).concurrency).await;
        // The timeout starts after this wait, which is not the subscriber's fault.
        let slot = self.deliveries.slot(&order.resource).await;
        // An operator may have changed it while the message waited.
        let url = self.url_of(hub, order);
        let attempt = match &url {
            Ok(url) => Box::pin(turn.run(self.attempt(hub, order, url))).await,
            Err(why) => Err(Missed::Away(why.clone(), None)),
        };
        drop(slot);
        let (outcome, wished) = match attempt {
            Ok(()) => return Outcome::Finished,
            Err(Missed::Never(why)) => (Outcome::Stuck(problem(why)), None),
            Err(Missed::Failed(why)) => (Outcome::Failed(problem(why)), None),
            Err(Missed::Away(why, wished)) => (Outcome::Unavailable(problem(why)), wished),
        };
        sleep(URL_DELIVERY_PAUSE).await;
        // The service may throttle just this message's tenant, so the others go on.
        drop(turn);
        // The wish is that URL's, so it ends when an operator sets another.
        let moved = async {
            while self.url_of(hub, order) == url {
                sleep(URL_CHANGE_POLL).await;
            }
        };
        let _ = timeout(
            Duration::from_millis(wished.unwrap_or_default().into()),
            moved,
        )
        .await;
        match url {
            Ok(url) => self.redacted(&url, outcome),
            Err(_) => outcome,
        }
    }

    async fn attempt(&self, hub: &ServerContext, order: &Order, url: &Url) -> Result<(), Missed> {
        let limit = match hub.settings_of(order).timeout_ms {
            0 => URL_DELIVERY,
            ms => Duration::from_millis(ms.into()),
        };
        let is_half = hub
            .state
            .read()
            .transaction(order.xid)
            .is_some_and(|known| known.name().starts_with(QUESTIONS));
        let answered = match is_half {
            true => timeout(limit, self.check_back(hub, url, &order.payload)).await,
            false => timeout(limit, self.send(order, url)).await,
        };
        answered.map_err(|_| {
            Missed::Failed(format!("{} did not respond within {limit:?}", place(url)))
        })?
    }

    async fn send(&self, order: &Order, url: &Url) -> Result<(), Missed> {
        let message = MessageDelivery::decode(&order.payload[..]).map_err(never)?;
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
                name.parse::<HeaderName>().map_err(never)?,
                value.parse().map_err(never)?,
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

    /// Returns the body of a successful response.
    pub(super) async fn post(
        &self,
        url: &Url,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Bytes, Missed> {
        let request = Request::post(url.as_str()).header(http::header::USER_AGENT, "accede");
        // Without it, some servers refuse an empty body with 411.
        let request = request.header(http::header::CONTENT_LENGTH, body.len());
        let mut request = request.body(Full::new(body)).map_err(never)?;
        request.headers_mut().extend(headers);
        let response = self
            .http
            .send(request, MAX_TEXT_BYTES)
            .await
            .map_err(|error| {
                let why = format!("{} did not respond: {}", place(url), reason(&error));
                if matches!(error, Unanswered::Unreachable(_)) {
                    Missed::Away(why, None)
                } else {
                    Missed::Failed(why)
                }
            })?;
        let (status, wished) = (response.status(), retry_after(response.headers()));
        let words = response.into_body().unwrap_or_default();
        let said = format!(
            "{} returned {status}: {}",
            place(url),
            String::from_utf8_lossy(&words).trim()
        );
        match status.as_u16() {
            200..300 => Ok(words),
            410 => Err(Missed::Never(said)),
            429 | 502..=504 => Err(Missed::Away(said, wished)),
            _ => Err(Missed::Failed(said)),
        }
    }

    async fn by_grpc(
        &self,
        url: &Url,
        headers: HeaderMap,
        message: MessageDelivery,
    ) -> Result<(), Missed> {
        let channel = self.channel(url).map_err(never)?;
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        let Err(status) = SubscriberClient::new(channel).deliver(request).await else {
            return Ok(());
        };
        let said = format!(
            "{} returned {:?}: {}",
            place(url),
            status.code(),
            status.message()
        );
        Err(match status.code() {
            Code::Unavailable | Code::ResourceExhausted => Missed::Away(said, None),
            Code::FailedPrecondition if status.source().is_none() => Missed::Never(said),
            _ => Missed::Failed(said),
        })
    }
}

pub(super) fn never(error: impl std::fmt::Display) -> Missed {
    Missed::Never(format!("cannot build a request from the message: {error}"))
}
