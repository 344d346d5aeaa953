//! Attaches a resource, and detaches it when it is lost: connects to its database, announces it to
//! the coordinator, and binds it to the cluster.

use std::{sync::Arc, time::Duration};

use accede_link::session::{
    BranchFrames, Call, ClusterId, Credentials, Role, Session, SessionError, SessionOptions,
};
use accede_proto::v1::{self, branch_request::Body as RequestBody, refusal::Code};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    AgentLimits,
    clusters::Clusters,
    database::{CheckError, Meta},
    limits::{IDENTITY_CHECK_FACTOR, NAME_QUERY_TIMEOUT},
    participant::Participant,
    resource::{Identity, Resource, ResourceState, Verdict},
};
use crate::error::Error;

/// Starts the session with the coordinator once the first resource is usable, and tracks which
/// cluster the agent belongs to.
pub(super) struct SessionStarter {
    options: SessionOptions,
    credentials: Credentials,
    pub(super) limits: AgentLimits,
    pub(super) session: watch::Sender<Option<Session<BranchFrames>>>,
    pub(super) clusters: Arc<Clusters>,
}

impl SessionStarter {
    pub(super) fn new(
        options: SessionOptions,
        credentials: Credentials,
        limits: AgentLimits,
        session: watch::Sender<Option<Session<BranchFrames>>>,
    ) -> Self {
        Self {
            clusters: Arc::new(Clusters::new(options.cluster)),
            options,
            credentials,
            limits,
            session,
        }
    }

    /// Tells the coordinator which resources the agent now serves, by starting or reopening the
    /// session.
    fn announce(&self, role: &Arc<dyn Role<BranchFrames>>) {
        self.session.send_if_modified(|session| {
            if let Some(session) = session {
                session.reopen();
                return false;
            }
            let options = SessionOptions {
                cluster: self.clusters.ours(),
                ..self.options.clone()
            };
            match Session::start_with(&options, self.credentials.clone(), Arc::clone(role)) {
                Ok(started) => *session = Some(started),
                // Not expected, because the builder has already validated the coordinator
                // addresses.
                Err(error) => tracing::error!(%error, "cannot start the session"),
            }
            session.is_some()
        });
    }
}

/// Checks once, with a timeout, that a resource's database is reachable and has Accede's tables.
pub(super) async fn check(
    participant: &Participant,
    limits: &AgentLimits,
) -> Result<Meta, CheckError> {
    in_time(limits, participant.check()).await
}

async fn in_time<T>(
    limits: &AgentLimits,
    asked: impl Future<Output = Result<T, CheckError>>,
) -> Result<T, CheckError> {
    let limit = limits.database_check;
    let late = || CheckError::Unavailable(format!("no response within {limit:?}"));
    timeout(limit, asked).await.unwrap_or_else(|_| Err(late()))
}

/// Keeps one resource checked and announced to the coordinator until the task is cancelled. `first`
/// is the result of its database check at startup.
pub(super) async fn attach(
    session_starter: Arc<SessionStarter>,
    resource: Arc<Resource>,
    participant: Participant,
    role: Arc<dyn Role<BranchFrames>>,
    first: Result<Meta, CheckError>,
) {
    let attachment = Attachment {
        session_starter,
        resource,
        participant,
        role,
    };
    let mut verdict = attachment.resource.verdict();
    let mut checked = first;
    let mut known: Option<Meta> = None;
    loop {
        let meta = attachment.until_usable(checked).await;
        if known.replace(meta).is_some_and(|before| before != meta) {
            attachment.participant.reset_identity();
            attachment.resource.journal.clear();
        }
        // Set the state first. Once the identity is set, the resource can be announced and the
        // coordinator can refuse it, and `Known` must not overwrite that refusal.
        if !verdict.borrow_and_update().is_refusal() {
            attachment.resource.set_state(ResourceState::Known);
        }
        attachment
            .resource
            .set_identity(Some(attachment.identity(&meta)));
        attachment.session_starter.announce(&attachment.role);
        if *verdict.borrow() == Verdict::Copy {
            verdict.mark_changed();
        }
        attachment.serve(meta, &mut verdict).await;
        checked = check(&attachment.participant, &attachment.session_starter.limits).await;
    }
}

/// The state of the task that keeps one resource checked and announced to the coordinator.
struct Attachment {
    session_starter: Arc<SessionStarter>,
    resource: Arc<Resource>,
    participant: Participant,
    role: Arc<dyn Role<BranchFrames>>,
}

impl Attachment {
    fn identity(&self, meta: &Meta) -> Identity {
        let is_database = !self.participant.is_action();
        Identity {
            database: is_database.then(|| meta.database_id.into_bytes()),
        }
    }

    /// Repeats the database check, with backoff, until the database is reachable and belongs to no
    /// other cluster than the agent's.
    async fn until_usable(&self, mut checked: Result<Meta, CheckError>) -> Meta {
        let limits = &self.session_starter.limits;
        let mut pause = limits.database_backoff_first;
        loop {
            let admitted = checked.and_then(|meta| {
                let clusters = &self.session_starter.clusters;
                let fits = clusters.admit(&self.resource.name, meta.cluster_id);
                fits.map(|()| meta).map_err(CheckError::Wrong)
            });
            match admitted {
                Ok(meta) => return meta,
                Err(CheckError::Unavailable(problem)) => mark_unavailable(&self.resource, &problem),
                Err(CheckError::Wrong(error)) => mark_misconfigured(&self.resource, &error),
            }
            sleep(pause.mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;
            pause = (pause * 2).min(limits.database_backoff_longest);
            checked = check(&self.participant, limits).await;
        }
    }

    /// Reacts each time a coordinator accepts or refuses the resource. Returns when the resource
    /// must be checked and announced again.
    async fn serve(&self, meta: Meta, verdict: &mut watch::Receiver<Verdict>) {
        let pause = self.session_starter.limits.database_backoff_longest;
        // The resource owns the sender, so the channel never closes.
        while verdict.changed().await.is_ok() {
            let current = *verdict.borrow_and_update();
            match current {
                Verdict::None => {}
                Verdict::Accepted(cluster) => {
                    if let Err(error) = self.claim(cluster).await {
                        mark_misconfigured(&self.resource, &error);
                        self.withdraw();
                        return sleep(pause).await;
                    }
                    if *self.resource.state().borrow() != ResourceState::Attached {
                        self.resource.set_state(ResourceState::Attached);
                        tracing::info!(resource = %self.resource.name, %cluster, "resource attached");
                    }
                    let bound = Meta {
                        cluster_id: Some(uuid::Uuid::from_bytes(*cluster.as_bytes())),
                        ..meta
                    };
                    let other = async { verdict.wait_for(|now| *now != current).await.is_ok() };
                    tokio::select! {
                        () = self.until_identity_changes(bound) => return self.withdraw(),
                        // The coordinator's response about the resource has changed; the next
                        // iteration handles it.
                        _ = other => verdict.mark_changed(),
                    }
                }
                Verdict::Refused(after) => return self.until_name_is_free(&meta, after).await,
                Verdict::Copy => tokio::select! {
                    () = self.until_identity_changes(meta) => return,
                    _ = verdict.changed() => verdict.mark_changed(),
                },
                Verdict::ForeignCluster => return sleep(pause).await,
            }
        }
    }

    /// Stops announcing the resource to the coordinator.
    fn withdraw(&self) {
        self.resource.set_identity(None);
        self.session_starter.announce(&self.role);
    }

    /// Binds the database to the cluster, retrying for as long as the database is unavailable.
    async fn claim(&self, cluster: ClusterId) -> Result<(), Error> {
        let limits = &self.session_starter.limits;
        let mut pause = limits.database_backoff_first;
        loop {
            let id = *cluster.as_bytes();
            match in_time(limits, self.participant.claim(id)).await {
                Ok(()) if self.participant.database().is_none() => return Ok(()),
                Ok(()) => {
                    let cluster = uuid::Uuid::from_bytes(id);
                    return self
                        .session_starter
                        .clusters
                        .admit(&self.resource.name, Some(cluster));
                }
                Err(CheckError::Wrong(error)) => return Err(error),
                Err(CheckError::Unavailable(problem)) => mark_unavailable(&self.resource, &problem),
            }
            sleep(pause).await;
            pause = (pause * 2).min(limits.database_backoff_longest);
        }
    }

    /// Returns when the database's identity or cluster changes, because it was recreated or an
    /// operator moved it. A database that is down may come back unchanged.
    async fn until_identity_changes(&self, bound: Meta) {
        let Some(database) = self.participant.database() else {
            return std::future::pending().await;
        };
        let limits = &self.session_starter.limits;
        loop {
            sleep(limits.database_backoff_longest * IDENTITY_CHECK_FACTOR).await;
            match in_time(limits, database.meta()).await {
                Ok(meta) if meta == bound => {}
                Err(CheckError::Unavailable(_)) => {}
                Ok(_) | Err(CheckError::Wrong(_)) => return,
            }
        }
    }

    /// Polls the coordinator until the resource's name no longer belongs to another database or
    /// action. Unlike reopening the session, polling does not disturb the other resources.
    async fn until_name_is_free(&self, meta: &Meta, after: Duration) {
        let interval = self.session_starter.limits.database_backoff_longest;
        let mut pause = if after.is_zero() { interval } else { after };
        let request_body = RequestBody::AskName(v1::Resource {
            name: self.resource.name.as_ref().to_owned(),
            database_id: self
                .identity(meta)
                .database
                .map_or_else(Vec::new, Vec::from)
                .into(),
        });
        loop {
            sleep(pause).await;
            pause = interval;
            let session = self.session_starter.session.borrow().clone();
            let Some(session) = session else { continue };
            match session
                .call(request_body.clone(), Call::idempotent(NAME_QUERY_TIMEOUT))
                .await
            {
                Ok(_) => return,
                Err(SessionError::Refused(refusal)) if refusal.code() == Code::ResourceMismatch => {
                    self.resource.refuse(&refusal);
                    if refusal.retry_after_ms > 0 {
                        pause = Duration::from_millis(refusal.retry_after_ms.into());
                    }
                }
                Err(_) => {}
            }
        }
    }
}

/// Marks the resource as unavailable, and logs only the first failure.
fn mark_unavailable(resource: &Resource, problem: &str) {
    let before = resource.state().borrow().clone();
    if !matches!(before, ResourceState::Unavailable { problem: Some(_) }) {
        tracing::warn!(resource = %resource.name, problem,
            "cannot reach the database; will retry");
    }
    resource.set_state(ResourceState::Unavailable {
        problem: Some(problem.to_owned()),
    });
}

fn mark_misconfigured(resource: &Resource, error: &Error) {
    let state = ResourceState::Wrong {
        problem: error.to_string(),
    };
    if *resource.state().borrow() != state {
        tracing::error!(resource = %resource.name, %error, "the resource cannot be used");
    }
    resource.set_state(state);
}
