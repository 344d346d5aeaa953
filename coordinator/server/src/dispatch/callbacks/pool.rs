//! The HTTP/1 connections of callbacks and deliveries.
//!
//! hyper-util's pool limits idle connections only per host, and goes on connecting after a request
//! has found another connection. Here a request has one connection, which is closed if the request
//! is canceled, and the idle ones have a limit across all hosts. Redirects are not followed.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use http::{
    HeaderValue, Request, Response, Uri,
    header::HOST,
    uri::{Authority, Scheme},
};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::client::conn::http1::{Builder, SendRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tower::{BoxError, ServiceExt as _};

use super::trust::Connector;
use crate::{
    clock,
    limits::{CALLBACK_IDLE, CALLBACK_IDLE_PER_HOST},
};

type Host = (Scheme, Authority);

pub(crate) struct Pool {
    connector: Connector,
    idle: Arc<Mutex<Idle>>,
    sweeper: OnceLock<AbortOnDropHandle<()>>,
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    /// The service has not seen the request.
    #[error("cannot connect")]
    Unreachable(#[source] BoxError),
    /// The service may have seen the request.
    #[error("the connection failed")]
    Broken(#[source] hyper::Error),
}

/// A response's body exceeds this many bytes.
#[derive(Debug, thiserror::Error)]
#[error("the response has more than {0} bytes; shorten it")]
pub(super) struct TooLong(usize);

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _task: AbortOnDropHandle<()>,
}

/// Each host's idle connections and when they were last used, the oldest first.
struct Idle {
    hosts: HashMap<Host, VecDeque<(Instant, Connection)>>,
    count: usize,
    most: usize,
}

impl Pool {
    pub(super) fn new(connector: Connector, most_idle: usize) -> Self {
        let idle = Idle {
            hosts: HashMap::new(),
            count: 0,
            most: most_idle,
        };
        Self {
            connector,
            idle: Arc::new(Mutex::new(idle)),
            sweeper: OnceLock::new(),
        }
    }

    /// Sends a request with an absolute URI, and reads a body of at most `most_bytes`.
    pub(crate) async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
        most_bytes: usize,
    ) -> Result<Response<Result<Bytes, BoxError>>, Unanswered> {
        let uri = std::mem::take(request.uri_mut());
        let host = address(&mut request, &uri).map_err(Unanswered::Unreachable)?;
        loop {
            let idle = self.idle.lock().take(&host);
            let is_reused = idle.is_some();
            let mut connection = match idle {
                Some(connection) => connection,
                // Box the future that connects, because it is large with a TLS handshake, and most
                // requests reuse a connection.
                None => Box::pin(self.connect(uri.clone()))
                    .await
                    .map_err(Unanswered::Unreachable)?,
            };
            let (head, body) = match connection.sender.try_send_request(request).await {
                Ok(response) => response.into_parts(),
                Err(mut error) => match error.take_message().filter(|_| is_reused) {
                    // The service closed the idle connection before anything was sent.
                    Some(unsent) => {
                        request = unsent;
                        continue;
                    }
                    None => return Err(Unanswered::Broken(error.into_error())),
                },
            };
            let body = Limited::new(body, most_bytes).collect().await;
            if body.is_ok() {
                self.idle.lock().put(host, connection);
            }
            let body = body.map_err(|error| {
                if error.is::<LengthLimitError>() {
                    TooLong(most_bytes).into()
                } else {
                    error
                }
            });
            return Ok(Response::from_parts(head, body.map(|all| all.to_bytes())));
        }
    }

    async fn connect(&self, uri: Uri) -> Result<Connection, BoxError> {
        self.sweeper.get_or_init(|| {
            let idle = Arc::clone(&self.idle);
            AbortOnDropHandle::new(tokio::spawn(async move {
                loop {
                    sleep(CALLBACK_IDLE / 10).await;
                    idle.lock().sweep();
                }
            }))
        });
        let stream = self.connector.clone().oneshot(uri).await?;
        // Disable vectored writes: requests are small, so copying them into one buffer is cheaper.
        let (sender, connection) = Builder::new().writev(false).handshake(stream).await?;
        // Connection errors also reach the affected request, so they can be dropped here.
        let task = tokio::spawn(async move { drop(connection.await) });
        Ok(Connection {
            sender,
            _task: AbortOnDropHandle::new(task),
        })
    }
}

/// Gives a request the path and the `Host` header of a URI.
fn address(request: &mut Request<Full<Bytes>>, uri: &Uri) -> Result<Host, BoxError> {
    let host = uri.scheme().cloned().zip(uri.authority().cloned());
    let host = host.ok_or("the URL has no host")?;
    if let Some(path) = uri.path_and_query() {
        *request.uri_mut() = path.clone().into();
    }
    let name = HeaderValue::from_str(host.1.as_str())?;
    request.headers_mut().entry(HOST).or_insert(name);
    Ok(host)
}

impl Idle {
    /// The most recently used connection that can take a request.
    fn take(&mut self, host: &Host) -> Option<Connection> {
        let idle = self.hosts.get_mut(host)?;
        let ready = idle.iter().rposition(|(_, one)| one.sender.is_ready())?;
        self.count -= 1;
        idle.remove(ready).map(|(_, connection)| connection)
    }

    fn put(&mut self, host: Host, connection: Connection) {
        if connection.sender.is_closed() {
            return;
        }
        let idle = self.hosts.entry(host).or_default();
        idle.push_back((clock::now(), connection));
        if idle.len() > CALLBACK_IDLE_PER_HOST {
            idle.pop_front();
        } else if self.count < self.most {
            self.count += 1;
        } else {
            let all = self.hosts.values_mut().filter(|idle| !idle.is_empty());
            if let Some(oldest) = all.min_by_key(|idle| idle[0].0) {
                oldest.pop_front();
            }
        }
    }

    fn sweep(&mut self) {
        let now = clock::now();
        self.hosts.retain(|_, idle| {
            idle.retain(|(used, one)| now - *used < CALLBACK_IDLE && !one.sender.is_closed());
            !idle.is_empty()
        });
        self.count = self.hosts.values().map(VecDeque::len).sum();
    }
}
