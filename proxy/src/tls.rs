//! The certificates that the proxy presents to its clients and its peers.

mod own_certificate;

use sha2::{Digest as _, Sha256};

pub(crate) use self::own_certificate::OwnCertificate;

/// The hash by which other proxies recognize a certificate.
pub(crate) fn fingerprint(certificate: &[u8]) -> [u8; 32] {
    Sha256::digest(certificate).into()
}
