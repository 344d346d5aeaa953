//! The HTTP routes.

use std::{sync::Arc, time::Duration};

use accede_tm_client::{Options, Propagation, propagate::LocalIncomingXidLayer};
use axum::{
    Json, Router,
    body::Body,
    error_handling::HandleErrorLayer,
    extract::{Query, State},
    http::{StatusCode, header::LOCATION},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use tower::{BoxError, ServiceBuilder};

use crate::{
    service::{INSERT, Service},
    steps::{Run, Step},
};

/// Enough for a write on a busy machine. Scenarios wait for all of it.
const IMPATIENCE: Duration = Duration::from_secs(2);

pub(crate) fn all(service: Arc<Service>) -> Router {
    let impatient = ServiceBuilder::new()
        .layer(HandleErrorLayer::new(async |_: BoxError| {
            StatusCode::REQUEST_TIMEOUT
        }))
        .timeout(IMPATIENCE)
        .layer(LocalIncomingXidLayer);
    Router::new()
        .route("/health", get(async || ()))
        .route("/take", post(take))
        .route("/order", post(order))
        .route("/stream", post(stream))
        .route("/run", post(run).put(run).get(run_query))
        .layer(LocalIncomingXidLayer)
        .route("/run/impatiently", post(run).layer(impatient))
        .route("/run/without-layer", post(run))
        .with_state(service)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    id: String,
    url: String,
    bytes: usize,
    steps: String,
}

struct Failure(anyhow::Error);

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (StatusCode::INTERNAL_SERVER_ERROR, self.0.to_string()).into_response()
    }
}

async fn take(
    State(service): State<Arc<Service>>,
    Query(Parameters { id, .. }): Query<Parameters>,
) -> Result<(), Failure> {
    Ok(service.save(&id).await?)
}

async fn order(
    State(service): State<Arc<Service>>,
    Query(Parameters { id, url, .. }): Query<Parameters>,
) -> Result<(), Failure> {
    let mut tx = service.pool.begin().await?;
    let work = async {
        sqlx::query(INSERT).bind(id).execute(&mut *tx).await?;
        service.calls.call(&url, &[]).await
    };
    let (client, options) = (&service.client, Options::new("scenario"));
    client.run(options, Propagation::Required, work).await?;
    Ok(tx.commit().await?)
}

async fn stream(
    State(service): State<Arc<Service>>,
    Query(Parameters { id, bytes, .. }): Query<Parameters>,
) -> Body {
    let start = stream::iter([Ok("x".repeat(bytes))]);
    let end = stream::once(async move {
        // Lets the server send the response's head, which an error at once would discard.
        tokio::task::yield_now().await;
        service.save(&id).await.map(|()| "done".to_owned())
    });
    Body::from_stream(start.chain(end))
}

/// Not every package's service sends a content type, which the extractor `Json` would demand.
async fn run(State(service): State<Arc<Service>>, body: String) -> Result<Response, Failure> {
    let steps: Vec<Step> = serde_json::from_str(&body)?;
    let (status, answer) = Run::new(&service).answer(&steps).await;
    let location = status.is_redirection().then_some([(LOCATION, "/health")]);
    Ok((status, location, Json(answer)).into_response())
}

async fn run_query(
    service: State<Arc<Service>>,
    Query(Parameters { steps, .. }): Query<Parameters>,
) -> Result<Response, Failure> {
    run(service, steps).await
}
