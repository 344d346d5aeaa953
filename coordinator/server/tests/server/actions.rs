//! Tests callback actions and unary idempotency keys.

use accede_proto::v1::{
    self, AddActionRequest, EndActionRequest, actions_client::ActionsClient, claim::State,
    keys_client::KeysClient,
};
use accede_server::Server;
use axum::{
    Router,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use tokio::{net::TcpListener, sync::mpsc};
use tonic::transport::Channel;

use crate::support::{Daemon, config, soon};

const SECRET: &[u8] = b"secret secret secret secret";
/// Parsing it would reorder the keys, and round both numbers.
const INPUT: &str = r#"{"b":123456789012345678901234567890,"a":0.10000000000000000555}"#;

/// A daemon, and a service that records the id and the body of each callback.
struct Shop {
    daemon: Daemon,
    actions: ActionsClient<Channel>,
    base: String,
    calls: mpsc::UnboundedReceiver<(String, String)>,
}

fn sign(key: &[u8], text: &str) -> String {
    let mac = Hmac::<sha2::Sha256>::new_from_slice(key).expect("any length");
    let signature = mac.chain_update(text).finalize().into_bytes();
    format!("v1,{}", BASE64_STANDARD.encode(signature))
}

impl Shop {
    async fn start() -> Self {
        let (record, calls) = mpsc::unbounded_channel();
        let handler = async move |headers: HeaderMap, body: String| {
            let header = |name: &str| headers[name].to_str().expect("text");
            let (id, time) = (header("webhook-id"), header("webhook-timestamp"));
            let expected = sign(SECRET, &format!("{id}.{time}.{body}"));
            assert_eq!(header("webhook-signature"), expected);
            record.send((id.to_owned(), body)).expect("the test runs");
            [("accede-handled", "true")]
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let base = format!("http://{}", listener.local_addr().expect("bound"));
        let routes = Router::new().route("/signed/charge", post(handler));
        let routes = routes.fallback(async || StatusCode::NO_CONTENT);
        tokio::spawn(axum::serve(listener, routes).into_future());

        let dir = tempfile::tempdir().expect("a directory");
        let (file, secret) = (dir.path().join("secrets"), BASE64_STANDARD.encode(SECRET));
        let text = format!("[[service]]\nurl = '{base}/signed/'\nsecrets = ['whsec_{secret}']");
        std::fs::write(&file, text).expect("written");
        let mut config = config(&dir.path().join("data"));
        config.saga_callbacks = vec![format!("{base}/signed/"), format!("{base}/plain/")];
        config.callback_credentials = Some(file);
        let server = Server::start(config).await.expect("the daemon starts");
        let daemon = Daemon { dir, server };
        Self {
            actions: ActionsClient::new(daemon.channel().await),
            daemon,
            base,
            calls,
        }
    }

    fn request(&self, xid: u64, path: &str, key: &[u8]) -> AddActionRequest {
        let url = format!("{}{path}", self.base);
        AddActionRequest {
            xid,
            request: Some(v1::RequestId {
                client: crate::support::process(),
                sequence: 1,
            }),
            name: "charge".into(),
            signature: format!("v1,other {}", sign(key, &format!("action.0.{url}"))),
            url,
            input: INPUT.into(),
            confirms: true,
            timeout_ms: 60_000,
        }
    }

    async fn add(&mut self, xid: u64, change: impl FnOnce(&mut AddActionRequest)) -> u32 {
        let mut request = self.request(xid, "/signed/charge", SECRET);
        change(&mut request);
        let added = self.actions.add(request).await.expect("added");
        added.into_inner().branch
    }

    /// Returns `rolled_back` and `cancel_again`.
    async fn end(&mut self, xid: u64, branch: u32, result: Option<&'static str>) -> (bool, bool) {
        let request = EndActionRequest {
            xid,
            branch,
            result: result.unwrap_or_default().into(),
            failed: result.is_none(),
        };
        let ended = self.actions.end(request).await.expect("ended").into_inner();
        (ended.rolled_back, ended.cancel_again)
    }

    async fn roll_back(&self, xid: u64) {
        let (mut client, reason) = (self.daemon.transactions().await, String::new());
        let request = v1::RollBackRequest { xid, reason };
        client.roll_back(request).await.expect("decided");
    }

    async fn expect_call(&mut self, xid: u64, branch: u32, direction: &str, rest: &str) {
        let body = format!(
            "{{\"xid\":\"{xid:016x}\",\"branch\":{branch},\"step\":\"charge\",\"attempt\":1,\
             \"direction\":\"{direction}\",\"input\":{INPUT},\"results\":{{}}{rest}}}"
        );
        let id = format!("{xid:016x}-{branch}-{direction}");
        assert_eq!(soon(self.calls.recv()).await, Some((id, body)));
    }
}

async fn begin(daemon: &Daemon) -> u64 {
    let request = v1::BeginRequest {
        name: "order".into(),
        timeout_ms: 60_000,
        parent: 0,
        require_proof: false,
    };
    let begun = daemon.transactions().await.begin(request).await;
    begun.expect("begun").into_inner().xid
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_confirms_the_actions_that_want_it_with_their_exact_values() {
    let mut shop = Shop::start().await;
    let xid = begin(&shop.daemon).await;
    for confirms in [false, true] {
        let branch = shop.add(xid, |add| add.confirms = confirms).await;
        assert_eq!(shop.end(xid, branch, Some("1.50")).await, (false, false));
    }
    let mut transactions = shop.daemon.transactions().await;
    let outcome = transactions.commit(v1::CommitRequest { xid }).await;
    let decision = outcome.expect("decided").into_inner().decision();
    assert_eq!(decision, v1::Decision::Commit);
    shop.expect_call(xid, 2, "confirm", ",\"result\":1.50")
        .await;
    let mut tm = crate::support::Tm::connect(&shop.daemon).await;
    tm.reaches(xid, v1::Status::Committed).await;
    assert!(shop.calls.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancels_wait_for_running_work_and_run_newest_first() {
    let mut shop = Shop::start().await;
    let xid = begin(&shop.daemon).await;
    let (failed, slow) = (shop.add(xid, |_| {}).await, shop.add(xid, |_| {}).await);
    shop.end(xid, failed, None).await;
    shop.roll_back(xid).await;
    assert_eq!(shop.end(xid, slow, Some("7")).await, (true, false));
    shop.expect_call(xid, slow, "compensate", ",\"result\":7")
        .await;
    shop.expect_call(xid, failed, "compensate", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_that_outlasts_its_timeout_is_told_to_cancel_again() {
    let mut shop = Shop::start().await;
    let xid = begin(&shop.daemon).await;
    let branch = shop.add(xid, |add| add.timeout_ms = 1).await;
    shop.roll_back(xid).await;
    shop.expect_call(xid, branch, "compensate", "").await;
    assert_eq!(shop.end(xid, branch, Some("7")).await, (true, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn success_from_a_catch_all_route_does_not_count_as_a_cancel() {
    let mut shop = Shop::start().await;
    let xid = begin(&shop.daemon).await;
    let request = shop.request(xid, "/signed/not-mounted", SECRET);
    shop.actions.add(request).await.expect("added");
    shop.end(xid, 1, None).await;
    shop.roll_back(xid).await;
    let mut operator = shop.daemon.operator().await;
    let problem = soon(async {
        loop {
            let request = v1::GetTransactionRequest { xid };
            let detail = operator.get_transaction(request).await.expect("known");
            let branch = detail.into_inner().branches.remove(0);
            assert_eq!(branch.status, "finishing");
            if let Some(problem) = branch.problem {
                break problem.reason;
            }
        }
    });
    assert!(problem.await.contains("handler has not run"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn action_that_could_not_be_canceled_is_refused_before_its_work() {
    let mut shop = Shop::start().await;
    let xid = begin(&shop.daemon).await;
    let with = |change: fn(&mut AddActionRequest)| {
        let mut request = shop.request(xid, "/signed/charge", SECRET);
        change(&mut request);
        request
    };
    let cases = [
        (shop.request(xid, "/other", SECRET), "saga_callbacks"),
        (shop.request(xid, "/plain/a", SECRET), "has no secret"),
        (shop.request(xid, "/signed/a", b"other"), "another secret"),
        (with(|add| add.signature.clear()), "another secret"),
        (with(|add| add.input = "{".into()), "is not JSON"),
        (with(|add| add.input = vec![b'1'; 65_537].into()), "65536"),
        (with(|add| add.timeout_ms = 0), "timeout_ms"),
        (with(|add| add.request = None), "request id"),
    ];
    for (request, why) in cases {
        let refused = shop.actions.add(request).await.expect_err(why);
        assert!(refused.message().contains(why), "{}", refused.message());
    }
    assert_eq!(shop.add(xid, |_| {}).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_is_claimed_and_its_result_is_replayed_after_a_restart() {
    let claim = async |daemon: &Daemon, xid, content| {
        let key = "order-1".to_owned();
        let mut keys = KeysClient::new(daemon.channel().await);
        let claim = keys.claim(v1::ClaimKey { xid, key, content }).await;
        let claim = claim.expect("answered").into_inner();
        (claim.state(), claim.result)
    };
    let daemon = Daemon::start().await;
    let (first, second) = (begin(&daemon).await, begin(&daemon).await);
    assert_eq!(claim(&daemon, first, 1).await.0, State::Fresh);
    assert_eq!(claim(&daemon, first, 1).await.0, State::Fresh);
    assert_eq!(claim(&daemon, second, 1).await.0, State::Running);
    let (mut keys, result) = (KeysClient::new(daemon.channel().await), "17".into());
    let outcome = keys
        .commit(v1::CommitWithResult { xid: first, result })
        .await;
    let decision = outcome.expect("decided").into_inner().decision();
    assert_eq!(decision, v1::Decision::Commit);
    drop(keys);

    let daemon = daemon.restart().await;
    let third = begin(&daemon).await;
    assert_eq!(claim(&daemon, third, 2).await.0, State::OtherContent);
    assert_eq!(claim(&daemon, third, 1).await, (State::Done, "17".into()));
}
