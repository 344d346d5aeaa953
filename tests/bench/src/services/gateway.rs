//! Measures the example shop's HTTP gateway with and without a transaction around each request.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use accede_tm_client::{Options, TransactionClient, gateway::TransactionLayer};
use anyhow::{Result, ensure};
use axum::{Router, serve::ListenerExt as _};
use shop_gateway::proxy::{self, Upstream};
use tokio::{net::TcpListener, runtime::Runtime};

use super::{ROUND, Variant};
use crate::{plain_http::Client, repeat};

const WORK: Duration = Duration::from_millis(5);

async fn serve(routes: Router) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(
        axum::serve(
            listener.tap_io(|stream| drop(stream.set_nodelay(true))),
            routes,
        )
        .into_future(),
    );
    Ok(address)
}

/// Starts the gateway and its upstream service, and returns the gateway's address.
async fn start(coordinator: String) -> Result<SocketAddr> {
    let client = TransactionClient::connect(coordinator).await?;
    let work = async |_: String| {
        tokio::time::sleep(WORK).await;
        "placed"
    };
    let proxy = proxy::to(Upstream::Url(format!(
        "http://{}",
        serve(Router::new().fallback(work)).await?
    )));
    let layer = TransactionLayer::new(client, Options::new("bench"));
    serve(
        Router::new()
            .route("/plain", proxy.clone())
            .route("/whole", proxy.layer(layer)),
    )
    .await
}

pub(super) async fn variants(coordinator: &str) -> Result<Vec<Variant>> {
    // The gateway gets its own runtime on all cores, as in the example, separate from the load
    // generator's thread. The runtime lives until the program exits.
    let cores = Box::leak(Box::new(Runtime::new()?));
    let gateway = cores.spawn(start(coordinator.to_owned())).await??;
    let variant = |name, path: fn() -> String| -> Variant {
        let measure = move |callers| {
            let http = Arc::new(Client::new(gateway));
            Box::pin(repeat::per_second(callers, ROUND, move || {
                let http = Arc::clone(&http);
                async move {
                    let answer = http.post(&path(), "{}").await?;
                    ensure!(
                        answer == "placed",
                        "unexpected response from the gateway: {answer}"
                    );
                    Ok(())
                }
            })) as _
        };
        (name, Box::new(measure))
    };
    Ok(vec![
        variant("without the layer", || "/plain".to_owned()),
        variant("with it", || "/whole".to_owned()),
        variant("with it and a key", || {
            format!("/whole?idempotency-key={}", rand::random::<u128>())
        }),
    ])
}
