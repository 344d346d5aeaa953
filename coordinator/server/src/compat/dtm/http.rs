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

use super::{Door, new_gid, query::Filter};
use crate::{limits::DTM_BYTES, net::lists};

/// The requests that each transaction makes. They go around the router, to save its boxes and copies.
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

    pub(super) async fn answer(self, door: &Door, request: Request) -> Response {
        if request.method() != Method::POST {
            return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")]).into_response();
        }
        self.carry_out(door, request.into_body())
            .await
            .into_response()
    }

    async fn carry_out(self, door: &Door, body: axum::body::Body) -> Done {
        let Body(json) = Body::read(body).await?;
        done(match self {
            Self::Prepare => door.prepare(Global::from_json(&json)?).await,
            Self::Register => door.register(Registration::from_json(&json)?).await,
            Self::Submit => door.submit(Global::from_json(&json)?).await,
            Self::Abort => door.abort(Global::from_json(&json)?).await,
        })
    }
}

/// All requests that are not a [`Verb`].
pub(super) fn routes(door: Door) -> Router {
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
        .route("/api/dtmsvr/resetNextCronTime", post(hurry))
        .route("/api/dtmsvr/subscribe", get(subscribe))
        .route("/api/dtmsvr/unsubscribe", get(unsubscribe))
        .route("/api/dtmsvr/topic/{topic}", delete(delete_topic))
        .fallback((StatusCode::NOT_FOUND, unknown))
        .with_state(door)
}

type Answer = Result<Json<Value>, Refused>;
type Done = Result<([(HeaderName, HeaderValue); 1], &'static str), Refused>;

struct Refused(Error);

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        // Some SDKs do not show the text.
        if let Error::Invalid(reason) = &self.0 {
            tracing::warn!(reason, "refused a request from a DTM client");
        }
        let (status, body) = self.0.to_http();
        (status, Json(body)).into_response()
    }
}

/// Whatever its content type says.
struct Body(Bytes);

impl FromRequest<Door> for Body {
    type Rejection = Refused;

    async fn from_request(request: Request, _: &Door) -> Result<Self, Refused> {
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

/// Always the same text, because SDKs search it for words.
fn done(result: super::Result) -> Done {
    result?;
    let json = HeaderValue::from_static("application/json");
    Ok(([(CONTENT_TYPE, json)], r#"{"dtm_result":"SUCCESS"}"#))
}

/// An error is not JSON here: Go's SDK would take it for a workflow, and panic.
async fn prepare_workflow(State(door): State<Door>, body: Result<Body, Refused>) -> Response {
    let prepared = async { Ok(door.prepare_workflow(Global::from_json(&body?.0)?).await?) };
    match prepared.await {
        Ok(workflow) => Json(workflow.to_json()).into_response(),
        Err(Refused(error)) => (error.to_http().0, error.to_string()).into_response(),
    }
}

async fn query(State(door): State<Door>, Query(named): Query<Named>) -> Answer {
    Ok(Json(door.query(&gid(&named.gid)?).await?))
}

async fn all(State(door): State<Door>, Query(filter): Query<Filter>) -> Answer {
    Ok(Json(door.all(&filter).await?))
}

async fn force_stop(State(door): State<Door>, body: Body) -> Done {
    done(door.force_stop(&body.gid()?).await)
}

async fn hurry(State(door): State<Door>, body: Body) -> Done {
    done(door.hurry(&body.gid()?).await)
}

async fn subscribe(
    State(door): State<Door>,
    headers: HeaderMap,
    Query(named): Query<Named>,
) -> Done {
    is_no_browser(&headers)?;
    done(door.subscribe(&named.topic, &named.url).await)
}

async fn unsubscribe(
    State(door): State<Door>,
    headers: HeaderMap,
    Query(named): Query<Named>,
) -> Done {
    is_no_browser(&headers)?;
    done(door.unsubscribe(&named.topic, Some(&named.url)).await)
}

async fn delete_topic(State(door): State<Door>, Path(topic): Path<String>) -> Done {
    done(door.unsubscribe(&topic, None).await)
}

/// Any web page can make a browser send a GET, and the port's guard lets those through.
fn is_no_browser(headers: &HeaderMap) -> super::Result {
    // Node's fetch sends a star.
    let has_language = headers
        .get(ACCEPT_LANGUAGE)
        .is_some_and(|language| language != "*");
    match has_language || headers.contains_key("sec-fetch-site") || headers.contains_key(REFERER) {
        true => Err(Error::Invalid(
            "a browser may not change topics; use curl or an SDK".to_owned(),
        )),
        false => Ok(()),
    }
}
