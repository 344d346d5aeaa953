//! TLS for the tests' own connections to PostgreSQL and to a proxy.

use std::{path::Path, sync::Arc};

use accede_connect::crypto_provider;
use accede_proxy_wire::postgres::startup::TLS_REQUEST;
use accede_test_servers::{postgres::managed_tls, relay::Stream};
use anyhow::Result;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, pem::PemObject as _},
    },
};

/// Connects to a server or a proxy, with TLS if that has the certificate of the managed servers.
pub(crate) async fn connect(port: u16) -> Result<Box<dyn Stream>> {
    match negotiate(open(port).await?).await? {
        Some(stream) => Ok(stream),
        // A proxy with a certificate of its own also serves clients without TLS.
        None => open(port).await,
    }
}

/// Asks for TLS if the servers are managed. Returns `None` if the handshake fails.
pub(crate) async fn negotiate(mut stream: Box<dyn Stream>) -> Result<Option<Box<dyn Stream>>> {
    if let Some(folder) = managed_tls() {
        stream.write_all(&TLS_REQUEST).await?;
        if stream.read_u8().await? == b'S' {
            let Ok(encrypted) = handshake(stream, &folder.join("ca.pem")).await else {
                return Ok(None);
            };
            stream = Box::new(encrypted);
        }
    }
    Ok(Some(stream))
}

async fn open(port: u16) -> Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Expects a certificate for localhost from this CA.
pub(crate) async fn handshake<S: Stream>(stream: S, ca: &Path) -> Result<TlsStream<S>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca)?)?;
    let mut config = ClientConfig::builder_with_provider(crypto_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    Ok(connector.connect("localhost".try_into()?, stream).await?)
}
