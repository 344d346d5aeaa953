//! How Accede's libraries learn of the application's traces.
//!
//! They name no version of OpenTelemetry, whose versions do not work with each other. The crate
//! `accede-opentelemetry` is the bridge to one version.

use std::sync::OnceLock;

pub use accede_proto::TraceContext;
use tracing::Span;

/// What Accede needs of a tracing library.
pub trait Bridge: Sync {
    /// The span that the calling code runs in.
    fn current(&self) -> Option<TraceContext>;

    /// Makes a new span the child of one in another process.
    fn set_parent(&self, span: &Span, parent: TraceContext);
}

static BRIDGE: OnceLock<&dyn Bridge> = OnceLock::new();

/// Sets the bridge of this process. The first call counts.
pub fn install(bridge: &'static dyn Bridge) {
    BRIDGE.get_or_init(|| bridge);
}

/// The span that the calling code runs in; `None` without a bridge.
#[must_use]
pub fn current() -> Option<TraceContext> {
    BRIDGE.get()?.current()
}

/// A span below the one that a header `traceparent` names. Without a bridge or a valid header, none is made.
pub fn continued(traceparent: Option<&str>, make: impl FnOnce() -> Span) -> Span {
    let Some((bridge, parent)) = BRIDGE.get().zip(traceparent.and_then(TraceContext::parse)) else {
        return Span::none();
    };
    let span = make();
    bridge.set_parent(&span, parent);
    span
}
