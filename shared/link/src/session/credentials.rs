//! The credentials with which a client verifies the coordinator and authenticates itself.

use std::{
    env, fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tonic::metadata::AsciiMetadataValue;

/// Credentials for a coordinator that uses TLS and a clients file. The files are read for each new
/// connection, so you can rotate them without a restart.
///
/// ```
/// # use accede_link::session::Credentials;
/// let credentials = Credentials::default()
///     .ca("/etc/accede/tls/ca.pem")
///     .certificate("/etc/accede/tls/stock.pem", "/etc/accede/tls/stock.key");
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct Credentials {
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    token: Option<String>,
    token_file: Option<PathBuf>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads the environment variables `ACCEDE_CLIENT_CA`, `ACCEDE_CLIENT_CERTIFICATE`,
    /// `ACCEDE_CLIENT_KEY`, `ACCEDE_CLIENT_TOKEN` and `ACCEDE_CLIENT_TOKEN_FILE`. Clients use these
    /// credentials by default.
    pub fn from_env() -> Self {
        let get = |name| env::var_os(name).filter(|value| !value.is_empty());
        Self {
            ca: get("ACCEDE_CLIENT_CA").map(Into::into),
            certificate: get("ACCEDE_CLIENT_CERTIFICATE").map(Into::into),
            key: get("ACCEDE_CLIENT_KEY").map(Into::into),
            token: get("ACCEDE_CLIENT_TOKEN").map(|token| token.to_string_lossy().into_owned()),
            token_file: get("ACCEDE_CLIENT_TOKEN_FILE").map(Into::into),
        }
    }

    /// Trusts the certificate authorities in this PEM file instead of the system's.
    pub fn ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.ca = Some(file.into());
        self
    }

    /// Authenticates with a client certificate and its key, both PEM files.
    pub fn certificate(mut self, file: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        (self.certificate, self.key) = (Some(file.into()), Some(key.into()));
        self
    }

    /// Authenticates with a bearer token.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        (self.token, self.token_file) = (Some(token.into()), None);
        self
    }

    /// Authenticates with the bearer token in this file.
    pub fn token_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.token_file = Some(file.into());
        self
    }

    pub(super) fn tls(&self) -> Result<ClientConfig, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.ca {
            Some(file) => certificates("CA", file)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        #[expect(deprecated, reason = "aws-lc-rs would add minutes to every build")]
        let provider = ring::default_provider();
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let (file, key) = match (&self.certificate, &self.key) {
            (Some(file), Some(key)) => (file, key),
            (None, None) => return Ok(config.with_no_client_auth()),
            _ => return Err("set both ACCEDE_CLIENT_CERTIFICATE and ACCEDE_CLIENT_KEY".to_owned()),
        };
        let key = PrivateKeyDer::from_pem_slice(read("key", key)?.as_bytes());
        let key = key.map_err(|_| "the client's key is not in PEM format, or is encrypted")?;
        let config = config.with_client_auth_cert(certificates("certificate", file)?, key);
        config.map_err(|error| format!("the client's key does not match its certificate: {error}"))
    }

    pub(super) fn authorization(&self) -> Result<Option<AsciiMetadataValue>, String> {
        let from_file = self.token_file.as_deref().map(|file| read("token", file));
        let Some(token) = from_file.transpose()?.or_else(|| self.token.clone()) else {
            return Ok(None);
        };
        let value = AsciiMetadataValue::try_from(format!("Bearer {}", token.trim()));
        let mut value = value.map_err(|_| "the client's token must be one line of text")?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

/// Reads a credential file. Errors omit the path, because users sometimes put the secret itself in
/// the setting for its file.
fn read(what: &str, file: &Path) -> Result<String, String> {
    accede_proto::text_file::read(file)
        .map_err(|error| format!("cannot read the client's {what} file: {error}"))
}

fn certificates(what: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read(what, file)?.as_bytes()).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| format!("{} contains no PEM certificate", file.display()))
}
