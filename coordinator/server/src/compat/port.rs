//! Accepts Seata and DTM connections. These clients cannot be redirected to the leader, so a
//! follower proxies their connections.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use accede_log::cluster::limits::CONNECT;
use futures_util::FutureExt as _;
use hyper::service::service_fn;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::SemaphorePermit,
    time::{Instant, sleep, timeout},
};
use tower::BoxError;

use super::{dtm::Requests, seata};
use crate::api::local_worker::LocalWorker;
use crate::{
    Error, MemberName, ServerConfig, clock,
    cluster::{
        Peers,
        route::{Leader, await_leader, why_no_leader},
    },
    compat::side_thread,
    config::settings::setting,
    context::ServerContext,
    limits::{FIRST_BYTES, PASSED_ON_LOOK},
    net::{
        descriptors::{CLIENTS, FORWARDED},
        listen::{self, ShutdownSignals},
        preface::Prefaced,
        resolve,
    },
};

/// How long a Seata connection that cannot be served stays open before it is closed. Without this
/// delay, `seata-go` would reconnect in a tight loop.
const BEFORE_REFUSING: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Seata,
    Dtm,
}

pub(crate) struct Port {
    protocol: Protocol,
    address: SocketAddr,
    listener: TcpListener,
    bound_at: Instant,
}

impl Port {
    pub(crate) async fn bind_all(config: &ServerConfig) -> Result<Vec<Self>, Error> {
        let mut ports = Vec::new();
        for (key, protocol, address) in config.compat_ports() {
            let failed = |error| {
                setting(
                    key,
                    &address,
                    format!(
                        "{error}; stop the process that listens there, or choose another address"
                    ),
                )
            };
            ports.push(Self {
                protocol,
                address,
                listener: TcpListener::bind(address).await.map_err(failed)?,
                bound_at: clock::now(),
            });
        }
        Ok(ports)
    }

    /// Serves the port in the background until the daemon shuts down.
    pub(crate) fn open(
        self,
        context: Arc<ServerContext>,
        worker: Arc<LocalWorker>,
        signals: ShutdownSignals,
    ) {
        match self.protocol {
            Protocol::Seata => tokio::spawn(self.accept(context, worker, None, signals)),
            Protocol::Dtm => {
                let requests =
                    Requests::new(Arc::clone(&context), Arc::clone(&worker), self.address.ip());
                let connections = signals.connections.clone();
                let thread = side_thread::start(async move { connections.wait().await });
                thread.spawn(self.accept(context, worker, Some(requests), signals))
            }
        };
    }

    async fn accept(
        self,
        context: Arc<ServerContext>,
        worker: Arc<LocalWorker>,
        dtm: Option<Arc<Requests>>,
        signals: ShutdownSignals,
    ) {
        let tracked = |stream, peer| {
            let (context, worker) = (Arc::clone(&context), Arc::clone(&worker));
            let (dtm, signals) = (dtm.clone(), signals.clone());
            let bound_at = self.bound_at;
            signals.connections.clone().track_future(async move {
                let served = match dtm {
                    Some(dtm) => serve_dtm(&context, dtm, &signals, stream, peer).await,
                    None => serve_seata(context, worker, &signals, stream, peer, bound_at).await,
                };
                if let Err(reason) = served {
                    tracing::warn!(%peer, %reason, "cannot serve a Seata or DTM client");
                }
            })
        };
        listen::each_connection(
            Arc::new(self.listener),
            &CLIENTS,
            signals.graceful.cancelled(),
            tracked,
        )
        .await;
    }
}

async fn serve_seata(
    context: Arc<ServerContext>,
    worker: Arc<LocalWorker>,
    signals: &ShutdownSignals,
    stream: TcpStream,
    peer: SocketAddr,
    bound_at: Instant,
) -> Result<(), BoxError> {
    let mut socket = seata::Socket::new(stream)?;
    let route = route(&context, socket.stream(), signals).await;
    if route.is_err() {
        signals
            .graceful
            .run_until_cancelled(sleep(BEFORE_REFUSING))
            .await;
    }
    match route? {
        Route::Here => seata::serve(context, worker, socket, peer, bound_at).await,
        Route::Leader(name, mut leader, _permit) => {
            relay(&context, &name, signals, socket.relay(&mut leader)).await;
        }
        Route::Close => {}
    }
    Ok(())
}

async fn serve_dtm(
    context: &ServerContext,
    dtm: Arc<Requests>,
    signals: &ShutdownSignals,
    mut stream: TcpStream,
    peer: SocketAddr,
) -> Result<(), BoxError> {
    match route(context, &stream, signals).await? {
        Route::Here => {
            let service = service_fn(move |request| {
                Arc::clone(&dtm).answer(request).map(Ok::<_, Infallible>)
            });
            let stream = signals
                .graceful
                .run_until_cancelled(Prefaced::read(Box::new(stream)));
            if let Some(stream) = stream.await.flatten().map(Prefaced::with_any_authority) {
                listen::serve_http(service, stream, peer, signals, context.leadership_ended())
                    .await;
            }
        }
        Route::Leader(name, mut leader, _permit) => {
            relay(
                context,
                &name,
                signals,
                copy_bidirectional(&mut stream, &mut leader),
            )
            .await;
        }
        Route::Close => {}
    }
    Ok(())
}

/// Where a connection is served.
enum Route {
    Here,
    /// Proxy the connection to the leader. Holds the leader's name, a connection to it, and the
    /// permit for that connection.
    Leader(String, TcpStream, SemaphorePermit<'static>),
    /// Close the connection: the client sent nothing, too many connections are proxied already, or
    /// the daemon is shutting down.
    Close,
}

async fn route(
    context: &ServerContext,
    client: &TcpStream,
    signals: &ShutdownSignals,
) -> Result<Route, BoxError> {
    let found = signals
        .graceful
        .run_until_cancelled(find_route(context, client));
    found.await.unwrap_or(Ok(Route::Close))
}

async fn find_route(context: &ServerContext, client: &TcpStream) -> Result<Route, BoxError> {
    client.set_nodelay(true)?;
    if !matches!(timeout(FIRST_BYTES, client.peek(&mut [0])).await, Ok(Ok(1))) {
        return Ok(Route::Close);
    }
    let Some(peers) = &context.peers else {
        timeout(
            FIRST_BYTES,
            context.leadership_changes().wait_for(Option::is_some),
        )
        .await??;
        return Ok(Route::Here);
    };
    match await_leader(context, peers).await {
        Leader::Here => Ok(Route::Here),
        Leader::Nobody => {
            let why = why_no_leader(context, peers);
            Err(format!("{why}; see `accede cluster status`").into())
        }
        Leader::At(leader) => {
            let Some(permit) = FORWARDED.admit(client.peer_addr()?) else {
                return Ok(Route::Close);
            };
            let stream = connect(&leader.name, client.local_addr()?).await;
            let stream = stream.map_err(|error| {
                format!(
                    "the leader {} must run on its own host and listen on the same port there: \
                     {error}",
                    leader.name
                )
            })?;
            Ok(Route::Leader(leader.name, stream, permit))
        }
    }
}

async fn connect(leader: &str, own: SocketAddr) -> Result<TcpStream, BoxError> {
    let name = leader.parse::<MemberName>()?;
    let address = name.with_port(own.port());
    let stream = timeout(CONNECT, resolve::connect(name.host(), own.port())).await??;
    if stream.peer_addr()?.ip().to_canonical() == own.ip().to_canonical() {
        return Err(format!("{address} is this member").into());
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Runs `copy`, which proxies a client's connection to the leader, until it ends, another member
/// leads, or the daemon shuts down. The client reconnects in each case.
async fn relay(
    context: &ServerContext,
    leader: &str,
    signals: &ShutdownSignals,
    copy: impl Future,
) {
    let current = || context.peers.as_ref().and_then(Peers::leader);
    let deposed = async {
        while current().is_some_and(|now| now.name == leader) {
            sleep(PASSED_ON_LOOK).await;
        }
    };
    tokio::select! {
        _ = copy => {}
        () = deposed => {}
        () = signals.graceful.cancelled() => {}
    }
}
