//! Tests the strict layers: servers that require a transaction, and clients that check the status.

use std::convert::Infallible;

use accede_link::{
    context::{DoomWatch, doom, scope, suspend},
    propagate::{
        IncomingXid, IncomingXidLayer, OutgoingXid, StrictIncomingXidLayer, StrictOutgoingXid,
        StrictOutgoingXidLayer,
    },
};
use accede_proto::{
    Xid,
    v1::{
        GetOutcomeRequest, transactions_client::TransactionsClient,
        transactions_server::TransactionsServer,
    },
};
use axum::{
    Router,
    body::Body,
    routing::{get, post},
};
use http::{Method, Request, Response, StatusCode};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, transport::Server};
use tower::{Layer, Service, ServiceExt};

use super::{Mirror, connect, listen, without_call_ids};

/// Each test uses its own XIDs, because rollback-only marks are shared by the whole process.
fn xid(number: u64) -> Xid {
    Xid::from_u64(0x57_0000 + number).unwrap()
}

async fn ask(app: &Router, method: Method, path: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path);
    let request = request.body(Body::empty()).unwrap();
    let response = OutgoingXid::new(without_call_ids(app.clone()))
        .oneshot(request)
        .await;
    let (head, body) = response.unwrap().into_parts();
    let body = axum::body::to_bytes(Body::new(body), 4096).await.unwrap();
    (head.status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn strict_router_refuses_writes_without_a_transaction() {
    let done = || async { "done" };
    let whole = Router::new()
        .route("/", get(done).post(done))
        .layer(StrictIncomingXidLayer);
    let one_route = Router::new()
        .route(
            "/",
            get(done).merge(post(done).layer(StrictIncomingXidLayer)),
        )
        .route("/free", post(done));
    for app in [&whole, &one_route] {
        for reads in [Method::GET, Method::HEAD] {
            assert_eq!(ask(app, reads, "/").await.0, 200);
        }
        let (status, text) = ask(app, Method::POST, "/").await;
        assert_eq!(status, 400);
        for cause in ["x-accede-xid", "OutgoingXidMiddleware", "tokio::spawn"] {
            assert!(text.contains(cause), "{text}");
        }
        let inside = scope(Some(xid(1).into()), ask(app, Method::POST, "/")).await;
        assert_eq!(inside, (StatusCode::OK, "done".into()));
    }
    assert_eq!(ask(&one_route, Method::POST, "/free").await.0, 200);
}

#[tokio::test]
async fn strict_tonic_service_refuses_calls_without_a_transaction() {
    let (listener, address) = listen().await;
    tokio::spawn(
        Server::builder()
            .add_service(IncomingXid::strict(TransactionsServer::new(Mirror)))
            .serve_with_incoming(TcpListenerStream::new(listener)),
    );
    let mut client =
        TransactionsClient::new(OutgoingXid::new(without_call_ids(connect(address).await)));
    let mut ask = async || client.get_outcome(GetOutcomeRequest::default()).await;
    let status = ask().await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("Usual causes"), "{status}");
    let inside = scope(Some(xid(2).into()), ask()).await.unwrap();
    assert_eq!(inside.into_inner().xid, xid(2).as_u64());
}

/// A service that responds with the status in the request's path, such as 404 for `/404`.
fn statuses() -> StrictOutgoingXid<
    impl Service<Request<()>, Response = Response<()>, Error = Infallible, Future: Send> + Clone,
> {
    let service = tower::service_fn(|request: Request<()>| async move {
        let mut response = Response::new(());
        *response.status_mut() = request.uri().path()[1..].parse().unwrap();
        Ok(response)
    });
    StrictOutgoingXidLayer::default()
        .allow(StatusCode::NOT_FOUND)
        .layer(service)
}

async fn call(method: Method, path: &str) {
    let request = Request::builder().method(method).uri(path).body(());
    statuses().oneshot(request.unwrap()).await.unwrap();
}

#[tokio::test]
async fn error_status_marks_the_callers_transaction_rollback_only() {
    let watch = DoomWatch::new(xid(3));
    scope(Some(xid(3).into()), async {
        call(Method::POST, "/200").await;
        call(Method::POST, "/302").await;
        call(Method::GET, "/404").await;
        suspend(call(Method::POST, "/500")).await;
        assert_eq!(watch.reason(), None);
        call(Method::POST, "/409?secret=1").await;
        call(Method::POST, "/503").await;
    })
    .await;
    let reason = watch.reason().expect("it is doomed");
    assert_eq!(&*reason, "POST /409 returned 409 Conflict");
}

#[tokio::test]
async fn rollback_only_mark_reaches_the_caller_even_with_an_allowed_status() {
    let not_found = || async {
        doom("half of the work is done").unwrap();
        StatusCode::NOT_FOUND
    };
    let app = Router::new()
        .route("/", post(not_found))
        .layer(IncomingXidLayer);
    let request = Request::post("/").body(Body::empty()).unwrap();
    let response = scope(Some(xid(20).into()), async {
        OutgoingXid::new(without_call_ids(app))
            .oneshot(request)
            .await
    });
    let headers = response.await.unwrap().into_parts().0.headers;

    // Rollback-only marks are shared by the whole process, so the caller uses a different XID than
    // the called service.
    let replay = tower::service_fn(|_: Request<()>| {
        let mut response = Response::new(());
        (*response.status_mut(), *response.headers_mut()) =
            (StatusCode::NOT_FOUND, headers.clone());
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let client = StrictOutgoingXidLayer::default().allow(StatusCode::NOT_FOUND);
    let watch = DoomWatch::new(xid(21));
    let call = client.layer(replay).oneshot(Request::new(()));
    scope(Some(xid(21).into()), call).await.unwrap();
    assert!(watch.reason().is_some());
}

#[tokio::test]
async fn failed_call_marks_only_its_own_transaction_rollback_only() {
    let (outer, inner) = (DoomWatch::new(xid(7)), DoomWatch::new(xid(8)));
    scope(Some(xid(7).into()), async {
        scope(Some(xid(8).into()), call(Method::POST, "/409")).await;
        assert_eq!(outer.reason(), None);
        // Concurrent calls complete in any order, and each is checked against its own transaction.
        let calls = ["/200", "/500", "/201"].map(|path| call(Method::POST, path));
        futures_util::future::join_all(calls).await;
    })
    .await;
    assert!(inner.reason().expect("doomed").contains("/409"));
    assert!(outer.reason().expect("doomed").contains("/500"));
}

#[tokio::test]
async fn http_success_becomes_an_error_if_the_transaction_is_rollback_only() {
    let careless = || async {
        call(Method::POST, "/409").await;
        "booked"
    };
    let careful = || async {
        call(Method::POST, "/409").await;
        (StatusCode::PAYMENT_REQUIRED, "not enough money")
    };
    let silent = || async {
        call(Method::POST, "/409").await;
    };
    let app = Router::new()
        .route("/silent", post(silent))
        .route("/careless", post(careless))
        .route("/careful", post(careful))
        .layer(IncomingXidLayer);
    let outside = ask(&app, Method::POST, "/careless").await;
    assert_eq!(outside, (StatusCode::OK, "booked".into()));
    let ask = |path| scope(Some(xid(4).into()), ask(&app, Method::POST, path));
    let kept = (StatusCode::FAILED_DEPENDENCY, "booked".into());
    assert_eq!(ask("/careless").await, kept);
    let (status, text) = ask("/silent").await;
    assert_eq!(status, StatusCode::FAILED_DEPENDENCY);
    assert!(text.ends_with("POST /409 returned 409 Conflict"), "{text}");
    let own = (StatusCode::PAYMENT_REQUIRED, "not enough money".into());
    assert_eq!(ask("/careful").await, own);
}

#[tokio::test]
async fn replacement_keeps_only_the_headers_that_describe_the_body() {
    for (content_type, is_kept) in [("application/json", true), ("text/event-stream", false)] {
        let decline = move || async move {
            doom("sold out").unwrap();
            let headers = [
                ("content-type", content_type),
                ("content-encoding", "br"),
                ("set-cookie", "paid=1"),
            ];
            (headers, "{}")
        };
        let app = Router::new().route("/", get(decline));
        let client = OutgoingXid::new(app.layer(IncomingXidLayer));
        let call = client.oneshot(Request::new(Body::empty()));
        let response = scope(Some(xid(41).into()), call).await.unwrap();
        let headers = response.headers();
        assert_eq!(response.status(), StatusCode::FAILED_DEPENDENCY);
        assert_eq!(headers["x-accede-rollback-only"], "1");
        assert_eq!(headers["content-type"] == content_type, is_kept);
        assert_eq!(headers.contains_key("content-encoding"), is_kept);
        assert!(!headers.contains_key("set-cookie"));
    }
}

/// A layer that marks the transaction rollback-only and then lets the call succeed.
#[derive(Clone)]
struct Dooming<S>(S);

impl<S: Service<Request<B>>, B> Service<Request<B>> for Dooming<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(
        &mut self,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> S::Future {
        doom("the bank said no").unwrap();
        self.0.call(request)
    }
}

#[tokio::test]
async fn tonic_service_responds_with_aborted_if_the_transaction_is_rollback_only() {
    let (listener, address) = listen().await;
    tokio::spawn(
        Server::builder()
            .layer(IncomingXidLayer)
            .layer(tower::layer::layer_fn(Dooming))
            .add_service(TransactionsServer::new(Mirror))
            .serve_with_incoming(TcpListenerStream::new(listener)),
    );
    let mut client =
        TransactionsClient::new(OutgoingXid::new(without_call_ids(connect(address).await)));
    let call = client.get_outcome(GetOutcomeRequest::default());
    let status = scope(Some(xid(5).into()), call).await.unwrap_err();
    assert_eq!(status.code(), Code::Aborted);
    assert!(status.message().contains("the bank said no"), "{status}");
}

#[cfg(feature = "reqwest")]
#[tokio::test]
async fn strict_reqwest_middleware_marks_rollback_only_on_an_unchecked_error_status() {
    use accede_link::propagate::StrictOutgoingXidMiddleware;

    let (listener, address) = listen().await;
    let refuse = || async { (StatusCode::CONFLICT, "not enough money") };
    let app = Router::new().route("/charge", post(refuse));
    tokio::spawn(async move { axum::serve(listener, app).await });
    let client = |strict| {
        reqwest_middleware::ClientBuilder::new(reqwest::Client::new())
            .with::<StrictOutgoingXidMiddleware>(strict)
            .build()
    };
    let charge = |client: reqwest_middleware::ClientWithMiddleware| async move {
        let url = format!("http://{address}/charge?card=4711");
        client.post(url).send().await.unwrap().status()
    };
    let watch = DoomWatch::new(xid(6));
    let strict = StrictOutgoingXidMiddleware::default();
    let allowing = client(strict.clone().allow(StatusCode::CONFLICT));
    let status = scope(Some(xid(6).into()), charge(allowing)).await;
    assert_eq!((status, watch.reason()), (StatusCode::CONFLICT, None));
    let status = scope(Some(xid(6).into()), charge(client(strict))).await;
    assert_eq!(status, StatusCode::CONFLICT);
    let reason = watch.reason().expect("it is doomed");
    assert_eq!(&*reason, "POST /charge returned 409 Conflict");
}

#[tokio::test]
async fn response_confirms_the_xid_that_its_request_has_joined() {
    let app = Router::new()
        .route("/", get(async || ""))
        .layer(StrictIncomingXidLayer);
    for sent in [None, Some(xid(90))] {
        let call = OutgoingXid::new(app.clone()).oneshot(Request::new(Body::empty()));
        let response = scope(sent.map(Into::into), call).await.unwrap();
        let joined = response.headers().get("x-accede-joined");
        assert_eq!(joined.map(|it| it.to_str().unwrap().parse().unwrap()), sent);
    }
}
