//! Tests the layer that wraps each HTTP request in a transaction.

use std::sync::Arc;

use accede_tm_client::{Options, gateway::TransactionLayer};
use anyhow::Result;
use axum::{
    Router,
    body::Bytes,
    extract::Path,
    http::{HeaderMap, Method, StatusCode, header::CONTENT_TYPE},
    routing::any,
};
use tokio::{net::TcpListener, sync::Semaphore};

use super::{Counter, Fixture};

const XID: &str = "x-accede-xid";

/// A service that adds to a counter, and answers with the status in its path and the XID that it got.
/// A request with a content type gets its own body back instead.
struct Edge {
    fixture: Fixture,
    counter: Counter,
    /// Holds back each request to `/202` until the test adds a permit.
    gate: Arc<Semaphore>,
    url: String,
}

impl Edge {
    async fn new() -> Result<Self> {
        let (fixture, gate) = (Fixture::new().await?, Arc::new(Semaphore::new(0)));
        let counter = fixture.counter().await?;
        let (adds, waits) = (counter.clone(), Arc::clone(&gate));
        let handle = async move |Path(status): Path<u16>,
                                 method: Method,
                                 headers: HeaderMap,
                                 body: Bytes| {
            if method == Method::POST {
                adds.add().await.expect("the update succeeds");
            }
            if status == 202 {
                waits
                    .acquire()
                    .await
                    .expect("the gate is never closed")
                    .forget();
            }
            let xid = headers.get(XID).map(|xid| xid.as_bytes().to_vec());
            let kind = headers.get(CONTENT_TYPE).cloned();
            let (kind, body) = match kind {
                Some(kind) => (HeaderMap::from_iter([(CONTENT_TYPE, kind)]), body.to_vec()),
                None => (HeaderMap::new(), xid.unwrap_or_default()),
            };
            (StatusCode::from_u16(status).expect("a status"), kind, body)
        };
        let layer = TransactionLayer::new(fixture.client.clone(), Options::new("edge"));
        let layer = layer.keys_without_database();
        let routes = Router::new().route("/{status}", any(handle)).layer(layer);
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(Self {
            fixture,
            counter,
            gate,
            url,
        })
    }

    fn post(&self, status: u16) -> reqwest::RequestBuilder {
        reqwest::Client::new().post(format!("{}/{status}", self.url))
    }

    fn keyed(&self, status: u16, key: &str) -> reqwest::RequestBuilder {
        self.post(status).header("idempotency-key", key)
    }
}

async fn send(request: reqwest::RequestBuilder) -> Result<(u16, String)> {
    let answer = request.send().await?;
    Ok((answer.status().as_u16(), answer.text().await?))
}

#[tokio::test(flavor = "multi_thread")]
async fn success_commits_and_any_other_status_rolls_back() -> Result<()> {
    let edge = Edge::new().await?;
    for (status, ending) in [
        (303, "committed"),
        (307, "rolled"),
        (308, "rolled"),
        (404, "rolled"),
        (500, "rolled"),
    ] {
        let (answered, xid) = send(edge.post(status)).await?;
        assert_eq!(answered, status);
        edge.fixture
            .until_says(&format!("tx show {xid}"), ending)
            .await?;
        edge.counter.until(1).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_web_outcome_matches_the_status_that_the_caller_gets() -> Result<()> {
    let edge = Edge::new().await?;
    let (worked, failed) = (
        b"\x80\0\0\0\x0dgrpc-status:0",
        b"\x80\0\0\0\x0dgrpc-status:9",
    );
    let call = async |answer: &'static [u8]| {
        let request = edge
            .post(200)
            .header(CONTENT_TYPE, "application/grpc-web+proto");
        let response = request.body(answer).send().await?;
        anyhow::Ok((
            response.headers().get("grpc-status").cloned(),
            response.bytes().await?,
        ))
    };
    assert_eq!(call(worked).await?, (None, worked[..].into()));
    edge.fixture.until_says("tx list", "committed").await?;
    assert_eq!(call(failed).await?, (None, failed[..].into()));
    edge.counter.until(1).await?;
    let (status, body) = call(&worked[..12]).await?;
    assert!(status.is_some_and(|status| status != "0") && body.is_empty());
    edge.counter.until(1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn xid_header_from_an_external_caller_is_not_passed_to_the_service() -> Result<()> {
    let edge = Edge::new().await?;
    let foreign = edge.fixture.client.begin(Options::new("foreign")).await?;
    let foreign = foreign.xid().to_string();
    let (_, seen) = send(edge.post(200).header(XID, &foreign)).await?;
    assert!(!seen.is_empty() && seen != foreign, "{seen}");
    let get = reqwest::Client::new().get(format!("{}/200", edge.url));
    assert_eq!(send(get.header(XID, &foreign)).await?, (200, String::new()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_takes_effect_once_even_across_a_crash() -> Result<()> {
    let mut edge = Edge::new().await?;
    let first = tokio::spawn(send(edge.keyed(202, "k")));
    edge.counter.until(1).await?;
    assert_eq!(send(edge.keyed(202, "k")).await?.0, 409);
    edge.gate.add_permits(1);
    let first = first.await??;
    assert_eq!(first.0, 202);
    edge.fixture = edge.fixture.crash().await?;
    assert_eq!(send(edge.keyed(202, "k")).await?, first);
    for other in [
        edge.keyed(200, "k"),
        edge.keyed(202, "k").body("more"),
        edge.keyed(202, "k").bearer_auth("somebody else"),
    ] {
        assert_eq!(send(other).await?.0, 422);
    }
    assert_eq!(send(edge.keyed(200, "")).await?.0, 400);
    assert_eq!(edge.counter.get().await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnected_request_is_rolled_back_and_frees_its_idempotency_key() -> Result<()> {
    let edge = Edge::new().await?;
    let first = tokio::spawn(send(edge.keyed(202, "k")));
    edge.counter.until(1).await?;
    first.abort();
    edge.counter.until(0).await?;
    edge.gate.add_permits(1);
    let again = async || (send(edge.keyed(202, "k")).await.ok()?.0 == 202).then_some(());
    accede_tests::eventually("the repeat is served", super::SOON, again).await?;
    assert_eq!(edge.counter.get().await?, 1);
    Ok(())
}
