//! PostgreSQL: one server for all tests, and servers that a test can kill.

mod bouncer;
mod cleanup;
mod killable;

use std::sync::OnceLock;

use sqlx::PgConnection;

pub use bouncer::Bouncer;
pub use cleanup::drop_finished_databases;
pub use killable::Postgres;

use crate::{Server, free_port, launch::Kind, new_database};

const OPTIONS: &str = "-c fsync=off -c max_connections=500 -c max_prepared_transactions=400 \
                       -c shared_buffers=64MB -c deadlock_timeout=200ms";

/// Starts a server without waiting for it to accept connections.
///
/// # Panics
/// If PostgreSQL is not installed.
#[must_use]
pub fn start() -> Server {
    let port = free_port();
    Server {
        base_url: format!("postgres://postgres@127.0.0.1:{port}"),
        supervisor: Some(Kind::Postgres.supervised(&std::env::temp_dir(), port, OPTIONS)),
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

async fn database_with(suffix: String) -> String {
    let server = tokio::task::spawn_blocking(server)
        .await
        .expect("the server starts");
    let admin = format!("{}/postgres", server.base_url);
    let name = new_database::<PgConnection>(&admin, &suffix, "").await;
    format!("{}/{name}", server.base_url)
}
