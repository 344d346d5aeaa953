//! Configures and starts the agent and the client together.

use std::{env, fmt};

use accede_link::{context::test_body, session::DEFAULT_COORDINATOR};
use accede_rm_agent::{RmAgent, RmAgentBuilder, mariadb, postgres, sqlite};
use accede_tm_client::{TransactionClient, TransactionClientBuilder};

use crate::{Accede, Database, Error, database::unique_name, running, running::Running, tls};

type ConfigureClient = Box<dyn FnOnce(TransactionClientBuilder) -> TransactionClientBuilder + Send>;

/// Configures an [`Accede`]. `P` is the type of its pool, or `()` without a database.
#[must_use = "a builder does nothing until `start`"]
pub struct Builder<P = ()> {
    settings: Settings,
    database: Database<P>,
}

struct Settings {
    name: String,
    resource: String,
    coordinator: Option<String>,
    agent: RmAgentBuilder,
    has_agent: bool,
    /// These wait for `start`, because the client's builder needs the coordinator's address first.
    client: Vec<ConfigureClient>,
    is_test: bool,
}

impl<P> fmt::Debug for Builder<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Builder").field(&self.settings.name).finish()
    }
}

impl Builder {
    pub(crate) fn new(name: &str) -> Self {
        tls::ensure_default_provider();
        let settings = Settings {
            name: name.to_owned(),
            resource: name.to_owned(),
            coordinator: None,
            agent: RmAgent::builder(name),
            has_agent: false,
            client: Vec::new(),
            is_test: false,
        };
        let database = Database::none();
        Self { settings, database }
    }

    /// Sets the service's database to one on PostgreSQL. [`Database`] lists what you can pass.
    pub fn postgres(self, database: impl Into<Database>) -> Builder<postgres::AtPool> {
        self.database(database.into())
    }

    /// Sets the service's database to one on MariaDB or MySQL.
    #[doc(alias = "mysql")]
    pub fn mariadb(
        self,
        database: impl Into<Database<mariadb::AtPool>>,
    ) -> Builder<mariadb::AtPool> {
        self.database(database.into())
    }

    /// Sets the service's database to one in SQLite.
    pub fn sqlite(self, database: impl Into<Database<sqlite::AtPool>>) -> Builder<sqlite::AtPool> {
        self.database(database.into())
    }

    pub(crate) fn database<P>(self, database: Database<P>) -> Builder<P> {
        let settings = self.settings;
        Builder { settings, database }
    }
}

impl<P> Builder<P> {
    /// Sets the database's resource name, which defaults to the service's name. All services that
    /// share a database must use the same name for it.
    pub fn resource(mut self, name: &str) -> Self {
        self.settings.resource = name.to_owned();
        self
    }

    /// Sets the coordinator's addresses, separated by commas, in place of `ACCEDE_COORDINATOR`.
    pub fn coordinator(mut self, addresses: impl Into<String>) -> Self {
        self.settings.coordinator = Some(addresses.into());
        self
    }

    /// Configures the agent, for more databases, TCC actions, saga steps or subscribers.
    pub fn agent(mut self, configure: impl FnOnce(RmAgentBuilder) -> RmAgentBuilder) -> Self {
        self.settings.agent = configure(self.settings.agent);
        self.settings.has_agent = true;
        self
    }

    /// Configures the client that begins and ends transactions.
    pub fn client(
        mut self,
        configure: impl FnOnce(TransactionClientBuilder) -> TransactionClientBuilder + Send + 'static,
    ) -> Self {
        self.settings.client.push(Box::new(configure));
        self
    }

    /// Starts as [`Accede::for_test`] does, but with this builder's settings.
    pub fn for_test(mut self) -> Self {
        self.settings.is_test = true;
        self
    }

    /// Starts the agent and the client. Neither the coordinator nor the database has to be up.
    ///
    /// The coordinator is at `ACCEDE_COORDINATOR`, or else at `http://127.0.0.1:7700`. The
    /// credentials come from the `ACCEDE_CLIENT_…` variables.
    ///
    /// # Errors
    /// A setting is invalid, the database lacks Accede's tables, or its resource name is taken.
    pub async fn start(self) -> Result<Accede<P>, Error> {
        let Self { settings, database } = self;
        let test = running::test_on_this_runtime();
        let is_test = settings.is_test || test.is_some();
        let coordinator = (settings.coordinator)
            .or_else(|| test.map(|test| test.coordinator.clone()))
            .or_else(|| {
                env::var("ACCEDE_COORDINATOR")
                    .ok()
                    .filter(|value| !value.is_empty())
            })
            .unwrap_or_else(|| DEFAULT_COORDINATOR.to_owned());

        let client = TransactionClient::builder(&coordinator).name(&settings.name);
        let steps = settings.client.into_iter();
        let client = steps.fold(client, |client, configure| configure(client));
        let client = client.build()?;

        let has_agent = settings.has_agent || database.add.is_some();
        let mut agent = settings.agent.coordinator(&coordinator);
        if let Some(add) = database.add {
            agent = add(agent, &settings.resource, is_test);
        }
        if is_test {
            test_body::declare();
            let location = (database.location)();
            agent = agent.for_test(|name| {
                unique_name(
                    name,
                    location.as_deref().filter(|_| name == settings.resource),
                )
            });
        }
        let agent = if has_agent {
            Some(agent.start().await?)
        } else {
            None
        };

        let pool = (database.pool)(agent.as_ref(), &settings.resource)?;
        let running = Running::start(client, agent, coordinator, is_test);
        if let Some(closed) = database.closed.filter(|_| is_test) {
            running.end_test_after(closed);
        }
        Ok(Accede { running, pool })
    }
}
