//! Runs the daemon as a cluster member: the peer listener and request routing.

mod forward;
pub(crate) mod name;
pub(crate) mod route;
mod settings;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use accede_log::cluster::{Connection, Member, MemberStatus, Network, Role};
use axum::Router;
use futures_util::future::BoxFuture;
use tokio::{net::TcpStream, time::sleep};

use self::name::MemberName;
use crate::{
    Error, ServerConfig,
    access::Access,
    context::ServerContext,
    limits::RELOAD,
    net::{
        descriptors::{CLIENTS, PEERS},
        listen::{self, ShutdownSignals},
    },
};

/// The routes for the calls that other members forward to this one. They are set once the daemon
/// starts serving.
pub(crate) type Calls = Arc<OnceLock<(Router, ShutdownSignals)>>;

/// Opens the peer port and starts looking for the other members. Returns `None` on a single node.
pub(crate) async fn start(
    config: &ServerConfig,
    access: &Arc<Access>,
    clients: SocketAddr,
    calls: &Calls,
) -> Result<Option<Member>, Error> {
    let Some(name) = config.member_name()? else {
        return Ok(None);
    };
    let (listener, _) = listen::bind(config.peer_address(&name)).await?;
    let network = Dialer(Arc::clone(access));
    let member = Member::start(config.member(&name, clients.port())?, config.log(), network)?;
    let port = PeerPort {
        member: member.clone(),
        access: Arc::clone(access),
        calls: Arc::clone(calls),
    };
    tokio::spawn(async move {
        let answer = |stream, peer| port.clone().answer(stream, peer);
        tokio::select! {
            () = listen::each_connection(listener, &PEERS, port.member.stopped(), answer) => {}
            () = port.share_warnings() => {}
        }
    });
    Ok(Some(member))
}

#[derive(Clone)]
struct PeerPort {
    member: Member,
    access: Arc<Access>,
    calls: Calls,
}

impl PeerPort {
    async fn answer(self, stream: TcpStream, peer: SocketAddr) {
        let Some((connection, peer_certificate)) = self.access.accept(stream, peer).await else {
            return;
        };
        let is_called = |name: &str| !self.access.has_tls() || peer_certificate.is_valid_for(name);
        if !connection.is_http2 {
            return self.member.answer(Box::new(connection), is_called).await;
        }
        let is_member = self.member.names().iter().any(|name| is_called(name));
        // Forwarded sessions count as clients, toward the connection limit, so that they cannot
        // crowd out the connections for Raft.
        if let Some((routes, signals)) = self.calls.get().filter(|_| is_member).cloned()
            && let Some(permit) = CLIENTS.admit(peer)
        {
            signals.connections.clone().spawn(async move {
                listen::serve_routes(routes, (connection, peer_certificate), peer, &signals).await;
                drop(permit);
            });
        }
    }

    async fn share_warnings(&self) {
        loop {
            self.member.set_notice(self.access.warning());
            sleep(RELOAD).await;
        }
    }
}

/// The warnings for operators about this daemon or, in a cluster, about all running members.
pub(crate) fn warnings(context: &ServerContext) -> Vec<String> {
    let Some(member) = &context.member else {
        return context.access.warning().into_iter().collect();
    };
    let running = member.status().into_iter().filter(|one| one.is_present);
    running
        .filter_map(|one| Some(format!("{}: {}", one.name, one.problem?)))
        .collect()
}

struct Dialer(Arc<Access>);

impl Network for Dialer {
    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            self.0
                .connect(&name.parse::<MemberName>().map_err(io::Error::other)?)
                .await
        })
    }
}

fn votes(member: &MemberStatus) -> bool {
    matches!(member.role, Role::Leader | Role::Follower)
}

/// Returns the number of voting members, and how many of them respond.
pub(crate) fn voters(member: &Member) -> (usize, usize) {
    let all: Vec<_> = member.status().into_iter().filter(votes).collect();
    (
        all.len(),
        all.iter().filter(|voter| voter.is_present).count(),
    )
}
