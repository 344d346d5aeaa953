//! Connections between the proxies of a service's replicas.
//!
//! The holder of an XID's session leaves its address, a secret and its certificate's hash with the
//! coordinator. Another proxy connects with those, and then logs in to the database through the
//! holder like any client. So a peer needs both the coordinator's trust and the role's password.

use std::{io, sync::Arc};

use accede_proxy_wire::{
    ErrorResponse,
    postgres::{codes, held::Server},
};
use bytes::Bytes;
use rustls::pki_types::ServerName;
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    Holder,
    link::{self, Link},
};
use crate::{
    Address, Config, Error, HeldConfig,
    limits::CONNECT_TIMEOUT,
    listener::Listener,
    postgres::{Shared, connection},
    stream::{self, Stream},
    tls::{self, OwnCertificate},
};

/// The first byte of what a holder leaves with the coordinator, and its response to the secret.
const VERSION: u8 = 1;

const NO_TLS: [u8; 32] = [0; 32];

/// How to reach a proxy.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Peer {
    secret: [u8; 32],
    fingerprint: [u8; 32],
    address: String,
}

impl Peer {
    fn encode(&self) -> Bytes {
        [
            &[VERSION][..],
            &self.secret,
            &self.fingerprint,
            self.address.as_bytes(),
        ]
        .concat()
        .into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (secret, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (fingerprint, address) = rest.split_first_chunk()?;
        Some(Self {
            secret: *secret,
            fingerprint: *fingerprint,
            address: String::from_utf8(address.to_vec()).ok()?,
        })
    }
}

pub(super) struct Peers {
    own: Peer,
    /// Shows a certificate of its own, because peers pin its hash while that for clients rotates.
    acceptor: Option<TlsAcceptor>,
    /// Accepts any certificate, whose hash is then compared with the holder's.
    connector: TlsConnector,
    /// Peers beyond loopback may be dialed without TLS.
    is_insecure: bool,
    /// Only this machine can reach the listener, or the operator has vouched for the network.
    pub(super) is_trusted: bool,
}

impl Peers {
    pub(super) async fn bind(
        config: &Config,
        held: &HeldConfig,
    ) -> Result<(Self, Listener), Error> {
        let wanted = Address::Tcp(held.peer_listen);
        if !wanted.is_local() && config.tls.is_none() && !config.insecure {
            return Err(Error::OffLoopback(wanted));
        }
        if held.peer_listen.ip().is_unspecified() && held.peer_address.is_none() {
            return Err(Error::Setting(format!(
                "other proxies cannot dial {wanted}; give this machine's address in --peer-listen or --peer-address"
            )));
        }
        let listener = Listener::bind(&wanted).await?;
        let certificate = config
            .tls
            .is_some()
            .then(OwnCertificate::generate)
            .transpose()?;
        let own = Peer {
            secret: rand::random(),
            fingerprint: certificate.as_ref().map_or(NO_TLS, |own| own.fingerprint()),
            address: held
                .peer_address
                .clone()
                .unwrap_or_else(|| listener.address().to_string()),
        };
        let connector = accede_connect::unverified_connector().map_err(Error::Setting)?;
        Ok((
            Self {
                own,
                acceptor: certificate.map(OwnCertificate::acceptor),
                connector,
                is_insecure: config.insecure,
                is_trusted: wanted.is_local() || config.insecure,
            },
            listener,
        ))
    }

    /// What this proxy leaves with the coordinator.
    pub(super) fn own(&self) -> Bytes {
        self.own.encode()
    }

    /// Logs in at the proxy that holds a session, with a client's startup packet. A client that
    /// `is_peer` is not passed on again.
    pub(super) async fn dial(
        &self,
        shared: &Shared,
        holder: &Holder,
        (peer, is_peer): (&[u8], bool),
        startup: &[u8],
    ) -> Result<Server<Link>, ErrorResponse> {
        let failed = |message: &str| ErrorResponse::new(codes::TRANSACTION_ROLLBACK, message);
        let peer = Peer::decode(peer).ok_or_else(|| {
            failed("a proxy of a newer version holds this global transaction's session; upgrade this one")
        })?;
        if is_peer || peer == self.own {
            return Err(failed(
                "the global transaction's held session has ended, because it is committing or rolling back",
            ));
        }
        let log_in = async {
            let stream = self
                .connect(&peer)
                .await
                .map_err(|error| error.to_string())?;
            let login = link::log_in(stream, startup, &shared.upstream, holder.pool.method());
            login.await.map_err(|error| error.to_string())
        };
        let login = timeout(CONNECT_TIMEOUT, log_in)
            .await
            .unwrap_or_else(|_| Err("it timed out".to_owned()));
        let (mut server, _) = login.map_err(|why| {
            tracing::warn!(
                peer = peer.address,
                why,
                "cannot reach the proxy that holds a session"
            );
            failed(&format!(
                "cannot reach the proxy at {} that holds this global transaction's session: {why}; \
                 if it is running on another machine, check its --peer-listen",
                peer.address
            ))
        })?;
        shared.clients.metrics.count_relayed();
        server.pipe.link.peer = Some(peer);
        Ok(server)
    }

    /// Opens a connection on which the peer expects a startup packet.
    pub(super) async fn connect(&self, peer: &Peer) -> io::Result<Stream> {
        let socket = TcpStream::connect(&peer.address).await?;
        let is_local = Address::Tcp(socket.peer_addr()?).is_local();
        if peer.fingerprint == NO_TLS && !is_local && !self.is_insecure {
            return Err(io::Error::other(
                "it has no --tls-certificate, and this proxy has no --insecure",
            ));
        }
        let mut stream = stream::tcp(socket)?;
        if peer.fingerprint != NO_TLS {
            let name = ServerName::try_from("accede").map_err(io::Error::other)?;
            let encrypted = self.connector.connect(name, stream).await?;
            let certificate = encrypted
                .get_ref()
                .1
                .peer_certificates()
                .and_then(<[_]>::first);
            if certificate.map(|certificate| tls::fingerprint(certificate))
                != Some(peer.fingerprint)
            {
                return Err(io::Error::other("it has shown another certificate"));
            }
            stream = Box::new(encrypted);
        }
        stream.write_all(&peer.secret).await?;
        stream.flush().await?;
        match stream.read_u8().await {
            Ok(VERSION) => Ok(stream),
            _ => Err(io::Error::other("another process listens there now")),
        }
    }
}

/// Serves a connection to the peer listener, if it begins with this proxy's secret.
pub(crate) async fn serve(mut stream: Stream, shared: Arc<Shared>) {
    let admit = async {
        if let Some(acceptor) = shared
            .holder
            .as_ref()
            .and_then(|holder| holder.peers.acceptor.as_ref())
        {
            stream = Box::new(acceptor.accept(stream).await?);
        }
        let mut secret = [0; 32];
        stream.read_exact(&mut secret).await?;
        // Comparing hashes keeps the time of the comparison from revealing the secret.
        let is_known = |holder: &Arc<Holder>| {
            Sha256::digest(secret) == Sha256::digest(holder.peers.own.secret)
        };
        if !shared.holder.as_ref().is_some_and(is_known) {
            return Err(io::Error::other("it does not know this proxy's secret"));
        }
        stream.write_u8(VERSION).await?;
        stream.flush().await?;
        Ok(stream)
    };
    let admitted = shared
        .clients
        .stopping
        .run_until_cancelled(timeout(CONNECT_TIMEOUT, admit))
        .await;
    match admitted {
        Some(Ok(Ok(stream))) => connection::serve(stream, shared, true).await,
        Some(Ok(Err(error))) => tracing::info!(%error, "refused a connection to the peer listener"),
        Some(Err(_)) | None => {}
    }
}
