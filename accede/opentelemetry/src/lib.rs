//! Adds transactions and messages to the traces of a service that uses `opentelemetry` 0.33 with
//! `tracing-opentelemetry` 0.34. For other versions, implement [`Bridge`] as this crate does.

use accede_link::trace::{self, Bridge, TraceContext};
use opentelemetry::{
    Context,
    trace::{SpanContext, TraceContextExt as _, TraceFlags, TraceState},
};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// Installs the OpenTelemetry bridge. Call it once at startup.
pub fn install() {
    trace::install(&OpenTelemetry);
}

struct OpenTelemetry;

impl Bridge for OpenTelemetry {
    fn current(&self) -> Option<TraceContext> {
        // The tracing layer can be configured not to make its spans OpenTelemetry's current
        // context.
        ids(&Context::current()).or_else(|| ids(&Span::current().context()))
    }

    fn set_parent(&self, span: &Span, parent: TraceContext) {
        let flags = TraceFlags::default().with_sampled(parent.sampled);
        let remote = SpanContext::new(
            parent.trace_id.into(),
            parent.span_id.into(),
            flags,
            true,
            TraceState::NONE,
        );
        // Setting the parent fails for a span that the application filters out, which is harmless.
        let _ = span.set_parent(Context::new().with_remote_span_context(remote));
    }
}

fn ids(context: &Context) -> Option<TraceContext> {
    let span = context.span();
    let ids = span.span_context();
    ids.is_valid().then(|| TraceContext {
        trace_id: u128::from_be_bytes(ids.trace_id().to_bytes()),
        span_id: u64::from_be_bytes(ids.span_id().to_bytes()),
        sampled: ids.is_sampled(),
    })
}
