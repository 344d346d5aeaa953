//! Accepts Seata and DTM connections. These clients cannot be redirected to the leader, so a
//! follower proxies their connections.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use accede_log::cluster::{Member, limits::CONNECT};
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
use crate::api::own_worker::OwnWorker;
use crate::{
    Error, MemberName, ServerConfig, clock,
    cluster::route::{Leader, await_leader},
    compat::side_thread,
    config::settings::setting,
    context::ServerContext,
    limits::{FIRST_BYTES, PASSED_ON_LOOK},
    net::{
        descriptors::{CLIENTS, FORWARDED},
        listen::{self, Ending},
        preface::Prefaced,
        resolve,
    },
};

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
        for (key, protocol, address) in config.doors() {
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

    /// Serves until the daemon ends.
    pub(crate) fn open(self, hub: Arc<ServerContext>, worker: Arc<OwnWorker>, ending: Ending) {
        match self.protocol {
            Protocol::Seata => tokio::spawn(self.accept(hub, worker, None, ending)),
            Protocol::Dtm => {
                let requests =
                    Requests::new(Arc::clone(&hub), Arc::clone(&worker), self.address.ip());
                let connections = ending.connections.clone();
                let thread = side_thread::start(async move { connections.wait().await });
                thread.spawn(self.accept(hub, worker, Some(requests), ending))
            }
        };
    }

    async fn accept(
        self,
        hub: Arc<ServerContext>,
        worker: Arc<OwnWorker>,
        dtm: Option<Arc<Requests>>,
        ending: Ending,
    ) {
        let tracked = |stream, peer| {
            let (hub, worker) = (Arc::clone(&hub), Arc::clone(&worker));
            let (dtm, ending) = (dtm.clone(), ending.clone());
            let bound_at = self.bound_at;
            ending.connections.clone().track_future(async move {
                let served = match dtm {
                    Some(dtm) => serve_dtm(&hub, dtm, &ending, stream, peer).await,
                    None => serve_seata(hub, worker, &ending, stream, peer, bound_at).await,
                };
                if let Err(reason) = served {
                    tracing::warn!(%peer, %reason, "cannot serve a Seata or DTM client");
                }
            })
        };
        listen::each_connection(
            Arc::new(self.listener),
            &CLIENTS,
            ending.graceful.cancelled(),
            tracked,
        )
        .await;
    }
}

async fn serve_seata(
    hub: Arc<ServerContext>,
    worker: Arc<OwnWorker>,
    ending: &Ending,
    stream: TcpStream,
    peer: SocketAddr,
    bound_at: Instant,
) -> Result<(), BoxError> {
    let mut socket = seata::Socket::new(stream)?;
    match route(&hub, socket.stream(), ending).await? {
        Route::Here => seata::serve(hub, worker, socket, peer, bound_at).await,
        Route::Leader(name, mut leader, _permit) => {
            relay(&hub, &name, ending, socket.relay(&mut leader)).await;
        }
        Route::Close => {}
    }
    Ok(())
}

async fn serve_dtm(
    hub: &ServerContext,
    dtm: Arc<Requests>,
    ending: &Ending,
    mut stream: TcpStream,
    peer: SocketAddr,
) -> Result<(), BoxError> {
    match route(hub, &stream, ending).await? {
        Route::Here => {
            let service = service_fn(move |request| {
                Arc::clone(&dtm).answer(request).map(Ok::<_, Infallible>)
            });
            let stream = ending
                .graceful
                .run_until_cancelled(Prefaced::read(Box::new(stream)));
            if let Some(stream) = stream.await.flatten().map(Prefaced::with_any_authority) {
                listen::converse(service, stream, peer, ending, hub.office_ended()).await;
            }
        }
        Route::Leader(name, mut leader, _permit) => {
            relay(
                hub,
                &name,
                ending,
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
    /// The leader's name, a connection to it, and the permit for that connection.
    Leader(String, TcpStream, SemaphorePermit<'static>),
    /// The client sent nothing, too many are forwarded already, or the daemon is shutting down.
    Close,
}

async fn route(
    hub: &ServerContext,
    client: &TcpStream,
    ending: &Ending,
) -> Result<Route, BoxError> {
    let found = ending.graceful.run_until_cancelled(find_route(hub, client));
    found.await.unwrap_or(Ok(Route::Close))
}

async fn find_route(hub: &ServerContext, client: &TcpStream) -> Result<Route, BoxError> {
    client.set_nodelay(true)?;
    if !matches!(timeout(FIRST_BYTES, client.peek(&mut [0])).await, Ok(Ok(1))) {
        return Ok(Route::Close);
    }
    let Some(member) = &hub.member else {
        timeout(FIRST_BYTES, hub.office_changes().wait_for(Option::is_some)).await??;
        return Ok(Route::Here);
    };
    match await_leader(hub, member).await {
        Leader::Here => Ok(Route::Here),
        Leader::Nobody => Err("the cluster has no leader; see `accede cluster status`".into()),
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

/// Runs `copy` until it ends, another member leads, or the daemon shuts down. The client reconnects in
/// each case.
async fn relay(hub: &ServerContext, leader: &str, ending: &Ending, copy: impl Future) {
    let current = || hub.member.as_ref().and_then(Member::leader);
    let deposed = async {
        while current().is_some_and(|now| now.name == leader) {
            sleep(PASSED_ON_LOOK).await;
        }
    };
    tokio::select! {
        _ = copy => {}
        () = deposed => {}
        () = ending.graceful.cancelled() => {}
    }
}
