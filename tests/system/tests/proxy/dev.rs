//! Tests `accede dev --database` as a process, with real databases.

mod control;
mod mysql;
mod recovery;
mod restarts;
mod runners;
mod starts;

use std::{process::Stdio, sync::Arc};

use accede_proto::{
    Xid,
    v1::{BeginRequest, CommitRequest, RollBackRequest, transactions_client::TransactionsClient},
};
use accede_test_servers::postgres;
use accede_tests::daemon::{binary, without_settings};
use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use tempfile::{NamedTempFile, TempDir};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};
use tonic::transport::Channel;

use crate::{
    client::Client,
    fixture::{MARKED, SOON, port_and_database},
};

const STOCK: &str = "CREATE TABLE stock (product int PRIMARY KEY, count int); \
                     INSERT INTO stock VALUES (1, 100)";
const COUNT: &str = "SELECT count FROM stock";
const HAS_OWN_TABLES: &str = "SELECT to_regclass('accede_meta') IS NOT NULL";

/// A database on the shared server.
struct Database {
    url: String,
    port: u16,
    name: String,
}

impl Database {
    fn at(url: String) -> Result<Self> {
        let (port, name) = port_and_database(&url)?;
        Ok(Self { url, port, name })
    }

    async fn empty() -> Result<Self> {
        Self::at(postgres::database().await)
    }

    async fn with_stock() -> Result<Self> {
        let database = Self::empty().await?;
        database.direct().await?.ok(&[STOCK]).await?;
        Ok(database)
    }

    /// Another database of the same test, which does not exist yet.
    fn sibling(&self, prefix: &str) -> Result<Self> {
        Self::at(
            self.url
                .replace(&self.name, &format!("{prefix}{}", self.name)),
        )
    }

    async fn direct(&self) -> Result<Client> {
        Client::connect(self.port, &self.name, "").await
    }

    async fn value(&self, sql: &str) -> Result<String> {
        value(&mut self.direct().await?, sql).await
    }
}

async fn value(client: &mut Client, sql: &str) -> Result<String> {
    let answer = client.run(sql).await?;
    let row = answer
        .split(", ")
        .find_map(|part| part.strip_prefix("row "));
    Ok(row
        .with_context(|| format!("{sql}: {answer} {}", client.error))?
        .to_owned())
}

/// A running `accede dev`; killed when dropped.
struct Dev {
    child: Child,
    /// Holds its data directory, which a killed process leaves behind.
    home: Arc<TempDir>,
    log: NamedTempFile,
    /// Its first line of output.
    ready: Value,
    transactions: TransactionsClient<Channel>,
}

impl Dev {
    /// Starts it as the packages' test helpers do. An error has its exit code and its stderr.
    async fn start(flags: &[&str]) -> Result<Self> {
        Self::start_in(Arc::new(TempDir::new()?), flags).await
    }

    /// Kills it, and starts another with the same temporary directory.
    async fn restart(mut self, flags: &[&str]) -> Result<Self> {
        self.child.kill().await?;
        Self::start_in(self.home, flags).await
    }

    async fn start_in(home: Arc<TempDir>, flags: &[&str]) -> Result<Self> {
        let log = NamedTempFile::new()?;
        let mut command = Command::new(binary());
        without_settings(command.as_std_mut());
        command.args(["dev", "--json", "--until-stdin-closes"]);
        command.args(flags);
        if !flags.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        if flags.contains(&"--database") && !flags.contains(&"--proxy-listen") {
            command.args(["--proxy-listen", "127.0.0.1:0"]);
        }
        command.env_remove("WEBHOOK_SECRET").kill_on_drop(true);
        command.env("TMPDIR", home.path());
        command.env("ACCEDE_BIN", binary());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(log.reopen()?).spawn()?;
        let mut stdout = BufReader::new(child.stdout.take().context("no stdout")?).lines();
        let line = timeout(SOON, stdout.next_line()).await??;
        let ready: Value = serde_json::from_str(line.as_deref().unwrap_or("{}"))?;
        let Some(coordinator) = ready["coordinator"].as_str() else {
            let code = timeout(SOON, child.wait()).await??.code();
            bail!("{code:?} {}{ready}", std::fs::read_to_string(&log)?);
        };
        Ok(Self {
            transactions: TransactionsClient::connect(coordinator.to_owned()).await?,
            child,
            home,
            log,
            ready,
        })
    }

    async fn on(database: &Database, mode: &str) -> Result<Self> {
        Self::start(&["--database", &database.url, "--mode", mode]).await
    }

    async fn refusal(flags: &[&str]) -> Result<String> {
        let error = Self::start(flags).await.err();
        Ok(error.context("it has started")?.to_string())
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The port of the proxy for a `--database`, by its position.
    fn port(&self, position: usize) -> Result<u16> {
        let url = self.ready["databases"][position]["url"].as_str();
        Ok(port_and_database(url.context("no URL")?)?.0)
    }

    /// Connects as a tool does whose writes are ordinary.
    async fn client(&self, database: &str) -> Result<Client> {
        Client::connect(self.port(0)?, database, MARKED).await
    }

    async fn begin(&self) -> Result<Xid> {
        let request = BeginRequest {
            name: "order".into(),
            timeout_ms: 300_000,
            ..BeginRequest::default()
        };
        let begun = self.transactions.clone().begin(request).await?;
        Xid::from_u64(begun.get_ref().xid).context("no XID")
    }

    /// Takes one unit of stock in a new global transaction, which stays open.
    async fn take(&self, client: &mut Client) -> Result<Xid> {
        self.write(client, "UPDATE stock SET count = count - 1")
            .await
    }

    async fn write(&self, client: &mut Client, sql: &str) -> Result<Xid> {
        let xid = self.begin().await?;
        client.set(xid).await?;
        client.ok(&[sql, "SET accede.xid = ''"]).await?;
        Ok(xid)
    }

    async fn commit(&self, xid: Xid) -> Result<()> {
        let request = CommitRequest { xid: xid.as_u64() };
        self.transactions.clone().commit(request).await?;
        self.settle().await
    }

    async fn decide_to_roll_back(&self, xid: Xid) -> Result<()> {
        let (xid, reason) = (xid.as_u64(), "the test says so".into());
        let request = RollBackRequest { xid, reason };
        self.transactions.clone().roll_back(request).await?;
        Ok(())
    }

    /// Checks that one write to the stock is rolled back and another is committed.
    async fn check_transactions(&self, client: &mut Client) -> Result<()> {
        let before: i64 = value(client, COUNT).await?.parse()?;
        self.decide_to_roll_back(self.take(client).await?).await?;
        self.settle().await?;
        self.commit(self.take(client).await?).await?;
        assert_eq!(value(client, COUNT).await?, (before - 1).to_string());
        Ok(())
    }

    fn request(&self, path: &str) -> Result<reqwest::RequestBuilder> {
        let control = self.ready["control"].as_str().context("no control")?;
        let client = reqwest::Client::builder().no_proxy().build()?;
        Ok(client.post(format!("{control}/{path}")))
    }

    /// Calls the control listener. An error has the response's message.
    async fn call(&self, path: &str, body: Value) -> Result<Value> {
        let response = self.request(path)?.json(&body).send().await?;
        let (status, body) = (response.status(), response.json::<Value>().await?);
        ensure!(status.is_success(), "{}", body["message"]);
        Ok(body)
    }

    async fn settle(&self) -> Result<()> {
        let settled = self.call("settle", json!({"timeout_ms": 60_000})).await;
        settled.map(drop).with_context(|| self.log())
    }

    /// Closes its input, and waits until it has exited.
    async fn stop(mut self) -> Result<()> {
        drop(self.child.stdin.take());
        let status = timeout(SOON, self.child.wait()).await??;
        ensure!(status.success(), "{status}: {}", self.log());
        Ok(())
    }
}
