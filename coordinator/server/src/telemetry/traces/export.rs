//! Exports spans to a collector over OTLP. Transactions never wait for the export.

use std::{sync::Arc, time::Duration};

use http::{Request, header::CONTENT_TYPE};
use http_body_util::{BodyExt as _, Full, Limited};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest as Export, ExportTraceServiceResponse as Exported,
        trace_service_client::TraceServiceClient,
    },
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans},
};
use prost::Message as _;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};
use url::Url;

use super::spans::{Span, text};
use crate::{
    dispatch::callbacks::{self, Trust, trust::reason},
    limits::{
        EXPORT_ATTEMPTS, EXPORT_PAUSE, EXPORT_TIMEOUT, MESSAGE_BYTES, SPANS_PER_EXPORT,
        SPANS_QUEUED,
    },
    telemetry::metrics::Metrics,
};

/// The OTLP endpoint to which spans are exported.
pub(crate) enum Collector {
    Http(Url),
    Grpc(Box<Endpoint>),
}

impl Collector {
    /// Parses a collector's URL. The error says what is wrong with it.
    pub(crate) fn at(given: &str) -> Result<Self, &'static str> {
        let wrong = "use http://HOST:4318 for OTLP over HTTP, or grpc://HOST:4317 for gRPC";
        let mut url = Url::parse(given).map_err(|_| wrong)?;
        match (url.scheme(), url.port()) {
            _ if url.authority().contains('@') => Err(
                "it cannot contain a user or a password; authenticate through a local \
                 collector instead",
            ),
            _ if url.authority().contains([',', ';']) => Err("it must name one collector"),
            ("http" | "https", Some(4317)) | ("grpc" | "grpcs", Some(4318) | None) => Err(wrong),
            ("grpc" | "grpcs", _) => Ok(Self::Grpc(
                callbacks::grpc::endpoint(&url).map_err(|_| wrong)?.into(),
            )),
            ("http" | "https", _) => {
                let base = url
                    .path()
                    .trim_end_matches('/')
                    .trim_end_matches("/v1/traces");
                url.set_path(&format!("{base}/v1/traces"));
                Ok(Self::Http(url))
            }
            _ => Err(wrong),
        }
    }
}

enum Connection {
    Http(Url, Box<callbacks::http::Client>),
    Grpc(TraceServiceClient<Channel>),
}

impl Connection {
    async fn send(&mut self, export: &Export) -> Result<Exported, Status> {
        let (url, client) = match self {
            Self::Grpc(client) => return Ok(client.export(export.clone()).await?.into_inner()),
            Self::Http(url, client) => (url, client),
        };
        let request = Request::post(url.as_str()).header(CONTENT_TYPE, "application/x-protobuf");
        let request = request
            .body(Full::from(export.encode_to_vec()))
            .map_err(|error| Status::internal(reason(&error)))?;
        let response = client
            .request(request)
            .await
            .map_err(|error| Status::unavailable(reason(&error)))?;
        let (status, body) = (
            response.status(),
            Limited::new(response.into_body(), MESSAGE_BYTES),
        );
        let body = body.collect().await.unwrap_or_default().to_bytes();
        let code = match status.as_u16() {
            200..300 => return Ok(Exported::decode(body).unwrap_or_default()),
            429 | 502..=504 => Code::Unavailable,
            _ => Code::InvalidArgument,
        };
        Err(Status::new(code, format!("it returned {status}")))
    }
}

/// Queues spans for export to the collector.
pub(crate) struct Exporter {
    queue: mpsc::Sender<Span>,
    metrics: Arc<Metrics>,
    closing: CancellationToken,
}

impl Exporter {
    pub(crate) fn start(to: Collector, trust: &Trust, name: &str, metrics: Arc<Metrics>) -> Self {
        let ((queue, queued), closing) = (mpsc::channel(SPANS_QUEUED), CancellationToken::new());
        let attributes = vec![
            text("service.name", "accede"),
            text("service.instance.id", name),
            text("service.version", env!("CARGO_PKG_VERSION")),
        ];
        let sender = Sender {
            connection: match to {
                Collector::Http(url) => {
                    Connection::Http(url, callbacks::http::client(trust.http()).into())
                }
                Collector::Grpc(endpoint) => Connection::Grpc(TraceServiceClient::new(
                    endpoint.connect_with_connector_lazy(trust.grpc()),
                )),
            },
            resource: Resource {
                attributes,
                ..Resource::default()
            },
            metrics: Arc::clone(&metrics),
            has_warned: false,
        };
        tokio::spawn(sender.run(queued, closing.clone()));
        Self {
            queue,
            metrics,
            closing,
        }
    }

    pub(crate) fn send(&self, spans: Vec<Span>) {
        for span in spans {
            if self.queue.try_send(span).is_err() {
                self.metrics.spans_dropped.increment(1);
            }
        }
    }

    /// Exports the queued spans, and waits at most `within` for that.
    pub(crate) async fn close(&self, within: Duration) {
        self.closing.cancel();
        if timeout(within, self.queue.closed()).await.is_err() {
            tracing::warn!("the last spans did not reach the collector");
        }
    }
}

struct Sender {
    connection: Connection,
    resource: Resource,
    metrics: Arc<Metrics>,
    /// Whether a warning has been logged for the collector's current outage.
    has_warned: bool,
}

impl Sender {
    async fn run(mut self, mut queued: mpsc::Receiver<Span>, closing: CancellationToken) {
        loop {
            let mut spans = Vec::new();
            let count = tokio::select! {
                biased;
                count = queued.recv_many(&mut spans, SPANS_PER_EXPORT) => count as u64,
                () = closing.cancelled() => 0,
            };
            if count == 0 {
                return;
            }
            let dropped = self
                .export(spans)
                .await
                .map_or(count, |refused| refused.min(count));
            self.metrics.spans_exported.increment(count - dropped);
            self.metrics.spans_dropped.increment(dropped);
            if queued.len() < SPANS_PER_EXPORT {
                closing.run_until_cancelled(sleep(EXPORT_PAUSE)).await;
            }
        }
    }

    /// Returns how many spans the collector rejected, or `None` if the whole request failed.
    async fn export(&mut self, spans: Vec<Span>) -> Option<u64> {
        let resource_spans = vec![ResourceSpans {
            resource: Some(self.resource.clone()),
            scope_spans: vec![ScopeSpans {
                spans,
                ..ScopeSpans::default()
            }],
            ..ResourceSpans::default()
        }];
        let export = Export { resource_spans };
        for attempt in 0..EXPORT_ATTEMPTS {
            let failure = match timeout(EXPORT_TIMEOUT, self.connection.send(&export)).await {
                Ok(Ok(answer)) => {
                    self.has_warned = false;
                    return Some(
                        answer
                            .partial_success
                            .map_or(0, |part| part.rejected_spans.unsigned_abs()),
                    );
                }
                Ok(Err(failure)) => failure,
                Err(_) => {
                    Status::unavailable(format!("it did not respond within {EXPORT_TIMEOUT:?}"))
                }
            };
            if !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    reason = failure.message(),
                    "the collector is not accepting spans; check it and the trace_endpoint setting"
                );
            }
            if failure.code() != Code::Unavailable {
                break;
            }
            sleep(EXPORT_PAUSE * (1 << attempt)).await;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_urls_are_normalized_and_validated() {
        for (given, path) in [
            ("", ""),
            ("/", ""),
            ("/v1/traces", ""),
            ("/v1/traces/", ""),
            ("/otlp", "/otlp"),
        ] {
            let Ok(Collector::Http(url)) = Collector::at(&format!("http://[::1]:4318{given}"))
            else {
                panic!("{given} is refused");
            };
            assert_eq!(url.path(), format!("{path}/v1/traces"));
        }
        assert!(matches!(
            Collector::at("grpc://otel:4317"),
            Ok(Collector::Grpc(_))
        ));
        for wrong in [
            "otel:4317",
            "127.0.0.1:4318",
            "http://otel:4317",
            "grpc://otel:4318",
            "grpc://otel",
            "https://a:b@otel",
        ] {
            assert!(Collector::at(wrong).is_err(), "{wrong}");
        }
    }
}
