//! Runs each row of the isolation table in docs/guides/proxy.md, and a table of ordinary writes,
//! with the library and the proxy.

use std::{fmt::Write as _, time::Duration};

use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, is_retryable, local};
use accede_test_servers::assert_generated;
use anyhow::{Context as _, Result};
use sqlx::{Connection as _, PgConnection, Row as _, postgres::PgRow, raw_sql};

use crate::fixture::{Fixture, Proxy, TAKE, port_and_database};

const READ: &str = "SELECT count FROM stock WHERE product = 1 FOR UPDATE";
const DELETE: &str = "DELETE FROM stock WHERE product = 1";

/// Each case has a description, the statement of an undecided transaction, and the statements that
/// a second transaction then runs in one local transaction.
const CASES: [(&str, &str, &[&str]); 7] = [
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
        "A non-locking `SELECT` of a row that it has updated",
        TAKE,
        &["SELECT count FROM stock WHERE product = 1"],
    ),
    (
        "`SELECT … FOR UPDATE` of that row, without updating it",
        TAKE,
        &[READ],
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

/// Describes the result of the second transaction's last statement.
fn seen(result: Result<Vec<PgRow>, sqlx::Error>) -> Result<String> {
    Ok(match result {
        Ok(rows) => match rows
            .first()
            .map(|row| row.try_get::<i32, _>(0))
            .transpose()?
        {
            Some(count) => format!("reads the undecided value ({count})"),
            None => "finds no row".to_owned(),
        },
        Err(error) => match error
            .as_database_error()
            .and_then(|error| error.code())
            .as_deref()
        {
            Some("23505") => "fails as a duplicate".to_owned(),
            _ => return Err(error.into()),
        },
    })
}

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

/// Runs `second` while the first transaction is undecided, and rolls the first back if `second`
/// waits for it.
async fn play(
    (f, proxy): (&Fixture, &Proxy),
    first: &str,
    second: impl AsyncFnOnce(Xid) -> Result<Vec<PgRow>, sqlx::Error>,
) -> Result<String> {
    let (holder, xid, before) = (f.begin().await?, f.begin().await?, f.rows().await?);
    proxy.client_in(holder).await?.ok(&[first]).await?;
    let mut second = Box::pin(second(xid));
    let outcome = tokio::select! {
        result = &mut second => {
            f.roll_back(holder).await?;
            seen(result)?
        }
        waits = f.until_lock_wait() => {
            waits?;
            let (rolled_back, result) = tokio::join!(f.roll_back(holder), second);
            rolled_back?;
            // If the second transaction held the row's local lock, it had to abort to let the undo
            // run.
            assert!(result.as_ref().err().is_none_or(is_retryable), "{result:?}");
            "waits".to_owned()
        }
    };
    f.roll_back(xid).await?;
    assert_eq!(f.rows().await?, before);
    Ok(outcome.replace(" (99)", ""))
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
async fn guide_isolation_table_matches_the_library_and_the_proxy() -> Result<()> {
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
    let mut table =
        "| While another transaction is undecided | Rust library | Proxy |\n|---|---|---|\n"
            .to_owned();
    for (case, first, second) in CASES {
        let library = play((&f, &proxy), first, async |xid| {
            in_library(&pool, Some(xid), second).await
        })
        .await;
        let proxied = play((&f, &proxy), first, async |xid| {
            in_proxy(&url, Some(xid), second).await
        })
        .await;
        let (library, proxied) = (library.context(case)?, proxied.context(case)?);
        let mark = if library == proxied { "" } else { "**" };
        writeln!(table, "| {case} | {library} | {mark}{proxied}{mark} |")?;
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
    let test = "-p accede-tests --test proxy isolation";
    assert_generated("docs/guides/proxy.md", "isolation", &table, test);
    agent.shutdown().await;
    Ok(())
}
