//! Chooses the cryptography for the TLS clients of brokers and databases.
//!
//! By default, rustls panics if a program's dependencies enable two providers. That happens when
//! `reqwest` with its default features is used together with this crate.

use rustls::crypto::{CryptoProvider, ring};

#[expect(deprecated, reason = "aws-lc-rs would add minutes to every build")]
fn own_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Installs a default rustls crypto provider for clients that need one, unless the application has
/// installed its own.
pub fn ensure_default_provider() {
    if CryptoProvider::get_default().is_none() {
        // This fails only if another thread has just installed a provider.
        let _ = own_provider().install_default();
    }
}

/// Builds a configuration that trusts the system's certificate authorities. It installs no default
/// crypto provider, because most connections turn out not to need TLS.
#[cfg(feature = "nats")]
pub(crate) fn client_config() -> Result<rustls::ClientConfig, rustls::Error> {
    let provider = CryptoProvider::get_default().cloned();
    let provider = provider.unwrap_or_else(|| own_provider().into());
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}
