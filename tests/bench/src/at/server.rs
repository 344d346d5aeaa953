//! Temporary databases with fsync on, and the benchmark's tables.

mod mariadb;
mod postgres;
mod sqlite;

use std::time::Duration;

use accede_test_servers::launch;
use clap::ValueEnum;
use tempfile::TempDir;

use crate::child::Running;

/// Rows of the table.
pub(crate) const ROWS: i64 = 10_000;

/// How long a database may take to come up.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two looks whether it is up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    /// As results call it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
            Self::MySql => "mysql",
            Self::Sqlite => "sqlite",
        }
    }

    /// Whether statements make a trip to another process.
    pub(super) fn has_server(self) -> bool {
        self != Self::Sqlite
    }
}

/// What a database ends with.
enum Backend {
    Server(Box<Running>),
    Folder(TempDir),
}

/// A running database.
pub(crate) struct Database {
    backend: Backend,
    pub(super) kind: Kind,
    /// Where it listens, like `127.0.0.1:5432`, or the folder of its file.
    pub(super) address: String,
    /// The parts of the connection URL before and after the address.
    url_parts: (&'static str, &'static str),
}

impl Database {
    /// Starts a database in a temporary folder and fills its tables.
    ///
    /// # Errors
    /// When it is not installed or does not come up; the message says what to do.
    pub(crate) async fn start(kind: Kind) -> anyhow::Result<Self> {
        match kind {
            Kind::Postgres => postgres::start().await,
            Kind::MariaDb => mariadb::start().await,
            Kind::MySql => mariadb::start_mysql().await,
            Kind::Sqlite => sqlite::start().await,
        }
    }

    /// The URL of the database.
    pub(crate) fn url(&self) -> String {
        self.url_at(&self.address)
    }

    /// Its URL when it is reached at another address.
    pub(super) fn url_at(&self, address: &str) -> String {
        format!("{}{address}{}", self.url_parts.0, self.url_parts.1)
    }

    /// Ends it.
    ///
    /// # Errors
    /// When it does not end.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        match self.backend {
            Backend::Server(running) => running.stop().await,
            Backend::Folder(folder) => Ok(folder.close()?),
        }
    }

    /// The last that its server has said.
    fn tail(&self) -> String {
        match &self.backend {
            Backend::Server(running) => running.tail(),
            Backend::Folder(_) => String::new(),
        }
    }
}

/// The rows of the table, as they stand behind VALUES.
fn stock_values() -> String {
    let row = |n| format!("({n}, 'product {n}', 1000000, 0, 'shelf {}')", n % 100);
    Vec::from_iter((1..=ROWS).map(row)).join(", ")
}

/// Starts a new server with these options. Returns it with its address.
fn launch(server: launch::Kind, kind: Kind, options: &[&str]) -> anyhow::Result<(Backend, String)> {
    let (running, address) = Running::database(kind.name(), server, &[], options)?;
    Ok((Backend::Server(running.into()), address))
}
