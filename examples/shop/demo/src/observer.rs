//! An "observer" server that pauses orders between steps. The front service reports each step to
//! this server and continues when it responds. In a saga the front does not run the steps, so the
//! coordinator reports them through an extra step after each one.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use accede_proto::v1::{
    StepCall, StepResult,
    saga_step_server::{SagaStep, SagaStepServer},
    step_call::Direction,
};
use anyhow::{Context as _, Result, bail};
use axum::{Json, routing::post};
use shop_api::{
    steps::Seen,
    v1::{
        GoOn, Step,
        observer_server::{Observer, ObserverServer},
    },
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinHandle,
};
use tonic::{Request, Response, Status, service::Routes};

/// How long the next step of an order may take.
const STEP_LIMIT: Duration = Duration::from_secs(30);

type Watched = Arc<Mutex<HashMap<String, mpsc::Sender<PausedOrder>>>>;

/// The server to which the front reports each step of an order.
pub(crate) struct Observers {
    watched: Watched,
    address: SocketAddr,
    server: JoinHandle<()>,
}

/// An order that is paused between two steps. Dropping this resumes it.
pub(crate) struct PausedOrder {
    pub(crate) step: Step,
    _resume: oneshot::Sender<()>,
}

/// Receives the steps of one order as they happen.
pub(crate) struct Watch {
    steps: mpsc::Receiver<PausedOrder>,
}

#[derive(Clone)]
struct Service {
    watched: Watched,
}

impl Observers {
    pub(crate) async fn start() -> Result<Self> {
        let watched = Watched::default();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let service = Service {
            watched: Arc::clone(&watched),
        };
        let routes = Routes::new(ObserverServer::new(service.clone()))
            .add_service(SagaStepServer::new(service.clone()))
            .into_axum_router()
            .route(
                "/reached",
                post(async move |Json(step)| service.hold(step).await),
            );
        let server = tokio::spawn(async move {
            // The server runs until the demo ends. If it fails earlier, the steps report errors.
            let _ = axum::serve(listener, routes).await;
        });
        Ok(Self {
            watched,
            address,
            server,
        })
    }

    /// This server's URL, which an order request names to have its steps reported here.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The callback URL that the coordinator must be allowed to call.
    pub(crate) fn callback(&self) -> String {
        format!("grpc://{}", self.address)
    }

    pub(crate) fn watch(&self, reference: &str) -> Watch {
        let (sender, steps) = mpsc::channel(1);
        self.watched
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(reference.to_owned(), sender);
        Watch { steps }
    }
}

impl Drop for Observers {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Watch {
    /// Stops watching the order, which then runs without further pauses.
    pub(crate) fn leave(&mut self) {
        self.steps.close();
        while self.steps.try_recv().is_ok() {}
    }

    /// Lets the order run until it has completed step `number`, and pauses it there.
    pub(crate) async fn reach(&mut self, number: u32) -> Result<PausedOrder> {
        let mut reached = 0;
        loop {
            let paused = tokio::time::timeout(STEP_LIMIT, self.steps.recv())
                .await
                .with_context(|| {
                    format!(
                        "the order did not reach step {number} within {} s; it reached step \
                         {reached}",
                        STEP_LIMIT.as_secs()
                    )
                })?
                .context("the observer has stopped")?;
            reached = paused.step.number;
            if reached == number {
                return Ok(paused);
            }
            if reached > number {
                bail!("the order is already past step {number}");
            }
        }
    }
}

impl Service {
    /// Passes a completed step to the scenario that watches the order, and returns when the order
    /// may continue.
    async fn hold(&self, step: Step) {
        let (resume, resumed) = oneshot::channel::<()>();
        let watching = self
            .watched
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&step.reference)
            .cloned();
        let paused = PausedOrder {
            step,
            _resume: resume,
        };
        if let Some(watch) = watching
            && watch.send(paused).await.is_ok()
        {
            // This resolves when the scenario drops its `PausedOrder`.
            let _ = resumed.await;
        }
    }
}

#[tonic::async_trait]
impl Observer for Service {
    async fn reached(&self, request: Request<Step>) -> Result<Response<GoOn>, Status> {
        self.hold(request.into_inner()).await;
        Ok(Response::new(GoOn {}))
    }
}

#[tonic::async_trait]
impl SagaStep for Service {
    async fn run(&self, request: Request<StepCall>) -> Result<Response<StepResult>, Status> {
        let call = request.into_inner();
        // A saga step that only reports progress has nothing to compensate.
        if call.direction() == Direction::Run {
            let seen: Seen = serde_json::from_slice(&call.input)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            let step = Step {
                reference: seen.reference,
                xid: format!("{:016x}", call.xid),
                name: seen.name,
                number: seen.number,
            };
            self.hold(step).await;
        }
        Ok(Response::new(StepResult::default()))
    }
}
