//! Tests a single-writer database (SQLite) with a real daemon. A branch that waits at the
//! coordinator blocks all other branches and rollbacks in that database.

use std::time::Duration;

use accede_proto::{
    Xid,
    v1::{GetTransactionRequest, operator_client::OperatorClient},
};
use accede_rm_agent::{
    Error, RefusalCode, RmAgent, is_retryable, schema,
    sqlite::{AtPool, AtTransaction},
};
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually,
};
use accede_tm_client::{Options, TransactionClient};

const RESOURCE: &str = "stock-db";
/// The lock wait limit of every branch. It is long, so that it expires only if nothing else ends
/// the wait.
const LOCK_WAIT: Duration = Duration::from_secs(8);
/// The timeout for anything that is expected to happen.
const SOON: Duration = Duration::from_secs(20);

struct Fixture {
    _daemon: Daemon,
    _folder: tempfile::TempDir,
    agent: RmAgent,
    pool: AtPool,
    transactions: TransactionClient,
    url: String,
}

impl Fixture {
    /// Starts a daemon and an agent, with two products that each have a stock of 100.
    async fn new() -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let daemon = Daemon::start(&folder.path().join("data"), free_port()).await?;
        let database = format!("sqlite://{}", folder.path().join("stock.db").display());
        schema::create(&database).await?;
        let url = daemon.url();
        let agent = RmAgent::builder("stock")
            .coordinator(url.clone())
            .sqlite_pool(RESOURCE, AtPool::builder(&database).lock_wait(LOCK_WAIT))
            .start()
            .await?;
        let pool = agent.sqlite_pool(RESOURCE)?;
        sqlx::raw_sql(
            "CREATE TABLE stock (product INTEGER PRIMARY KEY, count INTEGER NOT NULL);
             INSERT INTO stock VALUES (1, 100), (2, 100)",
        )
        .execute(pool.plain())
        .await?;
        Ok(Self {
            _daemon: daemon,
            _folder: folder,
            agent,
            pool,
            transactions: TransactionClient::connect(url.clone()).await?,
            url,
        })
    }

    /// Waits until the transaction waits at the coordinator for row locks.
    async fn waits_at_the_coordinator(&self, xid: Xid) -> anyhow::Result<()> {
        let operator = OperatorClient::connect(self.url.clone()).await?;
        let get = GetTransactionRequest { xid: xid.as_u64() };
        eventually("a request waits for row locks", SOON, async || {
            let detail = operator.clone().get_transaction(get).await.ok()?;
            (!detail.into_inner().waiting.is_empty()).then_some(())
        })
        .await
    }

    async fn counts(&self) -> Vec<i64> {
        sqlx::query_scalar("SELECT count FROM stock ORDER BY product")
            .fetch_all(self.pool.plain())
            .await
            .expect("readable")
    }

    /// Waits until phase two has removed all undo records.
    async fn is_clean(&self) -> anyhow::Result<()> {
        eventually("no undo record is left", SOON, async || {
            let left = "SELECT COUNT(*) FROM undo_log WHERE log_status = 0";
            let left: i64 = sqlx::query_scalar(left)
                .fetch_one(self.pool.plain())
                .await
                .ok()?;
            (left == 0).then_some(())
        })
        .await
    }

    async fn end(self) {
        self.transactions.shutdown().await;
        self.agent.shutdown().await;
        self.pool.plain().close().await;
    }
}

/// Decrements a product's stock by one.
async fn take(tx: &mut AtTransaction, product: i64) -> Result<(), sqlx::Error> {
    sqlx::query("UPDATE stock SET count = count - 1 WHERE product = ?")
        .bind(product)
        .execute(tx)
        .await
        .map(drop)
}

/// X holds the row lock on product 1; Y has the database's write lock and waits for product 1. The
/// rollback of X needs the write lock.
#[tokio::test(flavor = "multi_thread")]
async fn waiter_aborts_when_the_holder_rolls_back() -> anyhow::Result<()> {
    let s = Fixture::new().await?;
    let x = s.transactions.begin(Options::new("x")).await?;
    let y = s.transactions.begin(Options::new("y")).await?;
    let mut first = s.pool.begin_in(x.xid()).await?;
    take(&mut first, 1).await?;
    first.commit().await?;
    let mut waiting = s.pool.begin_in(y.xid()).await?;
    take(&mut waiting, 1).await?;
    let waiting = tokio::spawn(waiting.commit());
    s.waits_at_the_coordinator(y.xid()).await?;

    x.rollback("changed its mind").await?;
    let refused = waiting.await?.expect_err("the waiter must abort");
    let Some(Error::Refused(why)) = Error::from_sqlx(&refused) else {
        panic!("{refused}");
    };
    assert_eq!(why.code, RefusalCode::HolderRollingBack);
    assert!(is_retryable(&refused));
    s.is_clean().await?;
    assert_eq!(s.counts().await, [100, 100]);

    let mut again = s.pool.begin_in(y.xid()).await?;
    take(&mut again, 1).await?;
    again.commit().await?;
    y.commit().await?;
    s.is_clean().await?;
    assert_eq!(s.counts().await, [99, 100]);
    s.end().await;
    Ok(())
}

/// Y has the database's write lock and waits for X's row lock on product 1. Then X needs the write
/// lock again, so each waits for the other.
#[tokio::test(flavor = "multi_thread")]
async fn waiter_aborts_when_it_blocks_the_holder() -> anyhow::Result<()> {
    let s = Fixture::new().await?;
    let x = s.transactions.begin(Options::new("x")).await?;
    let y = s.transactions.begin(Options::new("y")).await?;
    let mut first = s.pool.begin_in(x.xid()).await?;
    take(&mut first, 1).await?;
    first.commit().await?;
    let mut waiting = s.pool.begin_in(y.xid()).await?;
    take(&mut waiting, 1).await?;
    let waiting = tokio::spawn(waiting.commit());
    s.waits_at_the_coordinator(y.xid()).await?;

    let mut second = s.pool.begin_in(x.xid()).await?;
    take(&mut second, 2).await?;
    second.commit().await?;
    let refused = waiting.await?.expect_err("the waiter must abort");
    let Some(Error::Refused(why)) = Error::from_sqlx(&refused) else {
        panic!("{refused}");
    };
    assert_eq!(why.code, RefusalCode::HolderBlocked);
    x.commit().await?;
    y.rollback("not needed").await?;
    s.is_clean().await?;
    assert_eq!(s.counts().await, [99, 99]);
    s.end().await;
    Ok(())
}

/// The commit decision releases the row locks without touching the database. Y proceeds, and the
/// undo record of X is deleted once Y has released the write lock.
#[tokio::test(flavor = "multi_thread")]
async fn waiter_proceeds_when_the_holder_commits() -> anyhow::Result<()> {
    let s = Fixture::new().await?;
    let x = s.transactions.begin(Options::new("x")).await?;
    let y = s.transactions.begin(Options::new("y")).await?;
    let mut first = s.pool.begin_in(x.xid()).await?;
    take(&mut first, 1).await?;
    first.commit().await?;
    let mut waiting = s.pool.begin_in(y.xid()).await?;
    take(&mut waiting, 1).await?;
    let waiting = tokio::spawn(waiting.commit());
    s.waits_at_the_coordinator(y.xid()).await?;
    x.commit().await?;
    waiting.await??;
    y.commit().await?;
    s.is_clean().await?;
    assert_eq!(s.counts().await, [98, 100]);
    s.end().await;
    Ok(())
}

/// Many transactions update a few rows, and some roll back. No update is lost or applied twice.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_transactions_on_one_file_lose_no_update() -> anyhow::Result<()> {
    let s = Fixture::new().await?;
    let mut tasks = Vec::new();
    for number in 0..24_u32 {
        let (pool, transactions) = (s.pool.clone(), s.transactions.clone());
        tasks.push(tokio::spawn(async move {
            let transaction = transactions.begin(Options::new("one of many")).await?;
            let xid = transaction.xid();
            let taken = accede_rm_agent::scope(
                Some(accede_rm_agent::TransactionContext::new(xid)),
                pool.run(|tx| {
                    Box::pin(async move {
                        take(tx, i64::from(1 + number % 2)).await?;
                        take(tx, i64::from(2 - number % 2)).await
                    })
                }),
            )
            .await;
            if taken.is_err() || number % 3 == 0 {
                transaction.rollback("as planned").await?;
                return anyhow::Ok(0);
            }
            transaction.commit().await?;
            anyhow::Ok(1)
        }));
    }
    let mut committed = 0;
    for task in tasks {
        committed += task.await??;
    }
    s.is_clean().await?;
    assert!(committed > 0, "nothing went through");
    assert_eq!(s.counts().await, [100 - committed; 2]);
    s.end().await;
    Ok(())
}
