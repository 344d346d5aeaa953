//! A fake agent without a database that responds to every phase-two order and records it.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use accede_proto::v1::{
    Action, BranchFinished, BranchRequest, Empty, OpenBranchSession, Order, Resource, branch_event,
    branch_finished, branch_request, branches_client::BranchesClient,
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;

/// The phase-two action that was applied to each branch, by XID and branch number.
pub type Actions = Arc<Mutex<HashMap<(u64, u32), Action>>>;

/// The resources that the agent serves.
pub const RESOURCES: [&str; 2] = ["a", "b"];

/// The id by which the fake agent's process identifies itself to the coordinator.
pub const AGENT: u64 = 77;

/// An agent that reattaches whenever its stream breaks. It stops when dropped.
#[derive(Debug)]
pub struct Agent {
    task: JoinHandle<()>,
    /// The actions that the agent has applied.
    pub done: Actions,
}

impl Agent {
    /// Starts an agent that connects to `url` and records its actions in `done`.
    #[must_use]
    pub fn start(url: String, done: Actions) -> Self {
        let carried = Arc::clone(&done);
        let task = tokio::spawn(async move {
            loop {
                // These tests break the stream on purpose, so ignore the error and reconnect.
                let _ = serve(&url, &carried).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        Self { task, done }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(url: &str, done: &Actions) -> anyhow::Result<()> {
    let mut client = BranchesClient::connect(url.to_owned()).await?;
    let (requests, stream) = mpsc::channel(1024);
    let resources = RESOURCES.iter().enumerate().map(|(i, name)| Resource {
        name: (*name).to_owned(),
        database_id: vec![i as u8 + 1; 16].into(),
    });
    let open = OpenBranchSession {
        agent_name: "test".into(),
        agent: AGENT,
        resources: resources.collect(),
        ..Default::default()
    };
    requests
        .send(request(1, branch_request::Body::Open(open)))
        .await?;
    let mut events = client
        .session(ReceiverStream::new(stream))
        .await?
        .into_inner();
    while let Some(event) = events.message().await? {
        if let Some(branch_event::Body::Order(order)) = event.body {
            let finished = carry_out(&order, done);
            requests
                .send(request(0, branch_request::Body::Finished(finished)))
                .await?;
        }
    }
    Ok(())
}

fn request(tag: u64, body: branch_request::Body) -> BranchRequest {
    BranchRequest {
        tag,
        body: Some(body),
    }
}

fn carry_out(order: &Order, done: &Actions) -> BranchFinished {
    let before = done
        .lock()
        .expect("not poisoned")
        .insert((order.xid, order.branch), order.action());
    // An order may be repeated, but never with a different action.
    assert!(
        before.is_none_or(|action| action == order.action()),
        "branch {} of {:016x} got the order {before:?} and then {:?}",
        order.branch,
        order.xid,
        order.action()
    );
    BranchFinished {
        xid: order.xid,
        branch: order.branch,
        attempt: order.attempt,
        epoch: order.epoch,
        resource: order.resource.clone(),
        result: Some(branch_finished::Result::Finished(Empty {})),
        ..BranchFinished::default()
    }
}
