//! The client's state as a worker: its lease, its XID generator and its pending begin requests.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use accede_link::session::{
    ClusterId, ConnectProblem, QueuedFrames, Role, SendSlot, TransactionFrames,
};
use accede_proto::{
    Xid,
    v1::{self, refusal::Code, transaction_event, transaction_request},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{
    NoXid, Refusal,
    begins::{self, Begins},
    clock,
    error::Error,
    limits,
    registry::Registry,
    xid_generator::{LeaseTerms, XidGenerator},
};

/// Why a begun transaction cannot go on; set at most once.
pub(crate) type RefusedCell = Arc<OnceLock<Refusal>>;

/// What the session's task, the renewal and all transactions of the process share.
#[derive(Debug)]
pub(crate) struct Worker {
    client_name: String,
    /// Random; a reconnect shows the same one.
    client: u64,
    /// The application has named the cluster: no other one will do.
    is_cluster_pinned: bool,
    pub(crate) registry: Registry,
    state: Mutex<State>,
    /// Told when a lease came or room for begins.
    changed: Notify,
    /// Told when a lease should be renewed before its time.
    wants_renewal: Notify,
}

#[derive(Debug, Default)]
struct State {
    generator: XidGenerator,
    begins: Begins,
    /// One for each open transaction of this process.
    open: HashMap<Xid, RefusedCell>,
    opening_sent: Option<Instant>,
    /// Until then, the coordinator wants no begins.
    overloaded_until: Option<Instant>,
    shut_down: bool,
}

/// What a begin has to wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Missing {
    /// A live lease: [`Worker::changed`] tells.
    Xid(NoXid),
    /// Room among the begins that are not logged: [`Worker::changed`] tells.
    BeginCapacity,
    /// Room in the session's queue.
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

    /// The random number of this process.
    pub(crate) fn client(&self) -> u64 {
        self.client
    }

    pub(crate) fn changed(&self) -> &Notify {
        &self.changed
    }

    pub(crate) fn wants_renewal(&self) -> &Notify {
        &self.wants_renewal
    }

    /// Makes an XID, keeps its begin and queues it, in one step: so begins go out
    /// in the order of their XIDs.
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
        // Refused here, a transaction costs the coordinator and the databases nothing.
        let now = clock::now();
        if let Some(until) = state.overloaded_until.filter(|until| *until > now) {
            return Err(Error::Overloaded {
                retry_after: until - now,
            });
        }
        if state.begins.is_full() {
            return Ok(Err(Missing::BeginCapacity));
        }
        // Should the process be paused right after the clock was read, the id is
        // still unique, as nobody else gets the range; its begin is then refused.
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

    /// The process is through with a transaction.
    pub(crate) fn forget(&self, xid: Xid) {
        self.state.lock().open.remove(&xid);
    }

    /// From now on nothing is begun.
    pub(crate) fn shut_down(&self) {
        self.state.lock().shut_down = true;
        self.changed.notify_waiters();
    }

    pub(crate) fn is_shut_down(&self) -> bool {
        self.state.lock().shut_down
    }

    /// Until when the holder of a lock may go on. `None`: the lease that it was taken under is over.
    pub(crate) fn safe_until(&self, lock: Xid) -> Option<Instant> {
        let state = self.state.lock();
        state
            .generator
            .last_part_of(lock, limits::RENEW_AFTER_PART)
            .filter(|_| !state.shut_down)
    }

    /// Whether XIDs can be made now.
    pub(crate) fn can_generate(&self) -> Result<(), NoXid> {
        let state = self.state.lock();
        match state.generator.times(limits::RENEW_AFTER_PART) {
            None => Err(NoXid::NoLease),
            Some((ends, _)) if clock::now() >= ends => Err(NoXid::LeaseEnded),
            Some(_) => Ok(()),
        }
    }

    /// The worker held and when its lease ends and should be renewed.
    pub(crate) fn lease(&self) -> Option<(u16, Instant, Instant)> {
        let state = self.state.lock();
        let (ends, renew_at) = state.generator.times(limits::RENEW_AFTER_PART)?;
        Some((state.generator.worker()?, ends, renew_at))
    }

    /// A lease was granted or renewed; the request for it was sent at `sent`.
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
        // Zero says that nothing is logged.
        state.begins.logged_through(lease.begun_through);
        tracing::debug!(worker = terms.worker, ttl = ?terms.ttl, "acquired a lease");
        self.changed.notify_waiters();
        Ok(())
    }

    /// The coordinator says that the lease is over.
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
            // A repeat says the same.
            let _ = cell.set(refusal);
        }
        drop(state);
        self.changed.notify_waiters();
    }
}

/// The begins of a lease that is over cannot be logged any more.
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
    fn opening(&self, cluster: Option<ClusterId>) -> transaction_request::Body {
        // Before the frame is sent, so that the lease ends here before it ends there.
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
        // Under the lock: what is queued is also kept, so it would go out twice.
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
        // Without a lease nothing is begun before the next cluster has given one.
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
