//! Chooses the cryptography for TLS.

use rustls::crypto::{CryptoProvider, ring};

/// The provider for Accede's own TLS configurations. It has no post-quantum key exchange, which is
/// why rustls deprecates it.
#[must_use]
#[expect(deprecated, reason = "aws-lc-rs would add minutes to every build")]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}
