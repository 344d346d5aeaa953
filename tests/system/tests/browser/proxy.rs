//! A fixture with a proxy in front of a database of its own. It can provoke failures, so that the
//! proxy's error metrics have data.

use std::{net::SocketAddr, process::Command};

use accede_proto::v1::{BeginRequest, RollBackRequest, transactions_client::TransactionsClient};
use accede_rm_agent::schema;
use accede_test_servers::postgres;
use accede_tests::daemon::{Daemon, binary, free_port};
use anyhow::{Result, ensure};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, postgres::PgConnectOptions, raw_sql};

use crate::{shop::Shop, until};

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

pub(crate) struct Proxy {
    _process: Daemon,
    /// The address of `/metrics`.
    pub(crate) http: SocketAddr,
    direct: PgConnection,
    proxied: PgConnection,
    options: PgConnectOptions,
}

/// Begins a transaction, and joins a connection to it.
async fn join(shop: &Shop, name: &str, connection: &mut PgConnection) -> Result<u64> {
    let mut transactions = TransactionsClient::connect(shop.url.clone()).await?;
    let begin = BeginRequest {
        name: name.into(),
        timeout_ms: 600_000,
        parent: 0,
        require_proof: false,
    };
    let xid = transactions.begin(begin).await?.into_inner().xid;
    let join = AssertSqlSafe(format!("SET accede.xid = '{xid:016x}'"));
    raw_sql(join).execute(connection).await?;
    Ok(xid)
}

impl Proxy {
    /// Starts a proxy with these flags for the shop's coordinator, and waits until it is ready.
    pub(crate) async fn start(shop: &Shop, flags: &[&str]) -> Result<Self> {
        let url = postgres::database().await;
        let mut direct = PgConnection::connect(&url).await?;
        let table = "CREATE TABLE stock (product int PRIMARY KEY, count int); INSERT INTO stock VALUES (1, 9)";
        raw_sql(table).execute(&mut direct).await?;
        schema::create(&url).await?;
        schema::capture(&url, &[]).await?;
        let (port, http) = (free_port(), SocketAddr::from(([127, 0, 0, 1], free_port())));
        let mut command = Command::new(binary());
        command
            .args(["proxy", &url, "--coordinator", &shop.url])
            .args(flags)
            .args(["--listen", &format!("127.0.0.1:{port}")])
            .args(["--http-listen", &http.to_string()]);
        let log = shop.folder.path().join(format!("proxy-{port}.log"));
        let process = Daemon::run(command, http, log)?;
        until(async || {
            let response = reqwest::get(format!("http://{http}/readyz")).await?;
            ensure!(response.status().is_success(), "{}", process.output());
            Ok(())
        })
        .await?;
        let options = url.parse::<PgConnectOptions>()?.port(port);
        Ok(Self {
            _process: process,
            http,
            direct,
            proxied: PgConnection::connect_with(&options).await?,
            options,
        })
    }

    /// Begins a transaction, and writes in it.
    pub(crate) async fn write(&mut self, shop: &Shop) -> Result<u64> {
        let xid = join(shop, "order", &mut self.proxied).await?;
        raw_sql(TAKE).execute(&mut self.proxied).await?;
        Ok(xid)
    }

    /// Begins a transaction whose write of the same row waits in the background.
    pub(crate) async fn queue(&self, shop: &Shop) -> Result<u64> {
        let mut connection = PgConnection::connect_with(&self.options).await?;
        let xid = join(shop, "waiter", &mut connection).await?;
        tokio::spawn(async move { sqlx::Executor::execute(&mut connection, TAKE).await });
        Ok(xid)
    }

    /// Ends the held session of the last `write`, which dooms its transaction.
    pub(crate) async fn lose_the_held_session(&mut self) -> Result<()> {
        let end = raw_sql("SELECT pg_terminate_backend(pg_backend_pid())");
        ensure!(end.execute(&mut self.proxied).await.is_err());
        Ok(())
    }

    /// Makes a rollback stuck, and then tries another commit under its XID.
    pub(crate) async fn fail_an_undo_and_a_commit(&mut self, shop: &Shop) -> Result<()> {
        let xid = self.write(shop).await?;
        raw_sql(TAKE).execute(&mut self.direct).await?;
        let mut transactions = TransactionsClient::connect(shop.url.clone()).await?;
        let reason = "the test says so".into();
        transactions
            .roll_back(RollBackRequest { xid, reason })
            .await?;
        let late = raw_sql("INSERT INTO stock VALUES (2, 1)");
        ensure!(late.execute(&mut self.proxied).await.is_err());
        Ok(())
    }
}
