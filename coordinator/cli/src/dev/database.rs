//! One database, which has an agent for as long as it has Accede's tables and may be connected to.

use std::{sync::Arc, time::Duration};

use accede_proxy::server::Event;
use accede_rm_agent::{AgentLimits, RmAgent};
use tokio::sync::Mutex;
use uuid::Uuid;

use super::{
    dialect::Kind,
    leftovers,
    prepare::{AGENT, LOCK_TIMEOUT},
    server::Server,
    session::{Cause, Session},
    settle,
};
use crate::schema::sentence;

/// The reasons why this process cannot use a database, although a client may.
const CLOSED: [Cause; 3] = [Cause::NoDatabase, Cause::NoConnections, Cause::NoPrivilege];

/// How long a stopping agent waits for each step.
const AGENT_SHUTDOWN: Duration = Duration::from_secs(1);

/// How far a database must be prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// It needs an agent only for unsent messages or unfinished branches. An idle one stays free for
    /// other processes, which may share it as a template.
    Work,
    /// It needs an agent only if it has Accede's tables already.
    Agent,
    /// Like `Capture` if it has any tables. Otherwise it stays empty, because Flyway and Prisma
    /// refuse to begin in a schema that is not.
    CaptureUnlessEmpty,
    /// It needs Accede's tables and an agent.
    Tables,
    /// In AT mode on PostgreSQL, it also needs the capture on all tables.
    Capture,
}

pub(super) struct Database {
    pub(super) name: String,
    pub(super) server: Arc<Server>,
    /// A `--database` names it, and it is no maintenance database.
    is_named: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Snapshots include it.
    is_in_use: bool,
    /// A client may be dropping or copying it, so this process stays away until one logs in.
    is_released: bool,
    /// A client has logged in since it was last released.
    is_visited: bool,
    /// What `schema check` finds in it has been printed.
    is_checked: bool,
    attached: Option<Attached>,
}

struct Attached {
    /// Holds the lock that keeps other processes from serving the database.
    session: Session,
    agent: RmAgent,
    resource: String,
    /// The fingerprint of Accede's tables when the agent started.
    own: String,
    /// The fingerprint of all tables when they were last found captured.
    captured: String,
}

impl Database {
    pub(super) fn new(server: Arc<Server>, name: &str) -> Self {
        let is_named = server.urls.iter().any(|url| url.name == name);
        let is_maintenance = server.dialect().maintenance.contains(&name);
        // Unlike PostgreSQL's, MySQL's maintenance databases hold the server's own tables.
        let is_system = is_maintenance && server.urls[0].kind == Kind::MySql;
        Self {
            name: name.to_owned(),
            is_named: is_named && !is_maintenance,
            server,
            state: Mutex::new(State {
                is_in_use: is_named && !is_system,
                ..State::default()
            }),
        }
    }

    pub(super) fn url(&self) -> String {
        self.server.url_of(&self.name)
    }

    pub(super) async fn is_in_use(&self) -> bool {
        let state = self.state.lock().await;
        state.is_in_use || state.attached.is_some()
    }

    /// The name under which the coordinator knows the database, if it has an agent.
    pub(super) async fn resource(&self) -> Option<String> {
        let state = self.state.lock().await;
        Some(state.attached.as_ref()?.resource.clone())
    }

    /// Prepares a database that a `--database` names.
    pub(super) async fn start(&self) -> Result<(), String> {
        if self.is_named {
            self.prepare(Need::CaptureUnlessEmpty).await
        } else {
            Ok(())
        }
    }

    /// Does what must be done before a client goes on.
    pub(super) async fn before(&self, event: Event) -> Result<(), String> {
        match event {
            Event::Joins => self.prepare(Need::Capture).await,
            Event::UsesOwnTables => self.prepare(Need::Tables).await,
            Event::Creates | Event::LogsIn { .. } => {
                let mut state = self.state.lock().await;
                state.is_in_use |= !self.server.dialect().maintenance.contains(&&*self.name);
                state.is_released = false;
                let is_first = event != Event::Creates && !state.is_visited;
                state.is_visited |= is_first;
                drop(state);
                if is_first {
                    self.refresh(false).await?;
                }
                // Only the capture enforces `required`.
                if event == (Event::LogsIn { requires_xid: true }) {
                    self.start().await
                } else {
                    Ok(())
                }
            }
            Event::NeedsAlone => {
                self.release().await;
                Ok(())
            }
        }
    }

    /// Replaces or stops the agent if its tables were emptied or dropped, and starts one for an
    /// unnamed database in use that has work for it. If `may_attach`, also starts one for a named
    /// database whose tables someone else has created.
    pub(super) async fn refresh(&self, may_attach: bool) -> Result<(), String> {
        let mut state = self.state.lock().await;
        if state.attached.is_some() || may_attach && self.is_named && !state.is_released {
            self.prepare_locked(&mut state, Need::Agent).await
        } else if !self.is_named && state.is_in_use && state.is_visited {
            self.prepare_locked(&mut state, Need::Work).await
        } else {
            Ok(())
        }
    }

    /// Lets go of the database if a statement that has not passed the proxy waits to drop, copy or
    /// rename it. PostgreSQL waits 5 s for the other sessions to end.
    pub(super) async fn release_if_wanted(&self) {
        let mut state = self.state.lock().await;
        let is_wanted = match (&mut state.attached, self.server.dialect().is_wanted_alone) {
            (Some(attached), Some(sql)) => attached.session.rows(sql).await,
            _ => return,
        };
        drop(state);
        if is_wanted.is_ok_and(|rows| !rows.is_empty()) {
            self.release().await;
        }
    }

    /// Gives the database's branches a moment to finish, and closes this process's connections.
    pub(super) async fn release(&self) {
        let mut state = self.state.lock().await;
        if let Some(attached) = &state.attached {
            settle::finish_branches(&self.server.coordinator, &attached.resource).await;
        }
        self.stop(&mut state).await;
    }

    /// Closes this process's connections.
    pub(super) async fn close(&self) {
        self.stop(&mut *self.state.lock().await).await;
    }

    async fn stop(&self, state: &mut State) {
        state.is_released = true;
        state.is_visited = false;
        self.detach(state).await;
    }

    /// The topic of each kind of unsent message, and why it can never be sent, if that is so.
    pub(super) async fn outbox(&self) -> Result<Vec<Vec<String>>, String> {
        let sql = "SELECT DISTINCT topic, problem FROM accede_outbox";
        match &mut self.state.lock().await.attached {
            Some(attached) => Ok(attached.session.rows(sql).await?),
            None => Ok(Vec::new()),
        }
    }

    pub(super) async fn prepare(&self, need: Need) -> Result<(), String> {
        let mut state = self.state.lock().await;
        self.prepare_locked(&mut state, need).await
    }

    async fn prepare_locked(&self, state: &mut State, need: Need) -> Result<(), String> {
        let prepare = async {
            if let Some(attached) = &mut state.attached
                && !self.is_intact(attached).await?
            {
                self.detach(state).await;
            }
            if state.attached.is_none() {
                state.attached = self.attach(need).await?;
            }
            if state.attached.is_some()
                && !std::mem::replace(&mut state.is_checked, true)
                && let Err(error) = self.server.report_findings(&self.name).await
            {
                tracing::warn!(database = self.name, %error, "cannot check the database");
            }
            let captures = matches!(need, Need::Capture | Need::CaptureUnlessEmpty);
            match &mut state.attached {
                Some(attached) if captures && self.server.captures => attached.capture().await,
                _ => Ok(()),
            }
        };
        let name = &self.name;
        let failed = |why: String| format!("accede dev cannot serve the database {name:?}: {why}");
        prepare.await.map_err(failed)
    }

    /// Whether the database still has the tables with which the agent started.
    async fn is_intact(&self, attached: &mut Attached) -> Result<bool, String> {
        let mut found = attached.session.fingerprints().await;
        if found
            .as_ref()
            .is_err_and(|error| error.cause == Cause::Lost)
        {
            attached.session = match Session::open(&self.url(), LOCK_TIMEOUT).await {
                Err(error) if error.cause == Cause::NoDatabase => return Ok(false),
                // The agent outlasts a restart of the server, and then finishes its branches.
                opened => opened?,
            };
            let taken = attached.session.take_over(self.server.cluster).await;
            if taken.is_err() {
                return Ok(false);
            }
            found = attached.session.fingerprints().await;
        }
        Ok(match found {
            Ok(found) => found.own == attached.own,
            // An open transaction is emptying or dropping the tables, and may yet roll back.
            Err(error) => error.cause == Cause::Locked,
        })
    }

    async fn attach(&self, need: Need) -> Result<Option<Attached>, String> {
        let (url, cluster) = (self.url(), self.server.cluster);
        let mut session = match Session::open(&url, LOCK_TIMEOUT).await {
            Err(error) if error.cause == Cause::NoDatabase && need == Need::Agent => {
                return Ok(None);
            }
            Err(error) if CLOSED.contains(&error.cause) && need == Need::Work => return Ok(None),
            opened => opened?,
        };
        let contents = session.contents().await?;
        let is_wanted = match need {
            Need::Work => contents.has_own_tables && session.has_work(cluster).await?,
            Need::Agent => contents.has_own_tables,
            Need::CaptureUnlessEmpty => contents.has_tables,
            Need::Tables | Need::Capture => true,
        };
        if !is_wanted {
            if need == Need::CaptureUnlessEmpty {
                session.check_may_create().await?;
            }
            session.close().await;
            return Ok(None);
        }
        session.take_over(cluster).await?;
        let resource = self.claim(&mut session).await?;
        let own = session.fingerprints().await?.own;
        let limits = AgentLimits {
            shutdown: AGENT_SHUTDOWN,
            ..AgentLimits::default()
        };
        let agent = RmAgent::builder(AGENT)
            .coordinator(&self.server.coordinator.addresses)
            .sweep_fences()
            .limits(limits);
        let agent = self.server.attach(&self.name, agent, &resource).await;
        let agent = agent.map_err(|error| sentence(&error))?;
        tracing::info!(database = self.name, resource, "prepared a database");
        Ok(Some(Attached {
            session,
            agent,
            resource,
            own,
            captured: String::new(),
        }))
    }

    /// Creates Accede's tables and binds them to this coordinator. Returns the resource's name.
    async fn claim(&self, session: &mut Session) -> Result<String, String> {
        let dialect = session.dialect();
        let (url, cluster, names) = (self.url(), self.server.cluster, &self.server.names);
        let place = async |session: &mut Session| {
            let [place] = session.values(dialect.place).await?;
            Ok::<_, String>(format!("{} {place}", self.server.urls[0].server))
        };
        if !session.contents().await?.has_own_tables {
            names.vacate(&place(session).await?);
        }
        if names.knows(&place(session).await?) {
            session
                .repair_tables(&url, self.server.captures, cluster)
                .await?;
        } else {
            session.check_no_other_agent().await?;
            leftovers::recover(session, &self.server, &self.name).await?;
        }
        let [id] = session
            .values("SELECT database_id FROM accede_meta")
            .await?;
        let id = id.parse().unwrap_or_else(|_| Uuid::new_v4());
        let (resource, id) = names.assign(&place(session).await?, &self.name, id)?;
        // The relay of a killed process would keep its lease for several seconds.
        let claim = format!(
            "UPDATE accede_meta SET database_id = '{id}', cluster_id = '{cluster}';
             UPDATE accede_relay SET until = '1970-01-01'"
        );
        session.rows(&claim).await?;
        let [identity] = session.values(dialect.identity).await?;
        self.server.home.serve(&identity)?;
        Ok(resource)
    }

    async fn detach(&self, state: &mut State) {
        // Held mode has a session for the catalog even in a database without an agent.
        if let Err(error) = self.server.detach(&self.name).await {
            tracing::warn!(database = self.name, %error, "cannot close the proxy's sessions");
        }
        if let Some(attached) = state.attached.take() {
            attached.agent.shutdown().await;
            attached.session.close().await;
        }
    }
}

impl Attached {
    /// Captures the tables that were created since the last call. The proxy refuses writes to those
    /// that are locked now, until a later call.
    async fn capture(&mut self) -> Result<(), String> {
        let capture = async {
            let before = self.session.fingerprints().await?.tables;
            // Installing triggers changes the fingerprint, so the next call checks once more.
            if before != self.captured && self.session.capture().await? {
                self.captured = before;
            }
            Ok::<_, super::session::SqlError>(())
        };
        match capture.await {
            Err(error) if error.cause != Cause::Locked => {
                Err(format!("capturing its tables failed: {}", error.message))
            }
            _ => Ok(()),
        }
    }
}
