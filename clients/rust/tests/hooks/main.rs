//! Tests the pool hooks that send the XID, against a real coordinator, proxy and PostgreSQL.

mod drivers;
mod held;
mod rig;

use accede_link::context::{self, TransactionContext};
use accede_proxy_hooks::diesel::XidPool;
use accede_tm_client::{Options, global_transaction};
use anyhow::{Context as _, Result, ensure};
use diesel::RunQueryDsl as _;
use futures_util::future::join_all;
use tokio::sync::{Barrier, oneshot};

use drivers::Driver;
use rig::Rig;

const CUSTOMERS: usize = 18;
const PLAIN: &str = "SET LOCAL accede.xid = ''";
/// Selects each customer's order count, which a trigger maintains, and the totals of the orders.
const ORDERS: &str = "SELECT concat(c.orders, ': ', string_agg(total::text, ' ' ORDER BY total)) \
                      FROM customer c JOIN orders o ON o.customer_id = c.id \
                      GROUP BY c.id ORDER BY c.id";
const UNCHANGED: &str = "2: 10 20";

fn insert(customer: usize, total: u32) -> String {
    format!("INSERT INTO orders (customer_id, total) VALUES ({customer}, {total})")
}

/// Changes a customer's orders in three local transactions. Other tasks can use the connection
/// between them.
async fn write(driver: &impl Driver, customer: usize, is_plain: bool) -> Result<()> {
    let delete = format!("DELETE FROM orders WHERE customer_id = {customer} AND total = 10");
    for mut statements in [
        vec![insert(customer, 30)],
        vec![delete, insert(customer, 40)],
        vec![insert(customer, 50)],
    ] {
        if is_plain {
            // This write would succeed if the connection still had another task's XID.
            refused_without_xid(driver.run(statements.clone()).await)?;
            statements.insert(0, PLAIN.to_owned());
        }
        driver.run(statements).await?;
    }
    Ok(())
}

fn refused_without_xid(result: Result<()>) -> Result<()> {
    let error = result.err().context("a write without an XID succeeded")?;
    let text = format!("{error:#}");
    ensure!(text.contains("has no XID"), "{text}");
    Ok(())
}

/// Writes in a global transaction that stays open until all tasks have written, so that the proxy
/// would still accept another task's write that used this XID by mistake.
#[global_transaction(client = rig.transactions, name = "write", timeout = "120s")]
async fn write_globally(
    rig: &Rig,
    driver: &impl Driver,
    customer: usize,
    written: &Barrier,
) -> Result<()> {
    let result = write(driver, customer, false).await;
    written.wait().await;
    result?;
    ensure!(customer % 3 == 1, "changed my mind");
    Ok(())
}

async fn many_transactions_share_two_connections<D: Driver>(rig: Rig) -> Result<()> {
    let (driver, written) = (D::connect(rig.url()).await?, Barrier::new(CUSTOMERS));
    let serve = async |customer: usize| {
        if !customer.is_multiple_of(3) {
            return write_globally(&rig, &driver, customer, &written).await;
        }
        let result = write(&driver, customer, true).await;
        written.wait().await;
        result
    };
    let results = join_all((1..=CUSTOMERS).map(serve)).await;
    let rows = rig.settled(ORDERS).await?;
    for (customer, (result, row)) in (1..).zip(results.into_iter().zip(rows)) {
        let expected = match customer % 3 {
            2 => (Err("changed my mind".to_owned()), UNCHANGED),
            _ => (Ok(()), "4: 20 30 40 50"),
        };
        let result = result.map_err(|error| format!("{error:#}"));
        assert_eq!((result, row.as_str()), expected, "customer {customer}");
    }
    Ok(())
}

async fn only_the_innermost_context_counts<D: Driver>(mut rig: Rig) -> Result<()> {
    let driver = D::connect(rig.url()).await?;
    let add = |customer| driver.run(vec![insert(customer, 30)]);
    let outer = rig.transactions.begin(Options::new("outer")).await?;
    let inner = rig.transactions.begin(Options::new("inner")).await?;
    let step = TransactionContext::of_step(outer.xid());
    let work = async {
        add(1).await?;
        inner.scope(add(2)).await?;
        refused_without_xid(context::suspend(add(3)).await)?;
        refused_without_xid(context::scope(Some(step), add(3)).await)?;
        // A failed local transaction leaves the connection usable.
        let failing = vec!["SELECT 1".to_owned(), "SELECT 1 / 0".to_owned()];
        ensure!(driver.run(failing).await.is_err(), "it did not fail");
        add(3).await
    };
    outer.scope(work).await?;
    inner.commit().await?;
    let undone = outer.rollback("changed my mind").await?;
    rig.await_rollback(undone.xid).await?;
    let rows = rig.settled(ORDERS).await?;
    assert_eq!(rows[..3], [UNCHANGED, "3: 10 20 30", UNCHANGED]);

    // New connections get the XID too.
    rig.restart_proxy().await?;
    let later = rig.transactions.begin(Options::new("later")).await?;
    later.scope(add(1)).await?;
    later.rollback("changed my mind").await?;
    assert_eq!(rig.settled(ORDERS).await?, rows);
    Ok(())
}

#[tokio::test]
async fn diesel_tasks_that_share_connections_write_under_their_own_xids() -> Result<()> {
    many_transactions_share_two_connections::<XidPool>(Rig::start().await?).await
}

#[tokio::test]
async fn tokio_postgres_tasks_that_share_connections_write_under_their_own_xids() -> Result<()> {
    many_transactions_share_two_connections::<deadpool_postgres::Pool>(Rig::start().await?).await
}

#[tokio::test]
async fn diesel_uses_the_innermost_transaction_context() -> Result<()> {
    only_the_innermost_context_counts::<XidPool>(Rig::start().await?).await
}

#[tokio::test]
async fn tokio_postgres_uses_the_innermost_transaction_context() -> Result<()> {
    only_the_innermost_context_counts::<deadpool_postgres::Pool>(Rig::start().await?).await
}

#[tokio::test]
async fn blocking_work_that_loses_or_outlives_its_transaction_writes_nothing() -> Result<()> {
    let rig = Rig::start().await?;
    let pool = XidPool::connect(rig.url()).await?;
    let add = || diesel::sql_query(insert(1, 30));
    let transaction = rig.transactions.begin(Options::new("blocking")).await?;

    let clone = pool.clone();
    let lost = move || Ok(add().execute(&mut clone.get()?).map(drop)?);
    let lost = transaction.scope(async { tokio::task::spawn_blocking(lost).await });
    refused_without_xid(lost.await?)?;

    let (started, has_started) = oneshot::channel();
    let (go_on, may_go_on) = oneshot::channel::<()>();
    let (ended, has_ended) = oneshot::channel();
    let late = pool.run(move |connection| {
        let _ = (started.send(()), may_go_on.blocking_recv());
        ended.send(add().execute(connection))
    });
    tokio::select! {
        _ = transaction.scope(late) => panic!("the work did not wait"),
        started = has_started => started?,
    }
    transaction.rollback("the caller gave up").await?;
    drop(go_on);
    assert!(has_ended.await?.is_err());
    assert_eq!(rig.settled(ORDERS).await?[0], UNCHANGED);

    let panicking = tokio::spawn(async move { pool.run::<(), _>(|_| panic!("a bug")).await });
    assert!(panicking.await.is_err_and(|error| error.is_panic()));
    Ok(())
}
