//! The transaction client and its builder.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use accede_link::{
    context::rollback,
    session::{
        ClusterId, ConnectProblem, Credentials, Session, SessionError, SessionLimits,
        SessionOptions, SessionStatus, TransactionFrames,
    },
};
use accede_proto::{
    Xid,
    v1::{self, transaction_request},
};
use tokio::{
    runtime::Handle,
    sync::{OnceCell, Semaphore},
    task::AbortHandle,
    time::timeout_at,
};

use crate::{
    Error, GlobalTransaction, Options, Outcome, clock,
    hooks::Hooks,
    limits, lock,
    options::check_name,
    registry::Registry,
    renewal,
    worker::{Missing, RefusedCell, Worker},
    xid_generator::XidGenerator,
};

/// Begins, commits and rolls back global transactions.
///
/// Create one client per process and coordinator; clones share its state. The client keeps one
/// stream open to the coordinator and generates XIDs locally under a lease, so beginning a
/// transaction needs no round trip. If the last clone is dropped without
/// [`shutdown`](Self::shutdown), the lease expires after its TTL and the coordinator rolls back the
/// client's undecided transactions.
#[derive(Clone)]
pub struct TransactionClient {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) worker: Arc<Worker>,
    pub(crate) session: Session<TransactionFrames>,
    pub(crate) timeouts: Timeouts,
    /// The runtime that rolls back transactions whose guards are dropped unfinished, even on
    /// another thread.
    pub(crate) runtime: Handle,
    /// Limits the number of concurrent rollbacks of transactions whose guards were dropped
    /// unfinished.
    pub(crate) dropped: Arc<Semaphore>,
    pub(crate) hooks: Hooks,
    pub(crate) ids: OnceCell<Arc<parking_lot::Mutex<XidGenerator>>>,
    last_request: AtomicU64,
    renewal: AbortHandle,
}

impl Inner {
    /// Returns a new request id. Only the retries of that request may reuse it.
    pub(crate) fn next_request(&self) -> v1::RequestId {
        v1::RequestId {
            client: self.worker.client(),
            sequence: self.last_request.fetch_add(1, Ordering::Relaxed) + 1,
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl fmt::Debug for TransactionClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionClient")
            .field("session", &self.inner.session)
            .finish_non_exhaustive()
    }
}

/// How long calls wait before they give up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) begin: Duration,
    pub(crate) decision: Duration,
    pub(crate) roll_back: Duration,
    pub(crate) outcome: Duration,
}

/// Configures a [`TransactionClient`].
#[derive(Clone, Debug)]
#[must_use]
pub struct TransactionClientBuilder {
    name: String,
    session: SessionOptions,
    credentials: Credentials,
    announced: Vec<v1::Announce>,
    timeouts: Timeouts,
}

impl TransactionClientBuilder {
    /// Sets the name that operators see for this process. The host name is appended. Defaults to
    /// the executable's file name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Announces to clients that [watch](TransactionClient::service) `service` that this process
    /// serves it at `endpoint`. The entry lasts as long as the process is connected. Start
    /// listening on the endpoint first.
    pub fn endpoint(mut self, service: impl Into<String>, endpoint: impl Into<String>) -> Self {
        self.announced.push(v1::Announce {
            service: service.into(),
            endpoint: endpoint.into(),
        });
        self
    }

    /// Adds the address of another member of the same cluster. The client follows the leader.
    pub fn member(mut self, address: impl Into<String>) -> Self {
        self.session.addresses.push(address.into());
        self
    }

    /// Sets the credentials for verifying the coordinator's TLS certificate and for authenticating
    /// this client. Defaults to [`Credentials::from_env`].
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = credentials;
        self
    }

    /// Pins the client to a cluster, so that it refuses any other.
    ///
    /// By default the client joins the first cluster that responds. It switches only if every
    /// address belongs to another cluster and this client has no open transaction.
    pub fn cluster(mut self, cluster: ClusterId) -> Self {
        self.session.cluster = Some(cluster);
        self
    }

    /// Sets the connection's limits and timeouts.
    pub fn session_limits(mut self, limits: SessionLimits) -> Self {
        self.session.limits = limits;
        self
    }

    /// Sets the begin timeout: how long `begin` waits for a lease. Defaults to
    /// [`limits::BEGIN_PATIENCE`].
    pub fn begin_patience(mut self, patience: Duration) -> Self {
        self.timeouts.begin = patience;
        self
    }

    /// Sets the decision timeout: how long a commit is retried before its outcome is reported as
    /// unknown. Defaults to [`limits::DECISION_PATIENCE`].
    pub fn decision_patience(mut self, patience: Duration) -> Self {
        self.timeouts.decision = patience;
        self
    }

    /// Sets the rollback timeout: how long a rollback is retried. Defaults to
    /// [`limits::ROLL_BACK_PATIENCE`].
    pub fn rollback_patience(mut self, patience: Duration) -> Self {
        self.timeouts.roll_back = patience;
        self
    }

    /// Sets the outcome timeout: how long `outcome` waits for a response. Defaults to
    /// [`limits::OUTCOME_PATIENCE`].
    pub fn outcome_patience(mut self, patience: Duration) -> Self {
        self.timeouts.outcome = patience;
        self
    }

    /// Creates the client and connects in the background. The coordinator does not have to be
    /// running yet.
    ///
    /// # Errors
    /// [`Error::Configuration`] and [`Error::InvalidOption`].
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub fn build(self) -> Result<TransactionClient, Error> {
        check_name("the client's name", &self.name)?;
        let name = format!("{}@{}", self.name, host_name());
        // Avoid zero, which means "none" in logs and tools.
        let client = rand::random::<u64>().max(1);
        for announce in &self.announced {
            check_name("the service's name", &announce.service)?;
            accede_link::check_endpoint(&announce.endpoint).map_err(|problem| {
                Error::InvalidOption {
                    option: "the endpoint",
                    problem,
                }
            })?;
        }
        let registry = Registry::new(self.announced);
        let worker = Arc::new(Worker::new(
            name,
            client,
            self.session.cluster.is_some(),
            registry,
        ));
        let role = Arc::clone(&worker);
        let session = Session::start_with(&self.session, self.credentials, role)
            .map_err(Error::Configuration)?;
        let renewal = tokio::spawn(renewal::keep_lease(Arc::clone(&worker), session.clone()));
        let inner = Arc::new(Inner {
            worker,
            session,
            timeouts: self.timeouts,
            runtime: Handle::current(),
            dropped: Arc::new(Semaphore::new(limits::MAX_ROLL_BACKS_OF_DROPPED)),
            hooks: Hooks::default(),
            ids: OnceCell::new(),
            last_request: AtomicU64::new(0),
            renewal: renewal.abort_handle(),
        });
        rollback::register(&inner);
        Ok(TransactionClient { inner })
    }
}

impl TransactionClient {
    /// Returns a builder for a client of the coordinator at `address`, for example
    /// `http://127.0.0.1:7700`.
    pub fn builder(address: impl Into<String>) -> TransactionClientBuilder {
        TransactionClientBuilder {
            name: program_name(),
            credentials: Credentials::from_env(),
            announced: Vec::new(),
            session: SessionOptions {
                addresses: vec![address.into()],
                ..SessionOptions::default()
            },
            timeouts: Timeouts {
                begin: limits::BEGIN_PATIENCE,
                decision: limits::DECISION_PATIENCE,
                roll_back: limits::ROLL_BACK_PATIENCE,
                outcome: limits::OUTCOME_PATIENCE,
            },
        }
    }

    /// Creates a client with the default settings and waits until it can begin transactions.
    ///
    /// # Errors
    /// See [`TransactionClientBuilder::build`] and [`ready`](Self::ready).
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub async fn connect(address: impl Into<String>) -> Result<Self, Error> {
        let client = Self::builder(address).build()?;
        client.ready().await?;
        Ok(client)
    }

    /// Waits until the client can begin transactions, with the same timeout as `begin`.
    ///
    /// # Errors
    /// [`Error::CannotBegin`], [`Error::ShutDown`].
    pub async fn ready(&self) -> Result<(), Error> {
        let worker = &self.inner.worker;
        self.until_done(|| Ok(worker.can_generate().map_err(Missing::Xid)))
            .await
    }

    /// Returns a receiver that tracks the connection status, for example for health checks.
    #[must_use]
    pub fn status(&self) -> tokio::sync::watch::Receiver<SessionStatus> {
        self.inner.session.status()
    }

    /// Begins a transaction.
    ///
    /// This needs no round trip: the client generates the XID and sends the begin request without
    /// waiting for a response. It waits only if it has no valid lease or too many unconfirmed
    /// begins.
    ///
    /// The new transaction does not become the current one; run your work in
    /// [`GlobalTransaction::scope`]. It is independent of any transaction that is already active in
    /// this task. See also [`begin_within`](Self::begin_within).
    ///
    /// # Errors
    /// [`Error::CannotBegin`], [`Error::TooManyBegins`], [`Error::ShutDown`],
    /// [`Error::Overloaded`], [`Error::InvalidOption`]. In each case no transaction was begun.
    pub async fn begin(&self, options: Options) -> Result<GlobalTransaction, Error> {
        self.begin_frame(options, None).await
    }

    /// Begins a transaction during which `parent` is suspended.
    ///
    /// The two commit or roll back independently. Waiting for a row that the parent has locked
    /// would deadlock, so the coordinator refuses such a wait.
    ///
    /// # Errors
    /// See [`begin`](Self::begin).
    pub async fn begin_within(
        &self,
        options: Options,
        parent: Xid,
    ) -> Result<GlobalTransaction, Error> {
        self.begin_frame(options, Some(parent)).await
    }

    async fn begin_frame(
        &self,
        options: Options,
        parent: Option<Xid>,
    ) -> Result<GlobalTransaction, Error> {
        let (xid, refused) = self.announce(&options, parent).await?;
        let deadline = clock::now() + options.timeout_duration();
        Ok(GlobalTransaction::new(self.clone(), xid, deadline, refused))
    }

    /// Generates an XID and sends its begin request, under the current task's named lock if it has
    /// one.
    pub(crate) async fn announce(
        &self,
        options: &Options,
        parent: Option<Xid>,
    ) -> Result<(Xid, RefusedCell), Error> {
        let under = lock::current();
        let frame = v1::Begin {
            xid: 0,
            name: options.name().to_owned(),
            timeout_ms: options.checked_timeout_ms()?,
            parent: parent.map_or(0, Xid::as_u64),
        };
        let session = &self.inner.session;
        let (xid, refused) = self
            .until_done(|| match session.try_send_slot() {
                Ok(slot) => self.inner.worker.begin(&frame, under, slot),
                Err(SessionError::Busy { .. }) => Ok(Err(Missing::QueueSlot)),
                Err(_) => Err(Error::ShutDown),
            })
            .await?;
        if let Some(caller) = accede_link::trace::current().filter(|caller| caller.sampled) {
            let traced = v1::Traced {
                xid: xid.as_u64(),
                traceparent: caller.to_string(),
            };
            // Tracing is best effort: it must never delay or fail a transaction.
            let _ = session
                .try_send_slot()
                .and_then(|slot| slot.send(v1::transaction_request::Body::Traced(traced)));
        }
        tracing::debug!(%xid, name = options.name(), "transaction begun");
        Ok((xid, refused))
    }

    /// Retries `attempt` until it succeeds or the begin timeout expires.
    async fn until_done<T>(
        &self,
        attempt: impl Fn() -> Result<Result<T, Missing>, Error>,
    ) -> Result<T, Error> {
        let waited = self.inner.timeouts.begin;
        let until = clock::now() + waited;
        loop {
            // Register for notifications before the attempt, so that no wakeup is missed.
            let changed = self.inner.worker.changed().notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let missing = match attempt()? {
                Ok(done) => return Ok(done),
                Err(missing) => missing,
            };
            let wait_result = match missing {
                // Wait for room in the send queue, but release it immediately. The next attempt
                // reserves it again.
                Missing::QueueSlot => timeout_at(until, self.inner.session.send_slot())
                    .await
                    .map(drop),
                Missing::Xid(_) | Missing::BeginCapacity => timeout_at(until, changed).await,
            };
            if wait_result.is_err() {
                return Err(match missing {
                    Missing::Xid(reason) => Error::CannotBegin {
                        reason,
                        waited,
                        problem: self.problem(),
                    },
                    Missing::QueueSlot | Missing::BeginCapacity => Error::TooManyBegins {
                        unlogged: limits::MAX_UNLOGGED_BEGINS,
                    },
                });
            }
        }
    }

    fn problem(&self) -> Option<ConnectProblem> {
        match &*self.inner.session.status().borrow() {
            SessionStatus::Connecting { problem, .. } => problem.clone(),
            _ => None,
        }
    }

    /// Returns the state of a transaction, including one that another process began. Use it to
    /// resolve an unknown outcome.
    ///
    /// # Errors
    /// [`Error::OutcomeUnavailable`]: retry the call.
    pub async fn outcome(&self, xid: Xid) -> Result<Outcome, Error> {
        self.inner.ask_outcome(xid).await
    }

    /// Releases the lease and closes the connection gracefully. Finish open transactions first,
    /// because the coordinator rolls back those that are undecided.
    pub async fn shutdown(&self) {
        self.inner.worker.shut_down();
        self.inner.renewal.abort();
        let close = transaction_request::Body::Close(v1::CloseTransactionSession {});
        let sent = timeout_at(
            clock::now() + limits::SHUTDOWN_PATIENCE,
            self.inner.session.send(close),
        );
        if !matches!(sent.await, Ok(Ok(()))) {
            tracing::debug!("could not release the lease; it will expire");
        }
        self.inner.session.close(limits::SHUTDOWN_PATIENCE).await;
    }
}

fn host_name() -> String {
    let name = accede_link::process::host();
    if name.is_empty() {
        return format!("pid-{}", std::process::id());
    }
    name.chars().take(limits::MAX_NAME_BYTES / 4).collect()
}

fn program_name() -> String {
    accede_link::process::program().map_or_else(
        || "unnamed".into(),
        |name| name.chars().take(limits::MAX_NAME_BYTES / 4).collect(),
    )
}
