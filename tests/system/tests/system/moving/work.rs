//! Open work of every kind that must survive a move, and the client that it belongs to.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_proto::v1::{
    BranchDone, Mode, NewHalfMessage, RegisterBranch, RequestId, TakeLockRequest, TakeNumbers,
    branches_client::BranchesClient, half_messages_client::HalfMessagesClient,
    locks_client::LocksClient, new_half_message::Content, sequences_client::SequencesClient,
};
use accede_tests::{
    agent::{AGENT, Actions, Agent, RESOURCES},
    eventually,
};
use accede_tm_client::{GlobalTransaction, Options, TransactionClient};
use anyhow::{Result, ensure};
use axum::{Router, http::StatusCode, routing::post};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::command::{SOON, Shell};

const BODY: &str = "order 7";

/// A service that refuses all messages until it is opened.
pub(super) struct Subscriber {
    pub(super) url: String,
    is_open: Arc<AtomicBool>,
    has_received: Arc<AtomicBool>,
}

impl Subscriber {
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let subscriber = Self {
            url: format!("http://{}/", listener.local_addr()?),
            is_open: Arc::default(),
            has_received: Arc::default(),
        };
        let (is_open, has_received) = (subscriber.is_open.clone(), subscriber.has_received.clone());
        let receive = async move |body: String| {
            if !is_open.load(Relaxed) {
                return StatusCode::SERVICE_UNAVAILABLE;
            }
            has_received.fetch_or(body.contains(BODY), Relaxed);
            StatusCode::NO_CONTENT
        };
        let routes = Router::new().route("/", post(receive));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        Ok(subscriber)
    }
}

pub(super) struct Work {
    client: TransactionClient,
    agent: Agent,
    /// Has one branch, which holds a row lock.
    transaction: GlobalTransaction,
    cluster_id: Value,
    last_number: u64,
}

impl Work {
    pub(super) async fn begin(shell: &Shell, subscriber: &Subscriber) -> Result<Self> {
        let agent = Agent::start(shell.url(), Actions::default());
        let client = TransactionClient::connect(shell.url()).await?;
        let options = Options::new("open").timeout(Duration::from_secs(3600));
        let transaction = client.begin(options).await?;
        add_branch(shell, transaction.xid().as_u64()).await?;
        let lock = TakeLockRequest {
            name: "month-end".to_owned(),
            term_ms: 600_000,
            ..TakeLockRequest::default()
        };
        LocksClient::connect(shell.url()).await?.take(lock).await?;
        publish(shell, subscriber).await?;
        Ok(Self {
            client,
            agent,
            transaction,
            cluster_id: shell.json("status").await?["cluster_id"].take(),
            last_number: next_number(shell).await?,
        })
    }

    /// Checks that everything is still open, and that the client works.
    pub(super) async fn check(&mut self, shell: &Shell) -> Result<()> {
        let status = shell.json("status").await?;
        ensure!(self.cluster_id.is_string() && status["cluster_id"] == self.cluster_id);
        let xid = self.transaction.xid().to_string();
        ensure!(shell.json(&format!("tx show {xid}")).await?["status"] == "active");
        shell.says(0, "lock list --json", &xid).await?;
        shell
            .says(0, "subscription list --json", r#""waiting":1"#)
            .await?;
        self.last_number += 1;
        ensure!(next_number(shell).await? == self.last_number);

        let begin = async || self.client.begin(Options::new("new")).await.ok();
        eventually("the client continues", SOON, begin)
            .await?
            .commit()
            .await?;
        ensure!(self.client.lock("month-end").try_now().await.is_err());
        Ok(self.client.lock("other").try_now().await?.release().await?)
    }

    pub(super) async fn finish(self, subscriber: &Subscriber) -> Result<()> {
        subscriber.is_open.store(true, Relaxed);
        self.transaction.commit().await?;
        eventually("the branch and the message finish", SOON, async || {
            let is_committed = !self.agent.done.lock().ok()?.is_empty();
            (is_committed && subscriber.has_received.load(Relaxed)).then_some(())
        })
        .await
    }
}

async fn add_branch(shell: &Shell, xid: u64) -> Result<()> {
    let mut branches = BranchesClient::connect(shell.url()).await?;
    let register = RegisterBranch {
        xid,
        request: Some(RequestId {
            client: 7,
            sequence: 1,
        }),
        resource: RESOURCES[0].to_owned(),
        mode: Mode::At.into(),
        row_locks: vec!["product 7".into()],
        agent: AGENT,
        ..RegisterBranch::default()
    };
    let registered = eventually("the agent has attached", SOON, async || {
        branches.clone().register(register.clone()).await.ok()
    });
    let branch = registered.await?.into_inner().branch;
    branches.done(BranchDone { xid, branch }).await?;
    Ok(())
}

async fn publish(shell: &Shell, subscriber: &Subscriber) -> Result<()> {
    for subscription in ["order.placed mail", "accede.half.shop shop"] {
        let add = format!("subscription add {subscription} --url {}", subscriber.url);
        shell.exits(0, &add).await?;
    }
    let message = NewHalfMessage {
        answerer: "shop".to_owned(),
        topic: "order.placed".to_owned(),
        content: Some(Content::Text(BODY.to_owned())),
        ..NewHalfMessage::default()
    };
    let mut messages = HalfMessagesClient::connect(shell.url()).await?;
    let prepared = messages.prepare(message).await?.into_inner();
    messages.confirm(prepared).await?;
    Ok(())
}

async fn next_number(shell: &Shell) -> Result<u64> {
    let take = TakeNumbers {
        sequence: "invoices".to_owned(),
        count: 1,
        above: 0,
    };
    let mut sequences = SequencesClient::connect(shell.url()).await?;
    Ok(sequences.take(take).await?.into_inner().last)
}
