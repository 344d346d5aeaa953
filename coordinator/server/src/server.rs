//! The daemon: its parts started and ended in order.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use accede_core::{Counts, State};
use accede_log::{Log, OpenError};
use axum::Router;
use parking_lot::RwLock;
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;
use tonic_health::server::HealthReporter;

use crate::{
    Error, ServerConfig,
    access::Access,
    api::{http, own_worker::OwnWorker},
    cluster,
    compat::port::Port,
    context::ServerContext,
    limits::{DRAIN, TAKE_OFFICE},
    net::listen::{self, Ending},
    pipeline::{driver::Driver, machine::Machine, queue::Gate},
    telemetry::metrics::History,
};

/// A running coordinator.
///
/// Call [`Server::shutdown`] before the process ends; one that is only dropped was killed, which
/// is safe: what was acknowledged is in the log.
pub struct Server {
    hub: Arc<ServerContext>,
    addr: SocketAddr,
    broken: Arc<OnceLock<String>>,
    health: HealthReporter,
    ending: Ending,
    stop_driver: CancellationToken,
    driver_ended: CancellationToken,
    idle: watch::Receiver<bool>,
    driver: JoinHandle<()>,
    acceptor: JoinHandle<()>,
}

/// What a shutdown leaves for the next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Left {
    /// Undecided transactions: they go on or time out after the next start.
    pub undecided: u64,
    /// Decided transactions with unfinished branches: they are finished after the next start.
    pub unfinished: u64,
    /// Transactions with a branch that needs a person.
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

impl Server {
    /// Binds the address, opens the log and serves. Returns when requests are answered. A member of
    /// a cluster does not wait for a leader; an empty one waits until it has found its cluster.
    ///
    /// # Errors
    /// Every [`Error`] says what to do; nothing runs afterwards.
    pub async fn start(config: ServerConfig) -> Result<Self, Error> {
        Self::start_with_console(config, |_| Router::new()).await
    }

    /// The same with pages on its port, unless the setting `console` is against them. `console` gets
    /// the routes of gRPC, which check each caller as they do on the network.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_with_console(
        config: ServerConfig,
        console: impl FnOnce(Router) -> Router,
    ) -> Result<Self, Error> {
        config.check()?;
        if !config.ignored.is_empty() {
            let names = config.ignored.join(" ");
            tracing::warn!(
                names,
                "ignored environment variables that are not settings of the daemon"
            );
        }
        let access = Access::watch(&config)?;
        let (listener, addr) = listen::bind(config.listen).await?;
        let ports = Port::bind_all(&config).await?;
        let member = cluster::start(&config, &access, addr).await?;
        let state = Arc::new(RwLock::new(State::new()));
        let broken = Arc::new(OnceLock::new());
        let mut machine = Machine::new(Arc::clone(&state), Arc::clone(&broken));
        machine.makes_spans = config.trace_endpoint.is_some();
        let log = match &member {
            Some(member) => {
                let (routes, ending) = (http::while_starting(member, addr.ip()), Ending::default());
                let _until_open = ending.graceful.clone().drop_guard();
                tokio::spawn(listen::accept(
                    Arc::clone(&listener),
                    routes,
                    Arc::clone(&access),
                    ending,
                ));
                Log::open_as(member, machine).await
            }
            None => Log::open(config.log(), machine).await,
        };
        let log = log.map_err(|error| named(error, &broken))?;
        let hub = Arc::new(ServerContext::new(
            config,
            log,
            state,
            member,
            Arc::clone(&access),
        )?);
        let driver = Driver::new(Arc::clone(&hub));
        let idle = driver.idle();
        let worker = OwnWorker::new(Arc::clone(&hub));
        let ending = Ending::default();
        for port in ports {
            port.open(Arc::clone(&hub), Arc::clone(&worker), ending.clone());
        }
        let (routes, health) = http::routes(&hub, worker, console).await?;
        History::keep(&hub);
        let stop_driver = CancellationToken::new();
        let driver_ended = CancellationToken::new();
        let told = driver_ended.clone().drop_guard();
        let stop = stop_driver.clone();
        let server = Self {
            driver: tokio::spawn(async move {
                let _told = told;
                driver.run(stop).await;
            }),
            acceptor: tokio::spawn(listen::accept(listener, routes, access, ending.clone())),
            hub,
            addr,
            broken,
            health,
            ending,
            stop_driver,
            driver_ended,
            idle,
        };
        server.take_office().await
    }

    async fn take_office(self) -> Result<Self, Error> {
        let mut office = self.hub.office_changes();
        let may_follow = self.hub.member.is_some();
        let serves = office.wait_for(|office| may_follow || office.is_some());
        let problem = tokio::select! {
            failed = self.failed() => Some(failed),
            in_office = timeout(TAKE_OFFICE, serves) => match in_office {
                Ok(Ok(_)) => None,
                _ => Some(Error::NoOffice { seconds: TAKE_OFFICE.as_secs() }),
            },
        };
        if let Some(problem) = problem {
            // What it left does not matter: it has done nothing.
            let _ = self.shutdown().await;
            return Err(problem);
        }
        http::set_serving(&self.health, true).await;
        tracing::info!(addr = %self.addr, "serving");
        Ok(self)
    }

    /// Where it listens; the port that was taken if it was to choose one.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The id of its cluster, as clients and databases show it.
    #[must_use]
    pub fn cluster_id(&self) -> accede_log::ClusterId {
        self.hub.log.cluster_id()
    }

    /// Waits until the daemon can no longer go on, for ever if that never happens. The caller
    /// prints the reason and ends the process; nothing is acknowledged any more.
    pub async fn failed(&self) -> Error {
        let failure = tokio::select! {
            failure = self.hub.log.failed() => Some(failure),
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

    /// Spares the clients the wait for an election.
    async fn hand_over(&self) {
        let leader = self
            .hub
            .member
            .as_ref()
            .filter(|_| self.hub.office().is_some());
        if let Some(member) = leader.filter(|_| self.hub.log.failure().is_none()) {
            match member.hand_over(None).await {
                Ok(leader) => tracing::info!(leader, "handed over to another member"),
                Err(reason) => tracing::warn!(reason, "could not hand over to another member"),
            }
        }
    }

    /// Ends in order: lets another member lead,
    /// begins nothing new, answers what is under way, ends the sessions, closes
    /// the log. Takes a few seconds at most.
    ///
    /// # Errors
    /// The failure that had ended the daemon before.
    pub async fn shutdown(mut self) -> Result<Left, Error> {
        tracing::info!("shutting down");
        http::set_serving(&self.health, false).await;
        self.hand_over().await;
        self.hub.intake.narrow(Gate::Finishing);
        let drained = timeout(DRAIN, self.idle.wait_for(|idle| *idle));
        // An error says that the driver has ended: then nothing is under way either.
        if drained.await.is_err() {
            tracing::warn!(
                "requests are still open after {DRAIN:?}; their callers will repeat them"
            );
        }
        self.hub.intake.narrow(Gate::Shut);
        // Whoever waits for a row or a decision is told to ask the next daemon.
        self.stop_driver.cancel();
        self.hub.end_sessions.cancel();
        self.ending.graceful.cancel();
        if timeout(DRAIN, self.ending.connections.wait())
            .await
            .is_err()
        {
            tracing::debug!("closing connections that did not end in time");
            self.ending.abrupt.cancel();
            self.ending.connections.wait().await;
        }
        let part = |part| move |_| Error::Ended { part };
        let driver = timeout(DRAIN, &mut self.driver).await;
        self.acceptor.await.map_err(part("acceptor"))?;
        let closed = self.hub.log.shutdown().await;
        if let Some(traces) = &self.hub.traces {
            traces.close(DRAIN).await;
        }
        if let Some(archive) = &self.hub.archive {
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
        let left = Left::of(&self.hub.state.read().counts());
        tracing::info!(
            undecided = left.undecided,
            unfinished = left.unfinished,
            stuck = left.stuck,
            "stopped; the next start continues with what is left"
        );
        Ok(left)
    }
}

/// An entry that cannot be read is named, whatever the log makes of it.
fn named(error: OpenError, broken: &OnceLock<String>) -> Error {
    match broken.get() {
        Some(what) => Error::Entry(what.clone()),
        None => Error::Open(error),
    }
}
