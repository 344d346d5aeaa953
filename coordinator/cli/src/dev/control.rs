//! The control listener, through which test helpers wait, compare tables and subscribe.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use accede_proto::v1::{AddSubscriptionRequest, Subscription};
use axum::{
    Json, Router,
    extract::{Request, State, rejection::JsonRejection},
    http::{StatusCode, header::HOST, uri::Authority},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::post,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::Mutex};

use super::{databases::Databases, names::Names, settle, snapshot};
use crate::{
    client::{Coordinator, Target},
    failure::Failure,
};

const DEFAULT_SETTLE_MS: u32 = 10_000;

pub(super) const SUBSCRIPTION_PREFIX: &str = "dev.";

/// The name of a subscription, by its position among those of this run.
pub(super) fn subscription_name(position: usize) -> String {
    format!("{SUBSCRIPTION_PREFIX}{}", position + 1)
}

pub(super) struct Control {
    pub(super) coordinator: Target,
    pub(super) databases: Arc<Databases>,
    /// The topic and URL of each subscription, in the order of their numbers.
    subscriptions: Mutex<Vec<Subscribe>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settle {
    timeout_ms: Option<u32>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Subscribe {
    pub(super) topic: String,
    pub(super) url: String,
}

/// An error response, with a message that is fit to show in a failed test.
struct Refusal(StatusCode, String);

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, Json(json!({"message": self.1}))).into_response()
    }
}

impl From<JsonRejection> for Refusal {
    fn from(rejection: JsonRejection) -> Self {
        Self(rejection.status(), rejection.body_text())
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self(StatusCode::CONFLICT, failure.to_string())
    }
}

type Body<T> = Result<Json<T>, JsonRejection>;
type Answer = Result<Json<Value>, Refusal>;

impl Control {
    pub(super) fn new(coordinator: Target, names: Names) -> Self {
        Self {
            coordinator,
            databases: Arc::new(Databases::new(names)),
            subscriptions: Mutex::default(),
        }
    }

    /// Listens on a free loopback port until the process exits.
    pub(super) async fn serve(self: Arc<Self>) -> Result<SocketAddr, Failure> {
        let failed = |error| Failure::failed(format!("cannot listen on 127.0.0.1: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let usage = "use POST with /settle, /snapshot or /subscribe";
        let refuse = |status| move || async move { Refusal(status, usage.to_owned()) };
        let routes = Router::new()
            .route("/settle", post(settle))
            .route("/snapshot", post(snapshot))
            .route("/subscribe", post(subscribe))
            .fallback(refuse(StatusCode::NOT_FOUND))
            .method_not_allowed_fallback(refuse(StatusCode::METHOD_NOT_ALLOWED))
            .layer(middleware::from_fn(only_loopback_names))
            .with_state(self);
        tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(address)
    }

    /// Delivers a topic's messages to a URL, unless that is being done.
    pub(super) async fn subscribe(&self, wanted: Subscribe) -> Result<(), Failure> {
        let mut all = self.subscriptions.lock().await;
        let known = all.iter().position(|one| *one == wanted);
        let request = AddSubscriptionRequest {
            subscription: Some(Subscription {
                topic: wanted.topic.clone(),
                name: subscription_name(known.unwrap_or(all.len())),
            }),
            url: wanted.url.clone(),
        };
        let mut client = Coordinator::connect(&self.coordinator).await?;
        let added = client.operator.add_subscription(request).await;
        added.map_err(|status| {
            let (topic, why) = (&wanted.topic, client.failure(&status));
            Failure::failed(format!("cannot subscribe to {topic:?}: {why}"))
        })?;
        all.extend(known.is_none().then_some(wanted));
        Ok(())
    }
}

/// Keeps out web pages whose own host name resolves to 127.0.0.1.
async fn only_loopback_names(request: Request, next: Next) -> Response {
    let host = request.headers().get(HOST);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_other = |host: Authority| {
        let host = host.host();
        host != "localhost" && host.parse::<IpAddr>().is_err()
    };
    if host.is_some_and(is_other) {
        let message = "call the control listener as 127.0.0.1".to_owned();
        return Refusal(StatusCode::FORBIDDEN, message).into_response();
    }
    next.run(request).await
}

async fn settle(State(control): State<Arc<Control>>, body: Body<Settle>) -> Answer {
    let limit = Duration::from_millis(body?.timeout_ms.unwrap_or(DEFAULT_SETTLE_MS).into());
    to_the_end(
        async move { settle::settle(&control.coordinator, &control.databases, limit).await },
    )
    .await?;
    Ok(Json(json!({})))
}

/// Runs work even if the caller disconnects, so that no database is left half prepared.
async fn to_the_end(
    work: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    tokio::spawn(work).await.map_err(Failure::failed)?
}

async fn snapshot(State(control): State<Arc<Control>>, body: Body<IgnoredAny>) -> Answer {
    let Json(IgnoredAny) = body?;
    let tables = snapshot::snapshot(&control.databases).await;
    Ok(Json(json!({"tables": tables.map_err(Failure::failed)?})))
}

async fn subscribe(State(control): State<Arc<Control>>, body: Body<Subscribe>) -> Answer {
    control.subscribe(body?.0).await?;
    Ok(Json(json!({})))
}
