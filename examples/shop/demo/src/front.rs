//! A client for the shop's front service. It uses gRPC for the Rust front, and JSON for the fronts
//! in other languages.

use std::time::Duration;

use anyhow::Result;
use reqwest::StatusCode;
use shop_api::v1::{PlaceOrderRequest, PlaceOrderResponse, front_client::FrontClient};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use crate::gateway::TOKEN;

/// The request timeout, which is longer than any order may take.
const ORDER_LIMIT: Duration = Duration::from_secs(90);

#[derive(Clone)]
pub(crate) enum Front {
    Grpc(FrontClient<Channel>),
    Json(reqwest::Client, String),
}

impl Front {
    pub(crate) fn new(url: String, speaks_json: bool) -> Result<Self> {
        Ok(if speaks_json {
            Self::Json(http().timeout(ORDER_LIMIT).build()?, url + "/place")
        } else {
            Self::Grpc(FrontClient::new(
                Endpoint::from_shared(url)?
                    .timeout(ORDER_LIMIT)
                    .connect_lazy(),
            ))
        })
    }

    pub(crate) async fn place_order(
        self,
        order: PlaceOrderRequest,
    ) -> Result<PlaceOrderResponse, Status> {
        self.place_order_as(TOKEN, None, order).await
    }

    /// Places an order with a bearer token and an idempotency key, which only a gateway checks.
    pub(crate) async fn place_order_as(
        self,
        token: &str,
        key: Option<String>,
        order: PlaceOrderRequest,
    ) -> Result<PlaceOrderResponse, Status> {
        let (http, url) = match self {
            Self::Grpc(mut front) => {
                let mut request = tonic::Request::new(order);
                for (name, value) in [
                    ("authorization", Some(format!("Bearer {token}"))),
                    ("idempotency-key", key),
                ] {
                    if let Some(value) = value.and_then(|value| value.parse().ok()) {
                        request.metadata_mut().insert(name, value);
                    }
                }
                return Ok(front.place_order(request).await?.into_inner());
            }
            Self::Json(http, url) => (http, url),
        };
        let unknown = |error: reqwest::Error| Status::unknown(error.to_string());
        let answer = http.post(url).json(&order).send().await.map_err(unknown)?;
        let code = match answer.status() {
            StatusCode::OK => return answer.json().await.map_err(unknown),
            StatusCode::CONFLICT => Code::AlreadyExists,
            StatusCode::UNPROCESSABLE_ENTITY => Code::FailedPrecondition,
            StatusCode::SERVICE_UNAVAILABLE => Code::Aborted,
            _ => Code::Unknown,
        };
        Err(Status::new(
            code,
            answer.text().await.map_err(unknown)?.trim(),
        ))
    }
}

/// Builds an HTTP client that keeps no idle connections, since the shop's processes get killed.
pub(crate) fn http() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .no_proxy()
        .pool_max_idle_per_host(0)
}
