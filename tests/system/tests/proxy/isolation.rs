//! Checks that the library and the proxy make the same writes wait for an undecided transaction.

use std::time::Duration;

use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, is_retryable, local};
use anyhow::{Context as _, Result, bail};
use sqlx::{Connection as _, PgConnection, postgres::PgRow, raw_sql};

use crate::fixture::{Fixture, Proxy, TAKE, port_and_database};

const READ: &str = "SELECT count FROM stock WHERE product = 1 FOR UPDATE";
const DELETE: &str = "DELETE FROM stock WHERE product = 1";

/// Each case has a description, the statement of an undecided transaction, and the statements that
/// a second transaction then runs in one local transaction.
const CASES: [(&str, &str, &[&str]); 5] = [
    ("Updating a row that it has updated", TAKE, &[TAKE]),
    (
        "`SELECT … FOR UPDATE` of that row, then updating it",
        TAKE,
        &[READ, TAKE],
    ),
    (
        "Inserting a key that it has deleted",
        DELETE,
        &["INSERT INTO stock VALUES (1, 5)"],
    ),
    (
        "Updating, by its key, a row that it has deleted",
        DELETE,
        &[TAKE],
    ),
    (
        "Inserting a key that it has inserted",
        "INSERT INTO stock VALUES (9, 5)",
        &["INSERT INTO stock VALUES (9, 5)"],
    ),
];

/// An undecided transaction's statement, an ordinary write, and whether that must wait for it.
const ORDINARY_WRITES: [(&str, &str, bool); 6] = [
    (TAKE, TAKE, true),
    (TAKE, DELETE, true),
    (
        TAKE,
        "UPDATE stock SET count = count WHERE product = 2",
        false,
    ),
    (TAKE, "DELETE FROM stock WHERE product = 99", false),
    (DELETE, "INSERT INTO stock VALUES (1, 5)", true),
    (DELETE, TAKE, true),
];

/// Without an XID, the statements are an ordinary write.
async fn in_library(
    pool: &AtPool,
    xid: Option<Xid>,
    statements: &[&'static str],
) -> Result<Vec<PgRow>, sqlx::Error> {
    let mut transaction = match xid {
        Some(xid) => pool.begin_in(xid).await?,
        None => local(pool.begin()).await?,
    };
    let mut rows = Vec::new();
    for sql in statements {
        rows = sqlx::query(*sql).fetch_all(&mut transaction).await?;
    }
    transaction.commit().await.map(|()| rows)
}

async fn in_proxy(
    url: &str,
    xid: Option<Xid>,
    statements: &[&'static str],
) -> Result<Vec<PgRow>, sqlx::Error> {
    let (mut connection, mut rows) = (PgConnection::connect(url).await?, Vec::new());
    let scope = xid.map_or("local".to_owned(), |xid| xid.to_string());
    raw_sql(sqlx::AssertSqlSafe(format!("SET accede.xid = '{scope}'")))
        .execute(&mut connection)
        .await?;
    let mut transaction = connection.begin().await?;
    for sql in statements {
        rows = sqlx::query(*sql).fetch_all(&mut *transaction).await?;
    }
    transaction.commit().await.map(|()| rows)
}

/// Runs `second` while the first transaction is undecided, and rolls that back once `second` waits for it.
async fn play(
    (f, proxy): (&Fixture, &Proxy),
    first: &str,
    second: impl AsyncFnOnce(Xid) -> Result<Vec<PgRow>, sqlx::Error>,
) -> Result<()> {
    let (holder, xid, before) = (f.begin().await?, f.begin().await?, f.rows().await?);
    proxy.client_in(holder).await?.ok(&[first]).await?;
    let mut second = Box::pin(second(xid));
    tokio::select! {
        result = &mut second => bail!("it has not waited: {result:?}"),
        waits = f.until_lock_wait() => waits?,
        waits = f.until_awaited(holder) => waits?,
    }
    let (rolled_back, result) = tokio::join!(f.roll_back(holder), second);
    rolled_back?;
    // If the second transaction held the row's local lock, it had to abort to let the undo run.
    assert!(result.as_ref().err().is_none_or(is_retryable), "{result:?}");
    f.roll_back(xid).await?;
    assert_eq!(f.rows().await?, before);
    Ok(())
}

/// Whether an ordinary write waits for the transaction that has run `first`. Restores the stock.
async fn waits_for(
    (f, proxy): (&Fixture, &Proxy),
    first: &str,
    write: impl Future<Output = Result<Vec<PgRow>, sqlx::Error>>,
) -> Result<bool> {
    let holder = f.begin().await?;
    proxy.client_in(holder).await?.ok(&[first]).await?;
    let mut write = Box::pin(write);
    let waits = tokio::select! {
        result = &mut write => result.map(|_| false)?,
        waits = f.until_lock_wait() => waits.map(|()| true)?,
    };
    f.commit(holder).await?;
    if waits {
        write.await?;
    }
    let restore =
        "INSERT INTO stock VALUES (1, 100) ON CONFLICT (product) DO UPDATE SET count = 100";
    f.client().await?.ok(&[restore]).await?;
    Ok(waits)
}

#[tokio::test]
async fn library_and_proxy_make_the_same_writes_wait() -> Result<()> {
    let f = Fixture::without_queues().await?;
    let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
    let (name, coordinator) = (
        port_and_database(&f.url)?.1,
        f.coordinator
            .as_ref()
            .context("the process is running")?
            .url(),
    );
    let pool = AtPool::builder(&f.url).lock_wait(Duration::from_secs(60));
    let agent = RmAgent::builder("library")
        .coordinator(coordinator)
        .postgres_pool(&name, pool)
        .start()
        .await?;
    let pool = agent.postgres_pool(&name)?;
    let url = format!("postgres://postgres@127.0.0.1:{}/{name}", proxy.port);
    for (case, first, second) in CASES {
        let library = play((&f, &proxy), first, async |xid| {
            in_library(&pool, Some(xid), second).await
        })
        .await;
        let proxied = play((&f, &proxy), first, async |xid| {
            in_proxy(&url, Some(xid), second).await
        })
        .await;
        library.and(proxied).context(case)?;
    }
    for (first, write, waits) in ORDINARY_WRITES {
        let statements = [write];
        let library = in_library(&pool, None, &statements);
        let proxied = in_proxy(&url, None, &statements);
        assert_eq!(
            waits_for((&f, &proxy), first, library).await?,
            waits,
            "library: {write}"
        );
        assert_eq!(
            waits_for((&f, &proxy), first, proxied).await?,
            waits,
            "proxy: {write}"
        );
    }
    agent.shutdown().await;
    Ok(())
}
