//! Restarts `accede dev` on the same port, under services that keep running.

use std::time::Duration;

use accede_link::context::local;
use accede_proto::v1::{ListSubscriptionsRequest, operator_client::OperatorClient};
use accede_rm_agent::{RmAgent, schema};
use accede_test_servers::{free_port, mariadb, until};
use accede_tm_client::{GlobalTransaction, Options, TransactionClient};

use super::{
    recovery::{ALLOW, BLOCK},
    *,
};
use crate::fixture::{Fixture, TAKE};

const LOCAL: &str = "SET accede.xid = 'local'";

#[derive(Clone, Copy)]
enum End {
    Stop,
    Kill,
}

impl Dev {
    /// Ends it, and returns its temporary directory.
    async fn end(mut self, end: End) -> Result<Arc<TempDir>> {
        let home = Arc::clone(&self.home);
        match end {
            End::Stop => self.stop().await?,
            End::Kill => self.child.kill().await?,
        }
        Ok(home)
    }

    /// Checks that the user is told about a transaction's rollback, and waits for the undo.
    pub(super) async fn check_rolled_back(&self, xid: Xid) -> Result<()> {
        let (log, xid) = (self.log(), xid.to_string());
        let tells = |line: &str| line.contains(&xid) && line.contains("rolling back");
        ensure!(log.lines().any(tells), "{log}");
        self.settle().await
    }
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// A service on the Rust library, with the same stock in one database of each kind.
struct Service {
    agent: RmAgent,
    client: TransactionClient,
    _files: TempDir,
}

impl Service {
    async fn start(listen: &str) -> Result<Self> {
        let files = TempDir::new()?;
        let urls = [
            postgres::database().await,
            mariadb::database().await,
            format!("sqlite://{}/shop.db?mode=rwc", files.path().display()),
        ];
        for url in &urls {
            schema::create(url).await?;
        }
        let coordinator = format!("http://{listen}");
        let agent = RmAgent::builder("shop")
            .coordinator(&coordinator)
            .postgres("postgres", &urls[0])
            .mariadb("mariadb", &urls[1])
            .sqlite("sqlite", &urls[2]);
        let agent = agent.start().await?;
        let create = || sqlx::raw_sql(STOCK);
        create()
            .execute(agent.postgres_pool("postgres")?.plain())
            .await?;
        create()
            .execute(agent.mariadb_pool("mariadb")?.plain())
            .await?;
        create()
            .execute(agent.sqlite_pool("sqlite")?.plain())
            .await?;
        Ok(Self {
            agent,
            client: TransactionClient::connect(coordinator).await?,
            _files: files,
        })
    }

    /// Takes one unit in each database.
    async fn take(&self) -> Result<()> {
        let agent = &self.agent;
        let (postgres, mariadb, sqlite) = (
            agent.postgres_pool("postgres")?,
            agent.mariadb_pool("mariadb")?,
            agent.sqlite_pool("sqlite")?,
        );
        sqlx::query(TAKE).execute(&postgres).await?;
        sqlx::query(TAKE).execute(&mariadb).await?;
        sqlx::query(TAKE).execute(&sqlite).await?;
        Ok(())
    }

    async fn counts(&self) -> Result<[i32; 3]> {
        let agent = &self.agent;
        let (postgres, mariadb, sqlite) = (
            agent.postgres_pool("postgres")?,
            agent.mariadb_pool("mariadb")?,
            agent.sqlite_pool("sqlite")?,
        );
        Ok([
            sqlx::query_scalar(COUNT).fetch_one(&postgres).await?,
            sqlx::query_scalar(COUNT).fetch_one(&mariadb).await?,
            sqlx::query_scalar(COUNT).fetch_one(&sqlite).await?,
        ])
    }

    /// Takes one unit in a transaction that stays open, and that no timeout ends during the test.
    async fn order(&self) -> Result<GlobalTransaction> {
        let options = Options::new("order").timeout(Duration::from_secs(300));
        let transaction = self.client.begin(options).await?;
        transaction.scope(self.take()).await?;
        Ok(transaction)
    }

    /// The first number that the coordinator has not handed out yet.
    async fn number(&self) -> Result<u64> {
        Ok(self.client.sequence("invoice", 0).next().await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_service_goes_on_after_a_stop_and_a_kill() -> Result<()> {
    let listen = free_address();
    let flags = ["--listen", &listen];
    let mut dev = Dev::start(&flags).await?;
    let service = Service::start(&listen).await?;
    for (end, left) in [(End::Stop, 98), (End::Kill, 96)] {
        let (undecided, number) = (service.order().await?, service.number().await?);
        let lock = service.client.lock("report").await?;

        dev = Dev::start_in(dev.end(end).await?, &flags).await?;
        // The release of a lost lock would fail.
        lock.release().await?;
        dev.check_rolled_back(undecided.xid()).await?;
        assert!(undecided.commit().await.is_err());
        local(service.take()).await?;
        service.order().await?.commit().await?;
        assert_eq!(service.counts().await?, [left; 3]);
        assert!(service.number().await? > number);
    }
    dev.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_service_goes_on_although_the_log_is_gone() -> Result<()> {
    let listen = free_address();
    let flags = ["--listen", &listen];
    let dev = Dev::start(&flags).await?;
    let service = Service::start(&listen).await?;
    let earlier = service.order().await?;
    let xid = earlier.xid();
    earlier.commit().await?;
    dev.settle().await?;
    dev.stop().await?;

    let dev = Dev::start(&flags).await?;
    local(service.take()).await?;
    // A transaction that begins under the lease of the earlier run fails.
    let later = until(async || service.order().await).await?;
    assert!(later.xid() > xid);
    later.commit().await?;
    assert_eq!(service.counts().await?, [97; 3]);
    dev.stop().await
}

#[tokio::test]
async fn a_separate_proxy_goes_on_after_a_stop_and_a_kill() -> Result<()> {
    let listen = free_address();
    let flags = ["--listen", &listen];
    let mut dev = Dev::start(&flags).await?;
    let mut shop = Fixture::new().await?;
    shop.coordinator = None;
    shop.coordinator_url = format!("http://{listen}");
    let proxy = shop.proxy(&[]).await?;
    let mut client = proxy.client().await?;
    for (end, left) in [(End::Stop, 98), (End::Kill, 96)] {
        let undecided = dev.write(&mut client, TAKE).await?;

        dev = Dev::start_in(dev.end(end).await?, &flags).await?;
        dev.check_rolled_back(undecided).await?;
        client.ok(&[LOCAL, TAKE]).await?;
        dev.commit(dev.write(&mut client, TAKE).await?).await?;
        assert_eq!(shop.count().await?, left);
    }
    dev.stop().await
}

#[tokio::test]
async fn its_own_proxy_finishes_what_a_kill_has_left_and_keeps_the_secret() -> Result<()> {
    let listen = free_address();
    let (shop, bank) = (Database::with_stock().await?, Database::with_stock().await?);
    let databases = ["--database", &shop.url, "--database", &bank.url];
    let flags = [&["--listen", &listen][..], &databases].concat();
    let dev = Dev::start(&flags).await?;
    let secret = dev.ready["secret"].clone();
    bank.direct().await?.ok(&[BLOCK]).await?;
    dev.decide_to_commit(dev.take_in([&shop, &bank]).await?)
        .await?;
    let undecided = dev.take_in([&shop, &bank]).await?;

    let home = dev.end(End::Kill).await?;
    bank.direct().await?.ok(&[ALLOW]).await?;
    let dev = Dev::start_in(home, &flags).await?;
    assert_eq!(dev.ready["secret"], secret);
    dev.check_rolled_back(undecided).await?;
    for database in [&shop, &bank] {
        assert_eq!(database.value(COUNT).await?, "99", "{}", dev.log());
        let mut client = dev.client(&database.name).await?;
        client.ok(&[LOCAL, TAKE]).await?;
        dev.check_transactions(&mut client).await?;
    }
    dev.stop().await
}

#[tokio::test]
async fn a_prepared_branch_does_not_keep_the_next_run_from_starting() -> Result<()> {
    let (listen, shop) = (free_address(), Database::with_stock().await?);
    let flags = ["--listen", &listen, "--database", &shop.url, "--mode", "xa"];
    let dev = Dev::start(&flags).await?;
    let undecided = dev.take(&mut dev.client(&shop.name).await?).await?;
    let prepared = "SELECT 1 FROM pg_prepared_xacts WHERE database = current_database()";
    until(async || shop.value(prepared).await).await?;

    // AT mode also needs the capture, which the first run has not installed.
    let dev = dev.restart(&flags[..4]).await?;
    dev.check_rolled_back(undecided).await?;
    dev.check_transactions(&mut dev.client(&shop.name).await?)
        .await?;
    assert_eq!(shop.value(COUNT).await?, "99");
    dev.stop().await
}

#[tokio::test]
async fn the_next_run_may_have_a_recreated_database_and_other_subscriptions() -> Result<()> {
    let listen = free_address();
    let (admin, url) = (Database::empty().await?, format!("http://{listen}"));
    let shop = admin.sibling("new_")?;
    let flags = ["--listen", &listen, "--database", &shop.url];
    let [a, b, c] = ["a", "b", "c"].map(|topic| format!("--subscribe={topic}={url}"));
    let mut home = Arc::new(TempDir::new()?);
    // The kill leaves a transaction that waits for the dropped database for good.
    for (subscriptions, end) in [
        (&[&*a, &b][..], End::Stop),
        (&[&c], End::Kill),
        (&[], End::Kill),
    ] {
        let dev = Dev::start_in(home, &[&flags, subscriptions].concat()).await?;
        let mut operator = OperatorClient::connect(url.clone()).await?;
        let listed = operator.list_subscriptions(ListSubscriptionsRequest {});
        let listed = listed.await?.into_inner().subscriptions;
        assert_eq!(listed.len(), subscriptions.len());
        let mut client = dev.client(&shop.name).await?;
        client.ok(&[STOCK]).await?;
        dev.check_transactions(&mut client).await?;
        dev.take(&mut client).await?;
        home = dev.end(end).await?;
        // With FORCE, a role that is no superuser fails if autovacuum is visiting the database.
        let drop = format!("DROP DATABASE {}", shop.name);
        admin.direct().await?.ok(&[&drop]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_run_on_another_port_leaves_the_log_for_the_next_one_on_its_own() -> Result<()> {
    let (listen, shop) = (free_address(), Database::with_stock().await?);
    let flags = ["--listen", &listen, "--database", &shop.url];
    let dev = Dev::start(&flags).await?;
    let refusal = Dev::start_in(Arc::clone(&dev.home), &flags).await.err();
    let refusal = refusal.context("it has started")?.to_string();
    assert!(refusal.contains("another accede dev"), "{refusal}");
    let undecided = dev.take(&mut dev.client(&shop.name).await?).await?;

    let other = dev.restart(&flags[2..]).await?;
    other
        .check_transactions(&mut other.client(&shop.name).await?)
        .await?;
    let dev = Dev::start_in(other.end(End::Stop).await?, &flags).await?;
    dev.check_rolled_back(undecided).await?;
    assert_eq!(shop.value(COUNT).await?, "99");
    dev.stop().await
}
