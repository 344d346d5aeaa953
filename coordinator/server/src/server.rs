//! Starts and stops the daemon's components in order.

use std::{
    future::pending,
    net::SocketAddr,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
};

use accede_core::{Counts, State};
use accede_log::{Log, OpenError};
use axum::Router;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tokio::{
    net::TcpListener,
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, ServerConfig,
    access::Access,
    api::{
        http,
        local_worker::{LocalWorker, Owner},
        probes::{self, Health},
    },
    cluster::{self, Peers, route},
    compat::{port::Port, registries::Registration},
    context::ServerContext,
    limits::{BEFORE_HANDOVER, DRAIN, LEADER_LOOK, TAKE_OFFICE},
    net::{
        guard,
        listen::{self, ShutdownSignals},
    },
    pipeline::{driver::Driver, machine::Machine, queue::Gate},
    telemetry::metrics::History,
};

/// A running coordinator.
///
/// Call [`Server::shutdown`] before the process exits. Dropping the server is equivalent to killing
/// it, which is safe: everything that was acknowledged is in the log.
pub struct Server {
    context: Arc<ServerContext>,
    addr: SocketAddr,
    broken: Arc<OnceLock<String>>,
    health: Health,
    signals: ShutdownSignals,
    stop_driver: CancellationToken,
    driver_ended: CancellationToken,
    idle: watch::Receiver<bool>,
    driver: JoinHandle<()>,
    acceptor: JoinHandle<()>,
    registration: Registration,
}

/// The work that remains for the next start after a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Left {
    /// Undecided transactions. They continue or time out after the next start.
    pub undecided: u64,
    /// Decided transactions with unfinished branches. They are finished after the next start.
    pub unfinished: u64,
    /// Transactions with a branch that needs manual repair.
    pub stuck: u64,
}

impl Left {
    fn of(counts: &Counts) -> Self {
        Self {
            undecided: counts.active + counts.delegated,
            unfinished: counts.pre_committed + counts.committing + counts.rolling_back,
            stuck: counts.stuck,
        }
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("addr", &self.addr)
            .finish_non_exhaustive()
    }
}

/// A daemon whose log is open, and whose main port does not serve yet.
///
/// Its futures are boxed, because each crate that awaits an `async fn` compiles it again, with all
/// the tasks that it spawns. The console is added between them, since its closure need not be `Send`.
struct Opened {
    context: Arc<ServerContext>,
    listener: Arc<TcpListener>,
    addr: SocketAddr,
    calls: cluster::Calls,
    broken: Arc<OnceLock<String>>,
    driver: Driver,
    signals: ShutdownSignals,
    routes: Router,
    health: Health,
}

impl Opened {
    fn open(mut config: ServerConfig) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            config.check()?;
            config.check_data_dir()?;
            if !config.ignored.is_empty() {
                let names = config.ignored.join(" ");
                tracing::warn!(
                    names,
                    "ignored environment variables that are not daemon settings"
                );
            }
            config.callbacks()?.warn_of_mistaken_networks();
            let access = Access::watch(&config)?;
            let (listener, addr) = listen::bind(config.listen).await?;
            let ports = Port::bind_all(&config).await?;
            let calls = cluster::Calls::default();
            let peers = join(&mut config, (&access, &calls), addr).await?;
            // A daemon with peers closes its Seata and DTM ports again until it has caught up, so
            // that those clients are refused and try the others.
            let ports = peers.is_none().then_some(ports);
            let state = Arc::new(RwLock::new(State::new()));
            let broken = Arc::new(OnceLock::new());
            let mut machine = Machine::new(Arc::clone(&state), Arc::clone(&broken));
            machine.makes_spans = config.trace_endpoint.is_some();
            let log = match &peers {
                Some(peers) => open_shared(peers, machine, (&listener, addr), &access).await,
                None => Log::open(config.log(), machine).await,
            };
            let log = log.map_err(|error| open_error(error, &broken))?;
            let ports = match ports {
                Some(ports) => ports,
                None => Port::bind_all(&config).await?,
            };
            let context = Arc::new(ServerContext::new(
                config,
                log,
                state,
                peers,
                Arc::clone(&access),
            )?);
            let driver = Driver::new(Arc::clone(&context));
            let worker = LocalWorker::new(Arc::clone(&context), Owner::AllLeaders);
            let signals = ShutdownSignals::default();
            for port in ports {
                port.open(Arc::clone(&context), Arc::clone(&worker), signals.clone());
            }
            let (routes, health) = http::routes(&context, worker).await?;
            Ok(Self {
                context,
                listener,
                addr,
                calls,
                broken,
                driver,
                signals,
                routes,
                health,
            })
        })
    }

    fn serve(self) -> BoxFuture<'static, Result<Server, Error>> {
        let Self {
            context,
            listener,
            addr,
            calls,
            broken,
            driver,
            signals,
            routes,
            health,
        } = self;
        let routes = guard::guarded(routes, context.config.listen.ip());
        let idle = driver.idle();
        calls.get_or_init(|| (routes.clone(), signals.clone()));
        History::keep(&context);
        let stop_driver = CancellationToken::new();
        let driver_ended = CancellationToken::new();
        let ended_guard = driver_ended.clone().drop_guard();
        let stop = stop_driver.clone();
        let served = Arc::clone(&context);
        let leave = move || route::until_useless(Arc::clone(&served));
        let server = Server {
            driver: tokio::spawn(async move {
                let _ended_guard = ended_guard;
                driver.run(stop).await;
            }),
            acceptor: tokio::spawn(listen::accept(
                listener,
                routes,
                Arc::clone(&context.access),
                signals.clone(),
                leave,
            )),
            registration: context.registries.register(&context.metrics),
            context,
            addr,
            broken,
            health,
            signals,
            stop_driver,
            driver_ended,
            idle,
        };
        Box::pin(server.await_leadership())
    }
}

impl Server {
    /// Binds the address, opens the log and starts serving.
    ///
    /// Returns once requests are being handled. A cluster member does not wait for a leader, but a
    /// member without data waits until it has found its cluster, and an instance until its database
    /// is available.
    ///
    /// # Errors
    /// Every [`Error`] names a remedy. Nothing keeps running after an error.
    pub async fn start(mut config: ServerConfig) -> Result<Self, Error> {
        config.console = Some(false);
        Self::start_with_console(config, |_| Router::new()).await
    }

    /// Like [`Server::start`], but also serves the console, unless the `console` setting disables
    /// it.
    ///
    /// `console` receives the gRPC routes, which authorize each caller as they do on the network.
    ///
    /// # Errors
    /// The same as [`Server::start`].
    pub async fn start_with_console(
        config: ServerConfig,
        console: impl FnOnce(Router) -> Router,
    ) -> Result<Self, Error> {
        let mut opened = Opened::open(config).await?;
        if opened.context.config.has_console() {
            opened.routes = console(opened.routes.clone().with_state(())).merge(opened.routes);
        }
        opened.serve().await
    }

    async fn await_leadership(mut self) -> Result<Self, Error> {
        let mut leadership = self.context.leadership_changes();
        let may_follow = self.context.peers.is_some();
        let serves = leadership.wait_for(|leadership| may_follow || leadership.is_some());
        let problem = tokio::select! {
            failed = self.failed() => Some(failed),
            elected = timeout(TAKE_OFFICE, serves) => match elected {
                Ok(Ok(_)) => None,
                _ => Some(Error::NoOffice { seconds: TAKE_OFFICE.as_secs() }),
            },
        };
        if let Some(problem) = problem {
            // The shutdown's result does not matter, because the daemon has not served anything.
            let _ = self.shutdown().await;
            return Err(problem);
        }
        self.health.start(&self.context).await;
        tracing::info!(addr = %self.addr, name = self.context.config.name, "serving");
        Ok(self)
    }

    /// The address that the server listens on, with the actual port if port 0 was configured.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The id of the server's cluster, as clients and databases know it.
    #[must_use]
    pub fn cluster_id(&self) -> accede_log::ClusterId {
        self.context.log.cluster_id()
    }

    /// The work that is unfinished at the moment.
    #[must_use]
    pub fn left(&self) -> Left {
        Left::of(&self.context.state.read().counts())
    }

    /// Waits until the daemon fails, which may be never.
    ///
    /// After a failure, nothing more is acknowledged. The caller should print the error and exit.
    pub async fn failed(&self) -> Error {
        let failure = tokio::select! {
            failure = self.context.log.failed() => Some(failure),
            () = self.driver_ended.cancelled() => None,
        };
        if let Some(what) = self.broken.get() {
            return Error::Entry(what.clone());
        }
        match failure {
            Some(failure) => Error::Log(failure),
            None => Error::Ended { part: "driver" },
        }
    }

    /// Transfers leadership to another member, so that clients need not wait for an election.
    async fn hand_over(&mut self) {
        let leads = self.context.leader_epoch().is_some() && self.context.log.failure().is_none();
        let Some(peers) = self.context.peers.as_ref().filter(|_| leads) else {
            return;
        };
        // A call that is in the log when the leader changes has an unknown outcome. So new calls
        // wait, and those that were already routed here finish first.
        self.context.is_resigning.store(true, Relaxed);
        sleep(LEADER_LOOK).await;
        let _ = timeout(BEFORE_HANDOVER, self.idle.wait_for(|idle| *idle)).await;
        match peers.hand_over(None).await {
            Ok(leader) => tracing::info!(leader, "transferred leadership to another member"),
            Err(reason) => {
                self.context.is_resigning.store(false, Relaxed);
                match peers {
                    Peers::Raft(_) => {
                        tracing::warn!(reason, "could not transfer leadership to another member")
                    }
                    // Running a single instance is normal.
                    Peers::Store(_) => tracing::info!(reason, "no other instance has taken over"),
                }
            }
        }
    }

    /// Shuts down gracefully, within a few seconds.
    ///
    /// Transfers leadership, refuses new work, responds to requests in progress, ends the sessions
    /// and closes the log.
    ///
    /// # Errors
    /// The failure that had already stopped the daemon, if any.
    pub async fn shutdown(self) -> Result<Left, Error> {
        self.shutdown_boxed().await
    }

    /// Boxed for the same reason as the futures of [`Opened`].
    fn shutdown_boxed(self) -> BoxFuture<'static, Result<Left, Error>> {
        Box::pin(self.drain_and_close())
    }

    async fn drain_and_close(mut self) -> Result<Left, Error> {
        tracing::info!("shutting down");
        if let Some(peers) = &self.context.peers {
            peers.leave();
        }
        self.health.stop().await;
        self.registration.end().await;
        let context = Arc::clone(&self.context);
        let _suspended = context.unlogged_begins.suspend().await;
        self.hand_over().await;
        self.context.queue.restrict(Gate::Finishing);
        let drained = timeout(DRAIN, self.idle.wait_for(|idle| *idle));
        // Waiting for the requests in progress fails only on a timeout. If the task that writes to
        // the log has ended, nothing is in flight either.
        if drained.await.is_err() {
            tracing::warn!(
                "requests are still open after {DRAIN:?}; their callers will retry them"
            );
        }
        self.context.queue.restrict(Gate::Shut);
        // Stop the task that writes to the log. Callers that are waiting for a row lock or a
        // decision are then told to retry with the next daemon.
        self.stop_driver.cancel();
        self.context.end_sessions.cancel();
        self.signals.graceful.cancel();
        if timeout(DRAIN, self.signals.connections.wait())
            .await
            .is_err()
        {
            tracing::debug!("closing connections that did not end in time");
            self.signals.abrupt.cancel();
            self.signals.connections.wait().await;
        }
        let part = |part| move |_| Error::Ended { part };
        let driver = timeout(DRAIN, &mut self.driver).await;
        self.acceptor.await.map_err(part("acceptor"))?;
        let closed = self.context.log.shutdown().await;
        if let Some(traces) = &self.context.traces {
            traces.close(DRAIN).await;
        }
        if let Some(archive) = &self.context.archive {
            archive.close(DRAIN).await;
        }
        if let Some(what) = self.broken.get() {
            return Err(Error::Entry(what.clone()));
        }
        closed?;
        match driver {
            Ok(ended) => ended.map_err(part("driver"))?,
            Err(_) => self.driver.abort(),
        }
        let left = Left::of(&self.context.state.read().counts());
        tracing::info!(
            undecided = left.undecided,
            unfinished = left.unfinished,
            stuck = left.stuck,
            "stopped; the next start resumes the remaining work"
        );
        Ok(left)
    }
}

/// Takes this daemon's place in a cluster or on a store. Returns `None` on a single node.
async fn join(
    config: &mut ServerConfig,
    port: (&Arc<Access>, &cluster::Calls),
    clients: SocketAddr,
) -> Result<Option<Peers>, Error> {
    Ok(match (&config.store, config.member_name()?) {
        (Some(database), _) => {
            let peers = cluster::start_instance(config, database, port, clients).await?;
            peers.name().clone_into(&mut config.name);
            Some(peers)
        }
        (None, Some(name)) => Some(cluster::start_member(config, &name, port, clients).await?),
        (None, None) => None,
    })
}

/// Opens the log of a member or an instance, and answers probes while that takes.
async fn open_shared(
    peers: &Peers,
    machine: Machine,
    (listener, addr): (&Arc<TcpListener>, SocketAddr),
    access: &Arc<Access>,
) -> Result<Log<Machine>, OpenError> {
    let routes = probes::startup_routes(peers, addr.ip());
    let (listener, access) = (Arc::clone(listener), Arc::clone(access));
    let signals = ShutdownSignals::default();
    let _until_open = signals.graceful.clone().drop_guard();
    tokio::spawn(listen::accept(listener, routes, access, signals, pending));
    let log = match peers {
        Peers::Raft(member) => Log::open_as(member, machine).await,
        Peers::Store(instance) => Log::open_on(instance, machine).await,
    };
    log.inspect_err(|_| peers.stop())
}

/// Converts an error from opening the log. If the cause was an entry that could not be decoded,
/// reports that instead of the log's own error.
fn open_error(error: OpenError, broken: &OnceLock<String>) -> Error {
    match broken.get() {
        Some(what) => Error::Entry(what.clone()),
        None => Error::Open(error),
    }
}
