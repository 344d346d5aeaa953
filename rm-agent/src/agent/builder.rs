//! Describes an agent.

use std::{collections::BTreeMap, sync::Arc};

use accede_link::session::{Credentials, SessionLimits, SessionOptions, normalize_addresses};
use accede_proto::v1::Announce;

use super::{
    AgentLimits, Pools, RmAgent,
    database::Database,
    limits::{MAX_NAME_BYTES, MAX_RESOURCES},
    messages::{Messaging, Reader},
    participant::Participant,
    pools::{Built, Described},
    running::{Prepared, Rooms, Served},
};
use crate::{
    AtPool, AtPoolBuilder, Error,
    action::Unbound,
    mariadb,
    message::{Answer, Answerer, Broker, HandlerError, Question, Subscriber, UnboundSubscriber},
    saga::{SagaAction, UnboundStep},
    sqlite,
    tcc::Tcc,
    three_phase,
};

/// An action to serve.
struct Act {
    resource: String,
    /// Where its fences are.
    database: Option<String>,
    action: Unstarted,
}

/// What it is before the agent has started.
enum Unstarted {
    Promise(Arc<dyn Unbound>),
    Step(Arc<dyn UnboundStep>),
    Subscriber(Arc<dyn UnboundSubscriber>),
    Answerer(Answerer),
}

impl Unstarted {
    /// `names`: its own, and that of its database.
    fn bind(
        self,
        names: (&str, Option<&str>),
        prepared: &Prepared,
        pools: &Pools,
        database: Option<Arc<dyn Database>>,
    ) -> Result<Participant, Error> {
        let (resource, name) = names;
        let of = name.unwrap_or_default();
        Ok(match self {
            Self::Promise(action) => Participant::Action {
                finish: action.bind(pools, name, Arc::clone(prepared.registrar()) as _)?,
                database,
            },
            Self::Step(action) => Participant::Step {
                step: action.bind(pools, of)?,
                database: database.ok_or_else(|| pools.unknown(None, of))?,
            },
            Self::Subscriber(subscriber) => Participant::Subscriber {
                receive: subscriber.bind(pools, of)?,
                database,
            },
            Self::Answerer(answerer) => Participant::Subscriber {
                receive: answerer.bind(resource, prepared.coordinator()),
                database,
            },
        })
    }
}

impl std::fmt::Debug for Act {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Act")
            .field("resource", &self.resource)
            .field("database", &self.database)
            .finish_non_exhaustive()
    }
}

/// Collects what an [`RmAgent`] needs: its name, where coordinators are, which
/// databases it serves.
#[derive(Debug)]
#[must_use = "a builder does nothing until `start`"]
pub struct RmAgentBuilder {
    name: String,
    coordinators: Vec<String>,
    credentials: Credentials,
    databases: Vec<(String, Box<dyn Described>)>,
    actions: Vec<Act>,
    broker: Option<Broker>,
    endpoint: Option<String>,
    requires_transactions: bool,
    limits: AgentLimits,
    session_limits: SessionLimits,
}

impl RmAgentBuilder {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            coordinators: Vec::new(),
            credentials: Credentials::from_env(),
            databases: Vec::new(),
            actions: Vec::new(),
            broker: None,
            endpoint: None,
            requires_transactions: false,
            limits: AgentLimits::default(),
            session_limits: SessionLimits::default(),
        }
    }

    /// Adds a coordinator's address, like `http://127.0.0.1:7700`. With several, also in one text
    /// with commas between them, the agent finds the one that leads.
    pub fn coordinator(mut self, address: impl Into<String>) -> Self {
        self.coordinators.push(address.into());
        self
    }

    /// How it checks a coordinator with TLS, and shows who it is. Without this, the environment says
    /// that: see [`Credentials::from_env`].
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = credentials;
        self
    }

    /// Tells those who watch the service of this agent's name that this process serves it at `endpoint`,
    /// for as long as the agent is connected. Listen there first.
    pub fn endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.endpoint = Some(endpoint.into());
        self
    }

    /// Adds a PostgreSQL database under the operator's name for it, by its URL
    /// (`postgres://user:password@host:port/database`). The name must be the same
    /// in all services that use the database.
    pub fn postgres(self, resource: &str, url: &str) -> Self {
        self.pool(resource, AtPool::builder(url))
    }

    /// Adds a PostgreSQL database whose pool has settings of its own; its
    /// resource name is set here.
    pub fn pool(mut self, resource: &str, pool: AtPoolBuilder) -> Self {
        self.databases.push((resource.to_owned(), Box::new(pool)));
        self
    }

    /// Adds a MariaDB or MySQL database under the operator's name for it, by its URL
    /// (`mysql://user:password@host:port/database`). The name must be the same in all
    /// services that use the database.
    #[doc(alias = "mysql")]
    pub fn mariadb(self, resource: &str, url: &str) -> Self {
        self.mariadb_pool(resource, mariadb::AtPool::builder(url))
    }

    /// Adds a MariaDB or MySQL database whose pool has settings of its own; its resource name is
    /// set here.
    #[doc(alias = "mysql_pool")]
    pub fn mariadb_pool(mut self, resource: &str, pool: mariadb::AtPoolBuilder) -> Self {
        self.databases.push((resource.to_owned(), Box::new(pool)));
        self
    }

    /// Adds a SQLite database under the operator's name for it, by its URL
    /// (`sqlite:///path/to/file.db`). The name must be the same in all services that use
    /// the database.
    pub fn sqlite(self, resource: &str, url: &str) -> Self {
        self.sqlite_pool(resource, sqlite::AtPool::builder(url))
    }

    /// Adds a SQLite database whose pool has settings of its own; its resource name is
    /// set here.
    pub fn sqlite_pool(mut self, resource: &str, pool: sqlite::AtPoolBuilder) -> Self {
        self.databases.push((resource.to_owned(), Box::new(pool)));
        self
    }

    /// Adds a TCC action whose handlers work in the database of this name, which this agent has,
    /// too. The action's name must be the same in all services that can finish it.
    pub fn tcc<A: 'static, E: From<Error> + 'static, O: 'static>(
        self,
        database: &str,
        action: &Tcc<A, E, O>,
    ) -> Self {
        self.act(Some(database), action.resource(), action.unbound())
    }

    /// Adds a TCC action whose handlers work in no database of this agent's; see
    /// [`Unfenced`](crate::tcc::Unfenced) for what they must see to.
    pub fn tcc_unfenced<A: 'static, E: From<Error> + 'static, O: 'static>(
        self,
        action: &Tcc<A, E, O>,
    ) -> Self {
        self.act(None, action.resource(), action.unbound())
    }

    /// Adds an action that is a step of sagas, whose handlers work in the database of this name,
    /// which this agent has, too. The action's name must be the same in all services that do it.
    pub fn saga_step(mut self, database: &str, action: &SagaAction) -> Self {
        self.actions.push(Act {
            resource: action.resource().to_owned(),
            database: Some(database.to_owned()),
            action: Unstarted::Step(action.unbound()),
        });
        self
    }

    /// Adds a subscription whose handler works in the database of this name, which this agent has,
    /// too. The subscription's name must be the same in all services that serve it, and differ from
    /// those of the agent's other resources.
    pub fn subscriber(mut self, database: &str, subscriber: &Subscriber) -> Self {
        self.actions.push(Act {
            resource: subscriber.name().to_owned(),
            database: Some(database.to_owned()),
            action: Unstarted::Subscriber(subscriber.unbound()),
        });
        self
    }

    /// Sends the messages of this agent's databases to a broker, and has its subscribers read from there,
    /// in place of the coordinator. All agents of one database must agree on that.
    pub fn broker(mut self, broker: Broker) -> Self {
        self.broker = Some(broker);
        self
    }

    /// Answers for the half messages that were [prepared](RmAgent::prepare) under this name, by any
    /// process, and were neither confirmed nor cancelled in time.
    pub fn answers<F>(
        mut self,
        name: &str,
        answer: impl Fn(Question) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Answer, HandlerError>> + Send + 'static,
    {
        self.actions.push(Act {
            resource: name.to_owned(),
            database: None,
            action: Unstarted::Answerer(Answerer::new(answer)),
        });
        self
    }

    /// Adds a participant of 3PC that keeps its promises in the database of this name, which this
    /// agent has, too. The action's name must be the same in all services that can finish it.
    /// After [`AgentLimits::three_phase_timeout`] without news of a promise it asks, and does
    /// alone what is certain.
    pub fn three_phase<A: 'static, E: From<Error> + 'static, O: 'static>(
        self,
        database: &str,
        participant: &three_phase::Participant<A, E, O>,
    ) -> Self {
        self.act(
            Some(database),
            participant.resource(),
            participant.unbound(),
        )
    }

    fn act(mut self, database: Option<&str>, resource: &str, action: Arc<dyn Unbound>) -> Self {
        self.actions.push(Act {
            resource: resource.to_owned(),
            database: database.map(str::to_owned),
            action: Unstarted::Promise(action),
        });
        self
    }

    /// Makes every database of this agent refuse writes that come without a global transaction;
    /// see [`AtPoolBuilder::require_transaction`]. Recommended.
    pub fn require_transactions(mut self) -> Self {
        self.requires_transactions = true;
        self
    }

    /// Changes bounds and times.
    pub fn limits(mut self, limits: AgentLimits) -> Self {
        self.limits = limits;
        self
    }

    /// Changes bounds and times of the session with the coordinator.
    pub fn session_limits(mut self, limits: SessionLimits) -> Self {
        self.session_limits = limits;
        self
    }

    /// Starts the agent. Needs neither the coordinator nor the databases to be
    /// up: it connects when they come. A database that is up is checked, a coordinator
    /// that is up is asked whether the names can be had.
    ///
    /// # Errors
    /// [`Error::Configuration`] names the setting that is missing or wrong, or the resource that
    /// the coordinator knows as something else, or why the broker would lose messages;
    /// [`Error::Schema`] when a database is up but not prepared;
    /// [`Error::OtherCluster`] when two databases belong to different clusters.
    pub async fn start(self) -> Result<RmAgent, Error> {
        let coordinators = self.check()?;
        let mut prepared = Prepared::new(&self.names().collect::<Vec<_>>());
        prepared.announce = self.endpoint.map(|endpoint| Announce {
            service: self.name.clone(),
            endpoint,
        });
        let mut pools = Pools::default();
        let mut served = Vec::with_capacity(self.databases.len() + self.actions.len());
        let mut databases: BTreeMap<String, (Arc<dyn Database>, Rooms)> = BTreeMap::new();
        let mut messaging = Messaging {
            coordinator: prepared.coordinator(),
            broker: self.broker,
            databases: Vec::new(),
            readers: Vec::new(),
        };
        for ((name, described), resource) in self.databases.into_iter().zip(prepared.resources()) {
            let has_actions = self
                .actions
                .iter()
                .any(|act| act.database.as_ref() == Some(&name));
            let Built {
                database,
                rooms,
                prepares,
            } = described.build(
                &name,
                Arc::clone(prepared.registrar()) as _,
                self.requires_transactions,
                &self.limits,
                &mut pools,
            )?;
            messaging
                .databases
                .push((Arc::clone(resource), pools.message_tables(&name)?));
            databases.insert(name, (Arc::clone(&database), rooms.clone()));
            served.push(Served {
                participant: Participant::Database(database),
                rooms,
                keeps_fences: has_actions || prepares,
            });
        }
        for act in self.actions {
            let place = act
                .database
                .as_ref()
                .and_then(|name| databases.get(name).cloned());
            let (database, rooms) = place.unzip();
            let rooms =
                rooms.unwrap_or_else(|| Rooms::new(self.limits.rollbacks, self.limits.steps));
            let names = (act.resource.as_str(), act.database.as_deref());
            let participant = act.action.bind(names, &prepared, &pools, database)?;
            match (participant, &messaging.broker) {
                (Participant::Subscriber { receive, .. }, Some(broker)) => {
                    messaging.readers.push(Reader {
                        subscription: act.resource,
                        broker: broker.clone(),
                        receive,
                        tables: pools.message_tables(&act.database.unwrap_or_default())?,
                        room: rooms.steps,
                        limit: self.limits.phase_two,
                    })
                }
                (participant, _) => served.push(Served {
                    participant,
                    rooms,
                    keeps_fences: false,
                }),
            }
        }
        messaging.check().await?;
        let options = SessionOptions {
            addresses: coordinators,
            cluster: None,
            limits: self.session_limits,
        };
        let shown_name = at_host(&self.name);
        let running = prepared
            .start(
                shown_name.clone(),
                served,
                options,
                self.credentials,
                self.limits,
            )
            .await?;
        running.first_answer().await?;
        running.start_messaging(&shown_name, messaging);
        Ok(RmAgent::new(running, pools))
    }

    /// The names of the resources that the coordinator sees. Subscriptions at a broker are none of them.
    fn names(&self) -> impl Iterator<Item = &str> {
        let at_broker =
            |act: &Act| self.broker.is_some() && matches!(act.action, Unstarted::Subscriber(_));
        let actions = self.actions.iter().filter(move |act| !at_broker(act));
        let databases = self.databases.iter().map(|(name, _)| name.as_str());
        databases.chain(actions.map(|act| act.resource.as_str()))
    }

    /// The names of all resources, and what they are.
    fn kinds(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let databases = self.databases.iter();
        let databases = databases.map(|(name, _)| (name.as_str(), "a database"));
        let actions = self.actions.iter();
        let actions = actions.map(|act| (act.resource.as_str(), "an action"));
        databases.chain(actions)
    }

    fn check(&self) -> Result<Vec<String>, Error> {
        let wrong = |what: String| Err(Error::Configuration(what));
        if self.name.is_empty() || self.name.len() > MAX_NAME_BYTES {
            return wrong(format!(
                "the agent's name must have 1 to {MAX_NAME_BYTES} bytes, for example \"stock\""
            ));
        }
        if let Some(Err(problem)) = self.endpoint.as_deref().map(accede_link::check_endpoint) {
            return wrong(format!("the endpoint {problem}"));
        }
        if self.coordinators.is_empty() {
            return wrong(
                "no coordinator was given: call .coordinator(\"http://127.0.0.1:7700\")".to_owned(),
            );
        }
        let names: Vec<_> = self.kinds().collect();
        if names.is_empty() || names.len() > MAX_RESOURCES {
            return wrong(format!(
                "an agent serves 1 to {MAX_RESOURCES} databases and actions: call \
                 .postgres(\"stock-db\", url)"
            ));
        }
        for (place, &(name, kind)) in names.iter().enumerate() {
            if name.is_empty() || name.len() > MAX_NAME_BYTES {
                return wrong(format!(
                    "a resource's name must have 1 to {MAX_NAME_BYTES} bytes, {name:?} has {}",
                    name.len()
                ));
            }
            let mut before = names[..place].iter();
            if let Some((_, other)) = before.find(|(before, _)| *before == name) {
                return wrong(format!(
                    "the name {name:?} is given twice, to {other} and to {kind}; give each database \
                     and each action a name of its own"
                ));
            }
        }
        let answers = |act: &Act| matches!(act.action, Unstarted::Answerer(_));
        if self.broker.is_some() && self.actions.iter().any(answers) {
            return wrong(
                "half messages are delivered by the coordinator, so subscribers at the broker \
                 would not get them; use an agent without a broker for them"
                    .to_owned(),
            );
        }
        if self.limits.commit_batch == 0
            || self.limits.sweep_batch == 0
            || self.limits.orders == 0
            || self.limits.three_phase_timeout.is_zero()
        {
            return wrong(
                "commit_batch, sweep_batch and orders must be at least 1, three_phase_timeout \
                 more than nothing"
                    .to_owned(),
            );
        }
        normalize_addresses(&self.coordinators.join(","))
            .map_err(|error| Error::Configuration(error.to_string()))
    }
}

/// The name that operators see, like `stock@host-3`.
fn at_host(name: &str) -> String {
    let host = std::env::var("HOSTNAME")
        .ok()
        .or_else(|| std::fs::read_to_string("/proc/sys/kernel/hostname").ok());
    match host.as_deref().map(str::trim) {
        Some(host) if !host.is_empty() => format!("{name}@{host}"),
        _ => name.to_owned(),
    }
}
