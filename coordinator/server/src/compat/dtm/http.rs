//! DTM's HTTP API.

use accede_dtm::{Error, Global, Registration, gid};
use axum::{
    Json, Router,
    extract::{FromRequest, Path, Query, Request, State},
    response::{IntoResponse, Response},
    routing::{any, delete, get, post},
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
    header::{ACCEPT_LANGUAGE, ALLOW, CONTENT_TYPE, REFERER},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{DtmService, new_gid, query::Filter};
use crate::{limits::DTM_BYTES, net::lists};

/// The DTM requests that every transaction makes. They bypass the router, to avoid its allocations
/// and copies.
pub(super) enum Verb {
    Prepare,
    Register,
    Submit,
    Abort,
}

impl Verb {
    pub(super) fn of(request: &Request) -> Option<Self> {
        match request.uri().path().strip_prefix("/api/dtmsvr/")? {
            "prepare" => Some(Self::Prepare),
            "registerBranch" | "registerTccBranch" | "registerXaBranch" => Some(Self::Register),
            "submit" => Some(Self::Submit),
            "abort" => Some(Self::Abort),
            _ => None,
        }
    }

    pub(super) async fn answer(self, service: &DtmService, request: Request) -> Response {
        if request.method() != Method::POST {
            return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")]).into_response();
        }
        self.execute(service, request.into_body())
            .await
            .into_response()
    }

    async fn execute(self, service: &DtmService, body: axum::body::Body) -> SuccessResponse {
        let Body(json) = Body::read(body).await?;
        done(match self {
            Self::Prepare => service.prepare(Global::from_json(&json)?).await,
            Self::Register => service.register(Registration::from_json(&json)?).await,
            Self::Submit => service.submit(Global::from_json(&json)?).await,
            Self::Abort => service.abort(Global::from_json(&json)?).await,
        })
    }
}

/// The routes for DTM's less frequent requests, which are those that are not a [`Verb`].
pub(super) fn routes(service: DtmService) -> Router {
    let version =
        || async { Json(json!({"version": concat!("accede-", env!("CARGO_PKG_VERSION"))})) };
    let new_gid = || async { Json(json!({"gid": new_gid(), "dtm_result": "SUCCESS"})) };
    let unknown =
        "Accede does not implement this part of DTM; the address for SDKs ends with /api/dtmsvr\n";
    Router::new()
        .route("/api/ping", any(async || Json(json!({"msg": "pong"}))))
        .route("/api/dtmsvr/version", get(version))
        .route("/api/dtmsvr/newGid", get(new_gid))
        .route("/api/dtmsvr/prepareWorkflow", post(prepare_workflow))
        .route("/api/dtmsvr/query", get(query))
        .route("/api/dtmsvr/all", get(all))
        .route("/api/dtmsvr/forceStop", post(force_stop))
        .route("/api/dtmsvr/resetNextCronTime", post(retry_now))
        .route("/api/dtmsvr/subscribe", get(subscribe))
        .route("/api/dtmsvr/unsubscribe", get(unsubscribe))
        .route("/api/dtmsvr/topic/{topic}", delete(delete_topic))
        .fallback((StatusCode::NOT_FOUND, unknown))
        .with_state(service)
}

type Answer = Result<Json<Value>, Refused>;
type SuccessResponse = Result<([(HeaderName, HeaderValue); 1], &'static str), Refused>;

struct Refused(Error);

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        // Log why the request was invalid, because some DTM SDKs do not show the reason.
        if let Error::Invalid(reason) = &self.0 {
            tracing::warn!(reason, "refused a request from a DTM client");
        }
        let (status, body) = self.0.to_http();
        (status, Json(body)).into_response()
    }
}

/// A request body, accepted with any content type.
struct Body(Bytes);

impl FromRequest<DtmService> for Body {
    type Rejection = Refused;

    async fn from_request(request: Request, _: &DtmService) -> Result<Self, Refused> {
        Self::read(request.into_body()).await
    }
}

impl Body {
    async fn read(body: axum::body::Body) -> Result<Self, Refused> {
        let bytes = axum::body::to_bytes(body, DTM_BYTES)
            .await
            .map_err(|error| {
                Error::Invalid(format!(
                    "the body cannot be read ({error}); the limit is {DTM_BYTES} bytes"
                ))
            })?;
        lists::check_json(&bytes).map_err(|status| Error::Invalid(status.message().to_owned()))?;
        Ok(Self(bytes))
    }

    fn gid(&self) -> Result<String, Error> {
        gid(&serde_json::from_slice::<Named>(&self.0)
            .unwrap_or_default()
            .gid)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named {
    gid: String,
    topic: String,
    url: String,
}

/// Returns a fixed text on success, because SDKs search the response for keywords.
fn done(result: super::Result) -> SuccessResponse {
    result?;
    let json = HeaderValue::from_static("application/json");
    Ok(([(CONTENT_TYPE, json)], r#"{"dtm_result":"SUCCESS"}"#))
}

/// Handles DTM's `prepareWorkflow` request. Errors are returned as plain text, because the Go SDK
/// would parse JSON as a workflow and panic.
async fn prepare_workflow(
    State(service): State<DtmService>,
    body: Result<Body, Refused>,
) -> Response {
    let prepared = async {
        Ok(service
            .prepare_workflow(Global::from_json(&body?.0)?)
            .await?)
    };
    match prepared.await {
        Ok(workflow) => Json(workflow.to_json()).into_response(),
        Err(Refused(error)) => (error.to_http().0, error.to_string()).into_response(),
    }
}

async fn query(State(service): State<DtmService>, Query(named): Query<Named>) -> Answer {
    Ok(Json(service.query(&gid(&named.gid)?).await?))
}

async fn all(State(service): State<DtmService>, Query(filter): Query<Filter>) -> Answer {
    Ok(Json(service.all(&filter).await?))
}

async fn force_stop(State(service): State<DtmService>, body: Body) -> SuccessResponse {
    done(service.force_stop(&body.gid()?).await)
}

async fn retry_now(State(service): State<DtmService>, body: Body) -> SuccessResponse {
    done(service.retry_now(&body.gid()?).await)
}

async fn subscribe(
    State(service): State<DtmService>,
    headers: HeaderMap,
    Query(named): Query<Named>,
) -> SuccessResponse {
    refuse_browser(&headers)?;
    done(service.subscribe(&named.topic, &named.url).await)
}

async fn unsubscribe(
    State(service): State<DtmService>,
    headers: HeaderMap,
    Query(named): Query<Named>,
) -> SuccessResponse {
    refuse_browser(&headers)?;
    done(service.unsubscribe(&named.topic, Some(&named.url)).await)
}

async fn delete_topic(
    State(service): State<DtmService>,
    Path(topic): Path<String>,
) -> SuccessResponse {
    done(service.unsubscribe(&topic, None).await)
}

/// Refuses requests from browsers. Any web page can make a browser send a GET, and the port's
/// cross-site protection lets GETs through.
fn refuse_browser(headers: &HeaderMap) -> super::Result {
    // Node's `fetch` is not a browser, and sends `*` as its language.
    let has_language = headers
        .get(ACCEPT_LANGUAGE)
        .is_some_and(|language| language != "*");
    if has_language || headers.contains_key("sec-fetch-site") || headers.contains_key(REFERER) {
        Err(Error::Invalid(
            "a browser may not change topics; use curl or an SDK".to_owned(),
        ))
    } else {
        Ok(())
    }
}
