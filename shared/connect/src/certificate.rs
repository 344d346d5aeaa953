//! Loads the certificates of the coordinator and the proxies, and notices when their files change.
//!
//! The PEM parser's errors are never shown, because they may quote a key.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use accede_proto::text_file;
use rustls::{
    CertificateError, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use tokio::time::sleep;

use crate::{crypto_provider, limits::RELOAD};

/// The metric with the time at which a listener's certificate expires.
pub const EXPIRY_METRIC: &str = "accede_certificate_expiry_timestamp_seconds";
/// The metric that is 1 while a changed file cannot be used.
pub const RELOAD_FAILED_METRIC: &str = "accede_reload_failed";

/// Reads the text file that a setting names.
///
/// # Errors
/// Names the setting, the file and the reason.
pub fn read_text(setting: &str, file: &Path) -> Result<String, String> {
    text_file::read(file).map_err(|error| format!("{setting} {}: {error}", file.display()))
}

/// Parses the certificates in a PEM text.
///
/// # Errors
/// The text is malformed, or has no certificate.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match all.map_err(|_| "it cannot be read as PEM")? {
        all if all.is_empty() => Err("it contains no certificate (BEGIN CERTIFICATE)".to_owned()),
        all => Ok(all),
    }
}

/// Parses the private key in a PEM text.
///
/// # Errors
/// The text has none.
pub fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| "it contains no unencrypted private key in PEM format".to_owned())
}

/// Verifies a server's certificate, but not its name, at a time since the Unix epoch.
///
/// # Errors
/// Why a client would refuse it.
pub fn verify(
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    at: Duration,
) -> Result<(), rustls::Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    let at = UnixTime::since_unix_epoch(at);
    let algorithms = crypto_provider().signature_verification_algorithms;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, at, algorithms.all)
}

/// Finds the expiry date by verifying at a time far in the future, because rustls reveals the date
/// only in its error.
#[must_use]
pub fn expiry(certificate: &CertificateDer<'_>) -> Option<Duration> {
    match verify(certificate, &[], &RootCertStore::empty(), Duration::MAX) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => Some(Duration::from_secs(not_after.as_secs())),
        _ => None,
    }
}

/// Files that are watched by their contents. Modification times would miss a swapped symlink, which
/// is how Kubernetes updates files.
pub struct WatchedFiles(Vec<(PathBuf, Option<Vec<u8>>)>);

impl WatchedFiles {
    /// Notes the current contents. Call it before loading them, so that no change is missed.
    pub fn new<'a>(files: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let read = |file: &PathBuf| (file.clone(), std::fs::read(file).ok());
        Self(files.into_iter().map(read).collect())
    }

    /// Waits for [`RELOAD`], and returns whether a file has changed since the last call.
    pub async fn have_changed(&mut self) -> bool {
        sleep(RELOAD).await;
        let now = Self::new(self.0.iter().map(|(file, _)| file));
        std::mem::replace(self, now).0 != self.0
    }
}
