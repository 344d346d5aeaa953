//! Temporary databases with fsync on, and the benchmark's tables.

mod mariadb;
mod postgres;
mod sqlite;

use std::time::Duration;

use accede_test_servers::launch;
use clap::ValueEnum;
use tempfile::TempDir;

use crate::child::Running;

/// The number of rows in the `stock` table.
pub(crate) const ROWS: i64 = 10_000;

const CONNECTIONS: u32 = 300;

/// Databases that AT branches run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Postgres,
    #[value(name = "mariadb")]
    MariaDb,
    #[value(name = "mysql")]
    MySql,
    Sqlite,
}

impl Kind {
    /// The database's name in the results.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
            Self::MySql => "mysql",
            Self::Sqlite => "sqlite",
        }
    }

    /// Whether the database runs in a separate process, so that statements need round trips.
    pub(super) fn has_server(self) -> bool {
        self != Self::Sqlite
    }
}

/// The server process or the directory to clean up when the database stops.
enum Backend {
    Server(Box<Running>),
    Folder(TempDir),
}

/// A running database.
pub(crate) struct Database {
    backend: Backend,
    pub(crate) kind: Kind,
    /// The server's address, like `127.0.0.1:5432`, or the directory of the SQLite file.
    pub(crate) address: String,
    /// The parts of the connection URL before and after the address.
    url_parts: (&'static str, &'static str),
}

impl Database {
    /// Starts a database in a temporary folder and fills its tables.
    ///
    /// # Errors
    /// Fails if the database is not installed or does not start. The message says what to do.
    pub(crate) async fn start(kind: Kind) -> anyhow::Result<Self> {
        Self::start_with(kind, CONNECTIONS).await
    }

    /// Like [`Self::start`], with room for a thousand more connections.
    pub(crate) async fn start_for_many_clients(kind: Kind) -> anyhow::Result<Self> {
        Self::start_with(kind, CONNECTIONS + 1_000).await
    }

    async fn start_with(kind: Kind, connections: u32) -> anyhow::Result<Self> {
        match kind {
            Kind::Postgres => postgres::start(&[], connections).await,
            Kind::MariaDb => mariadb::start(connections).await,
            Kind::MySql => mariadb::start_mysql(connections).await,
            Kind::Sqlite => sqlite::start().await,
        }
    }

    /// Like [`Self::start`]. `wrapper` is a prefix for the server's command, such as `env NAME=VALUE`.
    pub(crate) async fn start_postgres(wrapper: &[String]) -> anyhow::Result<Self> {
        postgres::start(wrapper, CONNECTIONS).await
    }

    /// The CPU time of the server's processes.
    pub(crate) fn cpu_time(&self) -> anyhow::Result<Duration> {
        match &self.backend {
            Backend::Server(running) => running.cpu_time_with_children(),
            Backend::Folder(_) => Ok(Duration::ZERO),
        }
    }

    /// The URL of the database.
    pub(crate) fn url(&self) -> String {
        self.url_at(&self.address)
    }

    /// Returns the database's URL with another address, such as a proxy's.
    pub(crate) fn url_at(&self, address: &str) -> String {
        format!("{}{address}{}", self.url_parts.0, self.url_parts.1)
    }

    /// Returns the URL of another database on the server, at this address. It turns TLS off, which
    /// only MySQL offers by default.
    pub(crate) fn url_of(&self, address: &str, name: &str) -> String {
        let without_tls = match self.kind {
            Kind::MySql => "?ssl-mode=disabled",
            _ => "",
        };
        format!("{}{address}/{name}{without_tls}", self.url_parts.0)
    }

    /// Stops the database and removes its files.
    ///
    /// # Errors
    /// Fails if the server does not exit.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        match self.backend {
            Backend::Server(running) => running.stop().await,
            Backend::Folder(folder) => Ok(folder.close()?),
        }
    }

    /// Returns the end of the server's output.
    fn tail(&self) -> String {
        match &self.backend {
            Backend::Server(running) => running.tail(),
            Backend::Folder(_) => String::new(),
        }
    }
}

/// Returns the rows of `stock` as the list of a VALUES clause.
fn stock_values() -> String {
    let row = |n| format!("({n}, 'product {n}', 1000000, 0, 'shelf {}')", n % 100);
    Vec::from_iter((1..=ROWS).map(row)).join(", ")
}

/// Starts a new database server with these options, and returns the server and its address.
fn launch(server: launch::Kind, kind: Kind, options: &[&str]) -> anyhow::Result<(Backend, String)> {
    let (running, address) = Running::database(kind.name(), server, &[], options)?;
    Ok((Backend::Server(running.into()), address))
}
