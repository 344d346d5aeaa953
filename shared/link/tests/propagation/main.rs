//! Tests propagation over real sockets, from tonic to tonic and from reqwest to axum.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod log;
mod lost;
mod repeats;
mod spans;
mod strict;

use std::{net::SocketAddr, pin::Pin};

use accede_link::{
    context::{DoomWatch, TransactionContext, current, current_xid, scope, suspend},
    propagate::{
        CALL_HEADER, IncomingXidLayer, OutgoingXid, OutgoingXidLayer, PROOF_HEADER, learn_proof_key,
    },
};
use accede_proto::{
    ProofKey, Xid,
    v1::{
        BeginRequest, BeginResponse, CommitRequest, GetOutcomeRequest, Outcome, RollBackRequest,
        SagaOutcome, StartSagaRequest, TransactionEvent, TransactionRequest,
        transactions_client::TransactionsClient,
        transactions_server::{Transactions, TransactionsServer},
    },
};
use futures_util::Stream;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Request, Response, Status, Streaming,
    transport::{Channel, Server},
};
use tower::{Layer, ServiceBuilder, ServiceExt, util::MapRequest};

/// A service that responds with the XID of the transaction in which its handler runs.
struct Mirror;

fn current_xid_bits() -> u64 {
    current_xid().map_or(0, Xid::as_u64)
}

type Events = Pin<Box<dyn Stream<Item = Result<TransactionEvent, Status>> + Send>>;

#[tonic::async_trait]
impl Transactions for Mirror {
    type SessionStream = Events;

    async fn session(
        &self,
        _: Request<Streaming<TransactionRequest>>,
    ) -> Result<Response<Events>, Status> {
        // The events are produced when the body is polled, after this function has returned.
        let mut left = 3;
        Ok(Response::new(Box::pin(futures_util::stream::poll_fn(
            move |_| {
                left -= 1;
                let event = TransactionEvent {
                    tag: current_xid_bits(),
                    body: None,
                };
                std::task::Poll::Ready((left >= 0).then_some(Ok(event)))
            },
        ))))
    }

    async fn begin(&self, _: Request<BeginRequest>) -> Result<Response<BeginResponse>, Status> {
        let known = current().is_some_and(|context| context.remaining().is_some());
        Ok(Response::new(BeginResponse {
            xid: u64::from(known),
            ..BeginResponse::default()
        }))
    }

    async fn start_saga(
        &self,
        _: Request<StartSagaRequest>,
    ) -> Result<Response<SagaOutcome>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn commit(&self, _: Request<CommitRequest>) -> Result<Response<Outcome>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn roll_back(&self, _: Request<RollBackRequest>) -> Result<Response<Outcome>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn get_outcome(
        &self,
        _: Request<GetOutcomeRequest>,
    ) -> Result<Response<Outcome>, Status> {
        Ok(Response::new(Outcome {
            xid: current_xid_bits(),
            ..Outcome::default()
        }))
    }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect().await.unwrap()
}

async fn tonic_mirror() -> Channel {
    let (listener, address) = listen().await;
    tokio::spawn(
        Server::builder()
            .layer(IncomingXidLayer)
            .add_service(TransactionsServer::new(Mirror))
            .serve_with_incoming(TcpListenerStream::new(listener)),
    );
    connect(address).await
}

/// The layers need no coordinator once they have its key.
const KEY: ProofKey = ProofKey([7; 32]);

fn proof(xid: &str) -> String {
    learn_proof_key(KEY);
    KEY.prove(xid.parse().unwrap())
}

type Edit<B> = fn(http::Request<B>) -> http::Request<B>;

/// Removes the id of each call, for which the server would ask a coordinator.
fn without_call_ids<S, B>(client: S) -> MapRequest<S, Edit<B>> {
    learn_proof_key(KEY);
    MapRequest::new(client, |mut request| {
        request.headers_mut().remove(CALL_HEADER);
        request
    })
}

fn xid() -> Xid {
    "000c1f40a2e00001".parse().unwrap()
}

#[tokio::test]
async fn xid_and_deadline_propagate_from_tonic_to_tonic() {
    let channel = tonic_mirror().await;
    let mut client = TransactionsClient::new(OutgoingXid::new(without_call_ids(channel)));
    let outside = client.get_outcome(GetOutcomeRequest::default()).await;
    assert_eq!(outside.unwrap().into_inner().xid, 0);

    let context = TransactionContext::new(xid());
    scope(Some(context), async {
        let inside = client.get_outcome(GetOutcomeRequest::default()).await;
        assert_eq!(inside.unwrap().into_inner().xid, xid().as_u64());
        let deadline = client.begin(BeginRequest::default()).await.unwrap();
        assert_eq!(deadline.into_inner().xid, 0, "no deadline was known");
        let suspended = suspend(client.get_outcome(GetOutcomeRequest::default())).await;
        assert_eq!(suspended.unwrap().into_inner().xid, 0);
    })
    .await;

    let context = context.with_remaining(std::time::Duration::from_secs(5));
    let deadline = scope(Some(context), client.begin(BeginRequest::default())).await;
    assert_eq!(
        deadline.unwrap().into_inner().xid,
        1,
        "the deadline is sent"
    );
}

#[tokio::test]
async fn streaming_response_is_produced_inside_the_transaction() {
    let channel = ServiceBuilder::new()
        .layer(OutgoingXidLayer)
        .service(without_call_ids(tonic_mirror().await));
    let mut client = TransactionsClient::new(channel);
    let call = client.session(futures_util::stream::empty());
    let mut events = scope(Some(xid().into()), call).await.unwrap().into_inner();
    let mut count = 0;
    while let Some(event) = events.message().await.unwrap() {
        assert_eq!(event.tag, xid().as_u64());
        count += 1;
    }
    assert_eq!(count, 3);
}

#[tokio::test]
async fn a_tonic_server_refuses_a_malformed_header() {
    let channel = tonic_mirror().await;
    let mut client = TransactionsClient::new(channel);
    let mut request = Request::new(GetOutcomeRequest::default());
    request
        .metadata_mut()
        .insert("tx_xid", "10.0.0.1:8091:77".parse().unwrap());
    let status = client.get_outcome(request).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("tx_xid"), "{status}");
    assert!(status.message().contains("16 hex digits"), "{status}");
}

fn axum_mirror() -> axum::Router {
    learn_proof_key(KEY);
    let show = || async { current_xid().map_or("none".into(), |xid| xid.to_string()) };
    axum::Router::new()
        .route("/", axum::routing::get(show))
        .layer(IncomingXidLayer)
}

#[tokio::test]
async fn axum_layer_reads_valid_xid_headers_and_refuses_invalid_ones() {
    let ask = async |pairs: &[(&str, &str)]| {
        let mut request = http::Request::get("/").header(PROOF_HEADER, KEY.prove(xid()));
        for (name, value) in pairs {
            request = request.header(*name, *value);
        }
        let request = request.body(axum::body::Body::empty()).unwrap();
        let response = axum_mirror().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 4096)
            .await
            .unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    };
    let text = xid().to_string();
    assert_eq!(ask(&[]).await, (200, "none".into()));
    assert_eq!(ask(&[("x-accede-xid", &text)]).await, (200, text.clone()));
    assert_eq!(ask(&[("TX_XID", &text)]).await, (200, text.clone()));
    let (status, reason) = ask(&[("x-accede-xid", "nonsense")]).await;
    assert_eq!(status, 400);
    assert!(
        reason.contains("\"nonsense\" is not a transaction id"),
        "{reason}"
    );
    // A request without the header runs outside any transaction, even if its caller is in one.
    let (status, body) = scope(Some(xid().into()), ask(&[])).await;
    assert_eq!((status, body.as_str()), (200, "none"));
}

#[tokio::test]
async fn outgoing_layer_rolls_back_after_a_failed_http_or_grpc_call() {
    let [of_http, of_grpc] = [0x59_0001, 0x59_0002].map(|bits| Xid::from_u64(bits).unwrap());
    let watch = DoomWatch::new(of_http);
    for (path, reason) in [
        ("/", None),
        ("/gone", Some("GET /gone returned 404 Not Found")),
    ] {
        let request = http::Request::get(path).body(axum::body::Body::empty());
        let call = OutgoingXidLayer
            .layer(axum_mirror())
            .oneshot(request.unwrap());
        scope(Some(of_http.into()), call).await.unwrap();
        assert_eq!(watch.reason().as_deref(), reason);
    }

    let watch = DoomWatch::new(of_grpc);
    let channel = OutgoingXidLayer.layer(without_call_ids(tonic_mirror().await));
    let mut client = TransactionsClient::new(channel);
    let call = client.commit(CommitRequest::default());
    scope(Some(of_grpc.into()), call).await.unwrap_err();
    assert!(watch.reason().unwrap().ends_with("returned Unimplemented"));
}

#[cfg(feature = "reqwest")]
#[tokio::test]
async fn xid_propagates_from_reqwest_to_axum() {
    let (listener, address) = listen().await;
    tokio::spawn(async move { axum::serve(listener, axum_mirror()).await });
    let client = reqwest_middleware::ClientBuilder::new(reqwest::Client::new())
        .with(accede_link::propagate::StrictOutgoingXidMiddleware::default())
        .build();
    let url = format!("http://{address}/");
    let ask = async || {
        let response = client.get(&url).send().await.unwrap();
        response.text().await.unwrap()
    };
    assert_eq!(ask().await, "none");
    let inside = scope(Some(xid().into()), ask()).await;
    assert_eq!(inside, xid().to_string());
}
