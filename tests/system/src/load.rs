//! Runs two-branch transactions and records the responses that their clients received.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use accede_proto::v1::{
    Action, BranchDone, Decision, GetOutcomeRequest, Mode, RegisterBranch, RequestId,
    branches_client::BranchesClient, transactions_client::TransactionsClient,
};
use accede_tm_client::{CommitError, Options, TransactionClient};
use rand::RngExt as _;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::agent::{AGENT, Actions, RESOURCES};

/// The decisions that were acknowledged to clients, with their XIDs.
pub type Acks = Arc<Mutex<Vec<(u64, Decision)>>>;

/// The number of rows that the clients compete for: few enough that requests wait for each other.
const ROWS: u8 = 64;

/// A group of concurrent clients that stops when dropped.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
    /// The decisions that were acknowledged to the clients.
    pub acks: Acks,
}

impl Load {
    /// Starts this number of clients against one coordinator.
    ///
    /// # Errors
    /// If the address is not a URL.
    pub fn start(url: &str, clients: u64, acks: Acks) -> anyhow::Result<Self> {
        let transactions = TransactionClient::builder(url)
            .name("load")
            .begin_patience(Duration::from_secs(20))
            .decision_patience(Duration::from_secs(20))
            .build()?;
        let channel = Endpoint::from_shared(url.to_owned())?.connect_lazy();
        let stop = Arc::new(AtomicBool::new(false));
        let numbers = Arc::new(AtomicU64::new(rand::rng().random::<u32>().into()));
        // Each load uses its own rows, because the undecided transactions of an earlier load hold
        // their row locks until its lease expires.
        let row_prefix = rand::rng().random();
        let mut tasks = JoinSet::new();
        for _ in 0..clients {
            let mut client = Client {
                row_prefix,
                transactions: transactions.clone(),
                branches: BranchesClient::new(channel.clone()),
                numbers: Arc::clone(&numbers),
            };
            let (stop, acks) = (Arc::clone(&stop), Arc::clone(&acks));
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    if let Some(ack) = client.one_transaction().await {
                        acks.lock().expect("not poisoned").push(ack);
                    }
                }
            });
        }
        Ok(Self { stop, tasks, acks })
    }

    /// Stops the load after every client has finished its current transaction.
    pub async fn finish(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while self.tasks.join_next().await.is_some() {}
    }

    /// Aborts every client, even in the middle of a transaction.
    pub async fn abort(mut self) {
        self.tasks.shutdown().await;
    }
}

struct Client {
    row_prefix: [u8; 4],
    transactions: TransactionClient,
    branches: BranchesClient<Channel>,
    numbers: Arc<AtomicU64>,
}

impl Client {
    /// Runs a transaction and returns its acknowledged decision, or `None` if the outcome is
    /// unknown.
    async fn one_transaction(&mut self) -> Option<(u64, Decision)> {
        let options = Options::new("crash").timeout(Duration::from_secs(20));
        let transaction = self.transactions.begin(options).await.ok()?;
        let xid = transaction.xid().as_u64();
        let (row, fails) = (
            rand::rng().random_range(0..ROWS),
            rand::rng().random_ratio(1, 5),
        );
        for (branch, resource) in (1..).zip(RESOURCES) {
            if !self.branch(xid, branch, resource, row).await {
                let rolled_back = transaction.rollback("a branch was refused").await;
                return rolled_back.ok().map(|_| (xid, Decision::RollBack));
            }
        }
        if fails {
            let rolled_back = transaction.rollback("the business says no").await;
            return rolled_back.ok().map(|_| (xid, Decision::RollBack));
        }
        match transaction.commit().await {
            Ok(_) => Some((xid, Decision::Commit)),
            Err(CommitError::RolledBack { .. }) => Some((xid, Decision::RollBack)),
            Err(_) => None,
        }
    }

    async fn branch(&mut self, xid: u64, branch: u32, resource: &str, row: u8) -> bool {
        let register = RegisterBranch {
            xid,
            request: Some(RequestId {
                client: AGENT,
                sequence: self.numbers.fetch_add(1, Ordering::Relaxed),
            }),
            resource: resource.to_owned(),
            mode: Mode::At.into(),
            row_locks: vec![[&self.row_prefix[..], &[row]].concat().into()],
            wait_limit_ms: 2_000,
            holds_local_locks: true,
            agent: AGENT,
            ..Default::default()
        };
        // A failed request may still have arrived, so retries reuse its request id.
        for _ in 0..50 {
            match self.branches.register(register.clone()).await {
                Ok(registered) => {
                    assert_eq!(
                        registered.into_inner().branch,
                        branch,
                        "branches are numbered in order"
                    );
                    return self.done(xid, branch).await;
                }
                Err(status) if status.metadata().contains_key("accede-refusal") => return false,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        false
    }

    async fn done(&mut self, xid: u64, branch: u32) -> bool {
        for _ in 0..50 {
            match self.branches.done(BranchDone { xid, branch }).await {
                Ok(_) => return true,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        false
    }
}

/// The number of concurrent outcome queries.
const CHECKERS: usize = 32;

/// Lists the acknowledged decisions that the coordinator has lost or changed.
///
/// # Errors
/// If the coordinator cannot be reached.
pub async fn lost_decisions(url: &str, acks: &[(u64, Decision)]) -> anyhow::Result<Vec<String>> {
    let client = TransactionsClient::connect(url.to_owned()).await?;
    let mut checkers = JoinSet::new();
    for part in acks.chunks(acks.len().div_ceil(CHECKERS).max(1)) {
        let (mut client, part) = (client.clone(), part.to_vec());
        checkers.spawn(async move {
            let mut lost = Vec::new();
            for (xid, acknowledged) in part {
                let outcome = client.get_outcome(GetOutcomeRequest { xid }).await;
                match outcome {
                    Ok(found) if found.get_ref().decision() == acknowledged => {}
                    other => lost.push(format!(
                        "{xid:016x}: promised {acknowledged:?}, found {other:?}"
                    )),
                }
            }
            lost
        });
    }
    Ok(checkers.join_all().await.into_iter().flatten().collect())
}

/// Lists the branches whose phase-two action contradicts the acknowledged decision.
///
/// # Panics
/// If another holder of the lock panicked.
#[must_use]
pub fn mismatched_branches(acks: &[(u64, Decision)], done: &Actions) -> Vec<String> {
    let done = done.lock().expect("not poisoned");
    let acknowledged: std::collections::HashMap<_, _> = acks.iter().copied().collect();
    let mismatched = done.iter().filter_map(|((xid, branch), action)| {
        let expected = match acknowledged.get(xid)? {
            Decision::Commit => Action::Commit,
            _ => Action::RollBack,
        };
        let ok = *action == expected;
        (!ok).then(|| format!("branch {branch} of {xid:016x}: {action:?}, promised {expected:?}"))
    });
    mismatched.collect()
}
