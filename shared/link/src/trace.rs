//! Connects Accede's libraries to the application's tracing.
//!
//! The libraries do not depend on OpenTelemetry, because its versions are incompatible with each
//! other. The `accede-opentelemetry` crate is the bridge to one version.

use std::sync::OnceLock;

pub use accede_proto::TraceContext;
use tracing::Span;

/// The operations that Accede needs from a tracing library.
pub trait Bridge: Sync {
    /// Returns the current span.
    fn current(&self) -> Option<TraceContext>;

    /// Makes a new span the child of a remote span.
    fn set_parent(&self, span: &Span, parent: TraceContext);
}

static BRIDGE: OnceLock<&dyn Bridge> = OnceLock::new();

/// Installs the adapter to the application's tracing library for this process. Only the first call
/// has an effect.
pub fn install(bridge: &'static dyn Bridge) {
    BRIDGE.get_or_init(|| bridge);
}

/// Returns the current span's trace context, or `None` if no tracing adapter is installed.
#[must_use]
pub fn current() -> Option<TraceContext> {
    BRIDGE.get()?.current()
}

/// Creates a child of the span in a `traceparent` header. No span is created if no tracing adapter
/// is installed or the header is invalid.
pub fn continued(traceparent: Option<&str>, make: impl FnOnce() -> Span) -> Span {
    let Some((bridge, parent)) = BRIDGE.get().zip(traceparent.and_then(TraceContext::parse)) else {
        return Span::none();
    };
    let span = make();
    bridge.set_parent(&span, parent);
    span
}
