//! Tests messages and idempotent requests end to end, with a real daemon and its CLI.

mod bouncer;
mod check_backs;
mod double_submits;
mod failover;
mod half;
mod operators;
mod outages;
mod receiver;
mod refused_deletes;
mod relay;
mod signatures;
mod urls;

use std::{process::Stdio, time::Duration};

use accede_rm_agent::{RmAgent, RmAgentBuilder, schema};
use accede_test_servers::postgres;
use accede_tests::{
    daemon::{Daemon, binary, free_port, without_settings},
    eventually,
};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use sqlx::PgPool;
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    process::{Child, Command},
};

const SOON: Duration = Duration::from_secs(60);

/// A daemon and a database whose table `heard` records what handlers have processed.
struct Fixture {
    daemon: Daemon,
    url: String,
    pool: PgPool,
    callbacks: String,
    folder: TempDir,
}

async fn daemon(folder: &TempDir, port: u16, callbacks: &str) -> Result<Daemon> {
    let mut arguments = vec!["--segment-bytes", "8388608", "--saga-callbacks", callbacks];
    let credentials = folder.path().join("credentials.toml");
    if credentials.exists() {
        arguments.extend([
            "--callback-credentials",
            credentials.to_str().context("a path in UTF-8")?,
        ]);
    }
    Daemon::spawn_as(binary(), &folder.path().join("data"), port, &arguments)?
        .serving(SOON)
        .await
}

impl Fixture {
    async fn new(callbacks: &str) -> Result<Self> {
        let (folder, url) = (tempfile::tempdir()?, postgres::database().await);
        schema::create(&url).await?;
        let pool = PgPool::connect(&url).await?;
        sqlx::query("CREATE TABLE heard (id serial PRIMARY KEY, what text NOT NULL)")
            .execute(&pool)
            .await?;
        Ok(Self {
            daemon: daemon(&folder, free_port(), callbacks).await?,
            url,
            pool,
            callbacks: callbacks.to_owned(),
            folder,
        })
    }

    async fn crash(mut self) -> Result<Self> {
        let port = self.daemon.addr.port();
        self.daemon.kill()?;
        self.daemon = daemon(&self.folder, port, &self.callbacks).await?;
        Ok(self)
    }

    fn agent(&self) -> RmAgentBuilder {
        RmAgent::builder("shop").coordinator(self.daemon.url())
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(binary());
        without_settings(command.as_std_mut());
        command
            .args(["--coordinator", &self.daemon.url()])
            .args(words.replace("URL", &self.url).split(' '))
            .kill_on_drop(true);
        command
    }

    /// Runs `accede` and returns its output, or its standard error if it fails. `URL` is replaced
    /// by the database's URL.
    async fn accede(&self, words: &str) -> Result<String> {
        let output = self.command(words).output().await?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn says(&self, words: &str, part: &str) -> Result<()> {
        let said = self
            .accede(words)
            .await
            .unwrap_or_else(|error| error.to_string());
        ensure!(said.contains(part), "{words}: {said}");
        Ok(())
    }

    /// Waits until `accede message list` shows messages with these `waits_for` values. Returns
    /// their ids.
    async fn until_listed(&self, options: &str, wait_for: &[&str]) -> Result<Vec<String>> {
        let words = format!("message list --json {options}");
        eventually(&format!("{words} shows {wait_for:?}"), SOON, async || {
            let list: Value = serde_json::from_str(&self.accede(words.trim()).await.ok()?).ok()?;
            let all = list["messages"].as_array()?;
            let ids = all
                .iter()
                .filter_map(|one| Some(one["id"].as_str()?.to_owned()));
            all.iter()
                .map(|one| &one["waits_for"])
                .eq(wait_for)
                .then(|| ids.collect())
        })
        .await
    }

    /// Starts a relay that runs until it is dropped.
    fn relay(&self) -> Result<Child> {
        Ok(self
            .command("relay URL --name db")
            .stderr(Stdio::null())
            .spawn()?)
    }

    /// Fetches a page from the daemon.
    async fn page(&self, path: &str) -> Result<String> {
        Ok(reqwest::get(self.daemon.url() + path).await?.text().await?)
    }

    /// Publishes a message with plain SQL, as a program in any language can.
    async fn write(&self, topic: &str, key: &str, body: &[u8]) -> Result<()> {
        let insert = sqlx::query(
            "INSERT INTO accede_outbox (topic, ordering_key, body) VALUES ($1, $2, $3)",
        );
        insert
            .bind(topic)
            .bind(key)
            .bind(body)
            .execute(&self.pool)
            .await?;
        Ok(())
    }

    async fn recorded(&self) -> Result<Vec<String>> {
        Ok(sqlx::query_scalar("SELECT what FROM heard ORDER BY id")
            .fetch_all(&self.pool)
            .await?)
    }
}

async fn record(tx: impl sqlx::PgExecutor<'_>, what: &str) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO heard (what) VALUES ($1)")
        .bind(what)
        .execute(tx)
        .await
        .map(drop)
}

/// Serves HTTP and gRPC until the test ends. Returns host and port.
async fn serve(routes: axum::Router) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(address)
}
