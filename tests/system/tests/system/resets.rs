//! Tests common development resets while services run: a database is recreated, or the coordinator
//! loses its data. Uses a real daemon, PostgreSQL and the CLI.

use std::{path::PathBuf, process::Command, time::Duration};

use accede_rm_agent::{
    Error, ResourceState, RmAgent,
    schema::{self, Adoption},
};
use accede_test_servers::{mariadb, postgres};
use accede_tests::{
    daemon::{Daemon, binary, free_port},
    eventually,
};
use accede_tm_client::{ClusterId, CommitError, GlobalTransaction, Options, TransactionClient};
use serde_json::Value;
use sqlx::{Connection as _, Executor as _, PgConnection};

const RESOURCE: &str = "booking-db";
/// A timeout far longer than any wait should take.
const SOON: Duration = Duration::from_secs(60);

struct Fixture {
    folder: tempfile::TempDir,
    port: u16,
    daemon: Option<Daemon>,
    postgres: postgres::Postgres,
}

impl Fixture {
    async fn new() -> anyhow::Result<Self> {
        let mut all = Self {
            folder: tempfile::tempdir()?,
            port: free_port(),
            daemon: None,
            postgres: postgres::Postgres::start(),
        };
        all.start_daemon().await?;
        all.make("booking").await?;
        Ok(all)
    }

    async fn start_daemon(&mut self) -> anyhow::Result<()> {
        self.daemon = Some(Daemon::start(&self.data(), self.port).await?);
        Ok(())
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn coordinator(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Drops and recreates a database, as `sqlx database reset` does.
    async fn make(&self, name: &str) -> anyhow::Result<()> {
        let mut server = PgConnection::connect(&self.postgres.url("postgres")).await?;
        for sql in [
            format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)"),
            format!("CREATE DATABASE {name}"),
        ] {
            server.execute(sqlx::AssertSqlSafe(sql)).await?;
        }
        let url = self.postgres.url(name);
        schema::create(&url).await?;
        let mut database = PgConnection::connect(&url).await?;
        database
            .execute("CREATE TABLE room (id bigint PRIMARY KEY, free bigint NOT NULL)")
            .await?;
        database.execute("INSERT INTO room VALUES (1, 100)").await?;
        Ok(())
    }

    async fn service(&self, database: &str) -> Result<RmAgent, Error> {
        RmAgent::builder("booking")
            .coordinator(self.coordinator())
            .postgres(RESOURCE, &self.postgres.url(database))
            .start()
            .await
    }

    /// Runs `accede --json`, and returns the result in its last line or the error message.
    fn accede(&self, arguments: &[&str]) -> Result<Value, String> {
        let ran = Command::new(binary())
            .args(["--json", "--coordinator", &self.coordinator()])
            .args(arguments)
            .output()
            .expect("the process is running");
        let text = String::from_utf8(ran.stdout).expect("text");
        let last = text.lines().last().expect("a result");
        let said: Value = serde_json::from_str(last).expect("JSON");
        match said["error"].as_str() {
            Some(error) => Err(error.to_owned()),
            None => Ok(said),
        }
    }

    /// Waits until the resource's entry in `accede resource list` meets a condition.
    async fn until_listed(
        &self,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        eventually(what, SOON, async || {
            let listed = self.accede(&["resource", "list"]).ok()?;
            wanted(listed["resources"].get(0)?).then_some(())
        })
        .await
    }

    /// Waits for phase two, which continues after a commit has responded.
    async fn until_finished(&self) -> anyhow::Result<()> {
        self.until_listed("phase two ends", |now| now["open_transactions"] == 0)
            .await
    }

    fn adopt(&self, database: &str) -> Result<Value, String> {
        self.accede(&["schema", "adopt", &self.postgres.url(database)])
    }
}

fn state(agent: &RmAgent) -> ResourceState {
    agent.status().resources[0].state.clone()
}

async fn until(
    agent: &RmAgent,
    what: &str,
    wanted: impl Fn(&ResourceState) -> bool,
) -> anyhow::Result<()> {
    eventually(what, SOON, async || wanted(&state(agent)).then_some(())).await
}

async fn until_attached(agent: &RmAgent) -> anyhow::Result<()> {
    until(agent, "the service attaches by itself", |state| {
        *state == ResourceState::Attached
    })
    .await
}

/// Books a room, and leaves the transaction undecided.
async fn book(agent: &RmAgent, client: &TransactionClient) -> anyhow::Result<GlobalTransaction> {
    let global = client.begin(Options::new("book")).await?;
    let mut tx = agent
        .postgres_pool(RESOURCE)?
        .begin_in(global.xid())
        .await?;
    sqlx::query("UPDATE room SET free = free - 1 WHERE id = 1")
        .execute(&mut tx)
        .await?;
    tx.commit().await?;
    Ok(global)
}

#[tokio::test(flavor = "multi_thread")]
async fn service_attaches_after_its_database_is_recreated() -> anyhow::Result<()> {
    let all = Fixture::new().await?;
    let client = TransactionClient::connect(all.coordinator()).await?;
    let before = all.service("booking").await?;
    book(&before, &client).await?.commit().await?;
    all.until_finished().await?;
    // An agent with the wrong URL is refused while the right database is being served.
    all.make("other").await?;
    let message = all
        .service("other")
        .await
        .expect_err("the resource is in use");
    let message = message.to_string();
    assert!(
        message.contains("the name \"booking-db\" belongs to database")
            && message.contains("booking@")
            && message.contains("give the database another name"),
        "{message}"
    );
    before.shutdown().await;

    all.make("booking").await?;
    let after = all.service("booking").await?;
    until_attached(&after).await?;
    book(&after, &client).await?.commit().await?;
    let listed = all.accede(&["resource", "list"]).expect("a list");
    let resource = &listed["resources"][0];
    assert_eq!(resource["name"], RESOURCE);
    assert_eq!(resource["kind"], "database");
    assert!(resource["agents"][0].to_string().contains("booking@"));
    let forget = ["resource", "forget", RESOURCE];
    let message = all.accede(&forget).expect_err("the resource is in use");
    assert!(message.contains("is served by booking@"), "{message}");

    // Recreating the database also works while the service is running.
    all.until_finished().await?;
    all.make("booking").await?;
    // The agent's state would not show this, because the short outage also changes it.
    all.until_listed("the agent announces the new database", |now| {
        now["database_id"] != resource["database_id"]
    })
    .await?;
    until_attached(&after).await?;
    book(&after, &client).await?.commit().await?;
    after.shutdown().await;
    client.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn resource_name_stays_reserved_until_its_open_transaction_is_repaired() -> anyhow::Result<()>
{
    let all = Fixture::new().await?;
    let client = TransactionClient::connect(all.coordinator()).await?;
    let before = all.service("booking").await?;
    let open = book(&before, &client).await?;
    let xid = open.xid().to_string();
    before.shutdown().await;
    all.make("booking").await?;

    // The new agent waits for its resource name, and its status explains why.
    let after = all.service("booking").await?;
    let needed = format!("transaction {xid} still needs it; `accede tx why {xid}`");
    until(
        &after,
        "the agent reports the problem",
        |state| matches!(state, ResourceState::Refused { problem } if problem.contains(&needed)),
    )
    .await?;
    let again = all.service("booking").await.expect_err("still needed");
    assert!(again.to_string().contains(&needed), "{again}");
    let forget = [
        "resource", "forget", RESOURCE, "--by", "ann", "--reason", "x",
    ];
    let message = all.accede(&forget).expect_err("still needed");
    assert!(
        message.contains(&format!("is needed by transaction {xid}")),
        "{message}"
    );
    let listed = all.accede(&["resource", "list"]).expect("a list");
    assert_eq!(listed["resources"][0]["open_transactions"], 1);
    assert_eq!(listed["resources"][0]["open_branches"], 1);

    // The old database is gone, so the branch cannot be undone and must be skipped.
    open.rollback("the test is over").await?;
    let why = all.accede(&["tx", "why", &xid]).expect("an answer");
    let skip = why["actions"].to_string();
    assert!(skip.contains("--branch 1 skip"), "{skip}");
    let skip = ["tx", "repair", &xid, "--branch", "1", "skip"];
    all.accede(&[&skip[..], &["--by", "ann", "--reason", "it was reset"]].concat())
        .expect("skipped");
    until_attached(&after).await?;
    book(&after, &client).await?.commit().await?;
    after.shutdown().await;
    client.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn services_reattach_after_the_coordinator_loses_its_data() -> anyhow::Result<()> {
    let mut all = Fixture::new().await?;
    let client = TransactionClient::connect(all.coordinator()).await?;
    let service = all.service("booking").await?;
    book(&service, &client).await?.commit().await?;
    all.until_finished().await?;
    let open = book(&service, &client).await?;
    all.daemon.take().expect("the process is running").kill()?;
    std::fs::remove_dir_all(all.data())?;
    all.start_daemon().await?;

    until(
        &service,
        "the agent reports the problem",
        |state| matches!(state, ResourceState::Wrong { problem } if problem.contains("accede schema adopt URL")),
    )
    .await?;
    // The new coordinator cannot adopt the database while the database has branches that only the
    // former coordinator could finish.
    let message = all.adopt("booking").expect_err("a branch is open");
    assert!(message.contains("1 rows of undo_log"), "{message}");
    let committed = open.commit().await;
    assert!(
        matches!(committed, Err(CommitError::Unknown { .. })),
        "{committed:?}"
    );
    // The client switches to the new coordinator as soon as it has no open transaction.
    let fresh = eventually("a transaction begins", SOON, async || {
        client.begin(Options::new("book")).await.ok()
    })
    .await?;
    let pool = service.postgres_pool(RESOURCE)?;
    let refused = pool.begin_in(fresh.xid()).await?;
    drop(refused);
    fresh.rollback("only a look").await?;

    sqlx::query("DELETE FROM undo_log")
        .execute(pool.plain())
        .await?;
    let adopted = all.adopt("booking").expect("nothing is open");
    assert_ne!(adopted["cluster_id"], adopted["former_cluster_id"]);
    until_attached(&service).await?;
    book(&service, &client).await?.commit().await?;
    let again = all.adopt("booking").expect("nothing to do");
    assert_eq!(again["cluster_id"], again["former_cluster_id"]);
    service.shutdown().await;
    client.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_and_mariadb_can_be_adopted_by_another_cluster() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("booking.db");
    let [one, two] = [1, 2].map(|id| ClusterId::from_bytes([id; 16]));
    for url in [
        format!("sqlite://{}", file.display()),
        mariadb::database().await,
    ] {
        schema::create(&url).await?;
        for (to, former) in [(one, None), (two, Some(one)), (two, Some(two))] {
            assert_eq!(schema::adopt(&url, to).await?, Adoption::Done { former });
        }
    }
    Ok(())
}
