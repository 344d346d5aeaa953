//! The shop's front-end service in Rust, which calls the three services of an order one after
//! another.

use std::{convert::identity, fmt::Display, sync::Arc, time::Duration};

use accede_tm_client::{CommitError, Options, TransactionClient, propagate};
use axum::{Json, Router, extract::State, routing::post};
use reqwest::{Client, RequestBuilder, StatusCode, header::HeaderMap};

use super::{
    hand_written::Decisions,
    package::{self, Package},
    way::Way,
    workload::Order,
};

/// The status of an order that was rolled back.
pub(super) const REFUSED: StatusCode = StatusCode::CONFLICT;
/// The status of an order that was rolled back because it refers to a row that does not exist.
pub(super) const INVALID: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// An error response. If the status is neither [`REFUSED`] nor [`INVALID`], the order's outcome is
/// unknown.
pub(super) type Failure = (StatusCode, String);

pub(super) fn refused(error: impl Display) -> Failure {
    (REFUSED, error.to_string())
}

pub(super) fn unknown(error: impl Display) -> Failure {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

pub(super) fn client() -> reqwest::Result<Client> {
    Client::builder().no_proxy().timeout(3 * TIMEOUT).build()
}

pub(super) async fn send(request: RequestBuilder) -> Result<(), Failure> {
    let response = request.send().await.map_err(unknown)?;
    let (status, text) = (response.status(), response.text().await.map_err(unknown)?);
    if status.is_success() {
        Ok(())
    } else {
        Err((status, text))
    }
}

enum Atomicity {
    None,
    ByHand(Decisions),
    Library(TransactionClient),
    Package(Package),
}

struct Front {
    client: Client,
    services: Vec<String>,
    atomicity: Atomicity,
}

/// Builds the front end's HTTP routes. `services` has the URLs of the services, separated by
/// commas.
pub(super) async fn routes(way: Way, decider: &str, services: &str) -> anyhow::Result<Router> {
    let (client, services) = (
        client()?,
        services.split(',').map(str::to_owned).collect::<Vec<_>>(),
    );
    let atomicity = match way {
        Way::Plain => Atomicity::None,
        Way::XaByHand => Atomicity::ByHand(Decisions::recover(decider, &client, &services).await?),
        _ if way.proxy_flags().is_some() => Atomicity::Package(Package {
            client: client.clone(),
            coordinator: decider.trim_end_matches('/').to_owned(),
        }),
        _ => {
            let transactions = TransactionClient::builder(decider).name("front").build()?;
            transactions.ready().await?;
            Atomicity::Library(transactions)
        }
    };
    let front = Arc::new(Front {
        client,
        services,
        atomicity,
    });
    Ok(Router::new()
        .route("/", post(place_order))
        .with_state(front))
}

async fn place_order(
    State(front): State<Arc<Front>>,
    Json(order): Json<Order>,
) -> Result<(), Failure> {
    match &front.atomicity {
        Atomicity::None => front.call_all(&order, "", identity).await,
        Atomicity::ByHand(decisions) => {
            let prepared = front
                .call_all(&order, &format!("/prepare/{}", order.id), identity)
                .await;
            decisions.finish(order.id, prepared).await
        }
        Atomicity::Package(package) => {
            let work = |xid, proof: String| {
                front.call_all(&order, "", move |call| package::join(call, xid, &proof))
            };
            package.run(work).await
        }
        Atomicity::Library(transactions) => {
            let options = Options::new("order").timeout(TIMEOUT);
            let transaction = transactions.begin(options).await.map_err(refused)?;
            let join = |call: RequestBuilder| {
                let mut headers = HeaderMap::new();
                propagate::write(&mut headers, Some(transaction.context()));
                call.headers(headers)
            };
            if let Err(failure) = front.call_all(&order, "", join).await {
                transaction.rollback(&failure.1).await.map_err(unknown)?;
                return Err(failure);
            }
            match transaction.commit().await {
                Ok(_) => Ok(()),
                Err(error @ CommitError::RolledBack(_)) => Err(refused(error)),
                Err(error) => Err(unknown(error)),
            }
        }
    }
}

impl Front {
    /// `join` adds the transaction's headers to each call anew, because each needs an id of its own.
    async fn call_all(
        &self,
        order: &Order,
        path: &str,
        join: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<(), Failure> {
        for call in &order.calls {
            let request = self
                .client
                .post(format!("{}{path}", self.services[call.service]));
            send(join(request).json(&call.statements)).await?;
        }
        Ok(())
    }
}
