//! TLS for the tests' own connections to PostgreSQL and to a proxy.

use std::{path::Path, sync::Arc};

use accede_proxy_wire::startup::TLS_REQUEST;
use accede_test_servers::postgres::managed_tls;
use anyhow::Result;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, pem::PemObject as _},
    },
};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// Connects to a server or a proxy, with TLS if that has the certificate of the managed servers.
pub(crate) async fn connect(port: u16) -> Result<Box<dyn Stream>> {
    let mut stream = open(port).await?;
    if let Some(folder) = managed_tls() {
        stream.write_all(&TLS_REQUEST).await?;
        if stream.read_u8().await? == b'S' {
            match handshake(stream, &folder.join("ca.pem")).await {
                Ok(encrypted) => return Ok(Box::new(encrypted)),
                // A proxy with a certificate of its own also serves clients without TLS.
                Err(_) => stream = open(port).await?,
            }
        }
    }
    Ok(Box::new(stream))
}

async fn open(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Expects a certificate for localhost from this CA.
pub(crate) async fn handshake(stream: TcpStream, ca: &Path) -> Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca)?)?;
    let mut config = ClientConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    Ok(connector.connect("localhost".try_into()?, stream).await?)
}
