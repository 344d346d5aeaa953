//! Loads the daemon's TLS certificate and verifies those of its peers.

use std::{io, path::Path, sync::Arc, time::Duration};

use accede_connect::{
    certificate::{self, private_key},
    crypto_provider,
};
use accede_log::cluster::Connection;
use rustls::{
    ClientConfig, RootCertStore,
    client::verify_server_name,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{NoClientAuth, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tower::BoxError;

use super::validity;
use crate::{
    DEFAULT_PORT, Error, MemberName, ServerConfig,
    config::{read_text, settings::setting},
};

#[derive(Clone)]
pub(super) struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// The earliest expiry among the certificate, its chain and the longest-lived certificate
    /// authority, as time since the Unix epoch.
    pub(super) expiry: Option<Duration>,
    /// Why peers would refuse the certificate, as of the time it was loaded.
    pub(super) defect: Option<String>,
}

/// The peer's certificate, if it presented one. It has been verified against `tls_ca`.
#[derive(Clone, Default)]
pub(crate) struct PeerCertificate(Option<Arc<CertificateDer<'static>>>);

impl PeerCertificate {
    /// Whether the certificate is valid for a client's name, or for the host in a member's name.
    pub(crate) fn is_valid_for(&self, name: &str) -> bool {
        let parsed = self.0.as_deref().map(ParsedCertificate::try_from);
        let (Some(Ok(parsed)), Ok(name)) = (parsed, name.parse::<MemberName>()) else {
            return false;
        };
        verify_server_name(&parsed, &name.certified).is_ok()
    }
}

impl Tls {
    pub(super) fn read(config: &ServerConfig) -> Result<Option<Self>, Error> {
        let missing = |name, reason: &str| Err(setting(name, &"empty", reason.to_owned()));
        let (certificate, key) = match (&config.tls_certificate, &config.tls_key, &config.tls_ca) {
            (None, None, None) => return Ok(None),
            (None, ..) => return missing("tls_certificate", "tls_key and tls_ca require it"),
            (_, None, _) => return missing("tls_key", "tls_certificate requires it"),
            (.., None) if config.has_peers() => {
                return missing("tls_ca", "members use it to verify each other");
            }
            (Some(certificate), Some(key), _) => (certificate, key),
        };
        let bad_certificate = |why| setting("tls_certificate", &certificate.display(), why);
        let bad_key = |why| setting("tls_key", &key.display(), why);
        let chain = certificates(config.read_secret(certificate)).map_err(bad_certificate)?;
        if let Some(name) = config.certified_name()?
            && !PeerCertificate(Some(Arc::new(chain[0].clone())))
                .is_valid_for(&name.with_port(DEFAULT_PORT))
        {
            return Err(bad_certificate(format!(
                "it is not valid for {}; add that host as a subject alternative name",
                name.host()
            )));
        }
        let secret = config
            .read_secret(key)
            .and_then(|pem| private_key(&pem))
            .map_err(bad_key)?;
        let (mut roots, mut expiries) = (
            RootCertStore::empty(),
            Vec::from_iter(chain.iter().map(certificate::expiry)),
        );
        if let Some(file) = &config.tls_ca {
            let bad_ca = |why| setting("tls_ca", &file.display(), why);
            let authorities = certificates(config.read_secret(file)).map_err(bad_ca)?;
            // Of the certificate authorities, only the one that expires last counts, because the
            // old one may expire during a rotation.
            expiries.push(authorities.iter().filter_map(certificate::expiry).max());
            trust(&mut roots, authorities).map_err(bad_ca)?;
        }
        let expiry = expiries.into_iter().flatten().min();
        let mismatch = |error| bad_key(format!("it does not match tls_certificate: {error}"));
        let roots = Arc::new(roots);
        let verifier = client_verifier(&roots).map_err(mismatch)?;
        let defect = match expiry.filter(|expiry| *expiry < validity::now()) {
            Some(expiry) => Some(format!(
                "it or its authority expired at {}; renew it",
                validity::date(expiry)
            )),
            None if !config.has_peers() => None,
            None => validity::check_member(&chain, &roots, &*verifier).err(),
        };
        let (acceptor, connector) =
            Self::sides(chain, secret, roots, verifier).map_err(mismatch)?;
        Ok(Some(Self {
            acceptor,
            connector,
            expiry,
            defect,
        }))
    }

    /// Like [`Self::read`], but fails if peers would refuse the certificate.
    pub(super) fn read_valid(config: &ServerConfig) -> Result<Option<Self>, Error> {
        let tls = Self::read(config)?;
        match (
            tls.as_ref().and_then(|tls| tls.defect.clone()),
            &config.tls_certificate,
        ) {
            (Some(defect), Some(file)) => Err(setting("tls_certificate", &file.display(), defect)),
            _ => Ok(tls),
        }
    }

    fn sides(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: Arc<RootCertStore>,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<(TlsAcceptor, TlsConnector), BoxError> {
        let provider = Arc::new(crypto_provider());
        let mut server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())?;
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;
        Ok((Arc::new(server).into(), Arc::new(client).into()))
    }

    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(Box<dyn Connection>, PeerCertificate)> {
        let stream = self.acceptor.accept(stream).await?;
        let peer_certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        let peer_certificate = PeerCertificate(peer_certificate.cloned().map(Arc::new));
        Ok((Box::new(stream), peer_certificate))
    }

    pub(super) async fn connect(
        &self,
        to: &MemberName,
        stream: TcpStream,
    ) -> io::Result<Box<dyn Connection>> {
        let connected = self.connector.connect(to.certified.clone(), stream).await;
        let failed = |error| {
            io::Error::other(handshake_failure(&error).unwrap_or_else(|| error.to_string()))
        };
        Ok(Box::new(connected.map_err(failed)?))
    }
}

/// Describes a TLS error. Returns `None` for an ordinary connection error.
pub(super) fn handshake_failure(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref()?;
    Some(format!(
        "TLS handshake failed: {}",
        validity::explain(error)
    ))
}

/// Makes client certificates optional, because probes and clients with a token have none. A client
/// that needs one is refused later, with a reason.
fn client_verifier(roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, BoxError> {
    if roots.is_empty() {
        return Ok(Arc::new(NoClientAuth));
    }
    let provider = Arc::new(crypto_provider());
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider);
    Ok(builder.allow_unauthenticated().build()?)
}

/// Parses the certificates in a PEM file that was read, and fails if there are none.
fn certificates(read: Result<String, String>) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read.map_err(|why| format!("it cannot be read as PEM: {why}"))?;
    certificate::certificates(&text)
}

/// Adds the certificate authorities in a file to the trusted roots.
pub(crate) fn add_authorities(roots: &mut RootCertStore, file: &Path) -> Result<(), String> {
    trust(roots, certificates(read_text(file))?)
}

fn trust(roots: &mut RootCertStore, authorities: Vec<CertificateDer<'_>>) -> Result<(), String> {
    for (number, certificate) in (1..).zip(authorities) {
        let unusable = |error| format!("certificate {number} in it cannot be used: {error}");
        roots.add(certificate).map_err(unusable)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use accede_log::{
        LogConfig,
        rows::{Instance, InstanceConfig},
    };
    use accede_store::Database;

    use super::*;
    use crate::cluster::Peers;

    #[test]
    fn instance_without_a_peer_port_takes_no_certificate_for_that_of_a_peer() {
        let made = rcgen::generate_simple_self_signed(["tc.example".to_owned()]).expect("made");
        let certificate = PeerCertificate(Some(Arc::new(made.cert.der().clone())));
        let database: Database = "postgres://db.example/accede".parse().expect("valid");
        for is_isolated in [false, true] {
            let mut config = InstanceConfig::new("a", || 0);
            config.address = "https://tc.example:7700".to_owned();
            config.is_isolated = is_isolated;
            let instance = Instance::new(config, LogConfig::new(""), Arc::new(database.clone()));
            let peers = Peers::Store(instance.expect("valid"));
            assert_eq!(peers.includes(&certificate), !is_isolated);
        }
    }
}
