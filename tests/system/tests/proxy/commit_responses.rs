//! Checks that the response to a commit matches what happened in the database.

use accede_proto::v1::Status;
use accede_proxy_wire::postgres::message::{backend, frontend::*};
use accede_test_servers::postgres::Postgres;
use anyhow::Result;

use crate::{
    client::Client,
    fixture::{Fixture, TAKE},
    route::{Route, Routes},
};

/// Settings that make each commit take 100 ms, followed by a log line.
const SLOW_COMMITS: &str = "-c log_min_duration_statement=0 -c max_prepared_transactions=5 -c fsync=on \
                           -c commit_delay=100000 -c commit_siblings=0";

/// Cancels the application's commits while their WAL is flushed, when they can no longer fail.
async fn cancel_commits(f: &Fixture) -> Result<std::convert::Infallible> {
    loop {
        f.number(
            "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity
             WHERE pid <> pg_backend_pid() AND state = 'active' AND backend_xid IS NOT NULL
               AND query ~ '(COMMIT|PREPARE TRANSACTION .*)$' AND query_start < now() - interval '30 ms'",
        )
        .await?;
    }
}

async fn take(
    f: &Fixture,
    work: impl AsyncFnOnce(accede_proto::Xid) -> Result<bool>,
) -> Result<()> {
    let (before, xid) = (f.count().await?, f.begin().await?);
    let has_succeeded = tokio::select! {
        result = work(xid) => result?,
        failed = cancel_commits(f) => match failed? {},
    };
    // Commit the global transaction. The write must take effect only if the client was told that it
    // succeeded.
    assert_eq!(f.commit(xid).await?, Status::Committed);
    assert_eq!(f.count().await?, before - i64::from(has_succeeded));
    Ok(())
}

#[tokio::test]
async fn cancel_that_arrives_too_late_to_stop_the_local_commit_keeps_the_branch() -> Result<()> {
    let server = Postgres::start_with(SLOW_COMMITS);
    let f = Fixture::on(server.url("postgres")).await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        take(&f, async |xid| Ok(route.run(xid, TAKE).await.is_ok())).await?;
    }
    let Route::Library(pool) = &routes.both[1] else {
        unreachable!("the second route is the library");
    };
    take(&f, async |xid| {
        let mut transaction = pool.xa().begin_in(xid).await?;
        sqlx::query(TAKE).execute(&mut *transaction).await?;
        Ok(transaction.commit().await.is_ok())
    })
    .await?;
    let proxy = f.proxy(&["--mode", "xa"]).await?;
    take(&f, async |xid| {
        Ok(proxy.client_in(xid).await?.run(TAKE).await? == "UPDATE 1, idle")
    })
    .await
}

#[tokio::test]
async fn an_error_of_the_commit_itself_withdraws_the_branch() -> Result<()> {
    let f = Fixture::new().await?;
    let deferred =
        "CREATE TABLE pair (id int PRIMARY KEY, a int UNIQUE DEFERRABLE INITIALLY DEFERRED)";
    f.client().await?.ok(&[deferred]).await?;
    accede_rm_agent::schema::capture(&f.url, &[]).await?;
    for route in &Routes::new(&f).await?.both {
        let xid = f.begin().await?;
        let error = route
            .run(xid, "INSERT INTO pair VALUES (1, 1), (2, 1)")
            .await
            .expect_err("a duplicate");
        assert!(
            error
                .as_database_error()
                .is_some_and(|error| error.is_unique_violation()),
            "{error}"
        );
        assert_eq!(f.commit(xid).await?, Status::Committed);
    }
    Ok(())
}

#[tokio::test]
async fn an_autocommit_statement_whose_commit_fails_shows_only_the_error() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    f.roll_back(xid).await?;
    let mut client = proxy.client_in(xid).await?;
    let returning = "UPDATE stock SET count = 0 RETURNING repeat('x', 100000)";
    for statements in [&[TAKE][..], &[returning], &["SELECT 1", TAKE, TAKE]] {
        assert_eq!(
            client.pipeline(statements).answer().await?,
            "error 40000, idle"
        );
        assert_eq!(
            client.run(&statements.join(";")).await?,
            "error 40000, idle"
        );
    }
    client
        .parse("", TAKE)
        .execute("")
        .message(FLUSH, "")
        .message(SYNC, "");
    assert_eq!(client.answer().await?, "error 40000, idle");

    // If the result exceeds the proxy's buffer, rows arrive, but the command tag does not.
    let huge = "UPDATE stock SET count = 0 RETURNING repeat('x', 3000000)";
    let answer = client.pipeline(&[huge]).answer().await?;
    assert!(answer.ends_with("x, error 40000, idle"));

    // The client got no response for the second statement, so that statement's name is free.
    client
        .parse("a", TAKE)
        .execute("a")
        .parse("b", TAKE)
        .execute("b");
    assert_eq!(
        client.message(SYNC, "").answer().await?,
        "error 40000, idle"
    );
    assert_eq!(
        client.parse("b", TAKE).message(SYNC, "").answer().await?,
        "idle"
    );
    assert_eq!(
        client.parse("a", TAKE).message(SYNC, "").answer().await?,
        "error 42P05, idle"
    );
    Ok(())
}

/// Drivers' cursors read results before they send the protocol's Sync message, and some never read
/// the responses that follow the Sync.
#[tokio::test]
async fn client_that_reads_before_sync_gets_its_results_or_a_rollback() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    for (sql, last, status) in [
        (TAKE, "idle", Status::Committed),
        (
            "INSERT INTO keyless VALUES ('a')",
            "error 40000, idle",
            Status::RolledBack,
        ),
    ] {
        let xid = f.begin().await?;
        let mut client = proxy.client_in(xid).await?;
        read_before_sync(&mut client, sql).await?;
        assert_eq!(client.message(SYNC, "").answer().await?, last);
        assert_eq!((f.commit(xid).await?, f.count().await?), (status, 99));
        assert!(!f.outcome(xid).await?.retryable);
    }
    Ok(())
}

#[tokio::test]
async fn conflict_after_the_results_were_read_makes_the_rollback_retryable() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, declined, xid) = (f.proxy(&[]).await?, f.begin().await?, f.begin().await?);
    proxy.client_in(declined).await?.run(TAKE).await?;
    let mut client = proxy.client_in(xid).await?;
    read_before_sync(&mut client, "UPDATE stock SET count = count - 1").await?;
    f.decide(declined, false).await?;
    let answer = client.message(SYNC, "").answer().await?;
    assert_eq!(answer, "error 40000, idle");
    assert_eq!(f.commit(xid).await?, Status::RolledBack);
    assert!(f.outcome(xid).await?.retryable);
    Ok(())
}

async fn read_before_sync(client: &mut Client, sql: &str) -> Result<()> {
    client
        .parse("", sql)
        .execute("")
        .message(FLUSH, "")
        .send()
        .await?;
    let completes = async {
        while client
            .next()
            .await
            .is_some_and(|(tag, _)| tag != backend::COMMAND_COMPLETE)
        {}
    };
    Ok(tokio::time::timeout(crate::fixture::SOON, completes).await?)
}
