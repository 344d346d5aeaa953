//! PostgreSQL: one server for all tests, and servers that a test can kill.

mod bouncer;
mod killable;

use std::{path::PathBuf, sync::OnceLock};

use sqlx::{Connection as _, PgConnection};

pub use bouncer::Bouncer;
pub use killable::Postgres;

use crate::{Server, cleanup, free_port, launch::Kind, new_database};

const OPTIONS: &str = "-c fsync=off -c max_connections=500 -c max_prepared_transactions=400 \
                       -c shared_buffers=64MB -c deadlock_timeout=200ms";

/// The directory with the servers' certificate and its CA, if `ACCEDE_TEST_MANAGED` asks for servers
/// like those of a cloud provider. `scripts/database-server` describes them.
#[must_use]
pub fn managed_tls() -> Option<PathBuf> {
    std::env::var_os("ACCEDE_TEST_MANAGED").map(PathBuf::from)
}

/// Starts a server without waiting for it to accept connections.
///
/// # Panics
/// If PostgreSQL is not installed.
#[must_use]
pub fn start() -> Server {
    start_with(OPTIONS, &[])
}

/// Like [`start`], with other settings (`-c name=value …`) and with environment variables.
///
/// # Panics
/// If PostgreSQL is not installed.
#[must_use]
pub fn start_with(options: &str, environment: &[(&str, PathBuf)]) -> Server {
    let (parent, port) = (std::env::temp_dir(), free_port());
    Server {
        base_url: format!("postgres://postgres@127.0.0.1:{port}"),
        supervisor: Some(Kind::Postgres.supervised(&parent, port, options, environment)),
    }
}

fn server() -> &'static Server {
    static SHARED: OnceLock<Server> = OnceLock::new();
    SHARED.get_or_init(|| Server::named_or("ACCEDE_TEST_DATABASE_URL", start))
}

/// Creates an empty database on the shared server and returns its URL. Set
/// `ACCEDE_TEST_DATABASE_URL` to use another server.
///
/// Call it from the test's own thread: the database may be dropped once that thread has ended.
///
/// # Panics
/// If PostgreSQL is not installed or does not respond.
pub async fn database() -> String {
    database_with(cleanup::owner_suffix()).await
}

/// Like [`database`], for a synchronous caller.
#[must_use]
pub fn blocking_database() -> String {
    let suffix = cleanup::owner_suffix();
    crate::block_on(|| database_with(suffix))
}

/// Whether the shared server is PostgreSQL 14, which lacks MERGE and some other syntax.
///
/// # Panics
/// If PostgreSQL is not installed or does not respond.
#[must_use]
pub fn is_14() -> bool {
    static VERSION: OnceLock<Option<u32>> = OnceLock::new();
    let read = async || {
        let connection = PgConnection::connect(&database().await).await;
        connection.expect("a connection").server_version_num()
    };
    let version = VERSION.get_or_init(|| crate::block_on(read));
    version.is_some_and(|version| version / 10_000 == 14)
}

/// Whether the shared server has this kind of statement.
#[must_use]
pub fn has_statement(sql: &str) -> bool {
    !(sql.starts_with("MERGE") && is_14())
}

async fn database_with(suffix: String) -> String {
    let server = tokio::task::spawn_blocking(server)
        .await
        .expect("the server starts");
    let admin = format!("{}/postgres", server.base_url);
    let name = new_database::<PgConnection>(&admin, &suffix, "").await;
    format!("{}/{name}", server.base_url)
}
