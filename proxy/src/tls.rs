//! The TLS configuration for connections from clients and to the server.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use accede_rm_agent::sqlx::postgres::PgSslMode;
use rustls::{
    DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use sha2::{Digest as _, Sha256};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Error;

fn unusable(what: &str, file: &Path, why: impl std::fmt::Display) -> Error {
    Error::Setting(format!("{what} {}: {why}", file.display()))
}

fn read(what: &str, file: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(file).map_err(|error| unusable(what, file, error))
}

// Reads PEM certificates. The parser's errors are not shown, because they may quote a key.
fn certificates(what: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(what, file)?).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| unusable(what, file, "it contains no certificate in PEM format"))
}

/// The hash by which other proxies recognize the certificate that clients are shown.
pub(crate) fn fingerprint(certificate: &[u8]) -> [u8; 32] {
    Sha256::digest(certificate).into()
}

/// The [`fingerprint`] of the first certificate in a file.
pub(crate) fn own_fingerprint(file: &Path) -> Result<[u8; 32], Error> {
    Ok(fingerprint(&certificates("--tls-certificate", file)?[0]))
}

/// Builds the TLS acceptor for connections from clients.
pub(crate) fn acceptor((certificate, key): &(PathBuf, PathBuf)) -> Result<TlsAcceptor, Error> {
    let chain = certificates("--tls-certificate", certificate)?;
    let no_key = "it contains no unencrypted private key in PEM format";
    let secret = PrivateKeyDer::from_pem_slice(&read("--tls-key", key)?)
        .map_err(|_| unusable("--tls-key", key, no_key))?;
    let mismatch = |error| format!("it does not match --tls-certificate: {error}");
    acceptor_for(chain, secret).map_err(|error| unusable("--tls-key", key, mismatch(error)))
}

/// Builds an acceptor with a new, self-signed certificate.
pub(crate) fn generated_acceptor() -> Result<TlsAcceptor, Error> {
    let failed = |why: &dyn std::fmt::Display| {
        Error::Setting(format!("cannot generate a TLS certificate: {why}"))
    };
    let new = rcgen::generate_simple_self_signed(["localhost".to_owned()]);
    let new = new.map_err(|error| failed(&error))?;
    let secret = PrivateKeyDer::Pkcs8(new.signing_key.serialize_der().into());
    acceptor_for(vec![new.cert.into()], secret).map_err(|error| failed(&error))
}

fn acceptor_for(
    chain: Vec<CertificateDer<'static>>,
    secret: PrivateKeyDer<'static>,
) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = rustls::ServerConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, secret)?;
    // libpq requires ALPN with sslnegotiation=direct.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(Arc::new(config).into())
}

/// Builds the TLS connector for the server, which it verifies as libpq does. A client certificate
/// in the URL is not presented, because it would authenticate every client.
pub(crate) fn connector(mode: PgSslMode, root_file: Option<&Path>) -> Result<TlsConnector, Error> {
    let mut roots = RootCertStore::empty();
    let verifies = match (mode, root_file) {
        (PgSslMode::Require | PgSslMode::VerifyCa | PgSslMode::VerifyFull, Some(file)) => {
            roots.add_parsable_certificates(certificates("sslrootcert", file)?);
            true
        }
        (PgSslMode::VerifyCa | PgSslMode::VerifyFull, None) => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            true
        }
        _ => false,
    };
    let provider = ring::default_provider();
    let verifier = Verifier {
        roots: verifies.then_some(roots),
        checks_name: matches!(mode, PgSslMode::VerifyFull),
        algorithms: provider.signature_verification_algorithms,
    };
    let config = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Setting(format!("cannot set up TLS: {error}")))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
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
