//! Finds the name and the peer port of an instance on a store. Unlike a member, it need not be told
//! either.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

use accede_store::Database;
use tokio::net::TcpListener;

use super::name::{DEFAULT_PEER_PORT, MemberName};
use crate::{
    Error, ServerConfig,
    config::settings::setting,
    net::{listen, resolve},
};

/// Opens the peer port, unless it is turned off, and returns it with the instance's name.
pub(super) async fn bind(
    config: &ServerConfig,
    database: &Database,
    clients: SocketAddr,
) -> Result<(MemberName, Option<Arc<TcpListener>>), Error> {
    let given = config.member_name()?;
    let (listener, bound) = if config.has_peers() {
        let (listener, bound) = bind_peer_port(config, given.as_ref()).await?;
        (Some(listener), bound)
    } else {
        (None, clients)
    };
    if let Some(name) = given {
        return Ok((name, listener));
    }
    let ip = if bound.ip().is_unspecified() {
        own_address(database, bound.ip()).await
    } else {
        bound.ip()
    };
    let name = SocketAddr::new(ip, bound.port()).to_string();
    let unusable = |why| setting("name", &name, why);
    Ok((name.parse().map_err(unusable)?, listener))
}

async fn bind_peer_port(
    config: &ServerConfig,
    name: Option<&MemberName>,
) -> Result<(Arc<TcpListener>, SocketAddr), Error> {
    let ip = config.listen.ip();
    if let Some(address) = name
        .map(|name| config.peer_address(name))
        .or(config.peer_listen)
    {
        return listen::bind(address).await;
    }
    // The others read the port from the database, so any will do, but a firewall knows only the
    // usual one. On loopback, that one is left free for the `listen` of a second instance.
    if !ip.is_loopback()
        && let Ok(usual) = listen::bind(SocketAddr::new(ip, DEFAULT_PEER_PORT)).await
    {
        return Ok(usual);
    }
    listen::bind(SocketAddr::new(ip, 0)).await
}

/// The address at which other machines most likely reach a listener on `any`: the one that faces the
/// database or, if that is on this machine (as a sidecar proxy is), the one of the host name.
async fn own_address(database: &Database, any: IpAddr) -> IpAddr {
    let this_machine = gethostname::gethostname().into_string().ok();
    let this_machine = this_machine.map(|name| (name, DEFAULT_PEER_PORT));
    for (host, port) in [database.host(), this_machine].into_iter().flatten() {
        let found = resolve::lookup(host.trim_matches(['[', ']']), port, None).await;
        let usable = (found.into_iter().flatten()).filter(|to| to.is_ipv4() || any.is_ipv6());
        if let Some(ip) = usable
            .filter_map(source_toward)
            .find(|ip| !ip.is_loopback())
        {
            return ip;
        }
    }
    tracing::warn!(
        "cannot tell this machine's address; set `name` if instances run on other machines"
    );
    Ipv4Addr::LOCALHOST.into()
}

/// Asks the routing table for the local address toward `to`. Connecting a UDP socket sends nothing.
fn source_toward(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
