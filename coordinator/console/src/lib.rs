//! The web console, which shows a coordinator's state and repairs stuck transactions.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.
//!
//! The pages call the coordinator over gRPC with the visitor's credentials. They can therefore show
//! and do only what the visitor could with `accede`, and they work the same inside the daemon and
//! remotely.

mod bulk_repair;
mod clock;
mod frame;
mod limits;
mod live;
mod login;
mod pages;
mod parts;
mod repair;
mod roll_back;
mod submissions;
mod visit;

use std::sync::Arc;

use axum::{
    Router,
    body::{Bytes, HttpBody},
    extract::DefaultBodyLimit,
    middleware::map_response,
    response::{IntoResponse, Redirect, Response},
    routing::{get, post},
};
use http::header;
use tonic::{Status, body::Body};
use tower::{BoxError, Service, ServiceExt as _, util::BoxCloneSyncService};

/// Options that depend on where the console runs.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Turns the key of a row lock into a description of the row.
    pub name_row: fn(&[u8]) -> String,
    /// Whether visitors log in with their own credentials. Otherwise the connection's credentials
    /// are used.
    pub has_login: bool,
    /// Whether the pages are served over HTTPS.
    pub has_tls: bool,
}

type GrpcService = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

struct Console {
    service: GrpcService,
    options: Options,
    sessions: login::Sessions,
    render_cache: live::RenderCache,
    submissions: submissions::Submissions,
}

/// Builds the routes under `/console`, and a redirect from `/`. `coordinator` is the gRPC service
/// that they call.
///
/// The server must refuse cross-origin requests, as `accede_server::guarded` does.
pub fn routes<S, B>(coordinator: S, options: Options) -> Router
where
    S: Service<
            http::Request<Body>,
            Response = http::Response<B>,
            Error: Into<BoxError>,
            Future: Send,
        >,
    S: Clone + Send + Sync + 'static,
    B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let service = coordinator.map_response(|answer| answer.map(Body::new));
    let console = Console {
        service: GrpcService::new(
            service.map_err(|error: S::Error| Status::from_error(error.into())),
        ),
        options,
        sessions: login::Sessions::default(),
        render_cache: live::RenderCache::default(),
        submissions: submissions::Submissions::default(),
    };
    let asset =
        |kind: &'static str, text: &'static str| get(([(header::CONTENT_TYPE, kind)], text));
    Router::new()
        .route("/", get(Redirect::to("/console")))
        .route("/console", get(live::show))
        .route("/console/", get(Redirect::to("/console")))
        .route("/console/{*page}", get(live::show))
        .route(
            "/console/repair",
            post(repair::repair).get(Redirect::to("/console")),
        )
        .route(
            roll_back::ADDRESS,
            post(roll_back::roll_back).get(Redirect::to("/console")),
        )
        .route(
            "/console/repairs",
            get(bulk_repair::preview).post(bulk_repair::repair),
        )
        .route(
            bulk_repair::messages::ADDRESS,
            get(bulk_repair::messages::preview).post(bulk_repair::messages::repair),
        )
        .route(
            "/console/login",
            post(login::log_in).get(Redirect::to("/console")),
        )
        .route("/console/logout", post(login::log_out))
        .route(
            "/console/console.css",
            asset(
                "text/css; charset=utf-8",
                include_str!("../assets/console.css"),
            ),
        )
        .route(
            "/console/console.js",
            asset(
                "text/javascript; charset=utf-8",
                include_str!("../assets/console.js"),
            ),
        )
        .route_layer(DefaultBodyLimit::max(limits::FORM_BYTES))
        .route_layer(map_response(protect))
        .with_state(Arc::new(console))
}

/// The content security policy: only the console's own files may be loaded or run, and no other
/// page may frame the console.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

async fn protect(response: Response) -> impl IntoResponse {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        // Disable caching, because the rows of a stuck branch may contain personal data.
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, response)
}
