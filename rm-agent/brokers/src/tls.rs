//! Chooses the cryptography for the TLS clients of brokers and databases.
//!
//! Left to itself, rustls panics in a program whose dependencies enable two providers, as `reqwest`
//! with its default features does beside this crate.

use rustls::crypto::{CryptoProvider, ring};

/// For clients that use the process's default provider. The application's own choice wins.
pub fn ensure_default_provider() {
    if CryptoProvider::get_default().is_none() {
        // It fails only if another thread was faster.
        let _ = ring::default_provider().install_default();
    }
}

/// Trusts the system's authorities. It leaves the process's default alone, because most connections
/// turn out not to need TLS.
#[cfg(feature = "nats")]
pub(crate) fn client_config() -> Result<rustls::ClientConfig, rustls::Error> {
    let provider = CryptoProvider::get_default().cloned();
    let provider = provider.unwrap_or_else(|| ring::default_provider().into());
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}
