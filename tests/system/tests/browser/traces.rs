//! Follows one trace from the front end through services, lock waits and phase two. The services
//! use the OpenTelemetry SDK, as applications do.

use std::{
    collections::BTreeSet,
    sync::{Mutex, Once},
};

use accede_link::{propagate::IncomingXidLayer, trace};
use accede_proto::{
    TRACEPARENT, TraceContext,
    v1::{BeginRequest, transactions_client::TransactionsClient},
};
use accede_rm_agent::message::{Message, Publish as _};
use accede_tests::daemon::free_port;
use anyhow::{Result, ensure};
use axum::{Router, http::HeaderMap};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_proto::tonic::trace::v1::{Span, status::StatusCode};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use tracing::{Instrument as _, info_span, level_filters::LevelFilter};
use tracing_subscriber::prelude::*;

use crate::{
    collector::Collector,
    serve,
    shop::{PAY, Shop},
    until,
};

static OF_SERVICES: Mutex<Vec<Span>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Keep;

impl SpanExporter for Keep {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        OF_SERVICES
            .lock()
            .unwrap()
            .extend(batch.into_iter().map(Span::from));
        Ok(())
    }
}

/// Creates the root span of a request to the front end.
fn front() -> (tracing::Span, TraceContext) {
    static SET_UP: Once = Once::new();
    SET_UP.call_once(|| {
        let tracer = SdkTracerProvider::builder()
            .with_simple_exporter(Keep)
            .build()
            .tracer("shop");
        let layer = tracing_opentelemetry::layer().with_tracer(tracer);
        tracing_subscriber::registry()
            .with(layer)
            .with(LevelFilter::INFO)
            .init();
        accede_opentelemetry::install();
    });
    let span = info_span!("front");
    let ids = span.in_scope(trace::current).unwrap();
    (span, ids)
}

/// Waits until the trace below the front end's span contains each `expected` chain of span names,
/// written as `parent > child`. `!` marks a span with an error.
async fn has(collector: &Collector, front: TraceContext, expected: &[&str]) -> Result<()> {
    until(async || {
        let mut spans = [collector.spans()?, OF_SERVICES.lock().unwrap().clone()].concat();
        spans.retain(|span| span.trace_id == front.trace_id.to_be_bytes());
        let (mut ways, mut open) = (
            BTreeSet::new(),
            vec![(front.span_id.to_be_bytes().to_vec(), String::new())],
        );
        while let Some((parent, way)) = open.pop() {
            for span in spans.iter().filter(|span| span.parent_span_id == parent) {
                let failed = span
                    .status
                    .as_ref()
                    .is_some_and(|status| status.code() == StatusCode::Error);
                let way = format!("{way}{}{}", span.name, if failed { "!" } else { "" });
                open.push((span.span_id.clone(), format!("{way} > ")));
                ways.insert(way);
            }
        }
        ensure!(expected.iter().all(|way| ways.contains(*way)), "{ways:#?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_covers_calls_and_messages_across_a_daemon_crash() -> Result<()> {
    let (address, (span, front)) = (format!("127.0.0.1:{}", free_port()), front());
    let flags = [
        &*format!("--trace-endpoint=grpc://{address}"),
        "--trace-url=https://traces.example/{trace_id}",
    ];
    let (mut shop, collector) =
        tokio::try_join!(Shop::open(&flags), Collector::start("grpc", &address))?;
    let accounts = shop.accounts.clone();
    let service = Router::new().fallback(async move |headers: HeaderMap| {
        let pay = async {
            let mut tx = accounts.begin().await?;
            sqlx::raw_sql(PAY).execute(&mut tx).await?;
            tx.publish(Message::new("order.placed", "17")).await?;
            tx.commit().await
        };
        pay.instrument(trace::continued(headers[TRACEPARENT].to_str().ok(), || {
            info_span!("pay")
        }))
        .await
        .unwrap();
    });
    let service = serve(service.layer(IncomingXidLayer)).await?;
    let tx = shop.begin("place-order").instrument(span).await?;
    let mut headers = Default::default();
    accede_link::propagate::write(&mut headers, Some(tx.context()));
    let call = reqwest::Client::new().post(service).headers(headers);
    call.header(TRACEPARENT, front.to_string())
        .send()
        .await?
        .error_for_status()?;
    shop.restart(&flags)?;
    shop.shows(
        &format!("/console/tx/{}", tx.xid()),
        &format!("https://traces.example/{:032x}", front.trace_id),
    )
    .await?;
    tx.commit().await?;
    let ways = [
        "transaction place-order > branch account-db",
        "transaction place-order > commit account-db > order",
        "pay > receive > transaction > ship",
    ];
    has(&collector, front, &ways).await
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_of_waits_failures_and_repairs_reach_a_collector_that_starts_late() -> Result<()> {
    let (address, (span, front)) = (format!("127.0.0.1:{}", free_port()), front());
    let shop = Shop::open(&[&format!("--trace-endpoint=http://{address}")]).await?;
    let mut by_grpc = TransactionsClient::connect(shop.url.clone()).await?;
    for (name, sampled) in [("unsampled", false), ("forgotten", true)] {
        let mut begin = tonic::Request::new(BeginRequest {
            name: name.to_owned(),
            timeout_ms: 1_000,
            parent: 0,
            require_proof: false,
        });
        begin.metadata_mut().insert(
            TRACEPARENT,
            TraceContext { sampled, ..front }.to_string().parse()?,
        );
        by_grpc.begin(begin).await?;
    }
    let xid = shop.stuck("refund").instrument(span.clone()).await?;
    shop.repair(xid, 2, "apply").await?;
    shop.saga("mail").instrument(span).await?;

    let collector = Collector::start("http", &address).await?;
    let ways = [
        "transaction forgotten!",
        "transaction refund > wait for row locks account-db",
        "transaction refund > roll back stock-db > order",
        "transaction refund > roll back account-db! > order",
        "transaction refund > repair apply",
        "transaction refund > roll back account-db > order",
    ];
    has(&collector, front, &ways).await?;
    let called_by =
        TraceContext::parse(shop.step_headers.lock().unwrap()[0][TRACEPARENT].to_str()?).unwrap();
    until(async || {
        let spans = collector.spans()?;
        ensure!(spans.iter().all(|span| !span.name.contains("unsampled")));
        ensure!(spans.iter().any(|span| span.name == "run reserve money"
            && span.span_id == called_by.span_id.to_be_bytes()));
        Ok(())
    })
    .await
}
