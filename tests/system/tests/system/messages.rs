//! Tests message delivery while processes are killed. Orders are placed in PostgreSQL. Two
//! subscriptions, in MariaDB and SQLite, must receive each committed order once, in sequence for
//! each customer. A third runs in a global transaction across two databases.

mod service;

use std::{sync::Arc, time::Duration};

use accede_rm_agent::schema;
use accede_test_servers::{mariadb, postgres};
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually, order,
    service::Service,
};
use accede_tm_client::{Options, TransactionClient};
use sqlx::{MySqlPool, PgPool, SqlitePool};
use tokio::{sync::RwLock, task::JoinSet};

/// A timeout far longer than a restart of the daemon or the service.
const SOON: Duration = Duration::from_secs(60);
const ORDERS: i64 = 160;
/// The number of concurrent clients.
const CLIENTS: i64 = 12;
/// The number of orders per round. One process is killed in each round.
const ROUND_SIZE: i64 = 40;
/// The kill comes after this many orders of the round are placed.
const PLACED_BEFORE_KILL: i64 = 5;

/// Selects each customer's version, which is the number of that customer's committed orders.
const PLACED: &str = "SELECT id, version FROM customers ORDER BY id";
const PLANNED: &str = "SELECT customer, version FROM parcels ORDER BY customer";
const RECEIVED: &str = "SELECT customer, version FROM heard ORDER BY customer";

/// Not a test: the entry point of the service process, which reruns this binary with only this
/// test.
#[test]
fn service_process() {
    service::run_if_service();
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_messages_arrive_once_and_in_order_despite_kills() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (data, port) = (folder.path().join("data"), free_port());
    let mut daemon = Daemon::start(&data, port).await?;
    let (url, orders, stock) = (
        daemon.url(),
        postgres::database().await,
        mariadb::database().await,
    );
    let mails = format!(
        "sqlite://{}?mode=rwc",
        folder.path().join("mails").display()
    );
    for database in [&orders, &stock, &mails] {
        schema::create(database).await?;
    }
    let placed = PgPool::connect(&orders).await?;
    let (reserved, mailed) = (
        MySqlPool::connect(&stock).await?,
        SqlitePool::connect(&mails).await?,
    );
    sqlx::raw_sql(service::ORDERS).execute(&placed).await?;
    sqlx::raw_sql(service::RECEIVED).execute(&reserved).await?;
    sqlx::raw_sql(service::RECEIVED).execute(&mailed).await?;
    sqlx::raw_sql(service::PARCELS).execute(&placed).await?;
    sqlx::raw_sql(service::PARCELS).execute(&reserved).await?;

    let words = [&*url, &orders, &stock, &mails];
    let service = Arc::new(RwLock::new(Service::start(module_path!(), &words)?));
    let transactions = TransactionClient::connect(&url).await?;
    for (round, first) in (1..=ORDERS)
        .step_by(usize::try_from(ROUND_SIZE)?)
        .enumerate()
    {
        let mut clients = JoinSet::new();
        for client in first..first + CLIENTS {
            let numbers = (client..first + ROUND_SIZE).step_by(usize::try_from(CLIENTS)?);
            let (service, transactions) = (Arc::clone(&service), transactions.clone());
            clients.spawn(async move {
                for number in numbers {
                    // Kills make some orders fail. The test only requires that the databases agree
                    // at the end.
                    let _ = place(&transactions, &service, number).await;
                }
            });
        }
        let before = sum(&placed).await.unwrap_or_default();
        eventually("some are placed", SOON, async || {
            (sum(&placed).await? > before + PLACED_BEFORE_KILL).then_some(())
        })
        .await?;
        if round % 2 == 0 {
            service.read().await.kill()?;
            // Restart the service. The write lock is available, because the kill has failed all
            // calls that held the read lock.
            *service.write().await = Service::start(module_path!(), &words)?;
        } else {
            daemon.kill()?;
            daemon = Daemon::start(&data, port).await?;
        }
        clients.join_all().await;
    }

    let agreed = eventually("all subscribers are up to date", SOON, async || {
        let versions: Vec<(i64, i64)> = sqlx::query_as(PLACED).fetch_all(&placed).await.ok()?;
        let stock: Vec<(i64, i64)> = sqlx::query_as(RECEIVED).fetch_all(&reserved).await.ok()?;
        let mails: Vec<(i64, i64)> = sqlx::query_as(RECEIVED).fetch_all(&mailed).await.ok()?;
        let here = sqlx::query_as(PLANNED).fetch_all(&placed).await.ok()?;
        let there = sqlx::query_as(PLANNED).fetch_all(&reserved).await.ok()?;
        [stock, mails, here, there]
            .iter()
            .all(|heard| *heard == versions)
            .then_some(versions)
    });
    let versions = agreed.await?;
    let total: i64 = versions.iter().map(|(_, version)| version).sum();
    assert!(
        total > ORDERS / 3,
        "too few were placed to tell: {versions:?}"
    );
    Ok(())
}

/// Places an order, but rolls back every third one.
async fn place(
    transactions: &TransactionClient,
    service: &RwLock<Service>,
    number: i64,
) -> anyhow::Result<()> {
    let global = transactions
        .begin(Options::new("order").timeout(SOON / 2))
        .await?;
    let placed = service.read().await.work(global.xid(), number).await;
    let commit = placed.is_ok() && number % 3 != 0;
    order::end(transactions, global, commit, SOON).await?;
    Ok(())
}

async fn sum(orders: &PgPool) -> Option<i64> {
    let sum = sqlx::query_scalar("SELECT sum(version)::bigint FROM customers");
    sum.fetch_one(orders).await.ok()
}
