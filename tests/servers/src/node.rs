//! A server of any [`Kind`] that a test can crash, replicate, promote and take back in time.

use std::{
    io::Write as _,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
};

use anyhow::{Context as _, Result, bail};
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, Row as _, raw_sql};
use tempfile::NamedTempFile;

use crate::{
    launch::{Kind, run},
    mariadb::MariaDb,
    postgres::Postgres,
    relay::Relay,
    until,
};

/// The database that every node has.
const DATABASE: &str = "shop";

/// Commits are asynchronous by default, as some applications set them, and a crash loses the
/// last ten seconds of those. Its replicas may be cut off for as long as a test takes.
const POSTGRES: &str = "-c synchronous_commit=off -c wal_writer_delay=10s -c wal_keep_size=1GB \
                        -c shared_buffers=32MB -c max_prepared_transactions=100";

/// A primary or a replica, which stops when it is dropped.
#[derive(Debug)]
pub struct Node {
    kind: Kind,
    process: Process,
    /// A replica's way to its primary.
    upstream: Option<Relay>,
}

#[derive(Debug)]
enum Process {
    Postgres(Postgres),
    MariaDb(Box<MariaDb>),
}

/// Runs statements at a URL of any kind. Returns the first column of the first row, if it is a
/// `bigint`.
///
/// # Errors
/// If the server does not respond or a statement fails.
pub async fn query(url: &str, sql: &str) -> Result<Option<i64>> {
    let statements = || raw_sql(AssertSqlSafe(sql.to_owned()));
    let first = if url.starts_with("postgres") {
        let mut connection = PgConnection::connect(url).await?;
        let rows = statements().fetch_all(&mut connection).await;
        rows.map(|rows| rows.first()?.try_get(0).ok())
    } else {
        let mut connection = MySqlConnection::connect(url).await?;
        let rows = statements().fetch_all(&mut connection).await;
        rows.map(|rows| rows.first()?.try_get(0).ok())
    };
    first.with_context(|| sql.to_owned())
}

async fn with_binary_log(kind: Kind, server_id: u8) -> MariaDb {
    let own = match kind {
        Kind::MySql => "--plugin-load-add=semisync_source.so;semisync_replica.so",
        _ => "--innodb-log-file-size=32M",
    };
    let options = format!("--log-bin=binlog --relay-log=relay --server-id={server_id} {own}");
    MariaDb::start_with(kind, &options).await
}

impl Node {
    /// Starts a primary with an empty database.
    ///
    /// # Errors
    /// If the database cannot be created.
    pub async fn primary(kind: Kind) -> Result<Self> {
        let (process, admin) = match kind {
            Kind::Postgres => {
                let server = Postgres::start_with(POSTGRES);
                let admin = server.url("postgres");
                (Process::Postgres(server), admin)
            }
            _ => {
                let server = with_binary_log(kind, 1).await;
                let admin = server.url("mysql");
                (Process::MariaDb(Box::new(server)), admin)
            }
        };
        query(&admin, &format!("CREATE DATABASE {DATABASE}")).await?;
        Ok(Self {
            kind,
            process,
            upstream: None,
        })
    }

    /// Starts a read-only, asynchronous replica that streams from this server.
    ///
    /// # Errors
    /// If replication cannot be set up.
    pub async fn replica(&self) -> Result<Self> {
        let upstream = Relay::to(self.address()).await?;
        let port = upstream.address.port();
        let process = match &self.process {
            Process::Postgres(primary) => Process::Postgres(primary.streaming_replica(port)),
            Process::MariaDb(_) => {
                let server = with_binary_log(self.kind, 2).await;
                let source = match self.kind {
                    Kind::MySql => format!(
                        "SET GLOBAL rpl_semi_sync_replica_enabled = 1; CHANGE REPLICATION SOURCE \
                         TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, SOURCE_USER = 'root'"
                    ),
                    _ => format!(
                        "SET GLOBAL rpl_semi_sync_slave_enabled = 1; CHANGE MASTER \
                         TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root'"
                    ),
                };
                let start = format!("SET GLOBAL read_only = 1; {source}; START REPLICA");
                query(&server.url("mysql"), &start).await?;
                Process::MariaDb(Box::new(server))
            }
        };
        Ok(Self {
            kind: self.kind,
            process,
            upstream: Some(upstream),
        })
    }

    /// The address on which it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        let port = match &self.process {
            Process::Postgres(server) => server.port,
            Process::MariaDb(server) => server.port,
        };
        (Ipv4Addr::LOCALHOST, port).into()
    }

    /// The URL of its database, for the superuser.
    #[must_use]
    pub fn url(&self) -> String {
        match &self.process {
            Process::Postgres(server) => server.url(DATABASE),
            Process::MariaDb(server) => server.url(DATABASE),
        }
    }

    /// Kills the server.
    pub fn crash(&mut self) {
        match &mut self.process {
            Process::Postgres(server) => server.down(),
            Process::MariaDb(server) => server.down(),
        }
    }

    /// Starts the server after a crash.
    pub async fn restart(&mut self) {
        match &mut self.process {
            Process::Postgres(server) => server.up(),
            Process::MariaDb(server) => server.up().await,
        }
    }

    /// Keeps this replica from receiving any more commits.
    pub fn stop_replicating(&self) {
        self.upstream.iter().for_each(Relay::partition);
    }

    /// Makes this replica a primary, with the commits that it has applied.
    ///
    /// # Errors
    /// If it is not a running replica.
    pub async fn promote(&mut self) -> Result<()> {
        self.upstream.take().context("it is not a replica")?;
        let promote = match self.kind {
            Kind::Postgres => "SELECT pg_promote()",
            _ => "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0",
        };
        query(&self.url(), promote).await.map(drop)
    }

    /// Makes every commit wait for a replica, or ends that and releases the waiting commits.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn set_synchronous(&self, is_on: bool) -> Result<()> {
        let role = match self.kind {
            Kind::Postgres => {
                let names = if is_on { "*" } else { "" };
                return self.configure("synchronous_standby_names", names).await;
            }
            Kind::MariaDb => "master",
            Kind::MySql => "source",
        };
        let set = format!("SET GLOBAL rpl_semi_sync_{role}");
        let sql = format!(
            "{set}_timeout = 4294967295; {set}_enabled = {}",
            u8::from(is_on)
        );
        query(&self.url(), &sql).await.map(drop)
    }

    /// Refuses writes from now on, without closing any connection.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn set_read_only(&self) -> Result<()> {
        match self.kind {
            Kind::Postgres => self.configure("default_transaction_read_only", "on").await,
            _ => query(&self.url(), "SET GLOBAL read_only = 1")
                .await
                .map(drop),
        }
    }

    async fn configure(&self, name: &str, value: &str) -> Result<()> {
        let url = self.url();
        query(&url, &format!("ALTER SYSTEM SET {name} = '{value}'")).await?;
        query(&url, "SELECT pg_reload_conf()").await?;
        let is_set = format!("SELECT 1::bigint WHERE current_setting('{name}') = '{value}'");
        let applied = until(async || query(&url, &is_set).await?.context("it is not set yet"));
        applied.await.map(drop)
    }

    fn data(&self) -> PathBuf {
        match &self.process {
            Process::Postgres(server) => server.data(),
            Process::MariaDb(server) => server.data(),
        }
    }

    /// Copies the files of a server that is down, as a snapshot of its disk would.
    ///
    /// # Errors
    /// If the files cannot be copied.
    pub fn save_disk(&self) -> Result<()> {
        let data = self.data();
        let saved = data.with_extension("saved");
        run(Command::new("cp").arg("-a").args([data, saved]))
    }

    /// Replaces the files of a server that is down with those of [`Self::save_disk`].
    ///
    /// # Errors
    /// If none were saved.
    pub fn revert_disk(&self) -> Result<()> {
        let data = self.data();
        std::fs::remove_dir_all(&data)?;
        Ok(std::fs::rename(data.with_extension("saved"), data)?)
    }

    /// Dumps the database with the server's own tool.
    ///
    /// # Errors
    /// If the tool is not installed or fails.
    pub fn dump(&self) -> Result<NamedTempFile> {
        let mut tool = match &self.process {
            Process::Postgres(server) => server.program("pg_dump"),
            Process::MariaDb(_) => Command::new("mariadb-dump"),
        };
        let options = match self.kind {
            Kind::Postgres => "--clean",
            _ => "--single-transaction",
        };
        let output = self.connect(&mut tool).arg(options).output();
        let output = output.with_context(|| format!("{tool:?}"))?;
        if !output.status.success() {
            bail!("{tool:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        let mut file = NamedTempFile::new()?;
        file.write_all(&output.stdout)?;
        Ok(file)
    }

    /// Replaces the database's tables with those of a dump, while the server runs.
    ///
    /// # Errors
    /// If a statement of the dump fails.
    pub fn load(&self, dump: &NamedTempFile) -> Result<()> {
        let mut tool = match &self.process {
            Process::Postgres(server) => {
                let mut psql = server.program("psql");
                psql.args(["--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-"]);
                psql
            }
            Process::MariaDb(_) => Command::new("mariadb"),
        };
        run(self.connect(&mut tool).stdin(dump.reopen()?))
    }

    fn connect<'a>(&self, tool: &'a mut Command) -> &'a mut Command {
        let port = format!("--port={}", self.address().port());
        match self.kind {
            Kind::Postgres => tool.arg(format!("--dbname={}", self.url())),
            _ => tool.args([
                "--no-defaults",
                "--host=127.0.0.1",
                &port,
                "-uroot",
                DATABASE,
            ]),
        }
    }
}
