//! Keeps checking a database, and tells the coordinator what it sees.
//!
//! A copy of a database has the same id as the original. So neither the database nor the actions
//! that use it are announced until the coordinator has accepted the place where it was found.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use accede_connect::{Health, Probe, Problem, limits::PROBE_INTERVAL};
use accede_link::process;
use accede_link::session::{BranchFrames, Session};
use accede_proto::header;
use accede_proto::v1::{
    DatabaseReport, DatabaseVerdict, LockoutReport, Refusal, databases_client::DatabasesClient,
    lockouts_client::LockoutsClient,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use tonic::{Request, metadata::AsciiMetadataValue, transport::Channel};

use super::{
    AgentLimits,
    clusters::Clusters,
    database::Database,
    limits::{NAME_QUERY_TIMEOUT, REPORTED_ORPHANS},
    resource::Resource,
};

/// The session's connection, and the `authorization` header for calls on it.
pub(super) type Connection = (Channel, Option<AsciiMetadataValue>);

pub(super) fn authorized<T>(message: T, authorization: Option<AsciiMetadataValue>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(value) = authorization {
        request.metadata_mut().insert("authorization", value);
    }
    request
}

pub(super) struct Monitor {
    resource: Arc<Resource>,
    database: Arc<dyn Database>,
    /// The database, and the actions that keep their fences or inbox in it.
    users: Vec<Arc<Resource>>,
    clusters: Arc<Clusters>,
    /// An order could reach either server, so the agent takes none.
    has_two_servers: AtomicBool,
    /// Asks for a report at once. The one before the opening may have found no leader yet.
    pub(super) opened: Notify,
    connection: Mutex<Option<Connection>>,
    agent_name: OnceLock<String>,
    is_synchronous: Mutex<Option<bool>>,
    /// The parts of a report that are kept from the last check and the last verdict.
    last: Mutex<DatabaseReport>,
}

impl Monitor {
    pub(super) fn new(
        resource: Arc<Resource>,
        database: Arc<dyn Database>,
        users: Vec<Arc<Resource>>,
        clusters: Arc<Clusters>,
        has_server: bool,
    ) -> Arc<Self> {
        let last = DatabaseReport {
            resource: resource.name.to_string(),
            is_live: !has_server,
            ..DatabaseReport::default()
        };
        let monitor = Self {
            resource,
            database,
            has_two_servers: AtomicBool::new(false),
            users,
            clusters,
            opened: Notify::new(),
            connection: Mutex::default(),
            agent_name: OnceLock::new(),
            is_synchronous: Mutex::default(),
            last: Mutex::new(last),
        };
        monitor.set_may_be_copy(has_server);
        Arc::new(monitor)
    }

    /// Checks and reports until the task is cancelled.
    pub(super) async fn run(
        self: Arc<Self>,
        mut probe: Option<Probe>,
        session: watch::Receiver<Option<Session<BranchFrames>>>,
        limits: AgentLimits,
    ) {
        loop {
            let interval = PROBE_INTERVAL.min(limits.database_backoff_longest);
            let _ = timeout(interval, self.opened.notified()).await;
            let has_changed = self.check(&mut probe).await
                || timeout(NAME_QUERY_TIMEOUT, self.report()).await == Ok(true);
            if has_changed && let Some(session) = &*session.borrow() {
                session.reopen();
            }
            if let Some(probe) = &mut probe
                && let Some(rival) = probe.rival()
                && timeout(NAME_QUERY_TIMEOUT, self.may_follow(rival)).await == Ok(Some(true))
            {
                probe.follow_rival();
            }
        }
    }

    /// Returns whether the result changes what the session may announce.
    pub(super) async fn check(&self, probe: &mut Option<Probe>) -> bool {
        let Some(probe) = probe else { return false };
        let Health { place, problem } = probe.check().await;
        *self.is_synchronous.lock() = probe.is_synchronous();
        let has_two_servers = matches!(problem, Some(Problem::TwoServers));
        let (resource, problem) = (
            &*self.resource.name,
            problem.map(|problem| problem.to_string()),
        );
        let before = std::mem::replace(&mut *self.resource.outage.lock(), problem.clone());
        match (before, &problem) {
            (None, Some(problem)) => {
                tracing::warn!(resource, problem, "the database cannot be used")
            }
            (Some(_), None) => tracing::info!(resource, "the database can be used again"),
            _ => {}
        }
        let mut last = self.last.lock();
        let had_two_servers = self.has_two_servers.swap(has_two_servers, Relaxed);
        if had_two_servers || last.place.is_some() && place.is_some() && last.place != place {
            self.database.retire_connections();
        }
        last.is_live = place.is_some();
        last.place = place.or(last.place.take());
        has_two_servers
            && self.refuse(&Refusal {
                message: problem.unwrap_or_default(),
                ..Refusal::default()
            })
    }

    /// Reports on a new connection, before the session announces anything on it.
    pub(super) async fn dialed(&self, agent_name: &str, connection: Connection) {
        self.agent_name.get_or_init(|| agent_name.to_owned());
        *self.connection.lock() = Some(connection);
        self.report().await;
    }

    pub(super) fn disconnected(&self) {
        *self.connection.lock() = None;
    }

    /// Returns whether the verdict changes what the session may announce.
    async fn report(&self) -> bool {
        let connection = self.connection.lock().clone();
        let (Some((channel, authorization)), Some(report)) = (connection, self.next_report())
        else {
            return false;
        };
        let mut request = authorized(report.clone(), authorization);
        let name = self.agent_name.get().map_or("", String::as_str);
        let description = process::describe_agent(name, *self.is_synchronous.lock());
        request.metadata_mut().insert(header::PROCESS, description);
        match DatabasesClient::new(channel).report(request).await {
            Ok(verdict) => self.follow(verdict.into_inner(), report),
            // The session meets the same trouble, and reports it.
            Err(_) => false,
        }
    }

    /// Reports a lockout, and returns whether it is lifted.
    async fn may_follow(&self, rival: &str) -> Option<bool> {
        let (channel, authorization) = self.connection.lock().clone()?;
        let last = self.next_report()?;
        let report = LockoutReport {
            resource: last.resource,
            database_id: last.database_id,
            address: last.place?.address,
            rival_instance: rival.to_owned(),
        };
        let mut lockouts = LockoutsClient::new(channel);
        let verdict = lockouts.report(authorized(report, authorization)).await;
        Some(verdict.ok()?.into_inner().may_follow)
    }

    fn next_report(&self) -> Option<DatabaseReport> {
        let cluster = self.clusters.ours();
        let orphans: BTreeSet<_> = self
            .resource
            .orphans
            .lock()
            .values()
            .flatten()
            .copied()
            .collect();
        Some(DatabaseReport {
            database_id: self.resource.identity()?.database?.to_vec().into(),
            cluster_id: cluster
                .map_or_else(Vec::new, |id| id.as_bytes().to_vec())
                .into(),
            orphans: u32::try_from(orphans.len()).unwrap_or(u32::MAX),
            orphan_xids: orphans
                .iter()
                .take(REPORTED_ORPHANS)
                .map(|xid| xid.as_u64())
                .collect(),
            ..self.last.lock().clone()
        })
    }

    fn follow(&self, verdict: DatabaseVerdict, report: DatabaseReport) -> bool {
        let mut last = self.last.lock();
        // A leader whose log is rewound gives no position.
        let positions = verdict.position.as_ref().zip(last.position.as_ref());
        if positions.is_none_or(|(now, before)| now.leadership != before.leadership) {
            self.resource.restarts.send_replace(());
        }
        last.position = verdict.position.or(last.position.take());
        if let Some(refusal) = &verdict.refusal {
            if refusal.retry_after_ms == 0 {
                // This agent's address has led to a copy, so it cannot vouch for a successor.
                last.accepted_instance.clear();
            }
            return self.refuse(refusal);
        }
        if !report.is_live {
            return false;
        }
        let instance = report.place.unwrap_or_default().instance;
        if std::mem::replace(&mut last.accepted_instance, instance) != last.accepted_instance {
            self.resource.restarts.send_replace(());
        }
        self.set_may_be_copy(false)
    }

    fn refuse(&self, refusal: &Refusal) -> bool {
        for user in &self.users {
            user.refuse_copy(refusal);
        }
        self.set_may_be_copy(true)
    }

    /// Returns whether that is a change.
    fn set_may_be_copy(&self, may_be_copy: bool) -> bool {
        let may_be_copy = may_be_copy || self.has_two_servers.load(Relaxed);
        let before = self.resource.may_be_copy.load(Relaxed);
        for user in &self.users {
            user.may_be_copy.store(may_be_copy, Relaxed);
        }
        before != may_be_copy
    }
}
