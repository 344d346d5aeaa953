//! Tests repeated calls and an outsider's calls to a Rust service that has neither a client nor an agent.

use std::{
    future::Ready,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use accede_link::{
    context::{self, part::Written},
    propagate::{
        CALL_HEADER, IncomingXid, IncomingXidLayer, PROOF_HEADER, ROLLBACK_ONLY_HEADER, XID_HEADER,
    },
};
use accede_proto::v1::{BeginRequest, transactions_client::TransactionsClient};
use accede_test_servers::free_port;
use accede_tests::daemon::Daemon;
use anyhow::{Result, ensure};
use axum::{
    Router,
    http::{Request, Response},
    routing::put,
};
use tokio::{net::TcpListener, process::Command};
use tower::ServiceExt as _;

/// The coordinator's URL, in the child process.
const CHILD: &str = "ACCEDE_TEST_COORDINATOR";

static RUNS: AtomicU32 = AtomicU32::new(0);

/// It runs in a process of its own, because the layer would borrow other tests' sessions.
#[tokio::test]
async fn layer_without_a_session_connects_by_itself() -> Result<()> {
    if let Ok(coordinator) = std::env::var(CHILD) {
        return repeat_calls(coordinator).await;
    }
    let home = tempfile::tempdir()?;
    let daemon = Daemon::start(home.path(), free_port()).await?;
    let addresses = format!("127.0.0.1:{},{}", free_port(), daemon.url());
    let output = Command::new(std::env::current_exe()?)
        .args([
            "--exact",
            "repeated_calls::layer_without_a_session_connects_by_itself",
        ])
        .envs([(CHILD, daemon.url()), ("ACCEDE_COORDINATOR", addresses)])
        .output()
        .await?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(printed.contains("ok. 1 passed"), "{printed}");
    Ok(())
}

async fn repeat_calls(coordinator: String) -> Result<()> {
    let take = put(async || {
        // A request without a write could be repeated.
        context::current().inspect(|it| it.note_written(Written::Yes));
        RUNS.fetch_add(1, Relaxed).to_string()
    });
    // A second layer must not take the first one's permission for a repeat.
    let routes = Router::new().route("/take", take).layer(IncomingXidLayer);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/take", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes.layer(IncomingXidLayer)).into_future());

    let begin = BeginRequest {
        name: "test".into(),
        timeout_ms: 60_000,
        parent: 0,
        require_proof: true,
    };
    let mut transactions = TransactionsClient::connect(coordinator).await?;
    let begun = transactions.begin(begin.clone()).await?.into_inner();
    let other = transactions.begin(begin).await?.into_inner();
    let xid = format!("{:016x}", begun.xid);
    let http = reqwest::Client::builder().no_proxy().build()?;
    // Like a service that passes requests on, this one would act before its future is polled.
    let eager = tower::service_fn(|_| -> Ready<Result<Response<()>>> { panic!("it was called") });
    let guess = Request::get("/").header(XID_HEADER, &xid).body(())?;
    assert_eq!(IncomingXid::new(eager).oneshot(guess).await?.status(), 400);
    assert!(
        context::unmarked::is_excused(),
        "the process has had no XID"
    );
    // If these took the call "a", the next request would count as a repeat.
    for proof in ["", &other.proof] {
        let request = http.put(&url).header(XID_HEADER, &xid);
        let request = request.header(PROOF_HEADER, proof).header(CALL_HEADER, "a");
        let response = request.send().await?;
        assert_eq!(response.status(), 400);
        assert!(response.text().await?.contains(PROOF_HEADER));
    }
    for (call, status, text) in [
        ("a", 200, "0"),
        ("b", 200, "1"),
        ("a b", 400, CALL_HEADER),
        ("a", 424, "PUT /take was repeated"),
        ("c", 424, "had ended"),
    ] {
        let request = http.put(&url).header(XID_HEADER, &xid);
        let request = request.header(PROOF_HEADER, &begun.proof);
        let response = request.header(CALL_HEADER, call).send().await?;
        let headers = response.headers();
        assert_eq!(response.status(), status);
        assert_eq!(headers.contains_key(ROLLBACK_ONLY_HEADER), status == 424);
        assert_eq!(headers.contains_key(CALL_HEADER), status != 400);
        let body = response.text().await?;
        assert!(body.contains(text), "{body}");
    }
    assert_eq!(RUNS.load(Relaxed), 2);
    Ok(())
}
