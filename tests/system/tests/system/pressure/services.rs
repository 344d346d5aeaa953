//! Checks that hung or numerous services cannot exhaust the daemon's file descriptors.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_proto::v1::{
    self, BeginRequest, BranchRequest, Status, TransactionDetail, branch_event,
    branch_request::Body,
    branches_client::BranchesClient,
    operator_client::OperatorClient,
    publish_outcome::Outcome,
    saga_step_plan::{OnTrouble, Participant},
    transactions_client::TransactionsClient,
};
use accede_tests::{daemon::Daemon, eventually};
use anyhow::{Context as _, Result, bail, ensure};
use axum::Router;
use futures_util::{StreamExt as _, stream};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    sync::watch,
    time::{sleep, timeout},
};

use super::{SOON, limited_with};

async fn daemon(home: &TempDir, files: usize, urls: &[String]) -> Result<Daemon> {
    let allowed = ["--saga-callbacks", &urls.join(" ")];
    limited_with(home, &format!("--nofile={files}:{files}"), &allowed).await
}

/// The address of a service that accepts connections and never responds.
async fn hung() -> Result<String> {
    accede_server::raise_file_limit();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        let mut held = Vec::new();
        while let Ok((connection, _)) = listener.accept().await {
            held.push(connection);
        }
    });
    Ok(address)
}

async fn serve(routes: Router) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://localhost:{}/", listener.local_addr()?.port());
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(url)
}

/// Starts a service that takes `work` for each call. Returns its URL and its call counter.
async fn healthy(work: Duration) -> Result<(String, Arc<AtomicUsize>)> {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let handler = move |_: bytes::Bytes| {
        counted.fetch_add(1, Relaxed);
        sleep(work)
    };
    Ok((serve(Router::new().fallback(handler)).await?, calls))
}

/// Subscribes `url` to the topic `name`, with the highest delivery concurrency.
async fn subscribe(daemon: &Daemon, name: &str, url: &str, timeout_ms: u32) -> Result<()> {
    let mut operator = OperatorClient::connect(daemon.url()).await?;
    let subscription = Some(v1::Subscription {
        topic: name.into(),
        name: name.into(),
    });
    let url = url.to_owned();
    operator
        .add_subscription(v1::AddSubscriptionRequest { subscription, url })
        .await?;
    let settings = v1::ConfigureSubscriptionRequest {
        name: name.into(),
        concurrency: Some(1024),
        timeout_ms: Some(timeout_ms),
        ..Default::default()
    };
    operator.configure_subscription(settings).await?;
    Ok(())
}

async fn publish(daemon: &Daemon, topic: &str, count: u128, bytes: usize) -> Result<()> {
    let message = |id: u128| v1::OutgoingMessage {
        message_id: id.to_be_bytes().to_vec().into(),
        topic: topic.into(),
        body: vec![b'm'; bytes].into(),
        ..Default::default()
    };
    let open = Body::Open(v1::OpenBranchSession {
        agent_name: "publisher".into(),
        agent: 7,
        resources: vec![v1::Resource {
            name: "db".into(),
            ..Default::default()
        }],
        ..Default::default()
    });
    let messages = (1..=count).map(message).collect();
    let requests = [(1, open), (2, Body::Publish(v1::Publish { messages }))];
    let requests = requests.map(|(tag, body)| BranchRequest {
        tag,
        body: Some(body),
    });
    let mut client = BranchesClient::connect(daemon.url()).await?;
    let session = client.session(stream::iter(requests).chain(stream::pending()));
    let mut events = timeout(SOON, session).await??.into_inner();
    while let Some(event) = events.message().await? {
        if let Some(branch_event::Body::Published(published)) = event.body {
            let mut outcomes = published.outcomes.iter().map(|one| &one.outcome);
            ensure!(
                outcomes.all(|one| matches!(one, Some(Outcome::Accepted(_)))),
                "{published:?}"
            );
            return Ok(());
        }
    }
    bail!("the session has ended: {}", daemon.output())
}

/// Starts a saga of one step that has one attempt.
async fn saga(daemon: &Daemon, url: &str, attempt_timeout_ms: u32) -> Result<u64> {
    let mut client = TransactionsClient::connect(daemon.url()).await?;
    let begin = BeginRequest {
        name: "saga".into(),
        timeout_ms: 600_000,
        parent: 0,
        require_proof: false,
    };
    let xid = client.begin(begin).await?.into_inner().xid;
    let step = v1::SagaStepPlan {
        name: "step".into(),
        participant: Some(Participant::Callback(url.into())),
        attempt_timeout_ms,
        on_trouble: Some(OnTrouble::BackwardAttempts(1)),
        ..Default::default()
    };
    let start = v1::StartSagaRequest {
        xid,
        request: Some(v1::RequestId {
            client: 7,
            sequence: xid,
        }),
        steps: vec![step],
        commit_when_done: true,
    };
    // The call returns only when the saga has ended, so abandon it once the saga has started.
    tokio::select! {
        ended = client.start_saga(start) => ended.map(drop)?,
        started = until(daemon, xid, |detail| !detail.branches.is_empty()) => started?,
    }
    Ok(xid)
}

async fn until(daemon: &Daemon, xid: u64, holds: fn(&TransactionDetail) -> bool) -> Result<()> {
    let operator = OperatorClient::connect(daemon.url()).await?;
    let reached = eventually("the saga gets there", SOON, async || {
        let detail = operator
            .clone()
            .get_transaction(v1::GetTransactionRequest { xid })
            .await;
        holds(detail.ok()?.get_ref()).then_some(())
    });
    reached.await.with_context(|| daemon.output())
}

fn is_committed(detail: &TransactionDetail) -> bool {
    detail
        .summary
        .as_ref()
        .is_some_and(|summary| summary.status() == Status::Committed)
}

fn open_files(daemon: &Daemon) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{}/fd", daemon.pid()))?.count())
}

#[tokio::test]
async fn hung_services_stop_neither_the_log_nor_healthy_services() -> Result<()> {
    let (home, (url, calls)) = (TempDir::new()?, healthy(Duration::ZERO).await?);
    let mut urls = vec![url.clone()];
    for scheme in ["http", "grpc", "http", "grpc", "http"] {
        urls.push(format!("{scheme}://{}", hung().await?));
    }
    let daemon = daemon(&home, 1024, &urls).await?;
    for (number, hung) in urls.iter().enumerate().skip(1) {
        let name = format!("hung-{number}");
        subscribe(&daemon, &name, hung, 600_000).await?;
        publish(&daemon, &name, 400, 1).await?;
        for _ in 0..20 {
            timeout(SOON, saga(&daemon, hung, 600_000)).await??;
        }
    }
    // Publish enough data to fill two more log segments.
    subscribe(&daemon, "healthy", &url, 0).await?;
    for _ in 0..6 {
        publish(&daemon, "healthy", 50, 60_000).await?;
    }
    let delivered = async || (calls.load(Relaxed) == 300).then_some(());
    eventually("the healthy subscriber has all", SOON, delivered).await?;
    until(&daemon, saga(&daemon, &url, 60_000).await?, is_committed).await?;
    ensure!(open_files(&daemon)? < 256);
    ensure!(
        !daemon.output().contains("Too many open files"),
        "{}",
        daemon.output()
    );
    Ok(())
}

#[tokio::test]
async fn idle_connections_to_many_hosts_stay_within_the_descriptor_budget() -> Result<()> {
    let (home, mut urls) = (TempDir::new()?, Vec::new());
    for _ in 0..130 {
        urls.push(healthy(Duration::ZERO).await?.0);
    }
    let daemon = daemon(&home, 128, &urls).await?;
    for url in &urls {
        until(&daemon, saga(&daemon, url, 60_000).await?, is_committed).await?;
        ensure!(open_files(&daemon)? < 64);
    }
    Ok(())
}

#[tokio::test]
async fn waiting_for_a_connection_uses_up_no_attempt() -> Result<()> {
    let (home, (slow, calls)) = (TempDir::new()?, healthy(Duration::from_millis(100)).await?);
    let (open, gate) = watch::channel(false);
    let gated = move |_: bytes::Bytes| {
        let mut gate = gate.clone();
        async move { drop(gate.wait_for(|is_open| *is_open).await) }
    };
    let gated = serve(Router::new().fallback(gated)).await?;
    let daemon = daemon(&home, 128, &[slow.clone(), gated.clone()]).await?;

    // The daemon can make only three calls at a time, so messages wait for a connection for longer
    // than the timeout of one call.
    subscribe(&daemon, "slow", &slow, 3_000).await?;
    publish(&daemon, "slow", 120, 1).await?;

    for _ in 0..4 {
        saga(&daemon, &gated, 600_000).await?;
    }
    let hurried = saga(&daemon, &gated, 4_000).await?;
    let is_put_off = |detail: &TransactionDetail| {
        let mut problems = detail.branches.iter().flat_map(|one| &one.problem);
        problems.any(|problem| problem.reason.contains("was not called yet"))
    };
    until(&daemon, hurried, is_put_off).await?;
    open.send(true)?;
    until(&daemon, hurried, is_committed).await?;

    let operator = OperatorClient::connect(daemon.url()).await?;
    eventually("all are delivered", SOON, async || {
        let list = operator
            .clone()
            .list_subscriptions(v1::ListSubscriptionsRequest {})
            .await;
        (list.ok()?.get_ref().subscriptions[0].waiting == 0).then_some(())
    })
    .await?;
    ensure!(calls.load(Relaxed) == 120, "{calls:?}");
    Ok(())
}
