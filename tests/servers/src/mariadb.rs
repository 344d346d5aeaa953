//! MariaDB or MySQL: one server for all tests, and servers that a test can kill or reconfigure.

mod killable;

use std::{
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::OnceLock,
};

use sqlx::MySqlConnection;

pub use killable::MariaDb;

use crate::{Server, cleanup, free_port, launch::Kind, new_database};

/// MariaDB's options. Snapshot isolation is the default in newer versions, and older ones may not
/// have the option. The table caches are large because the agent's search for foreign keys opens
/// all tables, and those of finished tests are dropped only under `./dev test`.
const MARIADB: &str = "--max-connections=500 --max-prepared-stmt-count=1000000 \
                       --table-definition-cache=16000 --table-open-cache=16000 \
                       --table-open-cache-instances=1 --innodb-file-per-table=0 \
                       --innodb-buffer-pool-size=64M --loose-innodb-snapshot-isolation=ON";

/// Options that make MySQL behave like MariaDB with its default settings.
const MYSQL: &str = "--max-connections=500 --max-prepared-stmt-count=1000000 \
    --max-allowed-packet=16M --sort-buffer-size=16M --log-bin-trust-function-creators=1 \
    --cte-max-recursion-depth=10000000 --loose-explain-format=TRADITIONAL \
    --loose-restrict-fk-on-non-standard-key=0 \
    --sql-mode=STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION";

/// Whether the tests run on MySQL.
#[must_use]
pub fn is_mysql() -> bool {
    std::env::var("ACCEDE_TEST_SERVER").is_ok_and(|server| server == "mysql")
}

/// The directory for server files, in memory if possible. Branches require durable commits, so
/// fsync is made cheap instead of being turned off.
fn memory() -> PathBuf {
    let shared = Path::new("/dev/shm");
    if shared.is_dir() {
        shared.to_owned()
    } else {
        std::env::temp_dir()
    }
}

/// Starts a server without waiting for it to accept connections.
///
/// # Panics
/// If the server is not installed.
#[must_use]
pub fn start() -> Server {
    start_with("")
}

/// Like [`start`], with further command-line options, which override the usual ones.
///
/// # Panics
/// If the server is not installed.
#[must_use]
pub fn start_with(options: &str) -> Server {
    let port = free_port();
    let (kind, usual) = if is_mysql() {
        (Kind::MySql, MYSQL)
    } else {
        (Kind::MariaDb, MARIADB)
    };
    let supervisor = kind.supervised(&memory(), port, &format!("{usual} {options}"), &[]);
    Server {
        base_url: format!("mysql://root@127.0.0.1:{port}"),
        supervisor: Some(supervisor),
    }
}

fn server() -> &'static Server {
    static SHARED: OnceLock<Server> = OnceLock::new();
    SHARED.get_or_init(|| Server::named_or("ACCEDE_TEST_MARIADB_URL", start))
}

/// Runs a shell script as the server's user, in a directory that has an empty MariaDB in `data`.
/// The script must remove the directory.
///
/// # Panics
/// If MariaDB is not installed.
#[must_use]
pub fn run(script: &str, ports: &[u16]) -> Child {
    let folder = Kind::MariaDb.init(&memory()).expect("a new server").keep();
    Kind::MariaDb
        .command("exec", &folder)
        .args(["sh", "-euc", script, "sh"])
        .args(ports.iter().map(u16::to_string))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("a shell")
}

/// Creates an empty database on the shared server and returns its URL. Set
/// `ACCEDE_TEST_MARIADB_URL` to use another server.
///
/// Call it from the test's own thread: the database may be dropped once that thread has ended.
///
/// # Panics
/// If the server is not installed or does not respond.
pub async fn database() -> String {
    shared_database(cleanup::owner_suffix()).await
}

async fn shared_database(suffix: String) -> String {
    let server = tokio::task::spawn_blocking(server)
        .await
        .expect("the server starts");
    // Tests name users after their database, and MySQL limits those names to 32 characters. Its
    // catalog stays fast with many databases, so they need not be dropped.
    let suffix = if is_mysql() { "" } else { &suffix };
    create(&server.base_url, suffix).await
}

/// Like [`database`], for a synchronous caller.
#[must_use]
pub fn blocking_database() -> String {
    let suffix = cleanup::owner_suffix();
    crate::block_on(|| shared_database(suffix))
}

/// Like [`database`], but on the given server, which may still be starting.
///
/// # Panics
/// If the server does not respond.
pub async fn database_on(base_url: &str) -> String {
    create(base_url, "").await
}

async fn create(base_url: &str, suffix: &str) -> String {
    let admin = format!("{base_url}/mysql");
    let name = new_database::<MySqlConnection>(&admin, suffix, "CHARACTER SET utf8mb4").await;
    format!("{base_url}/{name}")
}
