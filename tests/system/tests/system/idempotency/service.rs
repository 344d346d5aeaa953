//! Services for saga steps: one behind `Idempotency-Key` middleware, and one with scripted
//! responses.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use accede_proto::callback::{Call, Direction};
use axum::{
    Router,
    body::Bytes,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
    routing::post,
};
use tokio::{net::TcpListener, sync::Semaphore};

/// The number of retries that a slow request waits for before it completes.
const REPEATS: u32 = 3;

pub(crate) type Answer = (StatusCode, String);

pub(crate) fn answer(status: u16, text: &str) -> Answer {
    let status = StatusCode::from_u16(status).expect("a status");
    (status, text.to_owned())
}

pub(crate) async fn listen(router: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

/// A service that responds as `script` says. The script gets the call's number for its step and
/// direction, counted from 1, and returns `None` to hang.
pub(crate) fn scripted(
    script: impl Fn(u32, &Call, &HeaderMap) -> Option<Answer> + Clone + Send + Sync + 'static,
) -> Router {
    let calls: Arc<Mutex<HashMap<String, u32>>> = Arc::default();
    let step = async move |headers: HeaderMap, body: Bytes| -> Response {
        let call: Call = serde_json::from_slice(&body).expect("the JSON of a call");
        let number = {
            let mut calls = calls.lock().expect("not poisoned");
            let number = calls.entry(call.idempotency_key()).or_default();
            *number += 1;
            *number
        };
        match script(number, &call, &headers) {
            Some(answer) => answer.into_response(),
            None => std::future::pending().await,
        }
    };
    Router::new().route("/steps/{what}", post(step))
}

/// A service behind `Idempotency-Key` middleware, as the header's draft describes it: duplicates
/// get 409 while the first request is in progress, and its response afterwards.
#[derive(Clone)]
pub(crate) struct Guarded {
    /// Whether the service refuses a different body with 422, and an unquoted key with 400.
    strict: bool,
    keys: Arc<Mutex<HashMap<String, First>>>,
    repeats: Arc<Semaphore>,
    done: Arc<Mutex<Vec<String>>>,
}

/// The first request with a key.
struct First {
    body: Bytes,
    answer: Option<Answer>,
}

impl Guarded {
    pub(crate) fn new(strict: bool) -> Self {
        Self {
            strict,
            keys: Arc::default(),
            repeats: Arc::new(Semaphore::new(0)),
            done: Arc::default(),
        }
    }

    pub(crate) fn router(&self) -> Router {
        let router = Router::new().route("/steps/{what}", post(guarded));
        router.with_state(self.clone())
    }

    /// The completed work in order, such as `hotel run` and `hotel compensate`.
    pub(crate) fn done(&self) -> Vec<String> {
        self.done.lock().expect("not poisoned").clone()
    }

    /// Whether a request was retried while it was still in progress.
    pub(crate) fn is_repeated(&self) -> bool {
        self.repeats.available_permits() > 0
    }

    /// Whether a request has begun in this direction.
    pub(crate) fn has_begun(&self, direction: Direction) -> bool {
        let keys = self.keys.lock().expect("not poisoned");
        let end = format!("-{direction}");
        keys.keys().any(|key| key.trim_matches('"').ends_with(&end))
    }

    async fn work(&self, what: &str, call: &Call) -> Answer {
        let slow = match call.direction {
            Direction::Run => what == "slow",
            Direction::Compensate => what == "slow-back",
        };
        if slow {
            let repeats = self.repeats.acquire_many(REPEATS).await;
            repeats.expect("it is never closed").forget();
        }
        if what == "full" && call.direction == Direction::Run {
            return answer(409, "sold out");
        }
        let did = format!("{} {}", call.step, call.direction);
        self.done.lock().expect("not poisoned").push(did);
        answer(200, "571")
    }
}

async fn guarded(
    State(service): State<Guarded>,
    Path(what): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let key = headers["idempotency-key"].to_str().expect("text");
    let quoted = key.len() > 2 && key.starts_with('"') && key.ends_with('"');
    if service.strict && !quoted {
        return answer(400, "the key is not a string").into_response();
    }
    let key = key.to_owned();
    let call: Call = serde_json::from_slice(&body).expect("the JSON of a call");
    {
        let mut keys = service.keys.lock().expect("not poisoned");
        match keys.get(&key) {
            Some(first) if service.strict && first.body != body => {
                return answer(422, "the key was used with another payload").into_response();
            }
            Some(First { answer: None, .. }) => {
                service.repeats.add_permits(1);
                return answer(409, "a request with this key is outstanding").into_response();
            }
            Some(First {
                answer: Some(answer),
                ..
            }) => return answer.clone().into_response(),
            None => keys.insert(key.clone(), First { body, answer: None }),
        };
    }
    // The work continues even if the client disconnects.
    let work = tokio::spawn(async move {
        let answer = service.work(&what, &call).await;
        let mut keys = service.keys.lock().expect("not poisoned");
        keys.get_mut(&key).expect("the key is recorded").answer = Some(answer.clone());
        answer
    });
    work.await.expect("it does not panic").into_response()
}
