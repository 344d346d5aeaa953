//! Protects the port against cross-site requests and DNS rebinding.
//!
//! Any web page can make a browser send requests to any address, including loopback. There is no
//! preflight as long as the request looks like an HTML form submission. Such a request must not
//! change or read anything here:
//!
//! - gRPC requires its own `Content-Type`, which a cross-origin page cannot send without CORS
//!   permission. The daemon never grants that.
//! - On loopback, the port accepts only loopback host names. A page whose name was rebound to
//!   127.0.0.1 still sends that name as `Host`.
//! - A browser's headers about a request's origin are trusted only as grounds to refuse it.

use std::net::IpAddr;

use axum::{
    Router,
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
};
use http::{
    HeaderMap, Method, StatusCode, Uri,
    header::{CONTENT_TYPE, HOST, ORIGIN},
    uri::Authority,
};
use tonic::Status;

type Refused = (StatusCode, String);

/// Wraps the routes of a listener on this address so that they refuse requests from cross-origin
/// web pages.
pub fn guarded(routes: Router, listen: IpAddr) -> Router {
    routes.layer(from_fn_with_state(listen, refuse_cross_site))
}

async fn refuse_cross_site(State(listen): State<IpAddr>, request: Request, next: Next) -> Response {
    match refusal(listen, &request) {
        None => next.run(request).await,
        Some(refusal) => refusal,
    }
}

/// The refusal for a request that a port on this address must not accept, if any.
pub(crate) fn refusal(listen: IpAddr, request: &Request) -> Option<Response> {
    let checked = check_host(listen, request).and_then(|()| check_origin(request));
    checked.err().map(|refused| refuse(request, refused))
}

/// Middleware that refuses requests without gRPC's content type.
pub(crate) async fn only_grpc(request: Request, next: Next) -> Response {
    let text = "this path accepts only gRPC: the Content-Type header must be application/grpc\n";
    require_grpc(request, next, text).await
}

/// Like [`only_grpc`], but also accepts a JSON request that was already translated to gRPC.
pub(crate) async fn only_grpc_or_json(request: Request, next: Next) -> Response {
    let text = "the Content-Type header must be application/json or application/grpc; with curl, add \
                -H 'Content-Type: application/json'\n";
    require_grpc(request, next, text).await
}

async fn require_grpc(request: Request, next: Next, text: &str) -> Response {
    if is_grpc(request.headers()) {
        return next.run(request).await;
    }
    refuse(
        &request,
        (StatusCode::UNSUPPORTED_MEDIA_TYPE, text.to_owned()),
    )
}

/// The fallback for unknown paths. A gRPC client gets a gRPC status.
pub(crate) async fn unknown_path(request: Request, has_console: bool) -> Response {
    let path = request.uri().path();
    if is_grpc(request.headers()) {
        return Status::unimplemented(format!("this coordinator has no {path}")).into_http();
    }
    if !has_console && path.starts_with("/console") {
        let text = "the console is disabled here: see the console setting, or run `accede console \
         --coordinator URL`\n";
        return (StatusCode::NOT_FOUND, text).into_response();
    }
    let console = if has_console { "/console, " } else { "" };
    let text = format!(
        "there is no such page: this port serves {console}/healthz, /readyz, /leaderz, /metrics \
         and gRPC\n"
    );
    (StatusCode::NOT_FOUND, text).into_response()
}

fn refuse(request: &Request, refused: Refused) -> Response {
    let (status, reason) = &refused;
    tracing::debug!(path = request.uri().path(), %status, reason = reason.trim_end(), "refused a request");
    refused.into_response()
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(|kind| kind.as_bytes());
    let grpc = b"application/grpc";
    kind.and_then(|kind| kind.get(..grpc.len()))
        .is_some_and(|start| start.eq_ignore_ascii_case(grpc))
}

/// On a loopback listener, refuses a request whose `Host` is not a loopback name, which stops DNS
/// rebinding. Other listeners accept any host name.
fn check_host(listen: IpAddr, request: &Request) -> Result<(), Refused> {
    if !listen.to_canonical().is_loopback() {
        return Ok(());
    }
    // HTTP/2 sends the host in the URI. Old probes send no host at all, but browsers always do.
    let in_address = request.uri().authority().map(Authority::as_str);
    let in_headers = request.headers().get_all(HOST).iter();
    let in_headers = in_headers.map(|host| host.to_str().unwrap_or("(not text)"));
    match in_address
        .into_iter()
        .chain(in_headers)
        .find(|host| !is_loopback(host))
    {
        None => Ok(()),
        Some(host) => Err((
            StatusCode::MISDIRECTED_REQUEST,
            format!(
                "the coordinator listens on loopback and does not accept the host {host:?}: \
                 send localhost, 127.0.0.1 or [::1] as Host\n"
            ),
        )),
    }
}

fn is_loopback(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else {
        return false;
    };
    let name = authority.host();
    let address = name.trim_start_matches('[').trim_end_matches(']').parse();
    name.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Refuses unsafe methods from pages of other origins. Pages from this port, such as the console,
/// may send any request.
fn check_origin(request: &Request) -> Result<(), Refused> {
    if [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method()) {
        return Ok(());
    }
    let headers = request.headers();
    let text = |name| {
        headers
            .get(name)
            .map(|value: &http::HeaderValue| value.to_str().unwrap_or_default())
    };
    let said = text("sec-fetch-site");
    let from = text(ORIGIN.as_str());
    let host = request
        .uri()
        .authority()
        .map(Authority::as_str)
        .or_else(|| text(HOST.as_str()));
    let is_same = said.is_none_or(|site| matches!(site, "same-origin" | "none"))
        && from.is_none_or(|origin| host.is_some_and(|host| is_origin_of(origin, host)));
    if is_same {
        return Ok(());
    }
    let text = "a web page of another origin sent this request; the coordinator refuses cross-origin \
     requests\n";
    Err((StatusCode::FORBIDDEN, text.to_owned()))
}

/// Whether `origin` has the same name and port as `host`. Either may omit the scheme's default
/// port.
fn is_origin_of(origin: &str, host: &str) -> bool {
    let (Ok(origin), Ok(host)) = (origin.parse::<Uri>(), host.parse::<Authority>()) else {
        return false;
    };
    let usual = match origin.scheme_str() {
        Some("http") => 80,
        Some("https") => 443,
        _ => return false,
    };
    let place = |authority: &Authority| {
        let port = authority.port_u16().unwrap_or(usual);
        (authority.host().to_ascii_lowercase(), port)
    };
    origin
        .authority()
        .is_some_and(|from| place(from) == place(&host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_host_names_are_accepted() {
        for host in [
            "localhost",
            "localhost:7700",
            "LocalHost:1",
            "127.0.0.1",
            "127.0.0.1:7700",
            "127.8.9.1:80",
            "[::1]",
            "[::1]:7700",
        ] {
            assert!(is_loopback(host), "{host}");
        }
        for host in [
            "",
            "rebind.example",
            "127.0.0.1.example.org",
            "localhost.example.org:7700",
            "127.0.0.1@other.example",
            "localhost@other.example",
            "10.0.0.1",
            "0.0.0.0:7700",
            "[::]:7700",
            "[::2]",
            "::1",
            "a b",
        ] {
            assert!(!is_loopback(host), "{host}");
        }
    }

    #[test]
    fn origin_must_match_the_host_name_and_port() {
        for (origin, host, same) in [
            ("http://localhost:7700", "localhost:7700", true),
            ("http://LOCALHOST", "localhost:80", true),
            ("https://a.example", "a.example:443", true),
            ("http://localhost:7701", "localhost:7700", false),
            ("http://127.0.0.1:7700", "localhost:7700", false),
            ("http://a.example", "a.example:443", false),
            ("null", "localhost:7700", false),
            ("", "localhost:7700", false),
            ("localhost:7700", "localhost:7700", false),
        ] {
            assert_eq!(is_origin_of(origin, host), same, "{origin} to {host}");
        }
    }
}
