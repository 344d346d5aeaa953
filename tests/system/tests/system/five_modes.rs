//! Checks that a transaction with AT, XA, TCC and 3PC branches and a saga step is atomic and leaves
//! nothing behind. The daemon, the database and the service process are real, and each is killed.

mod service;

use std::{path::PathBuf, sync::Arc, time::Duration};

use accede_proto::v1::{GetStatusRequest, operator_client::OperatorClient};
use accede_rm_agent::schema;
use accede_test_servers::postgres as server;
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually, order,
    service::Service,
};
use accede_tm_client::{GlobalTransaction, Options, Saga, SagaError, Step, TransactionClient};
use sqlx::PgPool;
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinSet};

use service::RESOURCE;

/// A timeout far longer than a restart of the daemon or the service.
const SOON: Duration = Duration::from_secs(60);
/// The number of concurrent orders: enough that some are in flight whenever a process is killed.
const ORDERS: i64 = 48;

/// Each mode has a table of its own, in one database: `stock` in AT, `orders` in XA, `accounts` in
/// TCC, `seats` in 3PC, `parcels` by a step.
const TABLES: &str = "
    CREATE TABLE stock (id bigint PRIMARY KEY, free bigint NOT NULL);
    CREATE TABLE orders (id bigint PRIMARY KEY);
    CREATE TABLE accounts (id bigint PRIMARY KEY, free bigint NOT NULL, frozen bigint NOT NULL);
    CREATE TABLE seats (id bigint PRIMARY KEY, free bigint NOT NULL, frozen bigint NOT NULL);
    CREATE TABLE parcels (id bigint PRIMARY KEY);
    INSERT INTO stock SELECT n, 1 FROM generate_series(1, 48) n;
    INSERT INTO accounts SELECT n, 1, 0 FROM generate_series(1, 48) n;
    INSERT INTO seats SELECT n, 1, 0 FROM generate_series(1, 48) n";

/// For each table, a query for the orders that took effect in it.
const PLACED: [&str; 5] = [
    "SELECT id FROM stock WHERE free = 0 ORDER BY 1",
    "SELECT id FROM orders ORDER BY 1",
    "SELECT id FROM accounts WHERE free = 0 ORDER BY 1",
    "SELECT id FROM seats WHERE free = 0 ORDER BY 1",
    "SELECT id FROM parcels ORDER BY 1",
];

/// Counts the unfinished work in the database.
const LEFT: &str = "
    SELECT (SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database())
         + (SELECT count(*) FROM undo_log WHERE log_status = 0)
         + (SELECT count(*) FROM accede_fence WHERE status IN (0, 4))
         + (SELECT sum(frozen)::bigint FROM accounts) + (SELECT sum(frozen)::bigint FROM seats)";

/// Not a test: the entry point of the service process, which reruns this binary with only this
/// test.
#[test]
fn service_process() {
    service::run_if_service();
}

struct World {
    data: PathBuf,
    port: u16,
    /// `None` while the daemon is down.
    daemon: Option<Daemon>,
    url: String,
    database: String,
    pool: PgPool,
    /// The current service process.
    service: watch::Sender<Arc<Service>>,
    transactions: TransactionClient,
    _folder: TempDir,
}

impl World {
    async fn start() -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let (data, port) = (folder.path().join("data"), free_port());
        let daemon = Daemon::start(&data, port).await?;
        let url = daemon.url();
        let database = server::database().await;
        schema::create(&database).await?;
        let pool = PgPool::connect(&database).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        let service = Arc::new(Service::start(module_path!(), &[&url, &database])?);
        let transactions = TransactionClient::connect(&url).await?;
        Ok(Self {
            data,
            port,
            daemon: Some(daemon),
            url,
            database,
            pool,
            service: watch::Sender::new(service),
            transactions,
            _folder: folder,
        })
    }

    async fn restart_daemon(&mut self) -> anyhow::Result<()> {
        self.daemon.take().map_or(Ok(()), Daemon::kill)?;
        self.daemon = Some(Daemon::start(&self.data, self.port).await?);
        Ok(())
    }

    /// Kills and restarts the service. The new process has no state except the database.
    fn restart_service(&self) -> anyhow::Result<()> {
        self.service.borrow().kill()?;
        let next = Service::start(module_path!(), &[&self.url, &self.database])?;
        self.service.send_replace(Arc::new(next));
        Ok(())
    }

    fn shop(&self) -> Shop {
        Shop {
            service: self.service.subscribe(),
            transactions: self.transactions.clone(),
        }
    }

    async fn numbers(&self, sql: &'static str) -> Option<Vec<i64>> {
        sqlx::query_scalar(sql).fetch_all(&self.pool).await.ok()
    }

    /// Waits until exactly the `placed` orders have taken effect in every mode, and no unfinished
    /// work remains in the database or at the coordinator.
    async fn settled(&self, placed: &[i64]) -> anyhow::Result<()> {
        let settled = eventually("all is settled", SOON, async || {
            for sql in PLACED {
                if self.numbers(sql).await? != placed {
                    return None;
                }
            }
            let mut operator = OperatorClient::connect(self.url.clone()).await.ok()?;
            let status = operator.get_status(GetStatusRequest {}).await.ok()?;
            let status = status.into_inner();
            let held = (status.row_locks, status.waiting_requests);
            (self.numbers(LEFT).await? == [0] && held == (0, 0)).then_some(())
        })
        .await;
        let Err(unsettled) = settled else {
            return Ok(());
        };
        let mut found = format!("{placed:?} were placed");
        for sql in PLACED.into_iter().chain([LEFT]) {
            found += &format!("\n{sql}: {:?}", self.numbers(sql).await);
        }
        Err(unsettled.context(found))
    }

    async fn end(self) {
        self.transactions.shutdown().await;
        self.pool.close().await;
    }
}

/// Places orders through whichever service process is running.
#[derive(Clone)]
struct Shop {
    service: watch::Receiver<Arc<Service>>,
    transactions: TransactionClient,
}

fn parcel(number: i64) -> anyhow::Result<Saga> {
    let step = Step::new("parcel", "parcel.pack").input(&number)?;
    Ok(Saga::builder("parcel").step(step.retry_forward()).build()?)
}

impl Shop {
    /// Runs the AT, XA, TCC and 3PC branches, and then the saga step.
    async fn work(&self, order: &GlobalTransaction, number: i64) -> anyhow::Result<()> {
        let service = Arc::clone(&self.service.borrow());
        service.work(order.xid(), number).await?;
        parcel(number)?.run_in(order).await?;
        Ok(())
    }

    /// Places an order, but rolls back every third one. Returns whether the order committed.
    async fn order(&self, number: i64) -> anyhow::Result<bool> {
        let options = Options::new("order").timeout(SOON / 2);
        let order = self.transactions.begin(options).await?;
        let worked = self.work(&order, number).await;
        self.end(order, worked.is_ok() && number % 3 != 0).await
    }

    /// Commits or rolls back the order, and returns whether it committed.
    async fn end(&self, order: GlobalTransaction, commit: bool) -> anyhow::Result<bool> {
        order::end(&self.transactions, order, commit, SOON).await
    }
}

/// The process to kill after all branches are done and before the decision.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Killed {
    Nobody,
    Daemon,
    Service,
}

#[tokio::test(flavor = "multi_thread")]
async fn order_is_atomic_if_the_daemon_or_service_is_killed_before_the_decision()
-> anyhow::Result<()> {
    let mut w = World::start().await?;
    let mut placed = Vec::new();
    let cases = [Killed::Nobody, Killed::Daemon, Killed::Service];
    let cases = cases
        .into_iter()
        .flat_map(|who| [(who, true), (who, false)]);
    for (number, (killed, commits)) in (1..).zip(cases) {
        let shop = w.shop();
        let order = shop.transactions.begin(Options::new("order")).await?;
        shop.work(&order, number).await?;
        match killed {
            Killed::Nobody => {}
            Killed::Daemon => w.restart_daemon().await?,
            Killed::Service => w.restart_service()?,
        }
        let committed = shop.end(order, commits).await?;
        assert_eq!(committed, commits, "{killed:?}: all branches were done");
        placed.extend(committed.then_some(number));
        w.settled(&placed).await?;
    }
    w.end().await;
    Ok(())
}

/// Places all orders concurrently, and runs `meanwhile` while they are in various stages. Returns
/// the orders that committed.
async fn while_orders_are_placed(
    w: &mut World,
    meanwhile: impl AsyncFnOnce(&mut World) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<i64>> {
    let mut orders = JoinSet::new();
    for number in 1..=ORDERS {
        let shop = w.shop();
        orders.spawn(async move { anyhow::Ok((number, shop.order(number).await?)) });
    }
    let mut placed = Vec::new();
    let mut note = |ended: anyhow::Result<(i64, bool)>| {
        let (number, was_placed) = ended?;
        placed.extend(was_placed.then_some(number));
        anyhow::Ok(())
    };
    for _ in 0..ORDERS / 8 {
        let ended = orders.join_next().await.expect("there are more");
        note(ended?)?;
    }
    meanwhile(w).await?;
    while let Some(ended) = orders.join_next().await {
        note(ended?)?;
    }
    placed.sort_unstable();
    assert!(!placed.is_empty(), "some were placed before");
    assert!(placed.iter().all(|number| number % 3 != 0), "{placed:?}");
    Ok(placed)
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_orders_stay_atomic_if_the_daemon_is_killed() -> anyhow::Result<()> {
    let mut w = World::start().await?;
    let placed = while_orders_are_placed(&mut w, async |w| w.restart_daemon().await).await?;
    w.settled(&placed).await?;
    w.end().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_orders_stay_atomic_if_the_service_is_killed() -> anyhow::Result<()> {
    let mut w = World::start().await?;
    let placed = while_orders_are_placed(&mut w, async |w| w.restart_service()).await?;
    w.settled(&placed).await?;
    w.end().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn second_saga_and_step_on_a_database_resource_are_refused() -> anyhow::Result<()> {
    let w = World::start().await?;
    let shop = w.shop();
    let order = shop.transactions.begin(Options::new("order")).await?;
    shop.work(&order, 1).await?;
    // A transaction has at most one saga. A second one is not mistaken for a retry of the first,
    // even if it has the same steps.
    let refused = |message: Result<_, SagaError>| match message {
        Err(SagaError::Refused { refusal, .. }) => refusal.to_string(),
        other => panic!("{other:?}: not refused"),
    };
    for second in [1, 2] {
        let message = refused(parcel(second)?.run_in(&order).await);
        assert!(message.contains("already has a saga"), "{message}");
    }
    assert!(shop.end(order, true).await?, "that does no harm");

    // A step cannot use a database as its resource.
    let order = shop.transactions.begin(Options::new("order")).await?;
    let step = Step::new("parcel", RESOURCE);
    let saga = Saga::builder("parcel").step(step).build()?;
    let message = refused(saga.run_in(&order).await);
    assert!(
        message.contains("has ever served the action \"shop-db\""),
        "{message}"
    );
    assert!(!shop.end(order, false).await?);
    w.settled(&[1]).await?;
    w.end().await;
    Ok(())
}
