//! The test environment: a database, a coordinator and a proxy.

use std::{net::SocketAddr, process::Command};

use accede_test_servers::{free_port, postgres, until};
use accede_tests::daemon::{Daemon, binary};
use accede_tm_client::{Outcome, PhaseTwo, TransactionClient, Xid};
use anyhow::{Result, ensure};
use sqlx::{AssertSqlSafe, PgPool};
use tempfile::TempDir;

pub(crate) struct Rig {
    pub(crate) transactions: TransactionClient,
    direct: PgPool,
    database: String,
    listen: String,
    mode: &'static str,
    proxy: Option<Daemon>,
    coordinator: Daemon,
    home: TempDir,
}

impl Rig {
    pub(crate) async fn start() -> Result<Self> {
        Self::in_mode("at", &["create", "capture"]).await
    }

    pub(crate) async fn held() -> Result<Self> {
        Self::in_mode("held", &["create"]).await
    }

    pub(crate) async fn in_mode(mode: &'static str, schema_verbs: &[&str]) -> Result<Self> {
        let (home, database) = (TempDir::new()?, postgres::database().await);
        let direct = PgPool::connect(&database).await?;
        let tables = sqlx::raw_sql(include_str!("../../../testing/schema.sql"));
        tables.execute(&direct).await?;
        for verb in schema_verbs {
            let mut schema = tokio::process::Command::new(binary());
            let output = schema.args(["schema", verb, &database]).output().await?;
            ensure!(output.status.success(), "{output:?}");
        }
        let coordinator = Daemon::start(&home.path().join("coordinator"), free_port()).await?;
        let mut rig = Self {
            transactions: TransactionClient::builder(coordinator.url()).build()?,
            direct,
            database,
            listen: format!("127.0.0.1:{}", free_port()),
            mode,
            proxy: None,
            coordinator,
            home,
        };
        rig.restart_proxy().await?;
        Ok(rig)
    }

    /// Kills the proxy if it runs, and starts one at the same address.
    pub(crate) async fn restart_proxy(&mut self) -> Result<()> {
        self.proxy = None;
        let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut command = Command::new(binary());
        command
            .args(["proxy", &self.database, "--listen", &self.listen])
            .args(["--mode", self.mode])
            .args(["--http-listen", &http.to_string()])
            .args(["--coordinator", &self.coordinator.url()]);
        let proxy = Daemon::run(command, http, self.home.path().join("proxy.log"))?;
        let client = reqwest::Client::builder().no_proxy().build()?;
        until(async || {
            let answer = client.get(proxy.url() + "/readyz").send().await;
            let is_ready = answer.is_ok_and(|answer| answer.status().is_success());
            ensure!(is_ready, "the proxy is not ready: {}", proxy.output());
            Ok(())
        })
        .await?;
        self.proxy = Some(proxy);
        Ok(())
    }

    /// Returns the connection string with which a service connects through the proxy.
    pub(crate) fn url(&self) -> String {
        let name = self.database.rsplit('/').next().unwrap_or_default();
        format!("postgres://postgres@{}/{name}", self.listen)
    }

    /// Returns a connection string that bypasses the proxy.
    pub(crate) fn direct_url(&self) -> String {
        self.database.clone()
    }

    /// Waits until a rollback has released its row locks, which happens after its undo is visible.
    pub(crate) async fn await_rollback(&self, xid: Xid) -> Result<()> {
        until(async || {
            let outcome = self.transactions.outcome(xid).await?;
            let is_finished =
                matches!(&outcome, Outcome::RolledBack(it) if it.phase_two == PhaseTwo::Finished);
            ensure!(is_finished, "the rollback has not finished: {outcome:?}");
            Ok(())
        })
        .await
    }

    /// Waits until no undo record is left, and returns the query's only column.
    pub(crate) async fn settled(&self, sql: &'static str) -> Result<Vec<String>> {
        let column = |sql| sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(&self.direct);
        until(async || {
            let left: Vec<String> = column("SELECT '' FROM undo_log WHERE log_status = 0").await?;
            ensure!(left.is_empty(), "{} undo records are left", left.len());
            Ok(())
        })
        .await?;
        Ok(column(sql).await?)
    }
}
