//! Serves the routes defined in a file, and reloads the file when it changes.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use accede::{Accede, client::TransactionClient};
use anyhow::{Context as _, Result};
use axum::{Router, extract::Request, response::Response, routing::get, serve::ListenerExt as _};
use clap::Parser;
use metrics_exporter_prometheus::PrometheusBuilder;
use shop_api::service::{asked_to_stop, start_logging};
use shop_gateway::routes;
use tokio::{fs, net::TcpListener, sync::watch};
use tower::ServiceExt as _;
use tower_http::trace::TraceLayer;
use tracing::Span;

/// How often the routes file is checked for changes.
const RELOAD: Duration = Duration::from_millis(500);

/// The shop's gateway.
#[derive(Parser)]
struct Options {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
    /// Address for /metrics and /health. Do not expose it to callers.
    #[arg(long, default_value = "127.0.0.1:8079")]
    inside: SocketAddr,
    /// The file that defines callers and routes.
    #[arg(long, default_value = "routes.toml")]
    routes: PathBuf,
    /// Address of the transaction coordinator.
    #[arg(
        long,
        env = "ACCEDE_COORDINATOR",
        default_value = "http://127.0.0.1:7700"
    )]
    coordinator: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    start_logging();
    let options = Options::parse();
    let accede = Accede::builder("gateway").coordinator(options.coordinator);
    let accede = accede.start().await?;
    let client = accede.client();
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let text = fs::read_to_string(&options.routes)
        .await
        .with_context(|| options.routes.display().to_string())?;
    let (new_routes, current) = watch::channel(routes::read(&text, client)?);
    tokio::spawn(reload_routes(
        options.routes,
        text,
        client.clone(),
        new_routes,
    ));

    let trace = TraceLayer::new_for_http()
        .make_span_with(|request: &Request| tracing::info_span!("request", method = %request.method(), path = request.uri().path()))
        .on_response(|response: &Response, took: Duration, _: &Span| {
            let status = response.status().as_u16();
            tracing::info!(status, ?took, "answered");
            metrics::counter!("gateway_answers_total", "status" => status.to_string()).increment(1);
            metrics::counter!("gateway_answer_microseconds_total").increment(took.as_micros() as u64);
        });
    let route = async move |request: Request| {
        let router = current.borrow().clone();
        router.oneshot(request).await
    };
    let outside = TcpListener::bind(options.listen)
        .await?
        .tap_io(|stream| drop(stream.set_nodelay(true)));
    let inside = Router::new()
        .route("/health", get("ok\n"))
        .route("/metrics", get(async move || metrics.render()));
    tokio::spawn(axum::serve(TcpListener::bind(options.inside).await?, inside).into_future());
    axum::serve(outside, Router::new().fallback(route).layer(trace))
        .with_graceful_shutdown(asked_to_stop())
        .await?;
    accede.shutdown().await;
    Ok(())
}

async fn reload_routes(
    file: PathBuf,
    mut known: String,
    client: TransactionClient,
    routes: watch::Sender<Router>,
) {
    loop {
        tokio::time::sleep(RELOAD).await;
        let text = fs::read_to_string(&file).await.unwrap_or_default();
        if text == std::mem::replace(&mut known, text.clone()) {
            continue;
        }
        let result = match routes::read(&text, &client) {
            Ok(router) => {
                drop(routes.send_replace(router));
                "taken"
            }
            Err(error) => {
                tracing::error!(
                    error = format!("{error:#}"),
                    "invalid routes file; keeping the previous routes"
                );
                "refused"
            }
        };
        metrics::counter!("gateway_route_files_total", "result" => result).increment(1);
    }
}
