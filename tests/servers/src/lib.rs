//! Test support shared by several crates: temporary servers, a scripted coordinator and polling.
//!
//! Each module's `database()` creates an empty database on a server that all tests share. A test
//! that stops or reconfigures its server starts its own.

pub mod broker;
mod cleanup;
mod generated;
pub mod launch;
pub mod mariadb;
pub mod node;
mod ports;
pub mod postgres;
pub mod preload;
pub mod relay;
pub mod scripted;

use std::{
    process::Child,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use sqlx::{AssertSqlSafe, Connection, Executor};

pub use cleanup::drop_finished_databases;
pub use generated::assert_generated;
pub use ports::free_port;

/// Whether this process runs as root, which database servers refuse to do.
#[must_use]
pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|me| {
        use std::os::unix::fs::MetadataExt as _;
        me.uid() == 0
    })
}

/// Reports that a test cannot run on this machine.
///
/// # Panics
/// If `ACCEDE_TEST_NO_SKIPS` is set, as it is by `./dev test --all`.
pub fn skip(reason: &str) {
    let may_skip = std::env::var_os("ACCEDE_TEST_NO_SKIPS").is_none();
    assert!(may_skip, "this test cannot run here: {reason}");
    println!("skipped: {reason}");
}

/// Retries `attempt` until it succeeds.
///
/// # Errors
/// The last error, after two minutes.
pub async fn until<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut last = anyhow::anyhow!("no response");
    let retrying = async {
        loop {
            match attempt().await {
                Ok(found) => return found,
                Err(error) => last = error,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let found = tokio::time::timeout(Duration::from_secs(120), retrying).await;
    found.map_err(|_| last)
}

/// A server that stops when it is dropped or when this process exits.
#[derive(Debug)]
pub struct Server {
    /// The server's URL, without a database name.
    pub base_url: String,
    /// Holds the pipe to the supervisor open. Closing the pipe stops the server.
    supervisor: Option<Child>,
}

impl Server {
    /// Uses the server at the URL in this environment variable, or starts a new one if it is unset.
    fn named_or(variable: &str, start: fn() -> Self) -> Self {
        let named = |url: String| Self {
            base_url: url.trim_end_matches('/').to_owned(),
            supervisor: None,
        };
        std::env::var(variable).map_or_else(|_| start(), named)
    }

    /// Stops the server and waits until its files are removed, which dropping it does not.
    ///
    /// # Errors
    /// If waiting for its process fails.
    pub fn stop(self) -> std::io::Result<()> {
        // `wait` closes the supervisor's standard input first, which stops the server.
        self.supervisor
            .map_or(Ok(()), |mut supervisor| supervisor.wait().map(drop))
    }
}

/// Runs a future on a thread of its own, so that a synchronous function can wait for it even
/// inside a runtime.
fn block_on<F: Future<Output: Send>>(future: impl FnOnce() -> F + Send) -> F::Output {
    let run = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().expect("a runtime");
        runtime.block_on(future())
    };
    std::thread::scope(|scope| scope.spawn(run).join()).expect("the future does not panic")
}

/// Creates an empty database as soon as the server answers. Returns its name, which ends in `suffix`.
async fn new_database<C>(admin: &str, suffix: &str, options: &str) -> String
where
    C: Connection,
    for<'c> &'c mut C: Executor<'c, Database = C::Database>,
{
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let connect = async {
        loop {
            match C::connect(admin).await {
                Ok(connection) => return connection,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let mut connection = tokio::time::timeout(Duration::from_secs(60), connect)
        .await
        .expect("the server answers within a minute");
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("t{}_{number}{suffix}", std::process::id());
    let create = AssertSqlSafe(format!("CREATE DATABASE {name} {options}"));
    let created = connection.execute(sqlx::raw_sql(create)).await;
    created.expect("a database");
    name
}
