//! Lets sqlx's connections trust a URL's authorities, and no others.
//!
//! sqlx always adds the public authorities, and accepts no TLS configuration or socket from its
//! caller. Without a check of the host, anybody's public certificate would pass. So sqlx connects
//! to a listener on loopback in the same process, which makes the handshake with the server.
//!
//! sqlx uses TLS towards that listener too, for two reasons. MySQL's login differs without TLS, and
//! sqlx's client certificate proves that a connection comes from this process. Otherwise any local
//! user could log in with the URL's `sslcert`.

mod connection;
mod failure;

use std::{
    io,
    net::{self, Ipv4Addr},
    sync::{Arc, Mutex, PoisonError},
};

use rustls::{RootCertStore, ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier};
use tokio::{net::TcpListener, time::sleep};
use tokio_rustls::TlsAcceptor;

pub use self::failure::{is_tls_failure, is_tunnel_failure};
use crate::{
    Authorities, DatabaseUrl, Kind, ServerTls, TlsMode, crypto_provider,
    limits::TUNNEL_ACCEPT_PAUSE, url::Tls,
};

/// The tunnels never close, because an application may keep a copy of its pool's options.
static TUNNELS: Mutex<Vec<Arc<Tunnel>>> = Mutex::new(Vec::new());

struct Tunnel {
    /// The first URL that led to this server with these files.
    url: DatabaseUrl,
    port: u16,
    /// What sqlx presents to the listener.
    entrance: Tls,
    acceptor: TlsAcceptor,
    server_tls: ServerTls,
}

/// Returns the URL that sqlx connects to. It leads through a tunnel if its authorities are pinned.
pub(crate) fn redirect(url: &DatabaseUrl) -> Result<DatabaseUrl, String> {
    let mut redirected = url.clone();
    if url.tls.mode != TlsMode::VerifyCa {
        return Ok(redirected);
    }
    let tunnel = find_or_open(url).map_err(|error| {
        format!("cannot listen on 127.0.0.1, which sslmode=verify-ca needs for {url}: {error}")
    })?;
    redirected.tls = tunnel.entrance.clone();
    let for_sqlx = &mut redirected.for_sqlx;
    match url.kind {
        // These options override the host and the port, wherever those were given.
        Kind::Postgres => {
            let address = [
                ("hostaddr", "127.0.0.1"),
                ("port", &tunnel.port.to_string()),
            ];
            for_sqlx.query_pairs_mut().extend_pairs(address);
        }
        // Neither can fail, because sqlx has accepted the URL's host.
        Kind::MySql => {
            let _ = for_sqlx.set_host(Some("127.0.0.1"));
            let _ = for_sqlx.set_port(Some(tunnel.port));
        }
    }
    Ok(redirected)
}

fn find_or_open(url: &DatabaseUrl) -> io::Result<Arc<Tunnel>> {
    let mut tunnels = TUNNELS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(tunnel) = tunnels.iter().find(|tunnel| tunnel.serves(url)) {
        return Ok(Arc::clone(tunnel));
    }
    let tunnel = Tunnel::open(url)?;
    tunnels.push(Arc::clone(&tunnel));
    Ok(tunnel)
}

impl Tunnel {
    fn serves(&self, url: &DatabaseUrl) -> bool {
        self.url.kind == url.kind
            && self.url.tcp_address() == url.tcp_address()
            && self.url.certified_host() == url.certified_host()
            && self.url.tls == url.tls
    }

    /// Starts the listener on a thread of its own, because the caller's runtime may end first.
    fn open(url: &DatabaseUrl) -> io::Result<Arc<Self>> {
        let listener = net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let (entrance, acceptor) = make_certificate().map_err(io::Error::other)?;
        let tunnel = Arc::new(Self {
            url: url.clone(),
            port: listener.local_addr()?.port(),
            entrance,
            acceptor,
            server_tls: ServerTls::with_client_certificate(),
        });
        let (started, has_started) = std::sync::mpsc::channel();
        let serving = Arc::clone(&tunnel);
        let thread = std::thread::Builder::new().name("accede-tls".to_owned());
        thread.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let outcome = runtime.and_then(|runtime| {
                runtime.block_on(async {
                    let listener = TcpListener::from_std(listener)?;
                    let _ = started.send(Ok(()));
                    serving.accept_forever(listener).await;
                    Ok(())
                })
            });
            let _ = started.send(outcome);
        })?;
        has_started.recv().map_err(io::Error::other)??;
        Ok(tunnel)
    }

    async fn accept_forever(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((client, _)) = listener.accept().await else {
                sleep(TUNNEL_ACCEPT_PAUSE).await;
                continue;
            };
            let tunnel = Arc::clone(&self);
            tokio::spawn(async move {
                if let Err(error) = connection::relay(&tunnel, client).await {
                    tracing::debug!(url = %tunnel.url, %error, "a tunneled connection has ended");
                }
            });
        }
    }
}

/// Makes a certificate that never leaves the process. Both sqlx and the listener present it, and
/// the listener accepts no other.
fn make_certificate() -> Result<(Tls, TlsAcceptor), Box<dyn std::error::Error + Send + Sync>> {
    let new = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let entrance = Tls {
        mode: TlsMode::Require,
        authorities: Authorities::System,
        certificate: Some(new.cert.pem().into()),
        key: Some(new.signing_key.serialize_pem().into()),
    };
    let mut roots = RootCertStore::empty();
    roots.add(new.cert.der().clone())?;
    let provider = Arc::new(crypto_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let key = PrivateKeyDer::Pkcs8(new.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.build()?)
        .with_single_cert(vec![new.cert.into()], key)?;
    Ok((entrance, Arc::new(config).into()))
}
