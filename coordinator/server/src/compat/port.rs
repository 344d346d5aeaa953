//! Accepts Seata and DTM connections. These clients cannot be redirected to the leader, so a
//! follower proxies their connections.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use accede_log::cluster::{Member, limits::CONNECT};
use futures_util::FutureExt as _;
use hyper::service::service_fn;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tower::BoxError;

use super::{dtm::Requests, seata};
use crate::api::own_worker::OwnWorker;
use crate::{
    Error, MemberName, ServerConfig,
    cluster::route::{Leader, await_leader},
    compat::side_thread,
    config::settings::setting,
    context::ServerContext,
    limits::{FIRST_BYTES, PASSED_ON_LOOK},
    net::{
        descriptors::CLIENTS,
        listen::{self, Ending},
        preface::Prefaced,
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
            ending.connections.track_future(serve(
                hub,
                worker,
                dtm.clone(),
                ending.clone(),
                (stream, peer),
            ))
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

/// Without `dtm`, the client is one of Seata.
async fn serve(
    hub: Arc<ServerContext>,
    worker: Arc<OwnWorker>,
    dtm: Option<Arc<Requests>>,
    ending: Ending,
    (mut stream, peer): (TcpStream, SocketAddr),
) {
    // seata-go takes a clean close for final, and reconnects only after a reset.
    if dtm.is_none() && stream.set_zero_linger().is_err() {
        return;
    }
    let stays = ending
        .graceful
        .run_until_cancelled(stays_here(&hub, &mut stream));
    match (stays.await, dtm) {
        (Some(Ok(true)), None) => seata::serve(hub, worker, stream, peer).await,
        (Some(Ok(true)), Some(dtm)) => {
            let service = service_fn(move |request| {
                Arc::clone(&dtm).answer(request).map(Ok::<_, Infallible>)
            });
            let stream = ending
                .graceful
                .run_until_cancelled(Prefaced::read(Box::new(stream)));
            if let Some(stream) = stream.await.flatten() {
                listen::converse(service, stream, peer, &ending, hub.office_ended()).await;
            }
        }
        (Some(Err(reason)), _) => {
            tracing::warn!(%peer, %reason, "cannot serve a Seata or DTM client")
        }
        (Some(Ok(false)) | None, _) => {}
    }
}

/// Whether this daemon is to answer. If not, the connection is over when this returns.
async fn stays_here(hub: &ServerContext, stream: &mut TcpStream) -> Result<bool, BoxError> {
    stream.set_nodelay(true)?;
    if !matches!(timeout(FIRST_BYTES, stream.peek(&mut [0])).await, Ok(Ok(1))) {
        return Ok(false);
    }
    let Some(member) = &hub.member else {
        timeout(FIRST_BYTES, hub.office_changes().wait_for(Option::is_some)).await??;
        return Ok(true);
    };
    match await_leader(hub, member).await {
        Leader::Here => Ok(true),
        Leader::Nobody => Err("the cluster has no leader; see `accede cluster status`".into()),
        Leader::At(leader) => pass_on(member, &leader.name, stream)
            .await
            .map(|()| false)
            .map_err(|error| {
                format!(
                    "the leader {} must run on its own host and listen on the same port there: \
             {error}",
                    leader.name
                )
                .into()
            }),
    }
}

/// Until either side closes, or another member leads.
async fn pass_on(member: &Member, leader: &str, client: &mut TcpStream) -> Result<(), BoxError> {
    let own = client.local_addr()?;
    let place = leader.parse::<MemberName>()?.with_port(own.port());
    let mut upstream = timeout(CONNECT, TcpStream::connect(&place)).await??;
    if upstream.peer_addr()?.ip().to_canonical() == own.ip().to_canonical() {
        return Err(format!("{place} is this member").into());
    }
    upstream.set_nodelay(true)?;
    let deposed = async {
        while member.leader().is_some_and(|now| now.name == leader) {
            sleep(PASSED_ON_LOOK).await;
        }
    };
    tokio::select! {
        // The client connects again, however it has ended.
        _ = copy_bidirectional(client, &mut upstream) => Ok(()),
        () = deposed => Ok(()),
    }
}
