//! Represents one browser request, and makes the coordinator calls for it.

use std::{convert::Infallible, sync::Arc};

use accede_proto::v1::{
    CoordinatorStatus, Empty, GetStatusRequest, Matches, ProcessList, Search, Viewer,
    cluster_client::ClusterClient, insight_client::InsightClient, operator_client::OperatorClient,
    processes_client::ProcessesClient,
};
use axum::extract::FromRequestParts;
use http::{header::AUTHORIZATION, request::Parts};
use serde::de::DeserializeOwned;
use tonic::{Request, Status, metadata::MetadataMap};

use crate::{Console, GrpcService};

#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) console: Arc<Console>,
    pub(crate) request: Parts,
    /// The token from the visitor's login session, if any.
    pub(crate) token: Option<String>,
}

impl FromRequestParts<Arc<Console>> for Visit {
    type Rejection = Infallible;

    async fn from_request_parts(
        request: &mut Parts,
        console: &Arc<Console>,
    ) -> Result<Self, Infallible> {
        Ok(Self {
            token: console.sessions.token(&request.headers),
            console: Arc::clone(console),
            request: request.clone(),
        })
    }
}

impl Visit {
    /// Builds a gRPC request with the visitor's credentials. The extensions carry the client
    /// certificate of the visitor's connection.
    pub(crate) fn call<T>(&self, message: T) -> Request<T> {
        // Only bearer tokens are forwarded. Other schemes are meant for a reverse proxy.
        let bearer = self
            .request
            .headers
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let mut metadata = MetadataMap::new();
        if let Some(Ok(value)) = self
            .token
            .as_deref()
            .or(bearer)
            .map(|token| format!("Bearer {token}").parse())
        {
            metadata.insert(AUTHORIZATION.as_str(), value);
        }
        Request::from_parts(metadata, self.request.extensions.clone(), message)
    }

    /// Returns the request's path and query.
    pub(crate) fn address(&self) -> &str {
        self.request
            .uri
            .path_and_query()
            .map_or("", |both| both.as_str())
    }

    /// Returns a gRPC client for the coordinator's `Insight` service. The client has no response
    /// size limit, because the coordinator limits its own responses.
    pub(crate) fn insight(&self) -> InsightClient<GrpcService> {
        InsightClient::new(self.console.service.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn operator(&self) -> OperatorClient<GrpcService> {
        OperatorClient::new(self.console.service.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn cluster(&self) -> ClusterClient<GrpcService> {
        ClusterClient::new(self.console.service.clone())
    }

    pub(crate) async fn viewer(&self) -> Result<Viewer, Status> {
        Ok(self
            .insight()
            .get_viewer(self.call(Empty {}))
            .await?
            .into_inner())
    }

    pub(crate) async fn status(&self) -> Result<CoordinatorStatus, Status> {
        Ok(self
            .operator()
            .get_status(self.call(GetStatusRequest {}))
            .await?
            .into_inner())
    }

    pub(crate) async fn processes(&self) -> Result<ProcessList, Status> {
        let mut client = ProcessesClient::new(self.console.service.clone());
        Ok(client.list(self.call(Empty {})).await?.into_inner())
    }

    pub(crate) async fn search(&self, search: Search) -> Result<Matches, Status> {
        Ok(self
            .insight()
            .list_matches(self.call(search))
            .await?
            .into_inner())
    }
}

/// Parses a query string or a form body.
pub(crate) fn form<T: DeserializeOwned>(text: &str) -> Result<T, Status> {
    serde_urlencoded::from_str(text)
        .map_err(|error| Status::invalid_argument(format!("the form cannot be read: {error}")))
}
