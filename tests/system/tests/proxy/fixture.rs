//! A fixture with a coordinator, a database with cascades and triggers, and proxies.

use std::{net::SocketAddr, path::PathBuf, process::Command, time::Duration};

use accede_proto::{
    Xid,
    v1::{
        BeginRequest, CommitRequest, GetOutcomeRequest, GetTransactionRequest, ListRowLocksRequest,
        Outcome, RollBackRequest, Status, operator_client::OperatorClient,
        transactions_client::TransactionsClient,
    },
};
use accede_rm_agent::schema;
use accede_test_servers::{free_port, postgres, until};
use accede_tests::daemon::{Daemon, binary, without_settings};
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use sqlx::{AssertSqlSafe, PgPool, Row as _};
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::client::Client;

pub(crate) const SOON: Duration = Duration::from_secs(60);

const SHOP: &str = include_str!("../../../../clients/testing/schema.sql");

const MORE: &str = "
CREATE TABLE stock (product int PRIMARY KEY, count int NOT NULL);
INSERT INTO stock SELECT n, 100 FROM generate_series(1, 8) n;
CREATE TABLE event (id int, month int, PRIMARY KEY (id, month)) PARTITION BY LIST (month);
CREATE TABLE event_1 PARTITION OF event FOR VALUES IN (1);
CREATE TABLE event_2 PARTITION OF event FOR VALUES IN (2);
INSERT INTO event VALUES (1, 1);
CREATE UNIQUE INDEX ON customer (lower(email));
CREATE TABLE keyless (what text);
CREATE TABLE visits (what text);
CREATE VIEW small AS SELECT * FROM orders WHERE total < 15";

const TABLES: [&str; 8] = [
    "customer", "orders", "line", "note", "audit", "stock", "event", "keyless",
];

/// The flags with which a search returns undecided rows, and leaves them to the checks of later writes.
pub(crate) const NOWAIT: &[&str] = &["--reads", "nowait"];

/// The statement that most tests run.
pub(crate) const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

/// The options of a connection whose writes without an XID are ordinary.
pub(crate) const MARKED: &str = "-c accede.xid=local";

/// The flag for tests of what the proxy does with unmarked writes if it lets them run.
pub(crate) const ALLOW_UNMARKED: &str = "--require-transaction=false";

/// A coordinator, and the proxies that register with it.
pub(crate) struct Processes {
    pub(crate) home: TempDir,
    pub(crate) coordinator: Option<Daemon>,
    pub(crate) coordinator_url: String,
    /// Further environment variables for the proxies that are started from now on.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    transactions: TransactionsClient<Channel>,
}

pub(crate) struct Fixture {
    processes: Processes,
    pub(crate) url: String,
    pub(crate) direct: PgPool,
}

impl std::ops::Deref for Fixture {
    type Target = Processes;

    fn deref(&self) -> &Processes {
        &self.processes
    }
}

impl std::ops::DerefMut for Fixture {
    fn deref_mut(&mut self) -> &mut Processes {
        &mut self.processes
    }
}

pub(crate) struct Proxy {
    pub(crate) process: Daemon,
    pub(crate) port: u16,
    pub(crate) database: String,
}

/// The port and the database of a URL.
pub(crate) fn port_and_database(url: &str) -> Result<(u16, String)> {
    let (address, _) = url.split_once('?').unwrap_or((url, ""));
    let options: sqlx::postgres::PgConnectOptions = address.parse()?;
    Ok((
        options.get_port(),
        options.get_database().context("no database")?.to_owned(),
    ))
}

async fn page(process: &Daemon, path: &str) -> Result<String> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let response = client
        .get(format!("{}/{path}", process.url()))
        .send()
        .await?;
    Ok(format!(
        "{} {}",
        response.status().as_u16(),
        response.text().await?
    ))
}

/// Waits until the status and the body of a process's page contain a text.
pub(crate) async fn until_page(process: &Daemon, path: &str, expected: &str) -> Result<()> {
    let found = until(async || {
        let page = page(process, path).await?;
        ensure!(page.contains(expected), "no {expected:?} in {page}");
        Ok(())
    });
    found.await.with_context(|| process.output())
}

impl Processes {
    pub(crate) async fn start() -> Result<Self> {
        let home = TempDir::new()?;
        let coordinator = Daemon::start(&home.path().join("data"), free_port()).await?;
        Self::around(home, coordinator).await
    }

    /// See [`Daemon::without_queues`].
    pub(crate) async fn without_queues() -> Result<Self> {
        let home = TempDir::new()?;
        let coordinator = Daemon::without_queues(&home.path().join("data")).await?;
        Self::around(home, coordinator).await
    }

    pub(crate) async fn around(home: TempDir, coordinator: Daemon) -> Result<Self> {
        Ok(Self {
            home,
            coordinator_url: coordinator.url(),
            environment: Vec::new(),
            transactions: TransactionsClient::connect(coordinator.url()).await?,
            coordinator: Some(coordinator),
        })
    }

    /// Starts a proxy, and waits until it is ready.
    pub(crate) async fn proxy_to(&self, url: &str, flags: &[&str]) -> Result<Proxy> {
        let proxy = self.spawn(url, flags)?;
        until_page(&proxy.process, "readyz", "200 ready\n").await?;
        Ok(proxy)
    }

    pub(crate) fn spawn(&self, url: &str, flags: &[&str]) -> Result<Proxy> {
        let (port, http) = (free_port(), SocketAddr::from(([127, 0, 0, 1], free_port())));
        let mut command = Command::new(binary());
        command
            .args(["proxy", url, "--coordinator", &self.coordinator_url])
            .envs(self.environment.clone())
            .args(flags);
        command.args(["--http-listen", &http.to_string()]);
        if !flags.contains(&"--listen") {
            command.args(["--listen", &format!("127.0.0.1:{port}")]);
        }
        let log = self.home.path().join(format!("proxy-{port}.log"));
        Ok(Proxy {
            process: Daemon::run(command, http, log)?,
            port,
            database: port_and_database(url)?.1,
        })
    }

    /// Runs the command line, and returns what it has printed, as an error if it fails.
    pub(crate) async fn accede(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(binary());
        without_settings(
            command
                .args(["--coordinator", &self.coordinator_url])
                .args(arguments),
        );
        let output = tokio::process::Command::from(command).output().await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "{text}");
        Ok(text)
    }

    /// Waits until the coordinator's metrics have this line.
    pub(crate) async fn until_metric(&self, line: &str) -> Result<()> {
        let coordinator = self.coordinator.as_ref().context("it is running")?;
        until_page(coordinator, "metrics", &format!("\n{line}\n")).await
    }

    pub(crate) async fn begin(&self) -> Result<Xid> {
        self.begin_for(Duration::from_secs(300)).await
    }

    pub(crate) async fn begin_for(&self, timeout: Duration) -> Result<Xid> {
        let request = BeginRequest {
            name: "test".into(),
            timeout_ms: timeout.as_millis().try_into()?,
            ..BeginRequest::default()
        };
        let begun = self.transactions.clone().begin(request).await?;
        Xid::from_u64(begun.get_ref().xid).context("no XID")
    }

    /// Asks for a commit or a rollback, and does not wait for phase two.
    pub(crate) fn decide(
        &self,
        xid: Xid,
        commits: bool,
    ) -> impl Future<Output = Result<Outcome>> + use<> {
        let (mut transactions, xid) = (self.transactions.clone(), xid.as_u64());
        async move {
            let response = if commits {
                transactions.commit(CommitRequest { xid }).await
            } else {
                let reason = "the test says so".into();
                let request = RollBackRequest { xid, reason };
                transactions.roll_back(request).await
            };
            Ok(response?.into_inner())
        }
    }

    /// Asks for a commit, and returns how the transaction has ended.
    pub(crate) async fn commit(&self, xid: Xid) -> Result<Status> {
        self.decide(xid, true).await?;
        self.ended(xid).await
    }

    pub(crate) async fn roll_back(&self, xid: Xid) -> Result<()> {
        self.decide(xid, false).await?;
        let status = self.ended(xid).await?;
        ensure!(status == Status::RolledBack, "{xid} is {status:?}");
        Ok(())
    }

    pub(crate) async fn outcome(&self, xid: Xid) -> Result<Outcome> {
        let request = GetOutcomeRequest { xid: xid.as_u64() };
        let response = self.transactions.clone().get_outcome(request).await?;
        Ok(response.into_inner())
    }

    pub(crate) async fn ended(&self, xid: Xid) -> Result<Status> {
        until(async || {
            let status = self.outcome(xid).await?.status();
            let has_ended = matches!(
                status,
                Status::Committed | Status::RolledBack | Status::Stuck
            );
            ensure!(has_ended, "{xid} is {status:?}");
            Ok(status)
        })
        .await
    }

    /// Waits until `tx why` says that a transaction waits for its turn, in a queue of this length.
    pub(crate) async fn until_queued(&self, xid: Xid, length: usize) -> Result<()> {
        until(async || {
            let why = self.accede(&["tx", "why", &xid.to_string()]).await?;
            ensure!(why.contains(&format!("in a queue of {length}")), "{why}");
            Ok(())
        })
        .await
    }

    /// Completes when a search waits for this writer. It asks without a pause, because a statement does
    /// not wait long.
    pub(crate) async fn until_awaited(&self, writer: Xid) -> Result<()> {
        self.until_searches_await(writer, 1).await
    }

    pub(crate) async fn until_searches_await(&self, writer: Xid, count: usize) -> Result<()> {
        let mut operator = OperatorClient::connect(self.coordinator_url.clone()).await?;
        let deadline = accede_tests::clock::now() + SOON;
        loop {
            ensure!(
                accede_tests::clock::now() < deadline,
                "no search waits for {writer}"
            );
            let request = GetTransactionRequest {
                xid: writer.as_u64(),
            };
            let waits = operator
                .get_transaction(request)
                .await?
                .into_inner()
                .database_waits;
            let waiters = waits
                .into_iter()
                .flat_map(|it| it.waits)
                .flat_map(|it| it.waiter);
            let searches = waiters.filter(|waiter| waiter.state == accede_proto::waits::SEARCHING);
            if searches.count() >= count {
                return Ok(());
            }
        }
    }

    /// Waits until a request waits for a row lock at the coordinator.
    pub(crate) async fn until_lock_wait(&self) -> Result<()> {
        let operator = OperatorClient::connect(self.coordinator_url.clone()).await?;
        until(async || {
            let locks = operator
                .clone()
                .list_row_locks(ListRowLocksRequest::default())
                .await?;
            let mut locks = locks.get_ref().row_locks.iter();
            let is_awaited = locks.any(|lock| !lock.waiting.is_empty());
            is_awaited
                .then_some(())
                .context("no request waits for a row lock")
        })
        .await
    }
}

impl Fixture {
    pub(crate) async fn new() -> Result<Self> {
        Self::on(postgres::database().await).await
    }

    /// See [`Processes::without_queues`].
    pub(crate) async fn without_queues() -> Result<Self> {
        let url = postgres::database().await;
        Self::with(Processes::without_queues().await?, url)
            .await?
            .filled()
            .await
    }

    pub(crate) async fn on(url: String) -> Result<Self> {
        Self::bare(url).await?.filled().await
    }

    async fn filled(self) -> Result<Self> {
        sqlx::raw_sql(AssertSqlSafe(format!("{SHOP}{MORE}")))
            .execute(&self.direct)
            .await?;
        schema::create(&self.url).await?;
        schema::capture(&self.url, &["visits".to_owned()]).await?;
        Ok(self)
    }

    /// Starts the coordinator, and installs nothing in the database.
    pub(crate) async fn bare(url: String) -> Result<Self> {
        Self::with(Processes::start().await?, url).await
    }

    async fn with(processes: Processes, url: String) -> Result<Self> {
        Ok(Self {
            processes,
            direct: PgPool::connect(&url).await?,
            url,
        })
    }

    pub(crate) async fn proxy(&self, flags: &[&str]) -> Result<Proxy> {
        self.proxy_to(&self.url, flags).await
    }

    /// Connects directly to the database.
    pub(crate) async fn client(&self) -> Result<Client> {
        let (port, database) = port_and_database(&self.url)?;
        Client::connect(port, &database, "").await
    }

    pub(crate) async fn number(&self, sql: &str) -> Result<i64> {
        let sql = AssertSqlSafe(format!("SELECT ({sql})::int8"));
        Ok(sqlx::raw_sql(sql)
            .fetch_one(&self.direct)
            .await?
            .try_get(0)?)
    }

    /// The stock count that [`TAKE`] decrements.
    pub(crate) async fn count(&self) -> Result<i64> {
        self.number("SELECT count FROM stock WHERE product = 1")
            .await
    }

    /// Waits until a session in the database matches a condition on `pg_stat_activity`.
    pub(crate) async fn session(&self, condition: &str) -> Result<()> {
        let sql = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
             AND pid <> pg_backend_pid() AND {condition}"
        );
        until(async || {
            (self.number(&sql).await? > 0)
                .then_some(())
                .context(sql.clone())
        })
        .await
    }

    /// Waits until a commit through a proxy has collected its changes and is registering its
    /// branch.
    pub(crate) async fn registering(&self) -> Result<()> {
        self.session("state = 'idle in transaction' AND query LIKE '%accede_capture.collect%'")
            .await
    }

    /// Returns all rows of the fixture's tables, in binary form.
    pub(crate) async fn rows(&self) -> Result<Vec<(String, Vec<u8>)>> {
        let each = TABLES.map(|table| format!("SELECT '{table}', record_send(t) FROM {table} t"));
        let sql = AssertSqlSafe(each.join(" UNION ALL ") + " ORDER BY 1, 2");
        Ok(sqlx::query_as(sql).fetch_all(&self.direct).await?)
    }
}

impl Proxy {
    pub(crate) async fn client(&self) -> Result<Client> {
        Client::connect(self.port, &self.database, "").await
    }

    /// Connects as a tool does whose writes are ordinary.
    pub(crate) async fn marked_client(&self) -> Result<Client> {
        Client::connect(self.port, &self.database, MARKED).await
    }

    pub(crate) async fn client_in(&self, xid: Xid) -> Result<Client> {
        let mut client = self.client().await?;
        client.set(xid).await?;
        Ok(client)
    }

    /// Fetches a path from the proxy's HTTP listener, and returns the status and the body.
    pub(crate) async fn get(&self, path: &str) -> Result<String> {
        page(&self.process, path).await
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.process.signal(signal)
    }

    /// Waits until the proxy has exited with an error, and returns its output.
    pub(crate) async fn refusal(mut self) -> Result<String> {
        let succeeded = self.process.ended(SOON).await;
        let succeeded = succeeded.with_context(|| self.process.output())?;
        ensure!(!succeeded, "the proxy exited without an error");
        Ok(self.process.output())
    }
}
