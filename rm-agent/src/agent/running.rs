//! Starts the agent's components and shuts them down.

use std::sync::Arc;

use accede_connect::Probe;
use accede_link::session::{
    BranchFrames, ConnectProblem, Credentials, Role, Session, SessionOptions, SessionStatus,
};
use accede_proto::v1::{Announce, Mode};
use futures_util::future::{join_all, try_join_all};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    AgentLimits, AgentStatus, ResourceStatus,
    attach::{self, SessionStarter},
    audit::Auditor,
    database::{CheckError, Ledger, Meta},
    held,
    messages::{Coordinator, Messaging},
    monitor::Monitor,
    orders::Orders,
    participant::Participant,
    phase_two,
    registrar::SessionRegistrar,
    resource::Resource,
    role::AgentRole,
    sweeper::Sweeper,
    three_phase_timeout::TimeoutResolver,
    turns::TurnSession,
};
use crate::{error::Error, registrar::Registrar};

/// The parts of an agent that are created before its connection pools, because each pool needs the
/// `Registrar` through which its branches reach the coordinator.
pub(super) struct Prepared {
    pub(super) announce: Option<Announce>,
    agent: u64,
    resources: Arc<[Arc<Resource>]>,
    session: watch::Sender<Option<Session<BranchFrames>>>,
    registrar: Arc<SessionRegistrar>,
}

/// The concurrency limits of a database. Its actions share them, because they share its
/// connections.
#[derive(Clone)]
pub(super) struct Limiters {
    /// Limits the concurrent phase-two orders that run one by one instead of in a batch.
    pub(super) finish: Arc<Semaphore>,
    /// Limits saga steps and message handlers.
    pub(super) steps: Arc<Semaphore>,
}

impl Limiters {
    pub(super) fn new(finish: usize, steps: usize) -> Self {
        let limiter = |permits: usize| Arc::new(Semaphore::new(permits.max(1)));
        Self {
            finish: limiter(finish),
            steps: limiter(steps),
        }
    }
}

/// The database, action, saga step or subscription behind a resource, with its concurrency limits.
pub(super) struct ServedParticipant {
    pub(super) participant: Participant,
    pub(super) limiters: Limiters,
    /// Whether the database also stores fences.
    pub(super) keeps_fences: bool,
}

/// The part of an agent that does not know what kind of databases it serves.
pub(super) struct Running {
    session_starter: Arc<SessionStarter>,
    registrar: Arc<SessionRegistrar>,
    orders: Vec<Arc<Orders>>,
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Prepared {
    pub(super) fn new(names: &[&str]) -> Self {
        let agent: u64 = rand::random();
        let resources: Arc<[Arc<Resource>]> = names
            .iter()
            .map(|name| Arc::new(Resource::new(name)))
            .collect();
        let session = watch::Sender::new(None);
        let registrar = Arc::new(SessionRegistrar::new(
            Arc::clone(&resources),
            session.subscribe(),
            agent,
        ));
        Self {
            announce: None,
            agent,
            resources,
            session,
            registrar,
        }
    }

    pub(super) fn registrar(&self) -> &Arc<SessionRegistrar> {
        &self.registrar
    }

    /// The resources, in the order of the names passed to `new`.
    pub(super) fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    pub(super) fn coordinator(&self) -> Coordinator {
        Coordinator(self.session.subscribe())
    }

    /// Checks the reachable databases and starts all tasks. `all` is in the order of the names
    /// passed to `new`.
    ///
    /// # Errors
    /// A reachable database lacks Accede's tables, or two databases belong to different clusters.
    pub(super) async fn start(
        self,
        name: String,
        all: Vec<ServedParticipant>,
        options: SessionOptions,
        credentials: Credentials,
        limits: AgentLimits,
    ) -> Result<Running, Error> {
        let session = self.session.subscribe();
        let session_starter = Arc::new(SessionStarter::new(
            options,
            credentials,
            limits,
            self.session,
        ));
        let (results, probes) = tokio::join!(
            initial_checks(&session_starter, &self.resources, &all),
            monitors(&session_starter, &self.resources, &all),
        );
        let results = results?;
        let tracker = TaskTracker::new();
        let stop = CancellationToken::new();
        let mut monitors = Vec::new();
        for (monitor, probe) in probes {
            let run = Arc::clone(&monitor).run(probe, session.clone(), limits);
            tracker.spawn(stop.clone().run_until_cancelled_owned(run));
            monitors.push(monitor);
        }
        let mut orders = Vec::with_capacity(all.len());
        for (resource, served) in self.resources.iter().zip(&all) {
            let resource = Arc::clone(resource);
            let (new, queue) = Orders::new(
                Arc::clone(&resource),
                served.participant.clone(),
                limits.orders,
                session.clone(),
            );
            phase_two::start(&new, queue, limits, &served.limiters, &tracker, &stop);
            if let Participant::Database(database) = &served.participant {
                for ledger in [Ledger::UNDO, Ledger::FENCES] {
                    let is_in_use = ledger == Ledger::UNDO || served.keeps_fences;
                    let mut receipts = resource.has_receipts.subscribe();
                    let (resource, database) = (Arc::clone(&resource), Arc::clone(database));
                    let sweeper = Sweeper::new(resource, database, ledger, session.clone(), limits);
                    tracker.spawn(stop.clone().run_until_cancelled_owned(async move {
                        if is_in_use || receipts.changed().await.is_ok() {
                            sweeper.run().await;
                        }
                    }));
                }
                let auditor = Auditor {
                    resource: Arc::clone(&resource),
                    database: Arc::clone(database),
                    session: session.clone(),
                    limits,
                };
                tracker.spawn(stop.clone().run_until_cancelled_owned(auditor.run()));
                let check = held::end_abandoned(Arc::clone(&resource), session.clone());
                tracker.spawn(stop.clone().run_until_cancelled_owned(check));
            }
            if let Participant::Action { finish, .. } = &served.participant
                && finish.mode() == Mode::ThreePhase
            {
                let (resource, finish) = (Arc::clone(&resource), Arc::clone(finish));
                let alone = TimeoutResolver::new(resource, finish, session.clone(), limits);
                tracker.spawn(stop.clone().run_until_cancelled_owned(alone.run()));
            }
            orders.push(new);
        }
        let clusters = Arc::clone(&session_starter.clusters);
        let role: Arc<dyn Role<BranchFrames>> = Arc::new(AgentRole::new(
            name,
            self.agent,
            orders.clone(),
            monitors,
            clusters,
            self.announce,
            TurnSession::new(Arc::clone(&self.registrar)),
        ));
        for (orders, first) in orders.iter().zip(results) {
            let attach = attach::attach(
                Arc::clone(&session_starter),
                Arc::clone(orders.resource()),
                orders.participant().clone(),
                Arc::clone(&role),
                first,
            );
            tracker.spawn(stop.clone().run_until_cancelled_owned(attach));
        }
        Ok(Running {
            session_starter,
            registrar: self.registrar,
            orders,
            tracker,
            stop,
        })
    }
}

/// Creates a monitor for each database, and lets it find out where the database is.
async fn monitors(
    session_starter: &SessionStarter,
    resources: &[Arc<Resource>],
    all: &[ServedParticipant],
) -> Vec<(Arc<Monitor>, Option<Probe>)> {
    let mut checks = Vec::new();
    for (resource, served) in resources.iter().zip(all) {
        let Participant::Database(database) = &served.participant else {
            continue;
        };
        let users = resources.iter().zip(all).filter(|(_, other)| {
            other
                .participant
                .database()
                .is_some_and(|used| Arc::ptr_eq(used, database))
        });
        let users = users.map(|(user, _)| Arc::clone(user)).collect();
        let mut probe = database.probe();
        let monitor = Monitor::new(
            Arc::clone(resource),
            Arc::clone(database),
            users,
            Arc::clone(&session_starter.clusters),
            probe.is_some(),
        );
        checks.push(async move {
            // The monitor's task tries again.
            let _ = timeout(
                session_starter.limits.database_check,
                monitor.check(&mut probe),
            )
            .await;
            (monitor, probe)
        });
    }
    join_all(checks).await
}

/// Checks the databases of all resources concurrently. A database that is down may come up later,
/// but a misconfigured one fails the startup.
async fn initial_checks(
    session_starter: &SessionStarter,
    resources: &[Arc<Resource>],
    all: &[ServedParticipant],
) -> Result<Vec<Result<Meta, CheckError>>, Error> {
    let checks = all
        .iter()
        .map(|served| attach::check(&served.participant, &session_starter.limits));
    let mut results = Vec::with_capacity(all.len());
    for (first, resource) in join_all(checks).await.into_iter().zip(resources) {
        match first {
            Ok(meta) => {
                session_starter
                    .clusters
                    .admit(&resource.name, meta.cluster_id)?;
                results.push(Ok(meta));
            }
            Err(CheckError::Wrong(error)) => return Err(error),
            Err(unavailable) => results.push(Err(unavailable)),
        }
    }
    Ok(results)
}

impl Running {
    pub(super) fn registrar(&self) -> Arc<dyn Registrar> {
        Arc::clone(&self.registrar) as _
    }

    pub(super) fn coordinator(&self) -> Coordinator {
        Coordinator(self.session_starter.session.subscribe())
    }

    /// Starts the tasks that send and read messages until the agent stops.
    pub(super) fn start_messaging(&self, name: &str, messaging: Messaging) {
        messaging.start(name, &self.tracker, &self.stop);
    }

    pub(super) fn relay_problem(&self, name: &str) -> Option<super::resource::RelayProblem> {
        let mut resources = self.orders.iter().map(|orders| orders.resource());
        resources
            .find(|resource| &*resource.name == name)?
            .relay_problem
            .lock()
            .clone()
    }

    /// How long each part of a shutdown may take.
    pub(super) fn shutdown_timeout(&self) -> std::time::Duration {
        self.session_starter.limits.shutdown
    }

    fn session(&self) -> Option<Session<BranchFrames>> {
        self.session_starter.session.borrow().clone()
    }

    /// Waits until the coordinator has accepted the resources, is found to be unreachable, or fails
    /// to respond in time.
    ///
    /// # Errors
    /// The coordinator refused a resource.
    pub(super) async fn first_answer(&self) -> Result<(), Error> {
        let resources = self.orders.iter().map(|orders| orders.resource().settled());
        let answered = async {
            tokio::select! {
                answered = try_join_all(resources) => answered.map(drop),
                () = self.until_connect_fails() => Ok(()),
            }
        };
        let answered = timeout(self.session_starter.limits.first_answer, answered).await;
        answered.unwrap_or(Ok(())).map_err(|refusal| {
            Error::Configuration(format!("the coordinator refused this agent: {refusal}"))
        })
    }

    /// Waits until a connection attempt fails for a reason other than a refused resource.
    async fn until_connect_fails(&self) {
        let mut session = self.session_starter.session.subscribe();
        let status = match session.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(session)) => Some(session.status()),
            _ => None,
        };
        let Some(mut status) = status else { return };
        let failed = status.wait_for(|status| match status {
            SessionStatus::Connecting {
                problem: Some(ConnectProblem::Refused { refusal, .. }),
                ..
            } => refusal.resource.is_empty(),
            SessionStatus::Connecting { problem, .. } => problem.is_some(),
            _ => false,
        });
        // An error means that the session was closed.
        let _ = failed.await;
    }

    pub(super) fn status(&self) -> AgentStatus {
        AgentStatus {
            coordinator: self
                .session()
                .map(|session| session.status().borrow().clone()),
            open_branches: self.registrar.open_branches(),
            resources: self
                .orders
                .iter()
                .map(|orders| ResourceStatus::of(orders))
                .collect(),
        }
    }

    /// Stops accepting orders, waits for open branches, running orders and acknowledgements, each
    /// with a timeout, and closes the session.
    pub(super) async fn shutdown(&self) {
        let limit = self.session_starter.limits.shutdown;
        self.stop.cancel();
        self.tracker.close();
        if timeout(limit, self.registrar.idle()).await.is_err() {
            let open = self.registrar.open_branches();
            tracing::warn!(
                open,
                "shutting down while branches are open; their transactions will roll back"
            );
        }
        if timeout(limit, self.tracker.wait()).await.is_err() {
            tracing::warn!("shutting down with unfinished orders; the coordinator will retry them");
        }
        if let Some(session) = self.session() {
            session.close(limit).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.cancel();
        // Abort explicitly, because other tasks may still hold clones of the session.
        if let Some(session) = self.session_starter.session.send_replace(None) {
            session.abort();
        }
    }
}
