//! A PgBouncer in front of a test's PostgreSQL.

use std::{
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::{free_port, is_root};

/// Runs PgBouncer until the script's standard input closes, which also happens when this process is
/// killed.
const SCRIPT: &str = r#"
set -eu
dir=$(mktemp -d /tmp/accede-bouncer-XXXXXX)
trap 'rm -rf "$dir"' EXIT
printf '%s' "$1" > "$dir/settings"
# runuser lowers the limit to 1,024 files, too few for the benchmark's idle connections.
ulimit -n "$(ulimit -Hn)"
PATH="$PATH:/usr/sbin" pgbouncer -q "$dir/settings" </dev/null &
pooler=$!
read -r _ || true
# Asked politely, newer versions wait for their clients.
kill -KILL "$pooler"
wait "$pooler" || true
"#;

/// A pooler that stops when it is dropped.
#[derive(Debug)]
pub struct Bouncer {
    /// The URL of the same database, through the pooler.
    pub url: String,
    script: Child,
}

impl Bouncer {
    /// Starts PgBouncer in front of the database at `url`, with this `pool_mode` and extra
    /// settings.
    ///
    /// # Panics
    /// If PgBouncer is not installed.
    pub async fn start(url: &str, mode: &str, settings: &str) -> Self {
        let (server, database) = url.rsplit_once('/').expect("the URL has a database");
        let (_, port) = server.rsplit_once(':').expect("the URL has a port");
        let own = free_port();
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={port} user=postgres\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {own}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = {mode}\nmax_client_conn = 200\n{settings}\n"
        );
        // PgBouncer refuses to run as root.
        let mut command = Command::new(if is_root() { "runuser" } else { "sh" });
        if is_root() {
            command.args(["-u", "postgres", "--", "sh"]);
        }
        let script = command
            .args(["-c", SCRIPT, "sh", &settings])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a shell");
        let bouncer = Self {
            url: format!("postgres://postgres@127.0.0.1:{own}/{database}"),
            script,
        };
        let listens =
            crate::until(async || Ok(tokio::net::TcpStream::connect(("127.0.0.1", own)).await?));
        let listens = tokio::time::timeout(Duration::from_secs(20), listens).await;
        assert!(
            matches!(listens, Ok(Ok(_))),
            "PgBouncer does not listen; is it installed?"
        );
        bouncer
    }
}

impl Drop for Bouncer {
    fn drop(&mut self) {
        // `wait` closes the script's standard input, which stops PgBouncer.
        let _ = self.script.wait();
    }
}
