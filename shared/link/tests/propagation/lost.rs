//! Tests what a call says, and logs, when its task may have lost its transaction.

use std::convert::Infallible;

use accede_link::{
    context::{carry, job, local, scope, spawn_in_transaction, suspend},
    propagate::{CONTEXT_HEADER, IncomingXidLayer, StrictOutgoingXidLayer},
};
use accede_proto::Xid;
use axum::{Router, body::Body, routing::get};
use http::{Method, Request, Response};
use tower::{Layer, ServiceExt};

use super::log;

/// Makes a call, and returns whether it says that its context is lost.
async fn says_lost(method: Method, path: &'static str) -> bool {
    let echo = tower::service_fn(|request: Request<()>| {
        let is_lost = request.headers().contains_key(CONTEXT_HEADER);
        std::future::ready(Ok::<_, Infallible>(Response::new(is_lost)))
    });
    let request = Request::builder().method(method).uri(path).body(());
    let client = StrictOutgoingXidLayer::default().layer(echo);
    client.oneshot(request.unwrap()).await.unwrap().into_body()
}

#[tokio::test]
async fn only_a_call_without_any_context_says_that_it_is_lost() {
    log::listen();
    let post = |path| says_lost(Method::POST, path);
    scope(Some(Xid::from_u64(0x1057).unwrap().into()), async {
        assert!(!post("/lost/inside").await);
        assert!(!suspend(post("/lost/suspended")).await);
        let kept = spawn_in_transaction(post("/lost/kept")).unwrap();
        assert!(!kept.await.unwrap());
        for _ in 0..2 {
            assert!(tokio::spawn(post("/lost/spawned")).await.unwrap());
        }
    })
    .await;
    assert!(!job(post("/lost/job")).await);
    assert!(carry(says_lost(Method::GET, "/lost/read")).await);
    let lines = log::lines("/lost/");
    assert_eq!(lines.len(), 1, "{lines:#?}");
    for part in ["WARN", "POST /lost/spawned", "spawn_in_transaction"] {
        assert!(lines[0].contains(part), "{}", lines[0]);
    }
}

#[tokio::test]
async fn request_of_a_caller_that_has_lost_its_xid_passes_that_on() {
    let call = || says_lost(Method::GET, "/onward");
    let handler = move || async move {
        let said = [call().await, job(call()).await, local(call()).await];
        assert_eq!(said, [true, true, false]);
    };
    let app = Router::new()
        .route("/", get(handler))
        .layer(IncomingXidLayer);
    let request = Request::get("/").header(CONTEXT_HEADER, "none");
    let response = app.oneshot(request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.unwrap().status(), 200);
}
