//! The client's state as a worker: its lease, its XID generator and its pending begin requests.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use accede_link::process;
use accede_link::session::{
    ClusterId, ConnectProblem, QueuedFrames, Role, SendSlot, TransactionFrames,
};
use accede_proto::{
    Xid, header,
    v1::{self, refusal::Code, transaction_event, transaction_request},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};
use tonic::metadata::AsciiMetadataValue;

use crate::{
    NoXid, Refusal,
    begins::{self, Begins},
    clock,
    error::Error,
    limits,
    registry::Registry,
    xid_generator::{LeaseTerms, XidGenerator},
};

/// Holds the reason why a transaction's begin request was refused. It is set at most once.
pub(crate) type RefusedCell = Arc<OnceLock<Refusal>>;

/// State shared by the session's task, the lease renewal and all transactions of the client.
#[derive(Debug)]
pub(crate) struct Worker {
    client_name: String,
    /// The client's random id, which stays the same across reconnects.
    client: u64,
    /// The application pinned the client to a cluster, so it never joins another.
    is_cluster_pinned: bool,
    pub(crate) registry: Registry,
    state: Mutex<State>,
    /// Notified when a lease is granted or there is capacity for more begin requests.
    changed: Notify,
    /// Notified when the lease should be renewed early.
    wants_renewal: Notify,
}

#[derive(Debug, Default)]
struct State {
    generator: XidGenerator,
    begins: Begins,
    /// The open transactions of this client.
    open: HashMap<Xid, RefusedCell>,
    opening_sent: Option<Instant>,
    /// Until this time, begins fail locally because the coordinator is overloaded.
    overloaded_until: Option<Instant>,
    shut_down: bool,
}

/// What the client has to wait for before it can begin a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Missing {
    /// A valid lease. Wait for [`Worker::changed`].
    Xid(NoXid),
    /// Room for another begin request that the coordinator has not confirmed yet. Wait for
    /// [`Worker::changed`].
    BeginCapacity,
    /// A slot in the session's queue.
    QueueSlot,
}

impl Worker {
    pub(crate) fn new(
        client_name: String,
        client: u64,
        is_cluster_pinned: bool,
        registry: Registry,
    ) -> Self {
        Self {
            client_name,
            client,
            is_cluster_pinned,
            registry,
            state: Mutex::default(),
            changed: Notify::new(),
            wants_renewal: Notify::new(),
        }
    }

    /// Returns the client's random id.
    pub(crate) fn client(&self) -> u64 {
        self.client
    }

    pub(crate) fn changed(&self) -> &Notify {
        &self.changed
    }

    pub(crate) fn wants_renewal(&self) -> &Notify {
        &self.wants_renewal
    }

    /// Generates an XID, stores its begin request and queues it. All of this happens under one
    /// lock, so that begins are sent in XID order.
    pub(crate) fn begin(
        &self,
        begin: &v1::Begin,
        under: Option<Xid>,
        slot: SendSlot<'_, TransactionFrames>,
    ) -> Result<Result<(Xid, RefusedCell), Missing>, Error> {
        let mut state = self.state.lock();
        if state.shut_down {
            return Err(Error::ShutDown);
        }
        // Refusing the transaction locally puts no load on the coordinator or the databases.
        let now = clock::now();
        if let Some(until) = state.overloaded_until.filter(|until| *until > now) {
            return Err(Error::Overloaded {
                retry_after: until - now,
            });
        }
        if state.begins.is_full() {
            return Ok(Err(Missing::BeginCapacity));
        }
        // If the process is paused right after reading the clock, the id is still unique, because
        // no other client gets this range. The coordinator then refuses the begin.
        let xid = match state.generator.generate(now) {
            Ok(xid) => xid,
            Err(reason) => {
                self.wants_renewal.notify_one();
                return Ok(Err(Missing::Xid(reason)));
            }
        };
        let begin = v1::Begin {
            xid: xid.as_u64(),
            ..begin.clone()
        };
        slot.send(begins::frame(&begin, under))
            .map_err(|_| Error::ShutDown)?;
        state.begins.keep(begin, under);
        let refused = RefusedCell::default();
        state.open.insert(xid, Arc::clone(&refused));
        Ok(Ok((xid, refused)))
    }

    /// Stops tracking a transaction that this process has finished with.
    pub(crate) fn forget(&self, xid: Xid) {
        self.state.lock().open.remove(&xid);
    }

    /// Makes all further begins fail.
    pub(crate) fn shut_down(&self) {
        self.state.lock().shut_down = true;
        self.changed.notify_waiters();
    }

    pub(crate) fn is_shut_down(&self) -> bool {
        self.state.lock().shut_down
    }

    /// Returns until when the holder of a named lock may keep working, or `None` if the lease under
    /// which the lock was acquired has ended.
    pub(crate) fn safe_until(&self, lock: Xid) -> Option<Instant> {
        let state = self.state.lock();
        state
            .generator
            .last_part_of(lock, limits::RENEW_AFTER_PART)
            .filter(|_| !state.shut_down)
    }

    /// Checks that there is a valid lease for generating XIDs.
    pub(crate) fn can_generate(&self) -> Result<(), NoXid> {
        let state = self.state.lock();
        match state.generator.times(limits::RENEW_AFTER_PART) {
            None => Err(NoXid::NoLease),
            Some((ends, _)) if clock::now() >= ends => Err(NoXid::LeaseEnded),
            Some(_) => Ok(()),
        }
    }

    /// Returns the worker number, the lease's expiry and the time at which to renew it.
    pub(crate) fn lease(&self) -> Option<(u16, Instant, Instant)> {
        let state = self.state.lock();
        let (ends, renew_at) = state.generator.times(limits::RENEW_AFTER_PART)?;
        Some((state.generator.worker()?, ends, renew_at))
    }

    /// Applies a new or renewed lease, which was requested at `sent`.
    pub(crate) fn granted(&self, lease: &v1::Lease, sent: Instant) -> Result<(), String> {
        self.grant(&mut self.state.lock(), lease, sent)
    }

    fn grant(&self, state: &mut State, lease: &v1::Lease, sent: Instant) -> Result<(), String> {
        let terms = LeaseTerms::from_wire(lease)?;
        if let Some(former) = state.generator.worker()
            && former != terms.worker
        {
            tracing::warn!(
                former,
                worker = terms.worker,
                "the coordinator assigned a different worker number"
            );
            give_up_begins(state);
        }
        state.generator.grant(terms, sent);
        // The lease reports the highest XID whose begin request is logged, or zero if there is
        // none.
        state.begins.logged_through(lease.begun_through);
        tracing::debug!(worker = terms.worker, ttl = ?terms.ttl, "acquired a lease");
        self.changed.notify_waiters();
        Ok(())
    }

    /// Handles the coordinator's report that the lease has ended.
    pub(crate) fn lease_over(&self, refusal: &v1::Refusal) {
        let mut state = self.state.lock();
        if let Some(worker) = state.generator.worker() {
            tracing::warn!(
                worker,
                reason = %refusal.message,
                "the lease has ended; its undecided transactions are rolled back"
            );
        }
        state.generator.end();
        give_up_begins(&mut state);
    }

    fn open_frame(&self, cluster: Option<ClusterId>) -> transaction_request::Body {
        let worker = self.state.lock().generator.worker();
        transaction_request::Body::Open(v1::OpenTransactionSession {
            client_name: self.client_name.clone(),
            client: self.client,
            worker: worker.map_or(0, u32::from),
            has_worker: worker.is_some(),
            require_proof: true,
            cluster_id: cluster.map_or_else(Default::default, |cluster| {
                cluster.as_bytes().to_vec().into()
            }),
        })
    }

    fn begin_refused(&self, refused: v1::BeginRefused) {
        let Some(xid) = Xid::from_u64(refused.xid) else {
            return;
        };
        let refusal = refused.refusal.unwrap_or_default();
        let pause = Duration::from_millis(refusal.retry_after_ms.into());
        let refusal = Refusal::from_wire(refusal);
        tracing::warn!(%xid, reason = %refusal, "the coordinator refused to begin a transaction");
        let mut state = self.state.lock();
        if refusal.code == Code::Overloaded {
            state.overloaded_until = Some(clock::now() + pause.min(limits::RETRY_PAUSE_LONGEST));
        }
        state.begins.refused(xid);
        if let Some(cell) = state.open.get(&xid) {
            // The refusal may already be recorded from an earlier attempt to send this begin
            // request.
            let _ = cell.set(refusal);
        }
        drop(state);
        self.changed.notify_waiters();
    }
}

/// Fails the unconfirmed begin requests of an ended lease, which the coordinator will no longer
/// accept.
fn give_up_begins(state: &mut State) {
    for (begin, _) in state.begins.take_all() {
        let cell = Xid::from_u64(begin.xid).and_then(|xid| state.open.get(&xid));
        if let Some(cell) = cell {
            let _ = cell.set(Refusal {
                code: Code::LeaseEnded,
                message: "the lease ended before the begin was logged; begin a new transaction"
                    .into(),
            });
        }
    }
}

impl Role<TransactionFrames> for Worker {
    fn headers(&self) -> Vec<(&'static str, AsciiMetadataValue)> {
        let name = self.client_name.rsplit_once('@').unwrap_or_default().0;
        let process = process::describe_service(name);
        let state = self.state.lock();
        // With this, a leader can let a transaction's calls run before it has logged the begin.
        let sent_through = state.begins.unlogged().last().map_or(0, |it| it.0.xid);
        vec![
            (header::PROCESS, process),
            (header::SENT_THROUGH, sent_through.into()),
        ]
    }

    fn opening(&self, cluster: Option<ClusterId>) -> transaction_request::Body {
        // Read the clock before sending, so that the lease expires here before it does on the
        // coordinator.
        self.state.lock().opening_sent = Some(clock::now());
        self.open_frame(cluster)
    }

    fn opened(
        &self,
        answer: transaction_event::Body,
        _cluster: ClusterId,
        queue: &QueuedFrames<'_, TransactionFrames>,
    ) -> Result<Vec<transaction_request::Body>, String> {
        let transaction_event::Body::Lease(lease) = answer else {
            return Err("the opening response is not a lease".into());
        };
        let mut state = self.state.lock();
        let sent = state
            .opening_sent
            .ok_or("received a lease before requesting one")?;
        self.grant(&mut state, &lease, sent)?;
        // Discard the queue under the lock. Queued begins are also in `begins`, so they would be
        // sent twice.
        queue.discard();
        let mut again: Vec<_> = state
            .begins
            .unlogged()
            .map(|(begin, under)| begins::frame(begin, *under))
            .collect();
        drop(state);
        again.extend(self.registry.frames());
        Ok(again)
    }

    fn opening_refused(&self, refusal: &v1::Refusal) {
        if refusal.code() == Code::LeaseEnded {
            self.lease_over(refusal);
        }
    }

    fn leaves_cluster(&self, _: &ConnectProblem) -> bool {
        let mut state = self.state.lock();
        if self.is_cluster_pinned || !state.open.is_empty() {
            return false;
        }
        // Drop the lease, so that no transaction begins until the next cluster grants one.
        state.generator.end();
        give_up_begins(&mut state);
        true
    }

    fn news(&self, news: transaction_event::Body) {
        match news {
            transaction_event::Body::BegunThrough(through) => {
                let mut state = self.state.lock();
                let was_full = state.begins.is_full();
                state.begins.logged_through(through.xid);
                drop(state);
                if was_full {
                    self.changed.notify_waiters();
                }
            }
            transaction_event::Body::BeginRefused(refused) => self.begin_refused(refused),
            transaction_event::Body::Refusal(refusal) if refusal.code() == Code::LeaseEnded => {
                self.lease_over(&refusal);
                self.wants_renewal.notify_one();
            }
            transaction_event::Body::Endpoints(news) => self.registry.update_endpoints(news),
            transaction_event::Body::Refusal(refusal) => {
                tracing::warn!(reason = %refusal.message, "the coordinator refused a message");
            }
            other => tracing::debug!(?other, "ignored an unexpected event"),
        }
    }
}
