//! Runs the same tests with each version of `seata-all`. Two processes share one database for AT
//! and one for XA.

use accede_link::propagate;
use accede_proto::XID_HEADER_SEATA;
use accede_rm_agent::{RmAgent, schema};
use accede_test_servers::{mariadb, postgres};
use accede_tests::eventually;
use accede_tm_client::{Options, TransactionClient};
use anyhow::{Context as _, Result, ensure};
use axum::http::HeaderMap;
use sqlx::raw_sql;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

use super::java::{self, TABLES};
use crate::{SOON, fixture::Fixture, program::Program, sql::sql};

const AT: &str = "at UPDATE stock SET n = n + 1 WHERE id = 1";
const XA: &str = "xa UPDATE stock SET n = n + 1 WHERE id = 1";
const FREE_ROW: &str = "locked UPDATE stock SET n = n + 1 WHERE id = 2";

struct Shop<'a> {
    version: &'a str,
    fixture: Fixture,
    databases: [String; 2],
    front: Program,
    other: Program,
}

impl Shop<'_> {
    /// Checks the row in the AT database, the row in the XA database and the log of handler calls,
    /// and then resets all three.
    async fn expect_state(&self, expected: [&str; 3]) -> Result<()> {
        let (row, [at, xa]) = (
            "SELECT n FROM stock WHERE id = 1; UPDATE stock SET n = 0",
            &self.databases,
        );
        let found = [
            sql(at, row).await?,
            sql(xa, row).await?,
            sql(at, "SELECT what FROM note; DELETE FROM note").await?,
        ];
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        Ok(())
    }

    /// Checks that each commit and rollback is complete by the time the application gets its
    /// response.
    async fn commit_and_rollback(&mut self) -> Result<()> {
        let receipt = if self.version == "1.4.2" {
            "null"
        } else {
            "r7"
        };
        let xid = self.front.does(&["order", AT]).await?;
        self.other
            .does(&[&format!("join {xid}"), AT, XA, "Freeze 30", "leave"])
            .await?;
        self.front.does(&["return"]).await?;
        self.expect_state(["2", "1", &format!("confirm 30 {receipt}")])
            .await?;
        self.front.does(&["order", AT, AT, XA, "Freeze 31"]).await?;
        self.front.fails("throw", "sold out").await?;
        self.expect_state(["0", "0", &format!("cancel 31 {receipt}")])
            .await?;
        self.front
            .does(&["order", "Freeze slow", "Freeze 2", "return"])
            .await?;
        self.expect_state([
            "0",
            "0",
            &format!("confirm slow {receipt}, confirm 2 {receipt}"),
        ])
        .await?;
        self.front
            .does(&["order", "Freeze 1", "Freeze slow"])
            .await?;
        self.front.fails("throw", "sold out").await?;
        self.expect_state([
            "0",
            "0",
            &format!("cancel slow {receipt}, cancel 1 {receipt}"),
        ])
        .await?;
        if self.version.starts_with('2') {
            let xid = self.front.does(&["order", "Book 0", "return"]).await?;
            self.fixture.until(&xid, "has committed").await?;
            self.front.does(&["order", "Book 1", "Book 2"]).await?;
            self.front.fails("throw", "sold out").await?;
            self.expect_state(["0", "0", "compensate 2 null, compensate 1 null"])
                .await?;
        }
        Ok(())
    }

    async fn conflict(&mut self) -> Result<()> {
        self.front.does(&["order", AT]).await?;
        self.other
            .fails(&AT.replace("at ", "locked "), "Lock")
            .await?;
        self.other.does(&[FREE_ROW, "order"]).await?;
        self.other.fails(AT, "Lock").await?;
        self.other
            .fails("at SELECT n FROM stock WHERE id = 1 FOR UPDATE", "Lock")
            .await?;
        self.front.fails("throw", "sold out").await?;
        self.other.does(&[AT, "return"]).await?;
        self.expect_state(["1", "0", ""]).await
    }

    async fn rush(&mut self) -> Result<()> {
        let line = [&*AT.replace("at ", "rush ")];
        tokio::try_join!(self.front.does(&line), self.other.does(&line))?;
        let open = async || {
            self.fixture
                .accede("tx list --status active,rolling-back,stuck")
                .await
                .find("No transaction")
        };
        eventually("all have ended", SOON, open).await?;
        let commits = sql(
            &self.databases[0],
            "SELECT count(*) FROM note; DELETE FROM note",
        )
        .await?;
        ensure!(commits != "0");
        self.expect_state([&commits, "0", ""]).await
    }

    async fn no_rollback_reads_as_success(&mut self) -> Result<()> {
        let xid = self.front.does(&["hurry"]).await?;
        self.fixture
            .until(&xid, "has rolled back because it timed out")
            .await?;
        self.front.fails(AT, "").await?;
        self.front.fails("return", "").await?;
        self.expect_state(["0", "0", ""]).await
    }

    async fn caught_error_in_xa(&mut self) -> Result<()> {
        self.front.does(&["order", AT]).await?;
        self.front
            .fails("xa INSERT INTO stock VALUES (1, 0)", "uplicate")
            .await?;
        self.front.fails("return", "").await?;
        self.expect_state(["0", "0", ""]).await
    }

    async fn changed_row(&mut self) -> Result<()> {
        let xid = self.front.does(&["order", AT]).await?;
        sql(&self.databases[0], "UPDATE stock SET n = 50").await?;
        self.front.fails("throw", "").await?;
        // Older Seata clients report the changed row as a transient failure, so the rollback is
        // retried until its attempts are used up.
        self.fixture.until(&xid, "see its log").await?;
        self.other.does(&["order"]).await?;
        self.other.fails(AT, "Lock").await?;
        self.other.fails("throw", "sold out").await?;
        sql(&self.databases[0], "UPDATE stock SET n = 1").await?;
        self.fixture.repair(&xid, "retry").await;
        self.fixture.until(&xid, "has rolled back").await?;
        self.expect_state(["0", "0", ""]).await
    }

    async fn with_rust(&mut self) -> Result<()> {
        let agent = || RmAgent::builder("wallet").coordinator(self.fixture.url());
        let shared = match &self.databases[0] {
            url if url.starts_with("postgres") => agent().postgres("shared", url),
            url => agent().mariadb("shared", url),
        };
        let refused = shared.start().await.unwrap_err().to_string();
        let not_created = schema::create(&self.databases[0]).await.unwrap_err();
        for error in [refused, not_created.to_string()] {
            ensure!(error.contains("undo_log belongs to Seata"), "{error}");
            ensure!(error.contains("docs/guides/from-seata.md"), "{error}");
        }

        let own = postgres::database().await;
        schema::create(&own).await?;
        sql(&own, "CREATE TABLE paid (id int PRIMARY KEY)").await?;
        let (agent, mut sent) = (
            agent().postgres("own", &own).start().await?,
            HeaderMap::new(),
        );
        sent.insert(
            XID_HEADER_SEATA,
            self.front.does(&["order", AT]).await?.parse()?,
        );
        accede_link::context::scope(
            propagate::read(&sent).await?,
            raw_sql("INSERT INTO paid VALUES (1)").execute(&agent.postgres_pool("own")?),
        )
        .await?;
        self.front.fails("throw", "sold out").await?;
        ensure!(sql(&own, "SELECT id FROM paid").await?.is_empty());

        let client = TransactionClient::builder(self.fixture.url()).build()?;
        let tx = client.begin(Options::new("of Rust")).await?;
        let xid = tx.xid();
        // The service joins twice: with the XID in Accede's format, and in Seata's. Each branch
        // must be undone with the format under which it registered.
        self.other.does(&[&format!("join {xid}"), AT]).await?;
        sent.insert(XID_HEADER_SEATA, xid.to_seata().parse()?);
        propagate::write(&mut sent, Some(tx.context()));
        self.other
            .does(&[
                &format!("join {}", sent[XID_HEADER_SEATA].to_str()?),
                AT,
                "leave",
            ])
            .await?;
        tx.rollback("no").await?;
        self.fixture
            .until(&xid.to_string(), "has rolled back")
            .await?;
        agent.shutdown().await;
        self.expect_state(["0", "0", ""]).await
    }

    async fn killed(mut self) -> Result<()> {
        let xid = self.front.does(&["order", AT, XA]).await?;
        self.fixture.until(&xid, "Nothing is pending").await?;
        self.fixture.crash().await?;
        self.front.does(&[AT, "return"]).await?;
        self.expect_state(["2", "1", ""]).await?;

        // Both services die between the phases, and the coordinator dies in phase two. It restarts
        // on another address.
        let (undone, kept) = (
            self.front.does(&["order", AT]).await?,
            self.other.does(&["order", XA]).await?,
        );
        drop((self.front, self.other));
        self.fixture.accede(&format!("tx rollback {undone}")).await;
        self.fixture.accede(&format!("tx commit {kept}")).await;
        self.fixture
            .until(&undone, "is waiting for an agent")
            .await?;
        self.fixture.move_seata_listener().await?;
        let _successor = java::start(self.version, &self.fixture, &self.databases).await?;
        self.fixture.until(&undone, "has rolled back").await?;
        self.fixture.until(&kept, "has committed").await?;
        for (url, expected) in self.databases.iter().zip(["0", "1"]) {
            ensure!(sql(url, "SELECT n FROM stock WHERE id = 1").await? == expected);
        }
        Ok(())
    }
}

/// Runs all scenarios with this version of Seata's Java client, or with each version in the
/// comma-separated `ACCEDE_TEST_SEATA` if that is set.
async fn stories(version: &str, database: impl AsyncFn() -> String) -> Result<()> {
    for version in std::env::var("ACCEDE_TEST_SEATA")
        .unwrap_or(version.to_owned())
        .split(',')
    {
        let (fixture, databases) = (Fixture::new().await?, [database().await, database().await]);
        for url in &databases {
            sql(url, TABLES).await?;
        }
        let start = || java::start(version, &fixture, &databases);
        let (front, other) = tokio::try_join!(start(), start())?;
        let (mut shop, of) = (
            Shop {
                version,
                fixture,
                databases,
                front,
                other,
            },
            |story| format!("{version}: {story}"),
        );
        shop.commit_and_rollback()
            .await
            .context(of("commit and rollback"))?;
        shop.conflict().await.context(of("conflict"))?;
        shop.rush().await.context(of("rush"))?;
        shop.no_rollback_reads_as_success()
            .await
            .context(of("no success"))?;
        shop.caught_error_in_xa()
            .await
            .context(of("caught error"))?;
        shop.changed_row().await.context(of("changed row"))?;
        shop.with_rust().await.context(of("with Rust"))?;
        shop.killed().await.context(of("killed"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_all_scenarios_pass() -> Result<()> {
    stories("2.6.0", postgres::database).await
}

#[tokio::test(flavor = "multi_thread")]
async fn on_mariadb_all_scenarios_pass() -> Result<()> {
    stories("1.4.2", mariadb::database).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_several_servers_and_a_slow_confirm_logs_no_error() -> Result<()> {
    let (mut fixture, database) = (Fixture::new().await?, postgres::database().await);
    sql(&database, TABLES).await?;
    // Imitate a cluster: `--seata-plain-xids` is on by default there, and its followers forward
    // connections to the leader, as the TCP relay below does.
    fixture
        .restart_with(&[["--seata-plain-xids", "on"]])
        .await?;
    let (follower, leader) = (
        TcpListener::bind("127.0.0.1:0").await?,
        fixture.seata.clone(),
    );
    let servers = format!("{};{leader}", follower.local_addr()?);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = follower.accept().await {
            let mut server = TcpStream::connect(&leader).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let urls = [database.clone(), database];
    let mut front = java::start_with("2.6.0", &fixture, &urls, &[("SERVERS", &servers)]).await?;
    front
        .does(&["order", AT, XA.replace("= 1", "= 2").as_str()])
        .await?;
    front.fails("throw", "sold out").await?;
    front.does(&["order", AT, "Freeze idle", "return"]).await?;
    let left = sql(&urls[0], "SELECT what FROM note").await?;
    ensure!(left == "confirm idle r7", "{left}");
    ensure!(sql(&urls[0], "SELECT sum(n) FROM stock").await? == "1");
    let mut errors = front.errors();
    // The library logs this whenever it starts without Spring Boot.
    errors.retain(|line| !line.contains("ConfigurationProvider"));
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(())
}
