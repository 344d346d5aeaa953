//! A MariaDB server that a test can kill.

use std::{
    process::{Child, Stdio},
    time::Duration,
};

use sqlx::{Connection as _, MySqlConnection};
use tempfile::TempDir;

use crate::{free_port, launch::Kind};

/// A server that stops when it is dropped.
#[derive(Debug)]
pub struct MariaDb {
    home: TempDir,
    port: u16,
    server: Child,
}

impl MariaDb {
    /// Initializes and starts a server.
    ///
    /// # Panics
    /// If MariaDB is not installed or does not respond.
    pub async fn start() -> Self {
        let home = Kind::MariaDb.init(&std::env::temp_dir());
        let home = home.expect("a new server");
        let port = free_port();
        let server = spawn(&home, port);
        let mariadb = Self { home, port, server };
        mariadb.answers().await;
        mariadb
    }

    /// Kills the server to simulate a crash.
    ///
    /// # Panics
    /// If it is not running.
    pub fn down(&mut self) {
        self.server.kill().expect("killed");
        self.server.wait().expect("ended");
    }

    /// Restarts the server.
    ///
    /// # Panics
    /// If it does not respond.
    pub async fn up(&mut self) {
        self.server = spawn(&self.home, self.port);
        self.answers().await;
    }

    /// The URL of a database on this server.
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
        // The server may already be down. Dropping `home` removes its files.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn spawn(home: &TempDir, port: u16) -> Child {
    Kind::MariaDb
        .command("run", home.path())
        .arg(port.to_string())
        .args(["--skip-name-resolve", "--innodb-buffer-pool-size=64M"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("mariadbd is installed")
}
