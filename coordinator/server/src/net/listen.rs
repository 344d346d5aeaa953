//! The accept loop: spawns a task per connection, and detects HTTP/1 or HTTP/2 from the first
//! bytes.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use axum::{Extension, Router, extract::Request, response::Response};
use hyper::service::{Service, service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
    service::TowerToHyperService,
};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::Layer as _;

use super::{
    body::bounded,
    descriptors::{CLIENTS, ConnectionLimiter},
    preface::Prefaced,
    throttle::Throttle,
};
use crate::{
    Error,
    access::{Access, PeerCertificate},
    limits::{
        ACCEPT_PAUSE, CONNECTION_WINDOW_BYTES, FIRST_BYTES, KEEP_ALIVE_INTERVAL,
        KEEP_ALIVE_TIMEOUT, STREAM_WINDOW_BYTES, STREAMS, UNREAD_RESPONSE,
    },
};

/// The signals that close connections at shutdown.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShutdownSignals {
    /// Canceled to stop accepting new connections and streams.
    pub(crate) graceful: CancellationToken,
    /// Canceled after `graceful` to close the remaining connections immediately.
    pub(crate) abrupt: CancellationToken,
    /// Tracks the open connections, so that a shutdown can wait for them.
    pub(crate) connections: TaskTracker,
}

pub(crate) async fn bind(address: SocketAddr) -> Result<(Arc<TcpListener>, SocketAddr), Error> {
    let failed = |source| Error::Bind { address, source };
    std::sync::LazyLock::force(&CLIENTS);
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((Arc::new(listener), bound))
}

/// Serves clients until a graceful shutdown begins. `leave` is called for each connection, which is
/// closed gracefully when the result completes.
pub(crate) async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: Arc<TcpListener>,
    routes: Router,
    access: Arc<Access>,
    signals: ShutdownSignals,
    leave: impl Fn() -> F + Sync,
) {
    let serve = |stream, peer| {
        let served = serve(
            routes.clone(),
            Arc::clone(&access),
            stream,
            peer,
            signals.clone(),
            leave(),
        );
        signals.connections.track_future(served)
    };
    each_connection(listener, &CLIENTS, signals.graceful.cancelled(), serve).await;
    signals.connections.close();
}

/// Starts a task for each connection, until `end`.
pub(crate) async fn each_connection<F>(
    listener: Arc<TcpListener>,
    limiter: &'static ConnectionLimiter,
    end: impl Future<Output = ()>,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let failures = Throttle::default();
    tokio::pin!(end);
    loop {
        let accepted = tokio::select! {
            () = &mut end => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(total) = failures.count() {
                    tracing::warn!(%error, total, "cannot accept a connection");
                }
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(permit) = limiter.admit(peer) else {
            continue;
        };
        // Ignore a failure to set the TCP timeout for unacknowledged data: the connection still
        // works without it.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(UNREAD_RESPONSE));
        let served = serve(stream, peer);
        tokio::spawn(async move {
            served.await;
            drop(permit);
        });
    }
}

fn builder() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        // Disable vectored writes: most responses are small, so copying them into one buffer is
        // cheaper.
        .writev(false)
        .timer(TokioTimer::new())
        .header_read_timeout(FIRST_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    builder
}

async fn serve(
    routes: Router,
    access: Arc<Access>,
    stream: TcpStream,
    peer: SocketAddr,
    signals: ShutdownSignals,
    leave: impl Future<Output = ()>,
) {
    let accepted = signals
        .graceful
        .run_until_cancelled(access.accept(stream, peer));
    if let Some(accepted) = accepted.await.flatten() {
        serve_routes(routes, accepted, peer, &signals, leave).await;
    }
}

pub(crate) async fn serve_routes(
    routes: Router,
    (stream, peer_certificate): (Prefaced, PeerCertificate),
    peer: SocketAddr,
    signals: &ShutdownSignals,
    leave: impl Future<Output = ()>,
) {
    let service =
        TowerToHyperService::new(Extension(peer_certificate).layer(Extension(peer).layer(routes)));
    serve_http(service, stream, peer, signals, leave).await;
}

/// Serves the requests of one connection. Accepts no new requests once `leave` completes.
pub(crate) async fn serve_http<S>(
    service: S,
    stream: Prefaced,
    peer: SocketAddr,
    signals: &ShutdownSignals,
    leave: impl Future<Output = ()>,
) where
    S: Service<Request, Response = Response, Error = Infallible, Future: Send + 'static>,
{
    let (builder, service) = (
        builder(),
        service_fn(move |request| service.call(bounded(request))),
    );
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        _ = signals.graceful.run_until_cancelled(leave) => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                ended = &mut connection => ended,
                () = signals.abrupt.cancelled() => return,
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%peer, %error, "a connection ended with an error");
    }
}
