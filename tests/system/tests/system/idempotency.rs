//! Tests saga steps whose responses follow current or older `Idempotency-Key` rules, or come from a
//! load balancer instead of the service.

mod service;

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_proto::{
    callback::Direction,
    v1::{
        BranchDetail, GetTransactionRequest, StepCall, StepResult,
        operator_client::OperatorClient,
        saga_step_server::{SagaStep, SagaStepServer},
    },
};
use accede_server::{Server, ServerConfig};
use accede_tests::eventually;
use accede_tm_client::{
    Outcome, PhaseTwo, RollBackCause, RolledBack, Saga, SagaError, Step, TransactionClient, Xid,
};
use axum::http::HeaderMap;
use tempfile::TempDir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Notify,
};
use tonic::{Request, Response, Status, service::Routes};

use self::service::{Guarded, answer, listen, scripted};

const SOON: Duration = Duration::from_secs(60);
/// The attempt timeout. Slow steps take longer, so they are retried while they still run. The
/// retries have the same timeout, and must be answered within it even on a busy machine.
const ATTEMPT: Duration = Duration::from_secs(2);

struct Coordinator {
    server: Server,
    transactions: TransactionClient,
}

impl Coordinator {
    /// Starts a coordinator that may call `service`, with the strict idempotency rules if `strict`
    /// is set.
    async fn start(folder: &Path, service: &str, strict: bool) -> anyhow::Result<Self> {
        let mut config = ServerConfig::new(folder.join("data"));
        config.listen.set_port(0);
        config.saga_callbacks = vec![service.to_owned()];
        if strict {
            config.saga_callbacks_strict = vec![service.to_owned()];
        }
        let server = Server::start(config).await?;
        let address = format!("http://{}", server.addr());
        let transactions = TransactionClient::connect(address).await?;
        Ok(Self {
            server,
            transactions,
        })
    }

    async fn refused(&self, saga: &Saga) -> anyhow::Result<RolledBack> {
        match saga.run(&self.transactions).await {
            Err(SagaError::RolledBack(back)) => Ok(back),
            other => anyhow::bail!("{other:?} is not a rollback"),
        }
    }

    /// Waits until the branches are finished, or one is stuck.
    async fn phase_two(&self, xid: Xid) -> anyhow::Result<PhaseTwo> {
        eventually("the branches are finished", SOON, async || {
            match self.transactions.outcome(xid).await.ok()? {
                Outcome::Committed(end) => Some(end.phase_two),
                Outcome::RolledBack(end) => Some(end.phase_two),
                _ => None,
            }
            .filter(|phase_two| *phase_two != PhaseTwo::Running)
        })
        .await
    }

    /// Waits until the problem of the first step's branch contains these words, and returns the
    /// branch.
    async fn until_problem(&self, xid: Xid, words: &str) -> anyhow::Result<BranchDetail> {
        let address = format!("http://{}", self.server.addr());
        let operator = OperatorClient::connect(address).await?;
        eventually("the problem is reported", SOON, async || {
            let asked = GetTransactionRequest { xid: xid.as_u64() };
            let detail = operator.clone().get_transaction(asked).await.ok()?;
            let branch = detail.into_inner().branches.into_iter().next()?;
            let said = branch.problem.as_ref()?.reason.contains(words);
            said.then_some(branch)
        })
        .await
    }

    async fn end(self) -> anyhow::Result<()> {
        self.transactions.shutdown().await;
        self.server.shutdown().await?;
        Ok(())
    }
}

fn folder() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

fn steps(service: SocketAddr) -> String {
    format!("http://{service}/steps/")
}

fn step(name: &str, service: SocketAddr, what: &str) -> Step {
    Step::callback(name, steps(service) + what).attempt_timeout(ATTEMPT)
}

fn saga(steps: impl IntoIterator<Item = Step>) -> Saga {
    let saga = Saga::builder("trip").timeout(SOON);
    let saga = steps.into_iter().fold(saga, |saga, step| saga.step(step));
    saga.build().expect("a valid saga")
}

#[tokio::test(flavor = "multi_thread")]
async fn step_in_progress_is_awaited_without_using_attempts() -> anyhow::Result<()> {
    for strict in [false, true] {
        let (folder, service) = (folder(), Guarded::new(strict));
        let address = listen(service.router()).await;
        let c = Coordinator::start(folder.path(), &steps(address), strict).await?;
        // The first attempt times out and counts as a failure. Retries that the service answers
        // with "still in progress" do not use up attempts.
        let hotel = step("hotel", address, "slow").retry_backward(2);
        let trip = saga([hotel]).run(&c.transactions).await?;
        assert_eq!(trip.result::<u32>("hotel")?, 571);
        assert_eq!(service.done(), ["hotel run"]);
        c.end().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn compensation_in_progress_is_awaited() -> anyhow::Result<()> {
    for strict in [false, true] {
        let (folder, service) = (folder(), Guarded::new(strict));
        let address = listen(service.router()).await;
        let c = Coordinator::start(folder.path(), &steps(address), strict).await?;
        let hotel = step("hotel", address, "slow-back");
        let back = c
            .refused(&saga([hotel, step("car", address, "full")]))
            .await?;
        assert_eq!(back.detail, "car: sold out");
        assert_eq!(c.phase_two(back.xid).await?, PhaseTwo::Finished);
        let done = ["hotel run", "car compensate", "hotel compensate"];
        assert_eq!(service.done(), done);
        c.end().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_coordinator_knows_that_a_step_may_be_in_progress() -> anyhow::Result<()> {
    let (folder, service) = (folder(), Guarded::new(true));
    let address = listen(service.router()).await;
    let c = Coordinator::start(folder.path(), &steps(address), true).await?;
    let transactions = c.transactions.clone();
    let hotel = step("hotel", address, "slow").attempt_timeout(SOON);
    let trip = saga([hotel]);
    let started = tokio::spawn(async move { trip.run(&transactions).await.map(drop) });
    eventually("the step has begun", SOON, async || {
        service.has_begun(Direction::Run).then_some(())
    })
    .await?;
    assert!(!service.is_repeated());
    started.abort();
    c.end().await?;
    let c = Coordinator::start(folder.path(), &steps(address), true).await?;
    eventually("the step is done", SOON, async || {
        (!service.done().is_empty()).then_some(())
    })
    .await?;
    assert_eq!(service.done(), ["hotel run"]);
    c.end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn status_409_after_an_unanswered_call_is_retried_instead_of_failing_the_step()
-> anyhow::Result<()> {
    let folder = folder();
    let address = listen(scripted(|number, call, headers: &HeaderMap| {
        assert_eq!(headers["accede-attempt"], call.attempt.to_string());
        match (call.direction, number) {
            (Direction::Compensate, _) => Some(answer(204, "")),
            (_, 1) => None,
            (_, 2 | 3) => Some(answer(409, "sold out")),
            _ => Some(answer(410, "sold out for good")),
        }
    }))
    .await;
    let c = Coordinator::start(folder.path(), &steps(address), false).await?;
    let back = c.refused(&saga([step("car", address, "a")])).await?;
    assert_eq!(back.cause, RollBackCause::StepFailed);
    assert_eq!(back.detail, "car: sold out for good");
    c.end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn payload_mismatch_error_suggests_the_strict_setting() -> anyhow::Result<()> {
    let folder = folder();
    let address = listen(scripted(|number, call, _| match (call.direction, number) {
        (Direction::Compensate, _) => Some(answer(204, "")),
        (_, 1) => None,
        _ => Some(answer(422, "another payload")),
    }))
    .await;
    let c = Coordinator::start(folder.path(), &steps(address), false).await?;
    let car = step("car", address, "a").retry_backward(2);
    let why = c.refused(&saga([car])).await?.detail;
    assert!(why.contains("saga_callbacks_strict setting"), "{why}");
    c.end().await
}

/// The service was written when 409 always meant a definite failure. It also reads the attempt
/// number, because a first attempt need not check for earlier work.
#[tokio::test(flavor = "multi_thread")]
async fn service_that_uses_409_for_a_definite_failure_still_works() -> anyhow::Result<()> {
    let folder = folder();
    let address = listen(scripted(|number, call, headers| {
        let key = headers["idempotency-key"].to_str().expect("text");
        assert_eq!(key, call.idempotency_key());
        match (call.step.as_str(), call.direction) {
            ("hotel", Direction::Run) => Some(answer(200, "571")),
            ("hotel", Direction::Compensate) => Some(answer(409, "spent")),
            (_, Direction::Compensate) => Some(answer(204, "")),
            (_, Direction::Run) if call.attempt == 1 => Some(answer(503, "busy")),
            (_, Direction::Run) => {
                assert_eq!((number, call.attempt), (2, 2), "no retry follows a refusal");
                Some(answer(409, "sold out"))
            }
        }
    }))
    .await;
    let c = Coordinator::start(folder.path(), &steps(address), false).await?;
    let trip = saga([step("hotel", address, "a"), step("car", address, "b")]);
    let back = c.refused(&trip).await?;
    assert_eq!(back.detail, "car: sold out");
    assert_eq!(c.phase_two(back.xid).await?, PhaseTwo::Stuck);
    c.until_problem(back.xid, "spent").await?;
    c.end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn load_balancer_errors_count_as_an_outage_not_as_failures() -> anyhow::Result<()> {
    let (folder, up) = (folder(), Arc::new(AtomicBool::new(false)));
    let is_up = Arc::clone(&up);
    let address = listen(scripted(move |number, call, _| {
        Some(match (call.step.as_str(), call.direction) {
            ("hotel", Direction::Run) => answer(200, "571"),
            ("hotel", _) if !is_up.load(Relaxed) => {
                let status = [502, 503, 504][number as usize % 3];
                answer(status, &"<html>".repeat(number as usize * 2_000))
            }
            (_, Direction::Compensate) => answer(204, ""),
            _ => answer(409, "sold out"),
        })
    }))
    .await;
    let c = Coordinator::start(folder.path(), &steps(address), false).await?;
    let trip = saga([step("hotel", address, "a"), step("car", address, "b")]);
    let back = c.refused(&trip).await?;
    for status in ["503", "504", "502"] {
        let branch = c.until_problem(back.xid, status).await?;
        assert_eq!(branch.failures, 0, "{branch:?}");
    }
    up.store(true, Relaxed);
    assert_eq!(c.phase_two(back.xid).await?, PhaseTwo::Finished);
    c.end().await
}

/// A saga participant that signals `asked` and hangs when it is told to compensate the hotel step,
/// unless `well` is set.
#[derive(Default)]
struct Dying {
    asked: Arc<Notify>,
    well: Arc<AtomicBool>,
}

#[tonic::async_trait]
impl SagaStep for Dying {
    async fn run(&self, call: Request<StepCall>) -> Result<Response<StepResult>, Status> {
        let call = call.into_inner();
        let compensates = call.idempotency_key.ends_with("compensate");
        match call.step.as_str() {
            "car" if !compensates => Err(Status::failed_precondition("sold out")),
            "hotel" if compensates && !self.well.load(Relaxed) => {
                self.asked.notify_one();
                std::future::pending().await
            }
            _ => Ok(Response::new(StepResult::default())),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn participant_crash_during_a_call_counts_as_an_outage() -> anyhow::Result<()> {
    let (folder, dying) = (folder(), Dying::default());
    let (asked, well) = (Arc::clone(&dying.asked), Arc::clone(&dying.well));
    let participant = listen(Routes::new(SagaStepServer::new(dying)).into_axum_router()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("grpc://{}", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(participant)
                .await
                .expect("the participant listens");
            tokio::select! {
                _ = copy_bidirectional(&mut near, &mut far) => {}
                // Drop the connection, as a crash of the process would.
                () = asked.notified() => {}
            }
        }
    });
    let c = Coordinator::start(folder.path(), &url, false).await?;
    let trip = ["hotel", "car"].map(|name| Step::callback(name, &url).attempt_timeout(SOON));
    let back = c.refused(&saga(trip)).await?;
    let branch = c.until_problem(back.xid, "did not respond").await?;
    assert_eq!(branch.failures, 0, "{branch:?}");
    well.store(true, Relaxed);
    assert_eq!(c.phase_two(back.xid).await?, PhaseTwo::Finished);
    c.end().await
}
