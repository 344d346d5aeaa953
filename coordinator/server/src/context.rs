//! State shared by all request handlers.

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use accede_core::{
    Blocked, Command, DeliverySettings, Epoch, HoldBranch, Order, RegisterBranch, Reply, State,
    Whereabouts, calls::Calls,
};
use accede_log::Log;
use accede_proto::v1::{MessagesSeen, OutgoingMessage, Refusal, StartSagaRequest};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, ServerConfig,
    access::Access,
    clock::{self, Clock},
    cluster::Peers,
    compat::{dtm::services::Services, registries::Registries, seata::GoClients},
    databases::{Databases, losses::Losses},
    dispatch::{callbacks::Callbacks, orders::Orders},
    pipeline::{
        completions::Completions,
        machine::{Machine, SharedState},
        queue::{CommandQueue, Job},
        reply_to::ReplyTo,
        unlogged_begins::UnloggedBegins,
    },
    processes::Processes,
    registry::Registry,
    telemetry::{
        archive::Archive,
        backlog::Outboxes,
        metrics::{History, MessageReading, Metrics, Reading, StoreReading},
        traces::Exporter,
    },
    victims::DeadlockVictims,
    waits::{LockWaits, Totals},
    wire::{
        convert::{self, Checked},
        refusal,
        submit_error::{Answer, SubmitError},
    },
    written_tables::WrittenTables,
};

/// An uninterrupted period in which this daemon is the leader.
#[derive(Clone)]
pub(crate) struct LeaderEpoch {
    pub(crate) epoch: Epoch,
    pub(crate) began: Instant,
    pub(crate) ended: CancellationToken,
}

/// The daemon's components, shared by the request handlers, the task that writes commands to the
/// log, and the HTTP endpoints.
///
/// The trait object halves this crate's compile time. Without it, the compiler walks all components
/// for each handler's future, to prove that it is `Send`.
pub(crate) struct ServerContext(Box<dyn Deref<Target = Components> + Send + Sync>);

impl Deref for ServerContext {
    type Target = Components;

    fn deref(&self) -> &Components {
        &self.0
    }
}

pub(crate) struct Components {
    pub(crate) config: ServerConfig,
    pub(crate) cluster: Bytes,
    pub(crate) log: Log<Machine>,
    /// The other members or instances; `None` on a single node.
    pub(crate) peers: Option<Peers>,
    pub(crate) access: Arc<Access>,
    pub(crate) state: SharedState,
    pub(crate) clock: Clock,
    pub(crate) queue: CommandQueue,
    pub(crate) orders: Arc<Orders>,
    pub(crate) callbacks: Callbacks,
    pub(crate) completions: Completions,
    /// The callers that wait only for a transaction's held branches.
    pub(crate) held_completions: Completions,
    pub(crate) seata_go: GoClients,
    pub(crate) dtm_services: Services,
    pub(crate) registries: Registries,
    pub(crate) registry: Arc<Registry>,
    pub(crate) databases: Databases,
    pub(crate) losses: Losses,
    /// Why the live check of the store has last failed.
    pub(crate) store_problem: Mutex<Option<String>>,
    pub(crate) victims: Arc<DeadlockVictims>,
    pub(crate) outboxes: Outboxes,
    pub(crate) lock_waits: LockWaits,
    pub(crate) written_tables: Arc<WrittenTables>,
    pub(crate) processes: Processes,
    /// Present while this daemon is the leader.
    calls: Mutex<Option<Calls>>,
    pub(crate) archive: Option<Archive>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) history: Mutex<History>,
    pub(crate) traces: Option<Exporter>,
    pub(crate) started: Instant,
    /// Canceled to end all sessions.
    pub(crate) end_sessions: CancellationToken,
    /// Set while a leader that is shutting down transfers leadership. New calls wait for its
    /// successor.
    pub(crate) is_resigning: AtomicBool,
    pub(crate) unlogged_begins: UnloggedBegins,
    leadership: watch::Sender<Option<LeaderEpoch>>,
    session_numbers: AtomicU64,
    /// A lock that is held from the lookup of a resource name's binding until the agent that
    /// announced the name is registered for orders, so that the name cannot be reassigned to
    /// another database in between.
    pub(crate) names: tokio::sync::Mutex<()>,
}

impl ServerContext {
    pub(crate) fn new(
        config: ServerConfig,
        log: Log<Machine>,
        state: SharedState,
        peers: Option<Peers>,
        access: Arc<Access>,
    ) -> Result<Self, Error> {
        let metrics = Arc::new(Metrics::new());
        let callbacks = Callbacks::new(config.callbacks()?, config.trust()?, Arc::clone(&access));
        let traces = config.collector()?.map(|(collector, trust)| {
            Exporter::start(collector, &trust, &config.name, Arc::clone(&metrics))
        });
        let archive = config
            .archive()
            .map(|archive| Archive::start(&archive, Arc::clone(&state), Arc::clone(&metrics)))
            .transpose()?;
        let components = Box::new(Components {
            dtm_services: config.dtm_services()?,
            registries: Registries::read(&config)?,
            config,
            cluster: Bytes::copy_from_slice(&log.cluster_id().0.to_be_bytes()),
            log,
            peers,
            access,
            state,
            clock: Clock::new(),
            queue: CommandQueue::new(),
            orders: Orders::new(),
            callbacks,
            completions: Completions::default(),
            held_completions: Completions::default(),
            seata_go: Default::default(),
            registry: Arc::default(),
            databases: Databases::default(),
            losses: Losses::default(),
            store_problem: Mutex::default(),
            victims: Arc::default(),
            outboxes: Outboxes::default(),
            lock_waits: LockWaits::default(),
            written_tables: Arc::new(WrittenTables::new(clock::now())),
            processes: Processes::default(),
            calls: Mutex::default(),
            metrics,
            archive,
            history: Mutex::default(),
            traces,
            started: clock::now(),
            end_sessions: CancellationToken::new(),
            is_resigning: AtomicBool::new(false),
            unlogged_begins: UnloggedBegins::default(),
            leadership: watch::Sender::new(None),
            session_numbers: AtomicU64::new(0),
            names: tokio::sync::Mutex::new(()),
        });
        Ok(Self(Box::new(components)))
    }

    pub(crate) fn set_leader_epoch(&self, epoch: Option<Epoch>) {
        self.lock_waits.clear();
        self.written_tables.clear(&self.state.read(), clock::now());
        *self.calls.lock() = epoch.map(|_| Calls::default());
        let ended = CancellationToken::new();
        let leadership = epoch.map(|epoch| LeaderEpoch {
            epoch,
            began: clock::now(),
            ended,
        });
        if let Some(former) = self.leadership.send_replace(leadership) {
            former.ended.cancel();
        }
    }

    /// Uses the calls of the current leadership, if this daemon is the leader.
    pub(crate) fn with_calls<T>(&self, with: impl FnOnce(&mut Calls) -> T) -> Option<T> {
        self.calls.lock().as_mut().map(with)
    }

    /// Signals when the current leadership ends; immediately if this daemon is not the leader.
    pub(crate) fn leadership_ended(&self) -> impl Future<Output = ()> + use<> {
        let leadership = self.leadership.borrow().clone();
        async move {
            if let Some(leadership) = leadership {
                leadership.ended.cancelled().await;
            }
        }
    }

    /// The epoch of this daemon's leadership, if it is the leader.
    pub(crate) fn leader_epoch(&self) -> Option<Epoch> {
        self.leadership
            .borrow()
            .as_ref()
            .map(|leadership| leadership.epoch)
    }

    pub(crate) fn leadership_changes(&self) -> watch::Receiver<Option<LeaderEpoch>> {
        self.leadership.subscribe()
    }

    pub(crate) fn next_session(&self) -> u64 {
        self.session_numbers.fetch_add(1, Relaxed) + 1
    }

    /// Logs a command and waits for its reply.
    pub(crate) async fn execute(&self, command: Command) -> Answer {
        let (once, answer) = oneshot::channel();
        self.queue.wait_for_capacity().await;
        self.queue
            .submit([Job::Command(command, ReplyTo::Once(once))]);
        answer.await.unwrap_or_else(|_| Err(leadership_lost()))
    }

    /// Logs a command and waits for its reply, from which `take` extracts the expected result. Any
    /// other reply becomes a refusal that names the XID and resource in `about`.
    pub(crate) async fn execute_with<T>(
        &self,
        command: Command,
        about: (Option<accede_core::Xid>, Option<&str>),
        take: impl FnOnce(Reply) -> Result<T, Reply>,
    ) -> Result<T, Box<Refusal>> {
        let refused = |answer| {
            let refusal = refusal::of_answer(answer, about.0, about.1);
            self.metrics.refused(refusal.code());
            Box::new(refusal)
        };
        match self.execute(command).await {
            Ok(reply) => take(reply).map_err(|reply| refused(Ok(reply))),
            Err(error) => Err(refused(Err(error))),
        }
    }

    /// Publishes one message.
    pub(crate) async fn publish(&self, message: OutgoingMessage) -> Checked<()> {
        let take = |reply| match reply {
            Reply::Published(mut outcomes) => match outcomes.pop() {
                Some(Err(rejection)) => Err(Reply::Refused(rejection)),
                _ => Ok(()),
            },
            other => Err(other),
        };
        let publish = convert::messages::publish_one(message)?;
        self.execute_with(Command::Publish(publish), (None, None), take)
            .await
    }

    /// The settings of the subscription that an order delivers a message to.
    pub(crate) fn settings_of(&self, order: &Order) -> DeliverySettings {
        let state = self.state.read();
        let message = state.transaction(order.xid);
        let subscription =
            message.and_then(|message| state.subscription(message.name(), &order.resource));
        subscription
            .map(|known| known.settings())
            .unwrap_or_default()
    }

    /// The relays' reports about their outboxes. Only the leader receives them.
    pub(crate) fn outbox_reports(&self) -> Vec<MessagesSeen> {
        let Some(since) = self
            .leadership
            .borrow()
            .as_ref()
            .map(|leadership| leadership.began)
        else {
            return Vec::new();
        };
        self.outboxes.all(&self.state.read(), since)
    }

    /// Notes a report that a transaction is blocked in a database, and returns whether it must be
    /// logged. If no request waits for the transaction, the entry would change nothing.
    ///
    /// The state may lag behind the entries in flight. A request that starts waiting after this
    /// check is caught by the next report, which the agent sends every 100 ms while it is blocked.
    pub(crate) fn note_blocked(&self, blocked: Blocked) -> bool {
        let (state, now) = (self.state.read(), self.clock.at());
        self.lock_waits.note_blocked(&state, now, blocked.xid);
        state.holds_up(blocked.xid)
    }

    /// Wraps a session's command in a job for the command queue. If no request waits for the
    /// command's effect, the job is deferred, so that it can share a later fsync.
    ///
    /// The state may lag behind the entries in flight. If a request starts waiting after this
    /// check, the queue is flushed at once.
    pub(crate) fn job(&self, command: Command, to: ReplyTo) -> Job {
        let state = self.state.read();
        let kind = match &command {
            Command::Begin(begin) if !state.is_awaited(begin.xid) => Job::Deferred,
            Command::BeginUnderLock(under) if !state.is_awaited(under.begin.xid) => Job::Deferred,
            Command::BranchDone(done) if !state.is_awaited(done.xid) => Job::Deferred,
            Command::EndAction(end) if !state.is_awaited(end.xid) => Job::Deferred,
            Command::FinishBranch(finish) if state.only_cleans_up(finish.xid) => Job::Deferred,
            Command::Trace(_) => Job::Deferred,
            Command::RegisterBranch(RegisterBranch { xid, .. })
            | Command::HoldBranch(HoldBranch { xid, .. })
                if state.whereabouts(*xid) == Whereabouts::NotBegun =>
            {
                Job::Ahead
            }
            Command::Commit(commit) if state.awaits_done(commit.xid) => Job::Ahead,
            _ => Job::Command,
        };
        kind(command, to)
    }

    /// Converts a saga plan, and checks its callbacks against the allowlist.
    pub(crate) fn saga(&self, wire: StartSagaRequest) -> Checked<accede_core::StartSaga> {
        convert::saga::start(wire, |url| self.callbacks.check(url))
    }

    /// Performs a linearizable read, which sees the state after all earlier requests.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, SubmitError> {
        let (once, answer) = oneshot::channel();
        let read = move |state: Result<&State, SubmitError>| drop(once.send(state.map(look)));
        self.queue.wait_for_capacity().await;
        self.queue.submit([Job::Read(Box::new(read))]);
        answer.await.unwrap_or_else(|_| Err(leadership_lost()))
    }

    pub(crate) fn waiting(&self) -> Totals {
        self.lock_waits.totals(&self.state.read(), self.clock.at())
    }

    /// Like [`Self::read`], but reads the local state immediately if `is_local` is set.
    pub(crate) async fn read_as_asked<T: Send + 'static>(
        &self,
        is_local: bool,
        look: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, SubmitError> {
        if is_local {
            return Ok(look(&self.state.read()));
        }
        self.read(look).await
    }

    pub(crate) fn render_metrics(&self) -> String {
        // Read this first, or a new leader could report the state from before its epoch.
        let leader = self.leader_epoch().is_some();
        let outboxes = self.outbox_reports();
        let (counts, messages) = {
            let state = self.state.read();
            let messages = MessageReading::new(&state, &outboxes, self.clock.moment());
            (state.counts(), messages)
        };
        let mut log = self.log.stats();
        self.metrics.render(&Reading {
            counts,
            messages,
            orders: self.orders.counts(),
            waiting: self.waiting(),
            lock_waits: self.lock_waits.counts(self.clock.at()),
            store: StoreReading::of(self, &mut log),
            databases: crate::databases::counts(self),
            log,
            access: self.access.health(),
            refused_writes: self.processes.refused_writes(),
            queued: self.queue.len(),
            voters: self.peers.as_ref().map_or((1, 1), Peers::voters),
            leader,
            uptime_seconds: (clock::now() - self.started).as_secs_f64(),
        })
    }
}

/// The error for a caller whose request was dropped without a reply, because this daemon stopped
/// being the leader.
pub(crate) fn leadership_lost() -> SubmitError {
    SubmitError::Unknown("the daemon lost leadership".to_owned())
}
