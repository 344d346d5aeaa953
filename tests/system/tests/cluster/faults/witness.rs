//! Clients that keep calling every instance, whether or not it leads, and compare each answer with
//! all that were acknowledged before the call began.
//!
//! Calls do not wait for each other. So an instance that wakes up after it was deposed finds calls
//! that are newer than its successor's answers, and cannot answer them from its own state unnoticed.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use accede_proto::{
    Xid,
    v1::{
        BeginRequest, CommitRequest, Decision, GetOutcomeRequest, TakeLockRequest, TakeNumbers,
        locks_client::LocksClient, sequences_client::SequencesClient,
        transactions_client::TransactionsClient,
    },
};
use accede_tests::load::lost_decisions;
use accede_tm_client::{Options, TransactionClient};
use anyhow::{Context as _, Result, ensure};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use crate::world::{World, until};

/// The time between two calls to an instance.
const PACE: Duration = Duration::from_millis(100);
/// The same while it has not answered the last few, so that the load does not swamp a busy machine.
const SLOW_PACE: Duration = Duration::from_millis(400);
/// The timeout of a call and of its transaction.
const PATIENCE: Duration = Duration::from_secs(8);

/// What the coordinator promises its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Promise {
    /// An acknowledged commit is still there in the end.
    DurableCommits,
    /// A read sees every commit that was acknowledged before it began.
    CurrentReads,
    /// A sequence's numbers increase.
    RisingNumbers,
    /// Each worker's XIDs increase.
    RisingXids,
    /// Fencing tokens increase.
    RisingTokens,
}

/// The first evidence against each promise that was broken.
pub(super) type Broken = BTreeMap<Promise, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    UnaryCommit,
    Read,
    Number,
    SessionCommit,
    Lock,
}

const CALLS: [Call; 5] = [
    Call::UnaryCommit,
    Call::Read,
    Call::Number,
    Call::SessionCommit,
    Call::Lock,
];

/// What was acknowledged up to some moment.
#[derive(Clone, Default)]
struct Known {
    /// How many calls had begun.
    calls: u64,
    last_commit: Option<u64>,
    /// The highest value of each series: a promise, and for XIDs a worker.
    highest: BTreeMap<(Promise, u16), u64>,
}

#[derive(Default)]
struct History {
    known: Known,
    commits: Vec<(u64, Decision)>,
    issued: HashSet<(Promise, u64)>,
    /// The number of the newest call of each kind that each instance has answered.
    answered: BTreeMap<(u8, Call), u64>,
    broken: Broken,
}

impl History {
    fn issued(&mut self, series: (Promise, u16), value: u64, before: &Known) {
        let earlier = before.highest.get(&series).copied();
        if !self.issued.insert((series.0, value)) || earlier >= Some(value) {
            let evidence = format!("{value} was issued twice, or after {earlier:?}");
            self.broken.entry(series.0).or_insert(evidence);
        }
        let highest = self.known.highest.entry(series).or_default();
        *highest = value.max(*highest);
    }

    fn committed(&mut self, xid: u64, before: &Known) {
        let worker = Xid::from_u64(xid).unwrap().parts().worker;
        self.issued((Promise::RisingXids, worker), xid, before);
        self.commits.push((xid, Decision::Commit));
        self.known.last_commit = Some(xid);
    }
}

pub(super) struct Witness {
    history: Arc<Mutex<History>>,
    callers: JoinSet<()>,
}

impl Witness {
    pub(super) fn start(world: &World) -> Result<Self> {
        let (history, mut callers) = (Arc::default(), JoinSet::new());
        for &instance in &world.configured {
            let caller = Caller {
                instance,
                channel: Endpoint::from_shared(world.url(instance))?.connect_lazy(),
                client: TransactionClient::builder(world.url(instance)).build()?,
                history: Arc::clone(&history),
            };
            callers.spawn(Arc::new(caller).keep_calling());
        }
        Ok(Self { history, callers })
    }

    /// The number of calls that have begun.
    pub(super) fn calls(&self) -> u64 {
        self.history.lock().unwrap().known.calls
    }

    /// Whether any call after this number of calls was answered.
    pub(super) fn has_answer_after(&self, calls: u64) -> bool {
        let history = self.history.lock().unwrap();
        history.answered.values().any(|number| *number > calls)
    }

    /// Waits until an instance has answered a new call of each kind.
    pub(super) async fn until_served_by(&self, instance: u8) -> Result<()> {
        let calls = self.calls();
        until(async || {
            let history = self.history.lock().unwrap();
            for call in CALLS {
                let is_served = history.answered.get(&(instance, call)) > Some(&calls);
                ensure!(is_served, "instance {instance} answers no {call:?}");
            }
            Ok(())
        })
        .await
    }

    /// Stops calling, and asks the leader for every commit that was acknowledged.
    pub(super) async fn finish(mut self, world: &World) -> Result<Broken> {
        self.callers.shutdown().await;
        let (commits, mut broken) = {
            let history = self.history.lock().unwrap();
            (history.commits.clone(), history.broken.clone())
        };
        let lost = until(async || {
            let lost = lost_decisions(&world.url(world.leader().await?), &commits).await?;
            // The leader has changed meanwhile.
            let is_answered = |one: &String| !one.contains("code: Unavailable");
            ensure!(lost.iter().all(is_answered), "{lost:?}");
            Ok(lost)
        });
        let first = lost.await?.into_iter().next();
        broken.extend(first.map(|evidence| (Promise::DurableCommits, evidence)));
        Ok(broken)
    }
}

struct Caller {
    instance: u8,
    /// For unary calls, which this instance must answer or forward.
    channel: Channel,
    /// Follows the leader, and makes its XIDs from a lease.
    client: TransactionClient,
    history: Arc<Mutex<History>>,
}

impl Caller {
    async fn keep_calling(self: Arc<Self>) {
        let (mut pace, mut calls) = (interval(PACE), JoinSet::new());
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for call in CALLS.into_iter().cycle() {
            pace.tick().await;
            while calls.try_join_next().is_some() {}
            if calls.len() >= 2 {
                pace.reset_after(SLOW_PACE);
            }
            let caller = Arc::clone(&self);
            calls.spawn(async move {
                let before = caller.record(|history| {
                    history.known.calls += 1;
                    history.known.clone()
                });
                // An error promises nothing.
                if let Ok(Ok(())) = timeout(PATIENCE, caller.call(call, &before)).await {
                    caller.record(|history| {
                        let newest = history.answered.entry((caller.instance, call)).or_default();
                        *newest = before.calls.max(*newest);
                    });
                }
            });
        }
    }

    fn record<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.history.lock().unwrap())
    }

    async fn call(&self, call: Call, before: &Known) -> Result<()> {
        match call {
            Call::UnaryCommit => {
                let xid = self.commit().await?;
                self.record(|history| history.committed(xid, before));
            }
            Call::SessionCommit => {
                let options = Options::new("witness").timeout(PATIENCE);
                let transaction = self.client.begin(options).await?;
                let xid = transaction.xid().as_u64();
                transaction.commit().await?;
                self.record(|history| history.committed(xid, before));
            }
            Call::Read => {
                self.read(before.last_commit.context("no commit yet")?)
                    .await?
            }
            Call::Number => {
                let request = TakeNumbers {
                    sequence: "invoice".to_owned(),
                    count: 1,
                    above: 0,
                };
                let mut sequences = SequencesClient::new(self.channel.clone());
                let number = sequences.take(request).await?.into_inner().last;
                self.record(|history| history.issued((Promise::RisingNumbers, 0), number, before));
            }
            Call::Lock => {
                let request = TakeLockRequest {
                    name: "job".to_owned(),
                    term_ms: 1_000,
                    shared: true,
                    ..TakeLockRequest::default()
                };
                let mut locks = LocksClient::new(self.channel.clone());
                let token = locks.take(request).await?.into_inner().token;
                self.record(|history| history.issued((Promise::RisingTokens, 0), token, before));
            }
        }
        Ok(())
    }

    async fn commit(&self) -> Result<u64> {
        let mut transactions = TransactionsClient::new(self.channel.clone());
        let request = BeginRequest {
            name: "witness".to_owned(),
            timeout_ms: PATIENCE.as_millis() as u32,
            parent: 0,
            require_proof: false,
        };
        let xid = transactions.begin(request).await?.into_inner().xid;
        let outcome = transactions.commit(CommitRequest { xid }).await?;
        ensure!(outcome.get_ref().decision() == Decision::Commit);
        Ok(xid)
    }

    async fn read(&self, xid: u64) -> Result<()> {
        let mut transactions = TransactionsClient::new(self.channel.clone());
        let evidence = match transactions.get_outcome(GetOutcomeRequest { xid }).await {
            Ok(found) if found.get_ref().decision() == Decision::Commit => return Ok(()),
            Err(status) if status.code() != Code::NotFound => return Err(status.into()),
            other => format!("instance {} has for {xid:016x}: {other:?}", self.instance),
        };
        self.record(|history| {
            history
                .broken
                .entry(Promise::CurrentReads)
                .or_insert(evidence);
        });
        Ok(())
    }
}
