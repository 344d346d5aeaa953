//! One database server, and the proxy for all its databases.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use accede_proxy::{
    Address, Config, Error, HeldConfig, MySqlConfig,
    server::{MySqlServerProxy, Notice, ServerProxy},
};
use accede_rm_agent::{
    AtPool, RmAgent, RmAgentBuilder, mariadb,
    schema::{self, HeldProxy, Severity},
};
use tokio::sync::mpsc;
use uuid::Uuid;

use super::{
    dialect::{Dialect, Kind},
    home::Home,
    names::Names,
    session::{Cause, Session, SqlError},
    url::DatabaseUrl,
};
use crate::{
    args::{Dev, MySqlOptions, ProxyMode, Reads, with_allowed},
    client::Target,
    failure::Failure,
    output, view,
};

const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of clients of one database, which is far above the server's own.
const MAX_CONNECTIONS: usize = 10_000;

pub(super) struct Server {
    /// The URLs that name this server. There is at least one.
    pub(super) urls: Vec<DatabaseUrl>,
    proxy: Proxy,
    held: Option<HeldConfig>,
    allowed_triggers: Vec<(String, String)>,
    allowed_functions: Vec<String>,
    mysql: MySqlOptions,
    /// The proxy runs in AT mode on PostgreSQL.
    pub(super) captures: bool,
    /// The proxy runs in held mode, and the server allows no prepared transactions.
    pub(super) commits_last: bool,
    pub(super) coordinator: Target,
    pub(super) cluster: Uuid,
    pub(super) names: Arc<Names>,
    pub(super) home: Arc<Home>,
}

enum Proxy {
    Postgres(Arc<ServerProxy>),
    MySql(MySqlServerProxy),
}

/// What all servers have in common.
pub(super) struct Common<'a> {
    pub(super) given: &'a Dev,
    /// The proxies may listen beyond loopback.
    pub(super) insecure: bool,
    pub(super) coordinator: &'a Target,
    pub(super) cluster: Uuid,
    pub(super) names: Arc<Names>,
    pub(super) home: Arc<Home>,
}

impl Server {
    /// Creates the databases that are missing, and starts the proxy.
    pub(super) async fn start(
        urls: Vec<DatabaseUrl>,
        listen: SocketAddr,
        common: &Common<'_>,
        notices: mpsc::UnboundedSender<Notice>,
    ) -> Result<Self, Failure> {
        let (kind, mut prepares) = (urls[0].kind, true);
        for url in &urls {
            let mut session = open_or_create(url).await?;
            if kind == Kind::Postgres {
                let most = session.values("SHOW max_prepared_transactions").await;
                prepares = most.map_err(|error| cannot_connect(url, &error))? != ["0"];
            }
            session.close().await;
        }
        if common.given.mode == ProxyMode::Xa && !prepares {
            return Err(Failure::failed(format!(
                "--mode xa needs prepared transactions, which the server at {} does not allow; \
                 run ALTER SYSTEM SET max_prepared_transactions = 100 and restart it, or use \
                 --mode at or held",
                urls[0].server
            )));
        }
        let held = (common.given.mode == ProxyMode::Held).then(|| {
            let mut held = HeldConfig::default();
            let named = &common.given.commit_last;
            held.commits_last = !prepares || named.as_deref() == Some("");
            held.last_database.clone_from(named);
            held.reads_wait = common.given.reads != Some(Reads::Nowait);
            held
        });
        let config = Config {
            url: urls[0].own(&urls[0].name),
            listen: Address::Tcp(listen),
            http_listen: None,
            mode: common.given.mode.into(),
            tls: None,
            insecure: common.insecure,
            max_connections: MAX_CONNECTIONS,
            requires_transaction: common.given.require_transaction,
        };
        let (commits_last, named) = (held.is_some() && !prepares, urls.clone());
        let proxy = match kind {
            Kind::Postgres => {
                let url_of = move |name: &str| url_of(&named, name);
                let proxy = ServerProxy::start(config, held.clone(), url_of, notices);
                proxy.await.map(Proxy::Postgres)
            }
            Kind::MySql => {
                let mut mysql = MySqlConfig::default();
                mysql.requires_transaction = config.requires_transaction;
                let proxy = MySqlServerProxy::start(&config, &mysql, notices);
                proxy.await.map(Proxy::MySql)
            }
        };
        Ok(Self {
            proxy: proxy.map_err(cannot_listen)?,
            held,
            urls,
            allowed_triggers: common.given.allow_trigger.clone(),
            allowed_functions: common.given.allow_function.clone(),
            mysql: common.given.mysql.clone(),
            captures: common.given.mode == ProxyMode::At && kind == Kind::Postgres,
            commits_last,
            coordinator: common.coordinator.clone(),
            cluster: common.cluster,
            names: Arc::clone(&common.names),
            home: Arc::clone(&common.home),
        })
    }

    pub(super) fn url_of(&self, database: &str) -> String {
        url_of(&self.urls, database)
    }

    pub(super) fn dialect(&self) -> &'static Dialect {
        self.urls[0].kind.dialect()
    }

    /// Starts the agent of a database, and lets the proxy's clients run branches there.
    pub(super) async fn attach(
        &self,
        database: &str,
        agent: RmAgentBuilder,
        resource: &str,
    ) -> Result<RmAgent, Error> {
        let url = self.url_of(database);
        match &self.proxy {
            Proxy::Postgres(proxy) => {
                let pool = with_allowed!(
                    AtPool::builder(&url),
                    self.allowed_triggers,
                    self.allowed_functions
                );
                let agent = agent.postgres_pool(resource, pool).start().await?;
                proxy
                    .attach(database, agent.postgres_pool(resource)?)
                    .await?;
                Ok(agent)
            }
            Proxy::MySql(proxy) => {
                let pool = self.mysql.apply(mariadb::AtPool::builder(&url));
                let pool = with_allowed!(pool, self.allowed_triggers, self.allowed_functions);
                let agent = agent.mariadb_pool(resource, pool).start().await?;
                proxy.attach(database, agent.mariadb_pool(resource)?);
                Ok(agent)
            }
        }
    }

    /// In held mode, prints the problems and warnings that `accede schema check` would.
    pub(super) async fn report_findings(
        &self,
        database: &str,
    ) -> Result<(), accede_rm_agent::Error> {
        let Some(held) = &self.held else {
            return Ok(());
        };
        let proxy = HeldProxy {
            commits_last: held.commits_last || held.last_database.as_deref() == Some(database),
            // The server's limits matter under load, which a development proxy does not get.
            max_sessions: 1,
            copies_settings: false,
            allowed_triggers: self.allowed_triggers.clone(),
        };
        let mut findings = schema::check_held(&self.url_of(database), &proxy).await?;
        findings.retain(|finding| finding.severity != Severity::Note);
        if !findings.is_empty() {
            let findings = view::findings(&findings);
            let text = format!("Held sessions may fail in the database {database:?}.{findings}\n");
            // A write error is ignored, because there is nowhere to report it.
            let _ = output::write_line(&mut io::stderr().lock(), &text);
        }
        Ok(())
    }

    /// Makes the proxy give up the pool of a database's agent.
    pub(super) async fn detach(&self, database: &str) -> Result<(), Error> {
        match &self.proxy {
            Proxy::Postgres(proxy) => proxy.detach(database).await?,
            Proxy::MySql(proxy) => proxy.detach(database),
        }
        Ok(())
    }

    pub(super) fn proxy_address(&self) -> SocketAddr {
        let address = match &self.proxy {
            Proxy::Postgres(proxy) => proxy.address(),
            Proxy::MySql(proxy) => proxy.address(),
        };
        match address {
            Address::Tcp(address) => super::dialed(*address),
            Address::Unix(_) => unreachable!("the proxy was started on a TCP address"),
        }
    }
}

/// A database that is not named is used with the role of the first URL.
fn url_of(urls: &[DatabaseUrl], database: &str) -> String {
    let named = urls.iter().find(|url| url.name == database);
    named.unwrap_or(&urls[0]).own(database)
}

/// An empty database is set up only at its first transaction, which is too late to say this.
async fn refuse_old_server(session: &mut Session, url: &DatabaseUrl) -> Result<(), Failure> {
    let dialect = url.kind.dialect();
    let version = session.values(dialect.version).await;
    let [version] = version.map_err(|error| cannot_connect(url, &error))?;
    (dialect.check_version)(&version)
        .map_err(|old| Failure::failed(format!("{old} at {}", url.server)))
}

async fn open_or_create(url: &DatabaseUrl) -> Result<Session, Failure> {
    let open = async |name: &str| Session::open(&url.own(name), LOCK_TIMEOUT).await;
    match open(&url.name).await {
        Ok(mut session) => {
            refuse_old_server(&mut session, url).await?;
            return Ok(session);
        }
        Err(error) if error.cause == Cause::NoDatabase => {}
        Err(error) => return Err(cannot_connect(url, &error)),
    }
    let dialect = url.kind.dialect();
    let [first, second] = dialect.creates_from;
    let mut other_database = match open(first).await {
        Err(_) => open(second).await,
        opened => opened,
    };
    if let Ok(session) = &mut other_database {
        refuse_old_server(session, url).await?;
    }
    let create = async {
        let mut session = other_database?;
        let sql = format!("CREATE DATABASE {}", dialect.identifier(&url.name));
        session.rows(&sql).await?;
        session.close().await;
        Ok::<_, SqlError>(())
    };
    // The creation also fails if another process was faster.
    match (create.await, open(&url.name).await) {
        (Err(error), Err(_)) => Err(Failure::failed(format!(
            "the database {:?} does not exist at {}, and cannot be created: {}; create it, or {}",
            url.name, url.server, error.message, dialect.allow_creating
        ))),
        (_, opened) => opened.map_err(|error| cannot_connect(url, &error)),
    }
}

fn cannot_connect(url: &DatabaseUrl, error: &SqlError) -> Failure {
    let server = url.kind.dialect().name;
    let advice = if error.cause == Cause::Lost {
        &format!("start {server}, or correct the host and port in --database")
    } else {
        "check the URL in --database"
    };
    Failure::failed(format!(
        "cannot connect to the database {:?} at {}: {}; {advice}",
        url.name, url.server, error.message
    ))
}

fn cannot_listen(error: Error) -> Failure {
    match error {
        Error::Listen { .. } => Failure::failed(format!("{error} with --proxy-listen")),
        Error::OffLoopback(address) => Failure::usage(format!(
            "refusing to listen on {address}, because passwords and rows would cross the network \
             unencrypted; use 127.0.0.1, or add --insecure if the network is isolated"
        )),
        other => Failure::usage(other),
    }
}
