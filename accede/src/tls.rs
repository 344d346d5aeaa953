//! Gives rustls a default crypto provider.
//!
//! Accede's dependencies enable ring. If the application's enable aws-lc-rs, as reqwest does, rustls
//! refuses to choose, and panics.

#[cfg(feature = "rustls-aws-lc-rs")]
use rustls::crypto::aws_lc_rs as provider;
#[cfg(not(feature = "rustls-aws-lc-rs"))]
use rustls::crypto::ring as provider;

#[allow(
    deprecated,
    reason = "ring is, but aws-lc-rs would add minutes to every build"
)]
pub(crate) fn ensure_default_provider() {
    // This fails if the application has installed a provider, which then stays.
    let _ = provider::default_provider().install_default();
}

// Only on request, because it makes an application's own `install_default` fail.
#[cfg(any(feature = "rustls-aws-lc-rs", feature = "rustls-ring"))]
ctor::declarative::ctor! {
    #[ctor(unsafe)]
    fn before_main() {
        ensure_default_provider();
    }
}
