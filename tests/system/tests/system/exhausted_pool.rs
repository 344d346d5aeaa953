//! Tests a transaction whose connection pool is exhausted by branches that wait for its row locks,
//! with a real coordinator and database.

use std::{sync::Arc, time::Duration};

use accede_link::context::scope;
use accede_proto::v1::{GetTransactionRequest, operator_client::OperatorClient};
use accede_rm_agent::{
    AtPool, AtTransaction, FencedTransaction, RmAgent,
    saga::{HandlerError, StepInput},
    saga_step, schema,
};
use accede_server::{Server, ServerConfig};
use accede_test_servers::postgres as server;
use accede_tests::eventually;
use accede_tm_client::{Options, Saga, Step, TransactionClient};
use tempfile::TempDir;
use tokio::task::JoinSet;

const SOON: Duration = Duration::from_secs(300);
/// The size of the application's connection pool.
const CONNECTIONS: u32 = 2;

struct Parcels;

impl Parcels {
    #[saga_step(resource = "parcel.pack", compensate = unpack)]
    async fn pack(
        &self,
        tx: &mut FencedTransaction,
        _step: StepInput<()>,
    ) -> Result<(), HandlerError> {
        sqlx::query("INSERT INTO parcel VALUES (1)")
            .execute(&mut *tx)
            .await?;
        Ok(())
    }

    async fn unpack(
        &self,
        tx: &mut FencedTransaction,
        _step: StepInput<()>,
    ) -> Result<(), HandlerError> {
        sqlx::query("DELETE FROM parcel").execute(&mut *tx).await?;
        Ok(())
    }
}

async fn take(tx: &mut AtTransaction, product: i64) -> Result<(), sqlx::Error> {
    sqlx::query("UPDATE stock SET count = count - 1 WHERE product = $1")
        .bind(product)
        .execute(tx)
        .await
        .map(drop)
}

/// Starts a coordinator and an agent, and returns them with the coordinator's URL.
async fn start(folder: &TempDir, connections: u32) -> anyhow::Result<(Server, RmAgent, String)> {
    let mut config = ServerConfig::new(folder.path().join("data"));
    config.listen.set_port(0);
    let coordinator = Server::start(config).await?;
    let url = format!("http://{}", coordinator.addr());
    let database = server::database().await;
    schema::create(&database).await?;
    let pool = AtPool::builder(&database)
        .max_connections(connections)
        .acquire_timeout(SOON)
        .lock_wait(SOON);
    let agent = RmAgent::builder("shop")
        .coordinator(url.clone())
        .postgres_pool("shop-db", pool)
        .saga_step("shop-db", &Parcels::pack_step(&Arc::new(Parcels)))
        .start()
        .await?;
    let pool = agent.postgres_pool("shop-db")?;
    sqlx::raw_sql(
        "CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL);
         INSERT INTO stock VALUES (1, 100), (2, 100);
         CREATE TABLE parcel (number bigint PRIMARY KEY)",
    )
    .execute(pool.plain())
    .await?;
    Ok((coordinator, agent, url))
}

#[tokio::test(flavor = "multi_thread")]
async fn hundred_orders_for_one_row_succeed_in_turn_on_ten_connections() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (coordinator, agent, url) = start(&folder, 10).await?;
    let (pool, transactions) = (
        agent.postgres_pool("shop-db")?,
        TransactionClient::connect(url).await?,
    );
    let mut orders = JoinSet::new();
    for _ in 0..100 {
        let order = transactions
            .begin(Options::new("order").timeout(SOON))
            .await?;
        let pool = pool.clone();
        orders.spawn(scope(Some(order.xid().into()), async move {
            for product in [1, 2] {
                pool.run(|tx| Box::pin(take(tx, product))).await?;
            }
            anyhow::Ok(order.commit().await?)
        }));
    }
    for ordered in orders.join_all().await {
        ordered?;
    }
    let left = sqlx::query_scalar::<_, i64>("SELECT count FROM stock");
    assert_eq!(left.fetch_all(pool.plain()).await?, [0, 0]);
    agent.shutdown().await;
    coordinator.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn step_completes_while_waiting_branches_hold_the_whole_pool() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (coordinator, agent, url) = start(&folder, CONNECTIONS).await?;
    let pool = agent.postgres_pool("shop-db")?;
    let transactions = TransactionClient::connect(url.clone()).await?;

    let order = transactions
        .begin(Options::new("order").timeout(SOON))
        .await?;
    let mut branch = pool.begin_in(order.xid()).await?;
    take(&mut branch, 1).await?;
    take(&mut branch, 2).await?;
    branch.commit().await?;
    let operator = OperatorClient::connect(url).await?;
    let mut others = Vec::new();
    for product in 1..=i64::from(CONNECTIONS) {
        let other = transactions
            .begin(Options::new("other").timeout(SOON))
            .await?;
        let mut branch = pool.begin_in(other.xid()).await?;
        let waiting = tokio::spawn(async move {
            take(&mut branch, product).await?;
            branch.commit().await
        });
        let get = GetTransactionRequest {
            xid: other.xid().as_u64(),
        };
        eventually("the branch waits for its turn", SOON, async || {
            let detail = operator.clone().get_transaction(get).await.ok()?;
            (!detail.into_inner().database_waits?.waits.is_empty()).then_some(())
        })
        .await?;
        others.push((other, waiting));
    }

    let parcel = Step::new("parcel", "parcel.pack").retry_backward(1);
    let parcel = Saga::builder("parcel").step(parcel).build()?;
    parcel.run_in(&order).await?;
    for (_, waiting) in &others {
        assert!(!waiting.is_finished(), "no waiter was aborted");
    }
    order.commit().await?;
    for (other, waiting) in others {
        waiting.await??;
        other.commit().await?;
    }
    transactions.shutdown().await;
    agent.shutdown().await;
    coordinator.shutdown().await?;
    Ok(())
}
