//! Receives spans with the OpenTelemetry Collector named by `ACCEDE_TEST_COLLECTOR`. Building the
//! collector takes minutes, so the default is a server built from OpenTelemetry's own definitions.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use anyhow::Result;
use axum::{body::Bytes, routing::post};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest as Export, ExportTraceServiceResponse as Exported,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    trace::v1::Span,
};
use prost::Message as _;
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    process::{Child, Command},
};
use tonic::{Request, Response, Status, service::Routes};

pub(crate) enum Collector {
    Real {
        _process: Box<Child>,
        folder: TempDir,
    },
    Own(Received),
}

#[derive(Clone, Default)]
pub(crate) struct Received(Arc<Mutex<Vec<Export>>>);

#[tonic::async_trait]
impl TraceService for Received {
    async fn export(&self, request: Request<Export>) -> Result<Response<Exported>, Status> {
        self.0.lock().unwrap().push(request.into_inner());
        Ok(Response::new(Exported::default()))
    }
}

impl Collector {
    /// Starts a collector at `address`. `protocol` is `grpc` or `http`.
    pub(crate) async fn start(protocol: &str, address: &str) -> Result<Self> {
        if let Some(program) = std::env::var_os("ACCEDE_TEST_COLLECTOR") {
            let config = serde_json::json!({
                "receivers": {"otlp": {"protocols": {protocol: {"endpoint": address}}}},
                "exporters": {"file": {"path": "spans", "format": "proto"}},
                "service": {
                    "telemetry": {"metrics": {"level": "none"}, "logs": {"level": "warn"}},
                    "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["file"]}},
                },
            });
            let folder = tempfile::tempdir()?;
            fs::write(folder.path().join("config"), config.to_string())?;
            let _process = Command::new(program)
                .arg("--config=config")
                .current_dir(&folder)
                .kill_on_drop(true)
                .spawn()?
                .into();
            return Ok(Self::Real { _process, folder });
        }
        let received = Received::default();
        let all = Arc::clone(&received.0);
        let by_http =
            post(async move |body: Bytes| all.lock().unwrap().push(Export::decode(body).unwrap()));
        let routes = Routes::new(TraceServiceServer::new(received.clone()))
            .into_axum_router()
            .route("/v1/traces", by_http);
        tokio::spawn(axum::serve(TcpListener::bind(address).await?, routes).into_future());
        Ok(Self::Own(received))
    }

    pub(crate) fn spans(&self) -> Result<Vec<Span>> {
        let mut exports = Vec::new();
        match self {
            Self::Own(received) => exports.clone_from(&received.0.lock().unwrap()),
            Self::Real { folder, .. } => {
                let mut rest = &fs::read(folder.path().join("spans"))?[..];
                while let Some((length, after)) = rest.split_first_chunk()
                    && let Some((export, after)) =
                        after.split_at_checked(u32::from_be_bytes(*length) as usize)
                {
                    exports.push(Export::decode(export)?);
                    rest = after;
                }
            }
        }
        let resources = exports.into_iter().flat_map(|export| export.resource_spans);
        Ok(resources
            .flat_map(|resource| resource.scope_spans)
            .flat_map(|scope| scope.spans)
            .collect())
    }
}
