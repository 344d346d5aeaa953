//! Serves the console, either inside the daemon or locally for a remote one (`accede console`).

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use accede_console::Options;
use axum::{Router, http::Request};
use serde::Serialize;
use tokio::{net::TcpListener, sync::Mutex};
use tonic::{Status, body::Body};
use tower::{ServiceExt as _, service_fn};

use crate::{
    client::{Coordinator, Target},
    failure::Failure,
    output::Output,
    serve::Signals,
};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
There is no login: any user of this machine can act with your credentials. Press Ctrl-C to stop.

Example:
  accede console --coordinator https://tc1:7700,https://tc2:7700,https://tc3:7700")]
pub(crate) struct Args {
    /// The port on 127.0.0.1; 0 picks a free one.
    #[arg(long, default_value_t = 7780)]
    port: u16,
}

/// What `accede console --json` prints once it serves.
#[derive(Serialize)]
struct Serving {
    url: String,
}

/// Builds the console that runs inside the daemon and calls the daemon's own routes.
pub(crate) fn inside(routes: Router, has_tls: bool) -> Router {
    let name_row = accede_rm_agent::describe_row_lock;
    accede_console::routes(
        routes,
        Options {
            name_row,
            has_login: true,
            has_tls,
        },
    )
}

/// Serves the console until a signal arrives.
///
/// # Errors
/// When the coordinator does not answer at the start, or the port is taken.
pub(crate) async fn run(given: &Args, target: Target, output: Output) -> Result<(), Failure> {
    let (mut signals, first) = (Signals::new()?, Coordinator::connect(&target).await?);
    first.may_view().await?;
    let shared = Arc::new((target, Mutex::new(Some(first))));
    let service = service_fn(move |request: Request<Body>| {
        let shared = Arc::clone(&shared);
        async move {
            let (target, last) = &*shared;
            // Reconnect after a failure: another member may respond, and the credential files may
            // have changed.
            let known = last.lock().await.clone();
            let coordinator = match known {
                Some(coordinator) => coordinator,
                None => Coordinator::connect(target)
                    .await
                    .map_err(|why| Status::unavailable(why.to_string()))?,
            };
            let answer = coordinator.connection.clone().oneshot(request).await;
            let succeeded = answer
                .as_ref()
                .is_ok_and(|answer| Status::from_header_map(answer.headers()).is_none());
            let answer = answer.map_err(|error| {
                Status::unavailable(
                    coordinator
                        .failure(&Status::from_error(error.into()))
                        .to_string(),
                )
            });
            *last.lock().await = succeeded.then_some(coordinator);
            answer
        }
    });
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, given.port));
    let failed = |error| {
        Failure::failed(format!(
            "cannot listen on {address}: {error}; choose another --port"
        ))
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let url = format!("http://{}/console", listener.local_addr().map_err(failed)?);
    output.write(
        &Serving { url: url.clone() },
        &format!("The console is at {url}"),
    )?;
    let name_row = accede_rm_agent::describe_row_lock;
    let pages = accede_console::routes(
        service,
        Options {
            name_row,
            has_login: false,
            has_tls: false,
        },
    );
    tokio::select! {
        ended = axum::serve(listener, accede_server::guarded(pages, address.ip())) => ended.map_err(failed),
        _ = signals.next() => Ok(()),
    }
}
