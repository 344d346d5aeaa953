//! Encrypts the connections to a database that sqlx does not make.

use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
};

use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    DatabaseUrl, TlsMode,
    certificate::{certificates, private_key},
    crypto_provider,
    error::with_remedy,
    secrets::Certificates,
};

/// Makes the TLS handshakes with one server. It trusts only the authorities that the URL names.
#[derive(Default)]
pub struct ServerTls {
    presents_certificate: bool,
    /// The files as they were last read, and the connector that was built from them.
    last: Mutex<Option<(Certificates, TlsConnector)>>,
}

impl ServerTls {
    /// Also presents the URL's client certificate. The default does not, because in a proxy it
    /// would authenticate every client.
    pub(crate) fn with_client_certificate() -> Self {
        Self {
            presents_certificate: true,
            ..Self::default()
        }
    }

    /// Makes the handshake, with the certificate files as they are now.
    ///
    /// # Errors
    /// A file is unusable, or the handshake has failed.
    pub async fn encrypt<S>(&self, url: &DatabaseUrl, plain: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(url.certified_host()).map_err(io::Error::other)?;
        let connector = self.connector(url).map_err(io::Error::other)?;
        let handshake = connector.connect(name, plain).await;
        handshake.map_err(|error| io::Error::new(error.kind(), with_remedy(error.to_string())))
    }

    fn connector(&self, url: &DatabaseUrl) -> Result<TlsConnector, String> {
        let files = if self.presents_certificate {
            url.tls.read_certificates()?
        } else {
            Certificates {
                authorities: url.tls.read_authorities()?,
                ..Certificates::default()
            }
        };
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, connector)) = last.as_ref().filter(|(known, _)| *known == files) {
            return Ok(connector.clone());
        }
        let connector = connector(&files, url.tls.mode == TlsMode::VerifyFull)?;
        *last = Some((files, connector.clone()));
        Ok(connector)
    }
}

/// Builds a connector that accepts any certificate, for a caller that recognizes it by other means.
///
/// # Errors
/// TLS cannot be set up.
pub fn unverified_connector() -> Result<TlsConnector, String> {
    connector(&Certificates::default(), false)
}

fn connector(files: &Certificates, checks_name: bool) -> Result<TlsConnector, String> {
    let mut roots = RootCertStore::empty();
    if let Some(pem) = &files.authorities {
        let authorities = certificates(pem).map_err(|why| format!("sslrootcert: {why}"))?;
        roots.add_parsable_certificates(authorities);
    }
    let provider = crypto_provider();
    let verifier = Verifier {
        roots: files.authorities.is_some().then_some(roots),
        checks_name,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("cannot set up TLS: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let config = match (&files.certificate, &files.key) {
        (None, None) => builder.with_no_client_auth(),
        (Some(chain), Some(key)) => {
            let chain = certificates(chain).map_err(|why| format!("sslcert: {why}"))?;
            let key = private_key(key).map_err(|why| format!("sslkey: {why}"))?;
            builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| format!("sslcert and sslkey cannot be used: {error}"))?
        }
        _ => return Err("sslcert and sslkey must be given together".to_owned()),
    };
    Ok(Arc::new(config).into())
}

/// Verifies the server's certificate as strictly as `sslmode` requires.
#[derive(Debug)]
struct Verifier {
    roots: Option<RootCertStore>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let (parsed, all) = (
                ParsedCertificate::try_from(certificate)?,
                self.algorithms.all,
            );
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
            if self.checks_name {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
