//! A PostgreSQL server that a test can kill.

use std::{
    os::unix::fs::{MetadataExt as _, chown},
    path::PathBuf,
    process::{Command, Stdio},
};

use tempfile::TempDir;

use crate::{
    free_port,
    launch::{self, Kind},
};

/// A server that stops when it is dropped.
#[derive(Debug)]
pub struct Postgres {
    home: TempDir,
    pub(crate) port: u16,
    settings: &'static str,
}

impl Postgres {
    /// Initializes and starts a server.
    ///
    /// # Panics
    /// If PostgreSQL is not installed or does not start.
    #[must_use]
    pub fn start() -> Self {
        Self::start_with("")
    }

    /// Like [`Self::start`], with additional settings (`-c name=value …`).
    ///
    /// # Panics
    /// If PostgreSQL is not installed or does not start.
    #[must_use]
    pub fn start_with(settings: &'static str) -> Self {
        let home = Kind::Postgres.init(&std::env::temp_dir());
        Self::start_in(home.expect("a new server"), settings)
    }

    /// Like [`Self::start_with`], but always with a superuser and without passwords, for a test that
    /// sets up logins itself.
    ///
    /// # Panics
    /// If PostgreSQL is not installed or does not start.
    #[must_use]
    pub fn start_unmanaged(settings: &'static str) -> Self {
        let home = TempDir::with_prefix("accede-server-").expect("a directory");
        run(&mut Kind::Postgres.command("init", home.path()));
        Self::start_in(home, settings)
    }

    fn start_in(home: TempDir, settings: &'static str) -> Self {
        let port = free_port();
        let postgres = Self {
            home,
            port,
            settings,
        };
        postgres.up();
        postgres
    }

    /// Restarts the server.
    ///
    /// # Panics
    /// If it does not start.
    pub fn up(&self) {
        self.up_with(self.settings);
    }

    /// Restarts the server with different settings.
    ///
    /// # Panics
    /// If it does not start.
    pub fn up_with(&self, settings: &str) {
        let options = format!(
            "-p {} -c listen_addresses=127.0.0.1 -c unix_socket_directories='' -c fsync=off \
             {settings}",
            self.port
        );
        run(self
            .program("pg_ctl")
            .args(["start", "--wait", "--silent", "-D"])
            .arg(self.data())
            .arg("-l")
            .arg(self.home.path().join("log"))
            .args(["-o", &options]));
    }

    /// Kills the server.
    ///
    /// # Panics
    /// If it is not running.
    pub fn down(&self) {
        run(self
            .program("pg_ctl")
            .args(["stop", "--wait", "--silent", "--mode=immediate", "-D"])
            .arg(self.data()));
    }

    /// Creates a replica that receives none of the commits from now on.
    ///
    /// # Panics
    /// If the server is not running.
    pub fn add_lagging_replica(&self) {
        run(self.base_backup(self.port).arg(self.replica()));
    }

    /// Starts a replica that streams from this server, which it reaches at `port`.
    pub(crate) fn streaming_replica(&self, port: u16) -> Self {
        let replica = Self {
            home: TempDir::with_prefix("accede-server-").expect("a directory"),
            port: free_port(),
            settings: self.settings,
        };
        let owner = self.home.path().metadata().expect("it exists").uid();
        chown(&replica.home, Some(owner), None).expect("the server's user may own it");
        run(self
            .base_backup(port)
            .arg(replica.data())
            .arg("--write-recovery-conf"));
        replica.up();
        replica
    }

    /// The command that copies this server into the directory which the caller appends.
    fn base_backup(&self, port: u16) -> Command {
        let url = format!("postgres://postgres@127.0.0.1:{port}/postgres");
        let mut command = self.program("pg_basebackup");
        command.args(["--no-sync", "--checkpoint=fast", "-d", &url, "-D"]);
        command
    }

    /// Kills the server and fails over to the replica, at the same address.
    ///
    /// # Panics
    /// If there is no replica.
    pub fn fail_over(&self) {
        self.down();
        std::fs::remove_dir_all(self.data()).expect("the server's files can be removed");
        std::fs::rename(self.replica(), self.data()).expect("there is a replica");
        self.up();
    }

    /// The URL of a database on this server.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}", self.port)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    fn replica(&self) -> PathBuf {
        self.home.path().join("replica")
    }

    pub(crate) fn program(&self, name: &str) -> Command {
        let mut command = Kind::Postgres.command("exec", self.home.path());
        command.arg(name);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let mut stop = self.program("pg_ctl");
        stop.args(["stop", "--wait", "--silent", "--mode=immediate", "-D"])
            .arg(self.data())
            .stderr(Stdio::null());
        // The server may already be down.
        drop(stop.status());
    }
}

fn run(command: &mut Command) {
    launch::run(command).expect("the program succeeds");
}
