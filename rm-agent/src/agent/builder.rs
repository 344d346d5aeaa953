//! The builder that configures and starts an agent.

use std::{collections::BTreeMap, sync::Arc};

use accede_link::session::{Credentials, SessionLimits, SessionOptions, normalize_addresses};
use accede_proto::v1::Announce;
use futures_util::future::BoxFuture;

use super::{
    AgentLimits, RmAgent,
    database::Database,
    limits::{MAX_NAME_BYTES, MAX_RESOURCES},
    messages::{Messaging, Reader},
    participant::Participant,
    running::{Limiters, Prepared, ServedParticipant},
};
use crate::{
    agent::database_spec::{BuiltDatabase, DatabaseSpec},
    modes::pools::Pools,
};
use crate::{
    agent::messages::half::{Answer, HalfMessageChecker, Question},
    error::Error,
    mariadb,
    modes::{
        action::Unbound,
        message::{HandlerError, Subscriber, UnboundSubscriber},
        saga::{SagaAction, UnboundStep},
        tcc::Tcc,
        three_phase,
    },
    postgres::{AtPool, AtPoolBuilder},
    sqlite,
};
use accede_brokers::Broker;

/// A TCC or 3PC action, saga step, subscriber or half-message checker that the agent will serve.
struct Act {
    resource: String,
    /// The database that stores the action's fences.
    database: Option<String>,
    action: Unstarted,
}

/// An action that is not yet bound to an agent.
enum Unstarted {
    Promise(Arc<dyn Unbound>),
    Step(Arc<dyn UnboundStep>),
    Subscriber(Arc<dyn UnboundSubscriber>),
    HalfMessageChecker(HalfMessageChecker),
}

impl Unstarted {
    /// `names` holds the action's resource name and the name of its database.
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
            Self::HalfMessageChecker(answerer) => Participant::Subscriber {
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

/// Configures an [`RmAgent`]: its name, the coordinator's addresses, and the databases it serves.
#[must_use = "a builder does nothing until `start`"]
pub struct RmAgentBuilder {
    name: String,
    coordinators: Vec<String>,
    credentials: Credentials,
    databases: Vec<(String, Box<dyn DatabaseSpec>)>,
    actions: Vec<Act>,
    broker: Option<Broker>,
    endpoint: Option<String>,
    requires_transactions: bool,
    expects_messages: bool,
    sweeps_fences: bool,
    /// In a test, the name under which the coordinator knows each database.
    test_names: BTreeMap<String, String>,
    limits: AgentLimits,
    session_limits: SessionLimits,
}

impl std::fmt::Debug for RmAgentBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let coordinators = accede_proto::secret::redact(&self.coordinators.join(","));
        f.debug_struct("RmAgentBuilder")
            .field("name", &self.name)
            .field("coordinators", &coordinators)
            .field("databases", &self.databases)
            .field("actions", &self.actions)
            .field("broker", &self.broker)
            .finish_non_exhaustive()
    }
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
            expects_messages: false,
            sweeps_fences: false,
            test_names: BTreeMap::new(),
            limits: AgentLimits::default(),
            session_limits: SessionLimits::default(),
        }
    }

    /// Adds a coordinator address, such as `http://127.0.0.1:7700`. Given several addresses, in
    /// separate calls or separated by commas, the agent finds the leader.
    pub fn coordinator(mut self, address: impl Into<String>) -> Self {
        self.coordinators.push(address.into());
        self
    }

    /// Sets the credentials for verifying the coordinator over TLS and authenticating to it. By
    /// default they come from the environment; see [`Credentials::from_env`].
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = credentials;
        self
    }

    /// Registers `endpoint` as an address of the service with this agent's name, for as long as the
    /// agent is connected. Start listening on it first.
    pub fn endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.endpoint = Some(endpoint.into());
        self
    }

    /// Adds a PostgreSQL database by its resource name and URL
    /// (`postgres://user:password@host:port/database`). The name must be the same in all services
    /// that use the database.
    pub fn postgres(self, resource: &str, url: &str) -> Self {
        self.postgres_pool(resource, AtPool::builder(url))
    }

    /// Adds a PostgreSQL database with custom pool settings, and sets the pool's resource name.
    pub fn postgres_pool(mut self, resource: &str, pool: AtPoolBuilder) -> Self {
        self.databases.push((resource.to_owned(), Box::new(pool)));
        self
    }

    /// Adds a MariaDB or MySQL database by its resource name and URL
    /// (`mysql://user:password@host:port/database`). The name must be the same in all services that
    /// use the database.
    #[doc(alias = "mysql")]
    pub fn mariadb(self, resource: &str, url: &str) -> Self {
        self.mariadb_pool(resource, mariadb::AtPool::builder(url))
    }

    /// Adds a MariaDB or MySQL database with custom pool settings, and sets the pool's resource
    /// name.
    #[doc(alias = "mysql_pool")]
    pub fn mariadb_pool(mut self, resource: &str, pool: mariadb::AtPoolBuilder) -> Self {
        self.databases.push((resource.to_owned(), Box::new(pool)));
        self
    }

    /// Adds a SQLite database by its resource name and URL (`sqlite:///path/to/file.db`). The name
    /// must be the same in all services that use the database.
    pub fn sqlite(self, resource: &str, url: &str) -> Self {
        self.sqlite_pool(resource, sqlite::AtPool::builder(url))
    }

    /// Adds a SQLite database with custom pool settings, and sets the pool's resource name.
    pub fn sqlite_pool(mut self, resource: &str, pool: sqlite::AtPoolBuilder) -> Self {
        self.databases.push((resource.to_owned(), Box::new(pool)));
        self
    }

    /// Adds a TCC action whose handlers run in `database`, which must be one of this agent's
    /// databases. The action's name must be the same in all services that can finish it.
    pub fn tcc<A: 'static, E: From<Error> + 'static, O: 'static>(
        self,
        database: &str,
        action: &Tcc<A, E, O>,
    ) -> Self {
        self.act(Some(database), action.resource(), action.unbound())
    }

    /// Adds a TCC action whose handlers use none of this agent's databases. See
    /// [`Unfenced`](crate::modes::tcc::Unfenced) for what they must guarantee themselves.
    pub fn tcc_unfenced<A: 'static, E: From<Error> + 'static, O: 'static>(
        self,
        action: &Tcc<A, E, O>,
    ) -> Self {
        self.act(None, action.resource(), action.unbound())
    }

    /// Adds a saga step whose handlers run in `database`, which must be one of this agent's
    /// databases. The action's name must be the same in all services that run it.
    pub fn saga_step(mut self, database: &str, action: &SagaAction) -> Self {
        self.actions.push(Act {
            resource: action.resource().to_owned(),
            database: Some(database.to_owned()),
            action: Unstarted::Step(action.unbound()),
        });
        self
    }

    /// Adds a subscription whose handler runs in `database`, which must be one of this agent's
    /// databases. The subscription's name must be the same in all services that serve it, and
    /// differ from the names of the agent's other resources.
    pub fn subscriber(mut self, database: &str, subscriber: &Subscriber) -> Self {
        self.actions.push(Act {
            resource: subscriber.name().to_owned(),
            database: Some(database.to_owned()),
            action: Unstarted::Subscriber(subscriber.unbound()),
        });
        self
    }

    /// Sends and receives this agent's messages through a broker instead of the coordinator. All
    /// agents of a database must use the same setting.
    pub fn broker(mut self, broker: Broker) -> Self {
        self.broker = Some(broker);
        self
    }

    /// Makes the coordinator raise an alert whenever one of this agent's databases has no agent
    /// left to send its messages. Without this call, a database is monitored only from its first
    /// message on.
    pub fn expect_messages(mut self) -> Self {
        self.expects_messages = true;
        self
    }

    /// Deletes the fence rows of ended transactions also from databases in which this agent has no
    /// action, because services in other languages write fences there.
    pub fn sweep_fences(mut self) -> Self {
        self.sweeps_fences = true;
        self
    }

    /// Adds a handler that resolves the half messages which any process
    /// [prepared](RmAgent::prepare) under this name and did not confirm or cancel in time.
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
            action: Unstarted::HalfMessageChecker(HalfMessageChecker::new(answer)),
        });
        self
    }

    /// Adds a 3PC participant that stores its promises in `database`, which must be one of this
    /// agent's databases.
    ///
    /// The action's name must be the same in all services that can finish it. If no order arrives
    /// for a promise within [`AgentLimits::three_phase_timeout`], the participant asks the
    /// coordinator, and proceeds on its own where the outcome is certain.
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

    /// Makes all of this agent's databases require a transaction or a mark for every write; see
    /// [`AtPoolBuilder::require_transaction`].
    pub fn require_transaction(mut self) -> Self {
        self.requires_transactions = true;
        self
    }

    /// Sets the agent's limits and timeouts.
    pub fn limits(mut self, limits: AgentLimits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets the limits and timeouts of the session with the coordinator.
    pub fn session_limits(mut self, limits: SessionLimits) -> Self {
        self.session_limits = limits;
        self
    }

    /// Internal to the crate `accede`: prepares the databases that were added so far for a test.
    ///
    /// The agent creates Accede's tables in them, and announces each under `unique_name` of its
    /// resource name. Actions and pool lookups still use the resource name.
    #[doc(hidden)]
    pub fn for_test(mut self, unique_name: impl Fn(&str) -> String) -> Self {
        for (name, spec) in std::mem::take(&mut self.databases) {
            self.test_names.insert(name.clone(), unique_name(&name));
            self.databases.push((name, spec.for_test()));
        }
        self
    }

    /// Starts the agent.
    ///
    /// Neither the coordinator nor the databases have to be up: the agent connects when they become
    /// available. It checks each database that is up, and, if the coordinator is up, that the
    /// resource names are available.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a setting is missing or invalid, the coordinator knows a
    /// resource name as something else, or the broker would lose messages; [`Error::Schema`] if a
    /// database is up but lacks Accede's tables; [`Error::OtherCluster`] if two databases belong to
    /// different clusters.
    pub async fn start(self) -> Result<RmAgent, Error> {
        self.start_boxed().await
    }

    /// Without the box, each crate that starts an agent would compile the agent's tasks again.
    fn start_boxed(self) -> BoxFuture<'static, Result<RmAgent, Error>> {
        Box::pin(self.build_and_connect())
    }

    async fn build_and_connect(self) -> Result<RmAgent, Error> {
        let coordinators = self.check()?;
        let mut prepared = Prepared::new(&self.names().collect::<Vec<_>>());
        prepared.announce = self.endpoint.map(|endpoint| Announce {
            service: self.name.clone(),
            endpoint,
        });
        let mut pools = Pools::default();
        let mut served = Vec::with_capacity(self.databases.len() + self.actions.len());
        let mut databases: BTreeMap<String, (Arc<dyn Database>, Limiters)> = BTreeMap::new();
        let mut messaging = Messaging {
            coordinator: prepared.coordinator(),
            broker: self.broker,
            databases: Vec::new(),
            readers: Vec::new(),
            needs_relay: self.expects_messages,
        };
        for ((name, spec), resource) in self.databases.into_iter().zip(prepared.resources()) {
            let has_actions = self
                .actions
                .iter()
                .any(|act| act.database.as_ref() == Some(&name));
            let BuiltDatabase {
                database,
                limiters,
                prepares,
            } = spec.build(
                (&name, &resource.name),
                Arc::clone(prepared.registrar()) as _,
                self.requires_transactions,
                &self.limits,
                &mut pools,
            )?;
            messaging
                .databases
                .push((Arc::clone(resource), pools.message_tables(&name)?));
            databases.insert(name, (Arc::clone(&database), limiters.clone()));
            served.push(ServedParticipant {
                participant: Participant::Database(database),
                limiters,
                keeps_fences: has_actions || prepares || self.sweeps_fences,
            });
        }
        for act in self.actions {
            let place = act
                .database
                .as_ref()
                .and_then(|name| databases.get(name).cloned());
            let (database, limiters) = place.unzip();
            let limiters =
                limiters.unwrap_or_else(|| Limiters::new(self.limits.rollbacks, self.limits.steps));
            let names = (act.resource.as_str(), act.database.as_deref());
            let participant = act.action.bind(names, &prepared, &pools, database)?;
            match (participant, &messaging.broker) {
                (Participant::Subscriber { receive, .. }, Some(broker)) => {
                    let name = act.database.unwrap_or_default();
                    let tables = pools.message_tables(&name)?;
                    let mut known = messaging.databases.iter().map(|(resource, _)| resource);
                    let database = known.find(|resource| *resource.name == name);
                    messaging.readers.push(Reader {
                        subscription: act.resource,
                        broker: broker.clone(),
                        receive,
                        database: Arc::clone(database.expect("it has message tables")),
                        tables,
                        limiter: limiters.steps,
                        limit: self.limits.phase_two,
                        // Assume that the subscriber has an outage until it handles a message
                        // successfully, because the agent may have restarted during one.
                        in_outage: true.into(),
                    })
                }
                (participant, _) => served.push(ServedParticipant {
                    participant,
                    limiters,
                    keeps_fences: false,
                }),
            }
        }
        #[cfg(feature = "schema")]
        for name in self.test_names.keys() {
            super::test_databases::create_missing_tables(&pools, name).await?;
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

    /// The resource names that are announced to the coordinator. Broker subscriptions are left out.
    fn names(&self) -> impl Iterator<Item = &str> {
        let at_broker =
            |act: &Act| self.broker.is_some() && matches!(act.action, Unstarted::Subscriber(_));
        let actions = self.actions.iter().filter(move |act| !at_broker(act));
        let databases = self.databases.iter();
        let databases =
            databases.map(|(name, _)| self.test_names.get(name).unwrap_or(name).as_str());
        databases.chain(actions.map(|act| act.resource.as_str()))
    }

    /// The name and the kind of each resource, for error messages.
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
                "the agent's name must be 1 to {MAX_NAME_BYTES} bytes long, for example \"stock\""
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
                "an agent must serve 1 to {MAX_RESOURCES} databases and actions: call \
                 .postgres(\"stock-db\", url)"
            ));
        }
        for (place, &(name, kind)) in names.iter().enumerate() {
            if name.is_empty() || name.len() > MAX_NAME_BYTES {
                return wrong(format!(
                    "a resource's name must be 1 to {MAX_NAME_BYTES} bytes long, but {name:?} \
                     has {}",
                    name.len()
                ));
            }
            let mut before = names[..place].iter();
            if let Some((_, other)) = before.find(|(before, _)| *before == name) {
                return wrong(format!(
                    "the name {name:?} is given twice, to {other} and to {kind}; give each \
                     database and each action a unique name"
                ));
            }
        }
        let answers = |act: &Act| matches!(act.action, Unstarted::HalfMessageChecker(_));
        if self.broker.is_some() && self.actions.iter().any(answers) {
            return wrong(
                "half messages are delivered by the coordinator, so subscribers that read \
                 from the broker would not receive them; use an agent without a broker for \
                 half messages"
                    .to_owned(),
            );
        }
        if self.limits.commit_batch == 0
            || self.limits.sweep_batch == 0
            || self.limits.orders == 0
            || self.limits.three_phase_timeout.is_zero()
        {
            return wrong(
                "commit_batch, sweep_batch and orders must be at least 1, and \
                 three_phase_timeout must be greater than zero"
                    .to_owned(),
            );
        }
        normalize_addresses(&self.coordinators.join(","))
            .map_err(|error| Error::Configuration(error.to_string()))
    }
}

/// Appends the host name to the agent's name, as operators see it: `stock@host-3`.
fn at_host(name: &str) -> String {
    match accede_link::process::host() {
        "" => name.to_owned(),
        host => format!("{name}@{host}"),
    }
}
