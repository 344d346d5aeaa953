//! Runs the same tests with each DTM SDK, for the transaction types that it supports. The services
//! are in `tests/system/dtm`.

use accede_test_servers::{mariadb, postgres};
use anyhow::{Context as _, Result, ensure};
use tokio::process::Command;

use crate::{
    fixture::Fixture,
    program::{self, Program, jdbc},
    sql::sql,
};

const BARRIER: &str = "(trans_type varchar(45), gid varchar(128), branch_id varchar(128), op varchar(45),
    barrier_id varchar(45), reason varchar(45), CONSTRAINT uniq_barrier UNIQUE (gid, branch_id, op, barrier_id))";

#[derive(Clone, Copy, PartialEq)]
enum Sdk {
    GoByHttp,
    GoByGrpc,
    GoZero,
    Kratos,
    Java,
    Python,
}

/// How a service of go-zero or Kratos finds the daemon.
#[derive(Default)]
struct Discovery {
    target: String,
    etcd: Vec<String>,
}

impl Sdk {
    async fn start(
        self,
        fixture: &Fixture,
        database: &str,
        discovery: &Discovery,
    ) -> Result<Program> {
        let (build, [http, grpc]) = (|name| program::build("dtm", name), &fixture.dtm);
        let (mut command, rest) = match self {
            Self::GoByHttp | Self::GoByGrpc | Self::GoZero | Self::Kratos => (
                Command::new(build("go").await? + "/service"),
                database.to_owned(),
            ),
            Self::Java => (
                program::java(&build("java").await?, "Service"),
                jdbc(database),
            ),
            Self::Python => (Command::new("python3"), database.to_owned()),
        };
        if self == Self::Python {
            command.arg(build("python").await? + "/service.py");
        }
        let (coordinator, protocol) = match self {
            Self::GoByGrpc => (grpc, "grpc"),
            Self::GoZero => (&discovery.target, "go-zero"),
            Self::Kratos => (&discovery.target, "kratos"),
            Self::GoByHttp | Self::Java | Self::Python => (http, "http"),
        };
        command.args([coordinator, &fixture.service, &rest, protocol]);
        Program::start(command.args(&discovery.etcd)).await
    }
}

struct Shop {
    sdk: Sdk,
    fixture: Fixture,
    database: String,
    discovery: Discovery,
    service: Program,
}

impl Shop {
    async fn open(
        sdk: Sdk,
        database: String,
        fixture: Fixture,
        discovery: Discovery,
    ) -> Result<Self> {
        let barrier = match sdk {
            // The Python SDK supports only this table name.
            Sdk::Python => "DATABASE dtm_barrier; CREATE TABLE dtm_barrier.barrier",
            _ => "TABLE barrier",
        };
        sql(
            &database,
            &format!("CREATE TABLE note (id serial, what varchar(99)); CREATE {barrier} {BARRIER}"),
        )
        .await?;
        let service = sdk.start(&fixture, &database, &discovery).await?;
        Ok(Self {
            sdk,
            fixture,
            database,
            discovery,
            service,
        })
    }

    /// Waits for a transaction to end, checks the rows in which its branches recorded their calls,
    /// and deletes those rows.
    async fn expect_notes(&self, gid: &str, end: &str, expected: &str) -> Result<()> {
        self.fixture
            .until(&format!("dtm:{gid}"), &format!("has {end}"))
            .await?;
        // Confirms and cancels run concurrently, so sort TCC's recorded calls by their text instead
        // of by arrival.
        let order = if expected.contains("try") {
            "what"
        } else {
            "id"
        };
        let found = sql(
            &self.database,
            &format!("SELECT what FROM note ORDER BY {order}; DELETE FROM note"),
        )
        .await?;
        ensure!(
            found == expected,
            "{gid}: {found:?} instead of {expected:?}"
        );
        Ok(())
    }

    /// Sends a command during which the service exits, then kills the coordinator and restarts
    /// both.
    async fn dies(&mut self, line: &str) -> Result<()> {
        let answer = self.service.ask(line).await;
        ensure!(answer.is_err(), "{line}: {answer:?}");
        self.restart_both().await
    }

    /// Kills and restarts the service and the coordinator after the coordinator has acknowledged
    /// this command's transaction, but before any call to a branch succeeds.
    async fn crashes_after(&mut self, line: &str) -> Result<()> {
        self.service.does(&["hold", line]).await?;
        self.restart_both().await
    }

    async fn restart_both(&mut self) -> Result<()> {
        self.service.kill().await?;
        self.fixture.crash().await?;
        self.service = self
            .sdk
            .start(&self.fixture, &self.database, &self.discovery)
            .await?;
        Ok(())
    }

    async fn sagas(&mut self) -> Result<()> {
        self.service
            .does(&["saga s1 a lost b", "saga s1 a lost b"])
            .await?;
        self.expect_notes("s1", "committed", "action a, action lost, action b")
            .await?;
        self.service.fails("saga s2 a lost refuse b", "").await?;
        // Java's barrier does not skip a compensation whose action never ran.
        let empty = if self.sdk == Sdk::Java {
            "compensate refuse, "
        } else {
            ""
        };
        let undone = format!("action a, action lost, {empty}compensate lost, compensate a");
        self.expect_notes("s2", "rolled back", &undone).await?;
        self.crashes_after("saga s3 a b").await?;
        self.expect_notes("s3", "committed", "action a, action b")
            .await
    }

    async fn tcc(&mut self) -> Result<()> {
        self.service.does(&["tcc t1 a lost"]).await?;
        self.expect_notes(
            "t1",
            "committed",
            "confirm a, confirm lost, try a, try lost",
        )
        .await?;
        self.service.fails("tcc t1 a", "").await?;
        self.service.fails("tcc t2 a refuse", "").await?;
        self.expect_notes("t2", "rolled back", "cancel a, try a")
            .await?;
        self.crashes_after("tcc t3 a").await?;
        self.expect_notes("t3", "committed", "confirm a, try a")
            .await
    }

    async fn messages(&mut self) -> Result<()> {
        self.service.does(&["msg m1 paid lost a"]).await?;
        self.expect_notes("m1", "committed", "msg paid, action lost, action a")
            .await?;
        self.service.fails("msg m2 refuse a", "sold out").await?;
        self.expect_notes("m2", "rolled back", "").await?;
        self.dies("msg m3 die-after a").await?;
        self.expect_notes("m3", "committed", "msg die-after, action a")
            .await?;
        self.dies("msg m4 die-before a").await?;
        self.expect_notes("m4", "rolled back", "").await
    }

    async fn xa(&mut self) -> Result<()> {
        self.service.does(&["xa x1 a b"]).await?;
        self.expect_notes("x1", "committed", "action a, action b")
            .await?;
        self.service.fails("xa x2 a refuse", "sold out").await?;
        self.expect_notes("x2", "rolled back", "").await?;
        self.crashes_after("xa x3 a").await?;
        self.expect_notes("x3", "committed", "action a").await
    }

    async fn workflows(&mut self) -> Result<()> {
        ensure!(
            self.service
                .does(&["workflow w1 a b", "workflow w1 a b"])
                .await?
                == "ABAB"
        );
        self.expect_notes("w1", "committed", "action a, action b")
            .await?;
        for _ in 0..2 {
            self.service
                .fails("workflow w2 a refuse", "sold out")
                .await?;
        }
        self.expect_notes("w2", "rolled back", "action a, rollback a")
            .await?;
        self.dies("workflow w3 a die b").await?;
        self.expect_notes("w3", "committed", "action a, action die, action b")
            .await?;
        ensure!(self.service.does(&["workflow w3 a die b"]).await? == "ADIEB");
        Ok(())
    }
}

async fn stories(sdk: Sdk, database: String) -> Result<()> {
    let mut shop = Shop::open(sdk, database, Fixture::new().await?, Discovery::default()).await?;
    shop.sagas().await.context("sagas")?;
    shop.tcc().await.context("TCC")?;
    if sdk != Sdk::Java {
        shop.messages().await.context("messages")?;
    }
    if matches!(sdk, Sdk::GoByHttp | Sdk::GoByGrpc) {
        shop.xa().await.context("XA")?;
        shop.workflows().await.context("workflows")?;
    }
    Ok(())
}

mod on_go {
    use super::*;

    #[tokio::test]
    async fn scenarios_pass_over_http_on_mariadb() -> Result<()> {
        stories(Sdk::GoByHttp, mariadb::database().await).await
    }

    #[tokio::test]
    async fn scenarios_pass_over_grpc_on_postgres() -> Result<()> {
        stories(Sdk::GoByGrpc, postgres::database().await).await
    }
}

/// The daemon listens on loopback, and the branches refer to the service by its name in etcd.
mod on_etcd {
    use super::*;
    use crate::{dtm::etcd::Etcd, fixture::free_address};

    /// In the target, `ETCD_1` and `ETCD_2` are etcd's addresses, `DTM` is the daemon's, and nothing
    /// listens on `DOWN`.
    async fn transactions_end(sdk: Sdk, target: &str) -> Result<()> {
        let (mut fixture, hosts) = (Fixture::new().await?, [free_address(), free_address()]);
        let etcd = Etcd::start(&[&hosts[0], &hosts[1]]).await?;
        let name = fixture.dtm[1].replace("127.0.0.1", "localhost");
        let registry = format!("etcd://{}/dtmservice?address={name}", hosts.join(","));
        fixture
            .restart_with(&[["--dtm-registry", &registry]])
            .await?;
        etcd.until_registered(&name).await?;
        let target = target
            .replace("ETCD_1", &hosts[0])
            .replace("ETCD_2", &hosts[1])
            .replace("DTM", &fixture.dtm[1])
            .replace("DOWN", &free_address());
        let discovery = Discovery {
            target,
            etcd: hosts.into(),
        };
        let mut shop = Shop::open(sdk, postgres::database().await, fixture, discovery).await?;
        let records = if sdk == Sdk::GoZero {
            "stock.rpc/"
        } else {
            "/microservices/stock/"
        };
        etcd.until_listed(records, &shop.fixture.service).await?;

        shop.service.does(&["saga s1 a b"]).await?;
        shop.expect_notes("s1", "committed", "action a, action b")
            .await?;
        shop.service.fails("saga s2 a refuse", "").await?;
        shop.expect_notes("s2", "rolled back", "action a, compensate a")
            .await?;
        shop.service.does(&["tcc t1 a"]).await?;
        shop.expect_notes("t1", "committed", "confirm a, try a")
            .await?;
        shop.service.does(&["msg m1 paid a"]).await?;
        shop.expect_notes("m1", "committed", "msg paid, action a")
            .await
    }

    #[tokio::test]
    async fn go_zero_finds_the_daemon_by_its_key() -> Result<()> {
        transactions_end(Sdk::GoZero, "etcd://ETCD_1/dtmservice").await
    }

    #[tokio::test]
    async fn go_zero_finds_the_daemon_through_several_etcd_addresses() -> Result<()> {
        transactions_end(Sdk::GoZero, "etcd:///ETCD_1,ETCD_2?key=dtmservice").await
    }

    #[tokio::test]
    async fn go_zero_finds_the_daemon_among_direct_addresses() -> Result<()> {
        transactions_end(Sdk::GoZero, "direct:///DOWN,DTM").await
    }

    #[tokio::test]
    async fn kratos_finds_the_daemon_by_its_name() -> Result<()> {
        transactions_end(Sdk::Kratos, "discovery:///dtmservice").await
    }

    #[tokio::test]
    async fn kratos_finds_the_daemon_among_direct_addresses() -> Result<()> {
        transactions_end(Sdk::Kratos, "direct:///DOWN,DTM").await
    }
}

mod on_java {
    use super::*;

    #[tokio::test]
    async fn scenarios_pass_on_mariadb() -> Result<()> {
        stories(Sdk::Java, mariadb::database().await).await
    }
}

mod on_python {
    use super::*;

    #[tokio::test]
    async fn scenarios_pass_on_mariadb() -> Result<()> {
        stories(Sdk::Python, mariadb::database().await).await
    }
}
