//! The certificate that a listener shows.

use std::{
    path::PathBuf,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_connect::{
    certificate::{self, WatchedFiles, read_text},
    crypto_provider,
    limits::CERTIFICATE_NOTICE,
};
use parking_lot::RwLock;
use rustls::{
    pki_types::PrivateKeyDer,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio_rustls::TlsAcceptor;

use crate::{Error, clock};

/// The files of a certificate and its key.
type Files = (PathBuf, PathBuf);

#[derive(Debug)]
pub(crate) struct OwnCertificate {
    current: RwLock<Arc<CertifiedKey>>,
    has_reload_failed: AtomicBool,
}

impl OwnCertificate {
    fn new(key: CertifiedKey) -> Arc<Self> {
        Arc::new(Self {
            current: RwLock::new(key.into()),
            has_reload_failed: AtomicBool::new(false),
        })
    }

    /// Loads the files, and reloads them on every change until the result is dropped.
    pub(crate) fn watch(files: &Files) -> Result<Arc<Self>, Error> {
        let watched = WatchedFiles::new([&files.0, &files.1]);
        let own = Self::new(load(files).map_err(Error::Setting)?);
        tokio::spawn(reload(Arc::downgrade(&own), files.clone(), watched));
        Ok(own)
    }

    /// Makes a self-signed certificate.
    pub(crate) fn generate() -> Result<Arc<Self>, Error> {
        let failed = |why: &dyn std::fmt::Display| {
            Error::Setting(format!("cannot generate a TLS certificate: {why}"))
        };
        let new = rcgen::generate_simple_self_signed(["localhost".to_owned()]);
        let new = new.map_err(|error| failed(&error))?;
        let secret = PrivateKeyDer::Pkcs8(new.signing_key.serialize_der().into());
        let key = CertifiedKey::from_der(vec![new.cert.into()], secret, &crypto_provider());
        Ok(Self::new(key.map_err(|error| failed(&error))?))
    }

    pub(crate) fn acceptor(self: Arc<Self>) -> TlsAcceptor {
        let mut config = rustls::ServerConfig::builder_with_provider(crypto_provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(self);
        // libpq requires ALPN with sslnegotiation=direct.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Arc::new(config).into()
    }

    pub(crate) fn fingerprint(&self) -> [u8; 32] {
        super::fingerprint(&self.current.read().cert[0])
    }

    /// When the certificate or its chain expires, as time since the Unix epoch.
    pub(crate) fn expiry(&self) -> Duration {
        expiry(&self.current.read()).unwrap_or_default()
    }

    /// Says that the certificate has expired or expires soon, if so.
    fn warning(&self) -> Option<&'static str> {
        let end = expiry(&self.current.read())?;
        match end.checked_sub(clock::wall()) {
            None => Some("has expired, so clients that verify it cannot connect"),
            Some(left) => (left < CERTIFICATE_NOTICE).then_some("expires soon"),
        }
    }

    pub(crate) fn has_reload_failed(&self) -> bool {
        self.has_reload_failed.load(Relaxed)
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

fn expiry(key: &CertifiedKey) -> Option<Duration> {
    key.cert.iter().filter_map(certificate::expiry).min()
}

fn load((chain, key): &Files) -> Result<CertifiedKey, String> {
    let bad_key = |why| format!("--tls-key {}: {why}", key.display());
    let chain = certificate::certificates(&read_text("--tls-certificate", chain)?)
        .map_err(|why| format!("--tls-certificate {}: {why}", chain.display()))?;
    let secret = certificate::private_key(&read_text("--tls-key", key)?).map_err(bad_key)?;
    CertifiedKey::from_der(chain, secret, &crypto_provider())
        .map_err(|error| bad_key(format!("it does not match --tls-certificate: {error}")))
}

async fn reload(own: Weak<OwnCertificate>, files: Files, mut watched: WatchedFiles) {
    let mut warned = None;
    loop {
        let warning = own.upgrade().and_then(|own| own.warning());
        if warning != warned
            && let Some(warning) = warning
        {
            tracing::warn!(
                "--tls-certificate {} {warning}; renew it",
                files.0.display()
            );
        }
        warned = warning;
        let have_changed = watched.have_changed().await;
        let Some(own) = own.upgrade() else { return };
        if !have_changed {
            continue;
        }
        let loaded = load(&files).and_then(|key| match expiry(&key) {
            Some(end) if end < clock::wall() => Err(format!(
                "--tls-certificate {} has expired",
                files.0.display()
            )),
            _ => Ok(key),
        });
        own.has_reload_failed.store(loaded.is_err(), Relaxed);
        match loaded {
            Ok(key) => {
                *own.current.write() = key.into();
                tracing::info!("reloaded the certificate");
            }
            Err(why) => tracing::error!("the previous certificate stays in effect: {why}"),
        }
    }
}
