//! A load generator that keeps a number of transactions in flight over one client session and one
//! agent session.
//!
//! There is no task per transaction: each response advances its transaction by one step. A
//! transaction consists of a one-way begin, two pairs of register and done, a commit, and two
//! orders that get the response "finished". When all of its messages are acknowledged, the next
//! transaction replaces it.

mod arrivals;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use accede_proto::v1::{
    self, branch_event, branch_request, branches_client::BranchesClient, transaction_event,
    transaction_request, transactions_client::TransactionsClient,
};
use anyhow::{Context as _, anyhow, bail};
use futures_util::StreamExt as _;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Streaming, transport::Endpoint};

use super::{CONNECTION_WINDOW_BYTES, READ_CHUNK, STREAM_WINDOW_BYTES, ids::Ids, outbox::Outbox};
use crate::{
    branches::{branch_message, finished},
    clock,
};

/// The resource name under which the load generator attaches.
const RESOURCE: &str = "bench-db";

/// The timeout of each transaction, which is far longer than any should take.
const TIMEOUT_MS: u32 = 60_000;
/// The size of a row lock's key, similar to an agent's: a table name and a primary key.
const LOCK_BYTES: usize = 30;
/// How long it may take to open the sessions, or to finish the transactions in flight.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The histograms' upper bound, in microseconds.
const MAX_LATENCY_US: u64 = 60_000_000;

/// The high bits of a request's tag give its kind, and the low bits give its transaction's slot.
const DONE: u64 = 1 << 62;
const FINISHED: u64 = 1 << 61;
const SESSION: u64 = 1 << 60;
const SLOT_MASK: u64 = SESSION - 1;

/// The progress of a transaction in flight.
#[derive(Default)]
struct Transaction {
    xid: u64,
    /// The transaction's sequence number within this load.
    number: u64,
    started: Option<Instant>,
    /// When the commit response or a phase-two order arrived, whichever was first.
    decision_seen: Option<Instant>,
    registered: u32,
    /// How many `Done` and `Finished` messages the coordinator has acknowledged.
    acknowledged: u32,
    decided: bool,
}

struct Shared {
    transactions: Arc<Outbox<v1::TransactionRequest>>,
    branches: Arc<Outbox<v1::BranchRequest>>,
    process: u64,
    ids: Mutex<Ids>,
    slots: Vec<Mutex<Transaction>>,
    by_xid: Mutex<HashMap<u64, usize>>,
    stopping: AtomicBool,
    active: AtomicUsize,
    completed: AtomicU64,
    received: AtomicU64,
    latency: Mutex<Histogram<u64>>,
    phase_two: Mutex<Histogram<u64>>,
    failure: Mutex<Option<String>>,
    changed: Notify,
    /// The state of an open-loop load, which starts transactions at a fixed rate. If it is `None`,
    /// a transaction starts whenever another completes.
    arrivals: Mutex<Option<arrivals::Arrivals>>,
}

/// A running load generator.
pub(crate) struct Load {
    shared: Arc<Shared>,
    readers: JoinSet<()>,
}

/// Counters at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Counts {
    /// When the counters were read.
    pub(crate) at: Instant,
    /// The number of completed transactions.
    pub(crate) completed: u64,
    /// Messages sent and received.
    pub(super) messages: u64,
}

impl Load {
    /// Opens a client session and an agent session at `address`, and starts `in_flight`
    /// transactions.
    ///
    /// # Errors
    /// Fails if no coordinator responds at the address.
    pub(crate) async fn start(address: &str, in_flight: usize) -> anyhow::Result<Self> {
        let open = Self::open(address, in_flight);
        let load = timeout(TIMEOUT, open)
            .await
            .with_context(|| format!("no session with {address} within {TIMEOUT:?}"))??;
        for slot in 0..in_flight {
            load.shared.begin(slot);
        }
        Ok(load)
    }

    async fn open(address: &str, in_flight: usize) -> anyhow::Result<Self> {
        let process = rand::random();
        let (transactions, branches) = (Outbox::new(), Outbox::new());
        transactions.push(request(
            SESSION,
            transaction_request::Body::Open(v1::OpenTransactionSession {
                client_name: "bench".to_owned(),
                client: process,
                ..v1::OpenTransactionSession::default()
            }),
        ));
        branches.push(branch_message(
            SESSION,
            branch_request::Body::Open(v1::OpenBranchSession {
                agent_name: "bench".to_owned(),
                agent: process,
                resources: vec![v1::Resource {
                    name: RESOURCE.to_owned(),
                    database_id: vec![9; 16].into(),
                }],
                ..Default::default()
            }),
        ));
        let channel = || {
            Endpoint::from_shared(address.to_owned()).map(|endpoint| {
                endpoint
                    .tcp_nodelay(true)
                    .initial_stream_window_size(STREAM_WINDOW_BYTES)
                    .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            })
        };
        let mut attached = BranchesClient::new(channel()?.connect().await?)
            .session(branches.drain())
            .await?
            .into_inner();
        match attached.message().await?.and_then(|event| event.body) {
            Some(branch_event::Body::Attached(_)) => {}
            other => bail!("the branch session was not opened: {other:?}"),
        }
        let mut events = TransactionsClient::new(channel()?.connect().await?)
            .session(transactions.drain())
            .await?
            .into_inner();
        let lease = match events.message().await?.and_then(|event| event.body) {
            Some(transaction_event::Body::Lease(lease)) => lease,
            other => bail!("the transaction session was not opened: {other:?}"),
        };
        let histogram = Histogram::new_with_bounds(1, MAX_LATENCY_US, 3)?;
        let shared = Arc::new(Shared {
            transactions,
            branches,
            process,
            ids: Mutex::new(Ids::new(&lease)?),
            slots: (0..in_flight).map(|_| Mutex::default()).collect(),
            by_xid: Mutex::new(HashMap::with_capacity(in_flight)),
            stopping: AtomicBool::new(false),
            active: AtomicUsize::new(0),
            completed: AtomicU64::new(0),
            received: AtomicU64::new(2),
            latency: Mutex::new(histogram.clone()),
            phase_two: Mutex::new(histogram),
            failure: Mutex::new(None),
            changed: Notify::new(),
            arrivals: Mutex::default(),
        });
        let mut readers = JoinSet::new();
        let ttl = Duration::from_millis(lease.ttl_ms.into());
        readers.spawn(Arc::clone(&shared).renew(lease.worker, ttl / 3));
        readers.spawn(Arc::clone(&shared).read(events, Shared::transaction_event));
        readers.spawn(Arc::clone(&shared).read(attached, Shared::branch_event));
        Ok(Self { shared, readers })
    }

    /// Discards the latencies recorded so far.
    pub(super) fn reset_latency(&self) {
        self.shared.latency.lock().reset();
        self.shared.phase_two.lock().reset();
    }

    /// Returns the latencies from begin to the commit response, in microseconds.
    pub(crate) fn latency(&self) -> Histogram<u64> {
        self.shared.latency.lock().clone()
    }

    /// Returns the latencies from the first sign of the decision to completion, in microseconds.
    pub(super) fn phase_two(&self) -> Histogram<u64> {
        self.shared.phase_two.lock().clone()
    }

    /// Returns a snapshot of the counters.
    pub(crate) fn counts(&self) -> Counts {
        let shared = &self.shared;
        Counts {
            at: clock::now(),
            completed: shared.completed.load(SeqCst),
            messages: shared.received.load(SeqCst)
                + shared.transactions.pushed()
                + shared.branches.pushed(),
        }
    }

    /// Lets the load run for `time`.
    ///
    /// # Errors
    /// Returns the first failure that has occurred.
    pub(crate) async fn run_for(&self, time: Duration) -> anyhow::Result<()> {
        let _ = timeout(time, self.until(|shared| shared.failure.lock().is_some())).await;
        self.failure()
    }

    /// Lets the load run for `time`, and returns the counters. On a slow machine, it runs longer,
    /// until more transactions have ended than were in flight at the start.
    ///
    /// # Errors
    /// Fails if the load has failed, or if transactions do not complete in time.
    pub(super) async fn measure(
        &self,
        start: &Counts,
        in_flight: usize,
        time: Duration,
    ) -> anyhow::Result<Counts> {
        loop {
            self.run_for(time).await?;
            let now = self.counts();
            let ended = now.completed - start.completed;
            if ended > in_flight as u64 {
                return Ok(now);
            }
            if now.at - start.at > TIMEOUT {
                bail!("only {ended} transactions ended within {TIMEOUT:?}");
            }
        }
    }

    /// Waits for the transactions in flight to complete, and closes the sessions.
    ///
    /// # Errors
    /// Fails if the load has failed, or if transactions do not complete in time.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        let shared = &self.shared;
        shared.stopping.store(true, SeqCst);
        let over =
            |shared: &Shared| shared.active.load(SeqCst) == 0 || shared.failure.lock().is_some();
        if timeout(TIMEOUT, self.until(over)).await.is_err() {
            let left = shared.active.load(SeqCst);
            bail!("{left} transactions did not end within {TIMEOUT:?}");
        }
        self.failure()?;
        let close = transaction_request::Body::Close(v1::CloseTransactionSession {});
        shared.transactions.push(request(0, close));
        // Wait briefly for the coordinator to close the session. Nothing after this point is
        // measured.
        let _ = timeout(Duration::from_millis(200), self.readers.join_next()).await;
        self.readers.shutdown().await;
        Ok(())
    }

    fn failure(&self) -> anyhow::Result<()> {
        match &*self.shared.failure.lock() {
            Some(failure) => Err(anyhow!("{failure}")),
            None => Ok(()),
        }
    }

    async fn until(&self, condition: impl Fn(&Shared) -> bool) {
        loop {
            let changed = self.shared.changed.notified();
            if condition(&self.shared) {
                return;
            }
            changed.await;
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.transactions.close();
        self.shared.branches.close();
    }
}

impl Shared {
    /// Starts a transaction in this slot, unless the load is stopping.
    fn begin(&self, slot: usize) {
        if self.stopping.load(SeqCst) {
            return;
        }
        let (xid, number) = {
            // Hold the lock while sending, because begins must be sent in XID order.
            let mut ids = self.ids.lock();
            let Some(xid) = ids.make() else {
                return self.fail("the lease's id range is exhausted".to_owned());
            };
            let begin = v1::Begin {
                xid: xid.as_u64(),
                name: "bench".to_owned(),
                timeout_ms: TIMEOUT_MS,
                parent: 0,
            };
            self.transactions
                .push(request(0, transaction_request::Body::Begin(begin)));
            (xid.as_u64(), ids.made())
        };
        self.active.fetch_add(1, SeqCst);
        *self.slots[slot].lock() = Transaction {
            xid,
            number,
            started: Some(clock::now()),
            ..Transaction::default()
        };
        self.by_xid.lock().insert(xid, slot);
        self.register(slot, xid, number * 2);
    }

    fn register(&self, slot: usize, xid: u64, sequence: u64) {
        let register = v1::RegisterBranch {
            xid,
            request: Some(v1::RequestId {
                client: self.process,
                sequence,
            }),
            resource: RESOURCE.to_owned(),
            mode: v1::Mode::At.into(),
            row_locks: vec![lock_key(self.process, xid, sequence).into()],
            wait_limit_ms: 5_000,
            holds_local_locks: true,
            agent: self.process,
            ..Default::default()
        };
        let body = branch_request::Body::Register(register);
        self.branches.push(branch_message(slot as u64 + 1, body));
    }

    fn transaction_event(&self, event: v1::TransactionEvent) {
        use transaction_event::Body;
        match event.body {
            Some(Body::Outcome(outcome)) => {
                let slot = (event.tag & SLOT_MASK).wrapping_sub(1) as usize;
                if outcome.decision() != v1::Decision::Commit {
                    return self.fail(format!("a transaction did not commit: {outcome:?}"));
                }
                self.decided(slot, outcome.xid);
            }
            Some(Body::Lease(lease)) => self.ids.lock().extend(&lease),
            Some(Body::BegunThrough(_)) => {}
            Some(Body::BeginRefused(refused)) => self.begin_refused(&refused),
            other => self.fail(format!(
                "unexpected event on the transaction session: {other:?}"
            )),
        }
    }

    fn branch_event(&self, event: v1::BranchEvent) {
        use branch_event::Body;
        let slot = (event.tag & SLOT_MASK).wrapping_sub(1) as usize;
        match event.body {
            Some(Body::Registered(registered)) => self.registered(slot, registered.branch),
            Some(Body::Accepted(_)) => self.acknowledged(slot),
            Some(Body::Refusal(_)) if self.has_arrivals() => self.branch_refused(slot),
            Some(Body::Order(order)) => self.handle_order(order),
            other => self.fail(format!("unexpected event on the branch session: {other:?}")),
        }
    }

    fn registered(&self, slot: usize, branch: u32) {
        let Some(transaction) = self.slots.get(slot) else {
            return self.fail(format!("a response to a request that was not sent: {slot}"));
        };
        let (xid, number, registered) = {
            let mut transaction = transaction.lock();
            transaction.registered += 1;
            (transaction.xid, transaction.number, transaction.registered)
        };
        let done = branch_request::Body::Done(v1::BranchDone { xid, branch });
        self.branches
            .push(branch_message(DONE | (slot as u64 + 1), done));
        if registered == 1 {
            self.register(slot, xid, number * 2 + 1);
        } else {
            let commit = transaction_request::Body::Commit(v1::CommitRequest { xid });
            self.transactions.push(request(slot as u64 + 1, commit));
        }
    }

    fn handle_order(&self, order: v1::Order) {
        let known = self.by_xid.lock().get(&order.xid).copied();
        let (Some(slot), v1::Action::Commit) = (known, order.action()) else {
            return self.fail(format!("an unexpected order: {order:?}"));
        };
        self.slots[slot]
            .lock()
            .decision_seen
            .get_or_insert_with(clock::now);
        let tag = FINISHED | (slot as u64 + 1);
        self.branches.push(branch_message(tag, finished(order)));
    }

    fn acknowledged(&self, slot: usize) {
        self.step(slot, |transaction| transaction.acknowledged += 1);
    }

    fn decided(&self, slot: usize, xid: u64) {
        let started = self.step(slot, |transaction| {
            transaction.decided = transaction.xid == xid;
            transaction.decision_seen.get_or_insert_with(clock::now);
            transaction.started
        });
        if let Some(Some(started)) = started {
            record(&self.latency, started);
        }
    }

    /// Applies `change` to the transaction in this slot. If that completes it, a closed-loop load
    /// starts the next one.
    fn step<T>(&self, slot: usize, change: impl FnOnce(&mut Transaction) -> T) -> Option<T> {
        let Some(transaction) = self.slots.get(slot) else {
            self.fail(format!("a response to a request that was not sent: {slot}"));
            return None;
        };
        let (result, over) = {
            let mut transaction = transaction.lock();
            let result = change(&mut transaction);
            // Each of the two branches sends one `Done` and one `Finished`.
            let over = transaction.decided && transaction.acknowledged == 4;
            let decision_seen = transaction.decision_seen.filter(|_| over);
            (
                result,
                decision_seen.map(|decision_seen| (transaction.xid, decision_seen)),
            )
        };
        if let Some((xid, decision_seen)) = over {
            record(&self.phase_two, decision_seen);
            self.by_xid.lock().remove(&xid);
            self.completed.fetch_add(1, SeqCst);
            if self.active.fetch_sub(1, SeqCst) == 1 {
                self.changed.notify_waiters();
            }
            if !self.has_arrivals() {
                self.begin(slot);
            }
        }
        Some(result)
    }

    fn fail(&self, problem: String) {
        self.failure.lock().get_or_insert(problem);
        self.stopping.store(true, SeqCst);
        self.changed.notify_waiters();
    }

    async fn read<T>(self: Arc<Self>, events: Streaming<T>, take: fn(&Self, T)) {
        let mut chunks = events.ready_chunks(READ_CHUNK);
        while let Some(chunk) = chunks.next().await {
            self.received.fetch_add(chunk.len() as u64, SeqCst);
            for event in chunk {
                match event {
                    Ok(event) => take(&self, event),
                    Err(status) => return self.fail(format!("a session failed: {status}")),
                }
            }
        }
        if self.active.load(SeqCst) > 0 {
            self.fail("a session was closed by the peer".to_owned());
        }
    }

    async fn renew(self: Arc<Self>, worker: u32, every: Duration) {
        loop {
            sleep(every).await;
            let renew = transaction_request::Body::Renew(v1::RenewLease { worker });
            self.transactions.push(request(SESSION, renew));
        }
    }
}

fn record(times: &Mutex<Histogram<u64>>, since: Instant) {
    let micros = (clock::now() - since).as_micros() as u64;
    times.lock().saturating_record(micros.max(1));
}

fn request(tag: u64, body: transaction_request::Body) -> v1::TransactionRequest {
    v1::TransactionRequest {
        tag,
        body: Some(body),
    }
}

/// Builds a unique lock key, so that no transaction waits for another.
fn lock_key(process: u64, xid: u64, sequence: u64) -> Vec<u8> {
    let mut key = b"stock:".to_vec();
    for part in [process, xid, sequence] {
        key.extend_from_slice(&part.to_be_bytes());
    }
    debug_assert_eq!(key.len(), LOCK_BYTES);
    key
}
