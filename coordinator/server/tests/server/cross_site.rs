//! Tests that cross-site browser requests can neither change nor read anything.

use accede_proto::v1;
use prost::Message as _;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::support::Daemon;

const BEGIN: &str = "/accede.v1.Transactions/Begin";

/// A begin request in gRPC framing.
fn begin() -> Vec<u8> {
    let message = v1::BeginRequest {
        name: "by a page".into(),
        timeout_ms: 60_000,
        parent: 0,
        require_proof: false,
    };
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).expect("a short one");
    [&[0], &length.to_be_bytes()[..], &message].concat()
}

/// Posts a begin with these headers, and returns the HTTP status.
async fn post(daemon: &Daemon, path: &str, headers: &[&str]) -> u16 {
    let body = begin();
    let length = body.len();
    let mut request =
        format!("POST {path} HTTP/1.1\r\nconnection: close\r\ncontent-length: {length}\r\n");
    for header in headers {
        request += &format!("{header}\r\n");
    }
    let request = [request.as_bytes(), b"\r\n", &body].concat();
    status(&daemon.answer(&request).await)
}

fn status(answer: &str) -> u16 {
    let status = answer.split(' ').nth(1);
    let status = status.and_then(|status| status.parse().ok());
    status.unwrap_or_else(|| panic!("no answer: {answer:?}"))
}

async fn open_transactions(daemon: &Daemon) -> u64 {
    let mut operator = daemon.operator().await;
    let status = operator.get_status(v1::GetStatusRequest {}).await;
    status.expect("a status").into_inner().transactions["active"]
}

const HOST: &str = "host: localhost:7700";
const GRPC: &str = "content-type: application/grpc";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_request_without_the_grpc_content_type_is_refused() {
    let daemon = Daemon::start().await;
    for refused in [
        "content-type: text/plain",
        "content-type: application/x-www-form-urlencoded",
        "content-type: multipart/form-data; boundary=application/grpc",
        "content-type: text/plain; application/json",
        "content-type:",
        "accept: application/grpc",
    ] {
        assert_eq!(
            post(&daemon, BEGIN, &[HOST, refused]).await,
            415,
            "{refused}"
        );
    }
    assert_eq!(open_transactions(&daemon).await, 0);
    let taken = [
        GRPC,
        "content-type: application/grpc+proto",
        "Content-Type: Application/gRPC",
    ];
    for (before, kind) in taken.into_iter().enumerate() {
        assert_eq!(post(&daemon, BEGIN, &[HOST, kind]).await, 200, "{kind}");
        assert_eq!(
            open_transactions(&daemon).await,
            before as u64 + 1,
            "{kind}"
        );
    }
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loopback_listener_refuses_other_host_names() {
    let daemon = Daemon::start().await;
    for (host, expected) in [
        ("host: localhost", 200),
        ("host: 127.0.0.1:7700", 200),
        ("host: 127.1.2.3", 200),
        ("host: [::1]:9", 200),
        // A request without a `Host` header is accepted: old HTTP/1.0 probes send none, but every
        // browser does.
        ("accept: */*", 200),
        ("host: rebind.example", 421),
        ("host: 127.0.0.1.example.org", 421),
        ("host: localhost\r\nhost: rebind.example", 421),
        ("host: \u{e4}", 421),
    ] {
        let version = if host.starts_with("host") {
            "1.1"
        } else {
            "1.0"
        };
        let request = format!("GET /metrics HTTP/{version}\r\n{host}\r\nconnection: close\r\n\r\n");
        let answer = daemon.answer(request.as_bytes()).await;
        assert_eq!(status(&answer), expected, "{host}");
        assert_eq!(answer.contains("accede_"), expected == 200, "{host}");
    }
    let rebound = post(&daemon, BEGIN, &["host: rebind.example", GRPC]).await;
    assert_eq!((rebound, open_transactions(&daemon).await), (421, 0));
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_with_cross_origin_browser_headers_is_refused() {
    let daemon = Daemon::start().await;
    for refused in [
        "sec-fetch-site: cross-site",
        "sec-fetch-site: same-site",
        "origin: http://localhost:7702",
        "origin: https://other.example",
        "origin: null",
        "sec-fetch-site: none\r\norigin: http://other.example",
    ] {
        let answered = post(&daemon, BEGIN, &[HOST, GRPC, refused]).await;
        assert_eq!(answered, 403, "{refused}");
    }
    assert_eq!(open_transactions(&daemon).await, 0);
    for taken in [
        "sec-fetch-site: same-origin\r\norigin: http://localhost:7700",
        "sec-fetch-site: none",
        "origin: http://LOCALHOST:7700",
    ] {
        assert_eq!(
            post(&daemon, BEGIN, &[HOST, GRPC, taken]).await,
            200,
            "{taken}"
        );
    }
    // A cross-site GET is allowed, because the other page cannot read the response.
    let linked = "GET /healthz HTTP/1.1\r\nhost: localhost\r\nsec-fetch-site: cross-site\r\n\
                  connection: close\r\n\r\n";
    assert_eq!(status(&daemon.answer(linked.as_bytes()).await), 200);
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_path_returns_not_found_with_a_hint() {
    let daemon = Daemon::start().await;
    for path in ["/", "/healthz/", "/accede.v1.Nothing/Begin"] {
        let answer = daemon.page(path).await;
        assert_eq!(status(&answer), 404, "{path}");
        assert!(answer.contains("/metrics"), "{answer}");
        assert!(!answer.contains("/console"), "{answer}");
    }
    let answer = daemon.page("/console").await;
    assert_eq!(status(&answer), 404);
    assert!(answer.contains("accede console --coordinator"), "{answer}");
    // For an unknown path, a gRPC client gets a gRPC status instead of an HTTP error.
    let request = format!(
        "POST /accede.v1.Nothing/Begin HTTP/1.1\r\n{HOST}\r\n{GRPC}\r\nconnection: close\r\n\r\n"
    );
    let answer = daemon.answer(request.as_bytes()).await;
    assert_eq!(status(&answer), 200);
    assert!(answer.contains("grpc-status: 12"), "{answer}");
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_health_becomes_not_serving_at_shutdown() {
    let daemon = Daemon::start().await;
    let mut health = HealthClient::new(daemon.channel().await);
    let whole = HealthCheckRequest::default();
    let watched = health.watch(whole).await.expect("it is known");
    let mut watched = watched.into_inner();
    let mut next = async || {
        watched
            .message()
            .await
            .map(|response| response.map(|response| response.status))
    };
    assert_eq!(next().await.expect("valid"), Some(1));
    let shutdown = tokio::spawn(daemon.server.shutdown());
    assert_eq!(next().await.expect("valid"), Some(2));
    drop(watched);
    shutdown.await.expect("no panic").expect("clean shutdown");
}
