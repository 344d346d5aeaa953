//! A channel for tonic clients that balances calls across a service's endpoints.
//!
//! tonic's own balancer also picks endpoints that are down. This channel uses only open
//! connections.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response, Uri};
use hyper::{
    body::Incoming,
    client::conn::http2::{Builder, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::OnceCell,
    time::{Instant, timeout},
};
use tonic::{Status, body::Body};

use super::Service;
use crate::{Error, clock, limits};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
/// One connection attempt, which all callers share. An error contains the time and the reason of
/// the failure.
type Attempt = Arc<OnceCell<Result<SendRequest<Body>, (Instant, String)>>>;

/// A load-balancing channel, created by [`Service::channel`]. Clones share the connections.
#[derive(Clone, Debug)]
pub struct ServiceChannel {
    service: Service,
    connections: Arc<Mutex<HashMap<String, Attempt>>>,
}

impl Service {
    /// Returns a channel for gRPC without TLS. Calls go to the endpoints round-robin and skip those
    /// that are unreachable. A call that was sent is never retried.
    #[must_use]
    pub fn channel(&self) -> ServiceChannel {
        ServiceChannel {
            service: self.clone(),
            connections: Arc::default(),
        }
    }
}

impl ServiceChannel {
    async fn send(self, mut request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (endpoint, mut connection) = self.connected().await.map_err(Status::from)?;
        let mut target = endpoint.parse::<Uri>()?.into_parts();
        target.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from_parts(target)?;
        Ok(connection.send_request(request).await?)
    }

    async fn connected(&self) -> Result<(String, SendRequest<Body>), Error> {
        let first = self.service.pick().await?;
        // The list is sorted, so it can be searched with `binary_search`.
        let mut endpoints = self.service.list.borrow().clone();
        self.connections
            .lock()
            .retain(|endpoint, _| endpoints.binary_search(endpoint).is_ok());
        let turn = endpoints.binary_search(&first).unwrap_or(0);
        endpoints.rotate_left(turn);
        let mut reason = String::new();
        for endpoint in endpoints {
            let connect = async || {
                let connected = timeout(limits::SERVICE_CONNECT, connect(&endpoint)).await;
                connected
                    .unwrap_or_else(|late| Err(late.into()))
                    .map_err(|error| (clock::now(), error.to_string()))
            };
            match self.attempt(&endpoint).get_or_init(connect).await {
                Ok(connection) => return Ok((endpoint, connection.clone())),
                Err((_, why)) => reason = format!("{endpoint} cannot be reached: {why}"),
            }
        }
        Err(Error::NoEndpoint {
            service: self.service.name.to_string(),
            reason,
        })
    }

    fn attempt(&self, endpoint: &str) -> Attempt {
        let mut connections = self.connections.lock();
        let attempt = connections.entry(endpoint.to_owned()).or_default();
        let is_over = attempt.get().is_some_and(|wait_result| match wait_result {
            Ok(connection) => connection.is_closed(),
            Err((at, _)) => clock::now() - *at > limits::SERVICE_DOWN,
        });
        if is_over {
            *attempt = Attempt::default();
        }
        Arc::clone(attempt)
    }
}

async fn connect(endpoint: &str) -> Result<SendRequest<Body>, BoxError> {
    let uri: Uri = endpoint.parse()?;
    let host = uri.host().filter(|_| uri.scheme_str() == Some("http"));
    let host = host.ok_or("it does not start with http://; use `pick` with your own client")?;
    let stream =
        TcpStream::connect((host.trim_matches(['[', ']']), uri.port_u16().unwrap_or(80))).await?;
    stream.set_nodelay(true)?;
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(limits::SERVICE_PING)
        .keep_alive_timeout(limits::SERVICE_PING);
    let (connection, driver) = builder.handshake(TokioIo::new(stream)).await?;
    tokio::spawn(driver);
    Ok(connection)
}

impl tower_service::Service<Request<Body>> for ServiceChannel {
    type Response = Response<Incoming>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}
