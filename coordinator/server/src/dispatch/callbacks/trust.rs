//! The trust store for TLS callbacks: the system's certificate authorities plus those that the
//! operator configures.

use std::{
    error::Error as StdError,
    io,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
    vec,
};

use accede_connect::crypto_provider;
use futures_util::future::BoxFuture;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::{HttpConnector, dns::Name};
use rustls::{CertificateError, ClientConfig, RootCertStore};

use crate::{
    access::add_authorities,
    limits::CALLBACK_CONNECT,
    net::{descriptors::LOOKUPS, resolve},
};

/// Connects to services, by TLS where the scheme is `https`.
pub(crate) type Connector = HttpsConnector<HttpConnector<Resolver>>;

/// A DNS resolver for the names of services. It limits concurrent lookups, so that they cannot use
/// up the file descriptors.
#[derive(Clone)]
pub(crate) struct Resolver;

impl tower::Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(async move {
            // Resolve with port 0, because the HTTP connector fills in the real port.
            let found = resolve::lookup(name.as_str(), 0, Some(&*LOOKUPS)).await?;
            Ok(found.into_iter())
        })
    }
}

/// The trusted certificate authorities.
#[derive(Clone, Debug)]
pub(crate) struct Trust(ClientConfig);

impl Trust {
    /// Loads the system's certificate authorities if `uses_tls` is set, and those in `file`. The
    /// error says what is wrong with them.
    pub(crate) fn read(uses_tls: bool, file: Option<&Path>) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        if uses_tls {
            let found = rustls_native_certs::load_native_certs();
            // Some system certificates are too old to parse. Certificates that they signed are
            // refused.
            let (known, ignored) = roots.add_parsable_certificates(found.certs);
            tracing::debug!(
                known,
                ignored,
                problems = ?found.errors,
                "loaded the system's CA certificates"
            );
        }
        if let Some(file) = file {
            add_authorities(&mut roots, file)?;
        }
        if uses_tls && roots.is_empty() {
            return Err(
                "this system has no CA certificates, so no service can be called over https \
                 or grpcs; install them (on Debian, the ca-certificates package), or specify a \
                 CA file"
                    .to_owned(),
            );
        }
        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        Ok(Self(
            config.with_root_certificates(roots).with_no_client_auth(),
        ))
    }

    /// A connector for HTTP/1.
    pub(crate) fn http(&self) -> Connector {
        let connector = HttpsConnectorBuilder::new().with_tls_config(self.0.clone());
        connector
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp())
    }

    /// A connector for HTTP/2, which gRPC uses.
    pub(crate) fn grpc(&self) -> Connector {
        let connector = HttpsConnectorBuilder::new().with_tls_config(self.0.clone());
        connector
            .https_or_http()
            .enable_http2()
            .wrap_connector(tcp())
    }
}

fn tcp() -> HttpConnector<Resolver> {
    let mut tcp = HttpConnector::new_with_resolver(Resolver);
    // Allow `https` URLs, because TLS also runs over this connector.
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CALLBACK_CONNECT));
    tcp
}

/// Describes the root cause of an error for operators.
pub(crate) fn reason(error: &(dyn StdError + 'static)) -> String {
    let mut innermost = error;
    loop {
        if let Some(error) = innermost.downcast_ref::<rustls::Error>() {
            return of_tls(error);
        }
        let inner = match innermost.downcast_ref::<io::Error>() {
            // For an `io::Error`, step to the error that it wraps, which `source` would skip.
            Some(error) => error
                .get_ref()
                .map(|held| held as &(dyn StdError + 'static)),
            None => innermost.source(),
        };
        match inner {
            Some(inner) => innermost = inner,
            None => return innermost.to_string(),
        }
    }
}

fn of_tls(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "its certificate is not signed by an authority that the coordinator trusts; set \
             saga_callback_ca to a file with the CA certificate"
                .to_owned()
        }
        rustls::Error::InvalidCertificate(problem) => format!("its certificate: {problem}"),
        other => format!("TLS: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(content: &str) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("ca.pem");
        std::fs::write(&file, content).expect("written");
        Trust::read(false, Some(&file)).expect_err("refused")
    }

    #[test]
    fn ca_file_without_a_valid_certificate_is_refused() {
        let missing = Trust::read(false, Some(Path::new("/nowhere/ca.pem")));
        let missing = missing.expect_err("refused");
        assert!(missing.contains("cannot be read as PEM"), "{missing}");
        assert!(refused("hello").contains("contains no certificate"));
        let torn = refused("-----BEGIN CERTIFICATE-----\nAAAA\n");
        assert!(torn.contains("cannot be read as PEM"), "{torn}");
        let odd = refused("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
        assert!(odd.contains("certificate 1 in it cannot be used"), "{odd}");
        assert!(Trust::read(false, None).is_ok(), "nothing is needed");
    }
}
