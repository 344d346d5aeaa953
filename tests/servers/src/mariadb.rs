//! MariaDB or MySQL: one server for all tests of a program, servers that a test can kill, and what
//! others are started with.
//!
//! A shell script runs it and waits at its standard input: when this process ends,
//! however it does, the pipe closes and the script stops the server by its number and
//! removes its folder.

mod killable;

use std::{
    io::Write as _,
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

use sqlx::MySqlConnection;

pub use killable::MariaDb;

use crate::{free_port, is_root, new_database};

// The server never runs as root. In memory where that is possible: durability cannot be
// switched off, since branches insist on it. A server that starts removes the temporary
// files of others from a folder that they share.
const FOLDER: &str = r#"
set -eu
PATH="$PATH:/usr/sbin:/usr/local/sbin"
base=/dev/shm
[ -w "$base" ] || base=/tmp
dir=$(mktemp -d "$base/accede-rm-test-XXXXXX")
trap 'rm -rf "$dir"' EXIT
cd "$dir"
mariadb-install-db --no-defaults --datadir="$dir/data" --tmpdir="$dir" --skip-test-db \
  --auth-root-authentication-method=normal >/dev/null
"#;

// Newer versions have snapshot isolation as their default, older ones may not know it.
const SCRIPT: &str = r#"
mariadbd --no-defaults --datadir="$dir/data" --socket="$dir/socket" --port="$1" \
  --bind-address=127.0.0.1 --tmpdir="$dir" --max-connections=300 \
  --max-prepared-stmt-count=1000000 --innodb-buffer-pool-size=64M \
  --loose-innodb-snapshot-isolation=ON --pid-file="$dir/pid" </dev/null &
server=$!
read -r _ || true
kill -TERM "$server"
wait "$server" || true
"#;

/// MySQL, if `ACCEDE_TEST_SERVER` says so: `tests/servers/scripts/mysql-server` knows how it runs. With the settings
/// that MariaDB has by itself.
const MYSQL: &str = r#"
set -eu
base=/dev/shm
[ -w "$base" ] || base=/tmp
dir=$(mktemp -d "$base/accede-rm-test-XXXXXX")
trap 'rm -rf "$dir"' EXIT
"$MYSQL_SCRIPT" run "$ACCEDE_MYSQL" "$dir/data" "$1" --max-connections=300 \
  --max-prepared-stmt-count=1000000 --max-allowed-packet=16M --sort-buffer-size=16M \
  --log-bin-trust-function-creators=1 \
  --cte-max-recursion-depth=10000000 --explain-format=TRADITIONAL \
  --loose-restrict-fk-on-non-standard-key=0 \
  --sql-mode=STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION </dev/null &
server=$!
read -r _ || true
kill -TERM "$server"
wait "$server" || true
"#;

/// Whether the tests run on MySQL.
#[must_use]
pub fn is_mysql() -> bool {
    std::env::var("ACCEDE_TEST_SERVER").is_ok_and(|server| server == "mysql")
}

/// A server that ends when it is dropped, or when this process does.
#[derive(Debug)]
pub struct Server {
    /// Without the name of a database.
    pub base_url: String,
    /// Keeps the pipe open.
    _script: Option<Child>,
}

static SERVER: OnceLock<Server> = OnceLock::new();

fn server() -> &'static Server {
    SERVER.get_or_init(|| {
        if let Ok(url) = std::env::var("ACCEDE_TEST_MARIADB_URL") {
            let base_url = url.trim_end_matches('/').to_owned();
            return Server {
                base_url,
                _script: None,
            };
        }
        start()
    })
}

/// A server of its own.
///
/// # Panics
/// If no shell can be started.
#[must_use]
pub fn start() -> Server {
    let port = free_port();
    let script = match is_mysql() {
        true => run_in_shell(MYSQL, &[port]),
        false => run(SCRIPT, &[port]),
    };
    let _ = writeln!(std::io::stderr(), "throw-away server on port {port}");
    Server {
        base_url: format!("mysql://root@127.0.0.1:{port}"),
        _script: Some(script),
    }
}

/// Runs a script with these parameters in a folder of its own, in which an empty `data` of a server
/// lies.
///
/// # Panics
/// If no shell can be started.
#[must_use]
pub fn run(script: &str, ports: &[u16]) -> Child {
    run_in_shell(&format!("{FOLDER}{script}"), ports)
}

fn run_in_shell(script: &str, ports: &[u16]) -> Child {
    let mut command = if is_root() {
        let mut command = Command::new("runuser");
        command.args(["-u", "nobody", "--", "sh"]);
        command
    } else {
        Command::new("sh")
    };
    command
        .args(["-c", script, "sh"])
        .env(
            "MYSQL_SCRIPT",
            concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/mysql-server"),
        )
        .args(ports.iter().map(u16::to_string))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("a shell")
}

/// Creates an empty database on the common server and returns its URL. `ACCEDE_TEST_MARIADB_URL` names
/// another server.
///
/// # Panics
/// If the server is not installed, or does not answer.
pub async fn database() -> String {
    let server = tokio::task::spawn_blocking(server)
        .await
        .expect("the server starts");
    database_on(&server.base_url).await
}

/// The same on a server that may still be starting.
///
/// # Panics
/// If it does not answer.
pub async fn database_on(base_url: &str) -> String {
    let admin = format!("{base_url}/mysql");
    let name = new_database::<MySqlConnection>(&admin, "CHARACTER SET utf8mb4").await;
    format!("{base_url}/{name}")
}
