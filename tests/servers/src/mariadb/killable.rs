//! A MariaDB server that a test can kill.

use std::{
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use sqlx::{Connection as _, MySqlConnection};
use tempfile::TempDir;

use crate::{free_port, is_root};

/// Where Debian keeps the server, which is not on every path.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin";

/// A server that ends when it is dropped.
#[derive(Debug)]
pub struct MariaDb {
    home: TempDir,
    port: u16,
    server: Child,
}

impl MariaDb {
    /// Makes its files and starts it.
    ///
    /// # Panics
    /// If MariaDB is not installed, or does not answer.
    pub async fn start() -> Self {
        let home = tempfile::tempdir().expect("a temporary directory");
        let own = |command: &mut Command| {
            let status = command.stdout(Stdio::null()).status();
            let status = status.unwrap_or_else(|error| panic!("{command:?}: {error}"));
            assert!(status.success(), "{command:?}: {status}");
        };
        if is_root() {
            own(Command::new("chown").arg("nobody").arg(home.path()));
        }
        own(command("mariadb-install-db")
            .args(["--no-defaults", "--skip-test-db"])
            .arg("--auth-root-authentication-method=normal")
            // A server that starts removes the temporary files of others from a shared folder.
            .arg(option("tmpdir", home.path()))
            .arg(option("datadir", &home.path().join("data"))));
        let port = free_port();
        let server = spawn(&home, port);
        let mariadb = Self { home, port, server };
        mariadb.answers().await;
        mariadb
    }

    /// Kills the server, as a crash would.
    ///
    /// # Panics
    /// If it does not run.
    pub fn down(&mut self) {
        self.server.kill().expect("killed");
        self.server.wait().expect("ended");
    }

    /// Starts the server again.
    ///
    /// # Panics
    /// If it does not answer.
    pub async fn up(&mut self) {
        self.server = spawn(&self.home, self.port);
        self.answers().await;
    }

    /// The URL of one of its databases.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("mysql://root@127.0.0.1:{}/{database}", self.port)
    }

    async fn answers(&self) {
        let connect = async {
            while MySqlConnection::connect(&self.url("mysql")).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), connect)
            .await
            .expect("MariaDB answers within a minute");
    }
}

impl Drop for MariaDb {
    fn drop(&mut self) {
        // It may be down already; its files go with it.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn spawn(home: &TempDir, port: u16) -> Child {
    command("mariadbd")
        .arg("--no-defaults")
        .arg(option("datadir", &home.path().join("data")))
        .arg(option("socket", &home.path().join("socket")))
        .arg(option("pid-file", &home.path().join("pid")))
        .arg(option("tmpdir", home.path()))
        .args(["--bind-address=127.0.0.1", "--skip-name-resolve"])
        .args([
            format!("--port={port}"),
            "--innodb-buffer-pool-size=64M".to_owned(),
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("mariadbd is installed")
}

fn option(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

/// The server never runs as root.
fn command(program: &str) -> Command {
    let mut command = if is_root() {
        let mut command = Command::new("setpriv");
        command.args([
            "--reuid=nobody",
            "--regid=nogroup",
            "--clear-groups",
            program,
        ]);
        command
    } else {
        Command::new(program)
    };
    command.env("PATH", PATH).current_dir("/tmp");
    command
}
