//! Tests what the layer does for calls that are passed on or retried.

use accede_link::propagate::{
    CALL_HEADER, IncomingXidLayer, JOINED_HEADER, PROOF_HEADER, WRITTEN_HEADER, XID_HEADER,
};
use axum::{Router, body::Body, routing::get};
use http::{HeaderMap, Request};
use tonic::Status;
use tower::ServiceExt as _;

use super::{proof, tonic_mirror};

const XID: &str = "0000000000580001";

/// A GET needs no permission, so this test needs no coordinator.
#[tokio::test]
async fn handler_sees_a_derived_id_and_the_caller_gets_its_own() {
    let pass_on = async |request: HeaderMap| {
        let id = request[CALL_HEADER].to_str().unwrap().to_owned();
        let passed = [(CALL_HEADER, id.clone()), (WRITTEN_HEADER, "1".to_owned())];
        (passed, id)
    };
    let app = Router::new()
        .route("/", get(pass_on))
        .layer(IncomingXidLayer);
    let mut seen = Vec::new();
    for id in ["a", "a", "b"] {
        let request = Request::get("/")
            .header(XID_HEADER, XID)
            .header(PROOF_HEADER, proof(XID));
        let request = request.header(CALL_HEADER, id).body(Body::empty());
        let response = app.clone().oneshot(request.unwrap()).await.unwrap();
        assert_eq!(response.headers()[CALL_HEADER], id);
        let onward = axum::body::to_bytes(response.into_body(), 64).await;
        seen.push(onward.unwrap());
    }
    assert!(seen[0] != "a" && seen[0] == seen[1] && seen[0] != seen[2]);
}

/// tonic has no retry policy, and those of other languages apply only to such a response.
#[tokio::test]
async fn grpc_error_consists_of_trailers_alone() {
    let request = Request::post("/accede.v1.Transactions/Commit")
        .header("content-type", "application/grpc")
        .header(XID_HEADER, XID)
        .header(PROOF_HEADER, proof(XID));
    let empty_message = tonic::body::Body::new(Body::from(vec![0; 5]));
    let channel = tonic_mirror().await;
    let response = channel.oneshot(request.body(empty_message).unwrap()).await;
    let (head, body) = response.unwrap().into_parts();
    assert_ne!(head.headers[Status::GRPC_STATUS], "0");
    assert_eq!(head.headers[JOINED_HEADER], XID);
    assert!(http_body::Body::is_end_stream(&body));
}
