//! Tests lost writes on a database that lets a transaction go on after most errors.

use accede_test_servers::until;
use anyhow::{Context as _, Result};

use super::{Client, Fixture, TAKE};
use crate::{
    fixture::ALLOW_UNMARKED,
    losses::{EVERYWHERE, Verdict},
    safety::{ROLLBACKS, UNDO_TO_EARLY_SAVEPOINT},
};

#[tokio::test]
async fn caught_failure_of_a_write_prevents_the_global_commit() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let goes_on = ["BEGIN", TAKE, "INSERT INTO stock VALUES (2, 0)", "COMMIT"];
    let refused = "UPDATE missing SET count = 0";
    let handled = ["BEGIN", "SAVEPOINT a", refused, "ROLLBACK TO a", "COMMIT"];
    let ignored = ["BEGIN", "SAVEPOINT a", refused, "COMMIT"];
    let own = [
        (&goes_on[..], "", Verdict::RollsBack),
        (&handled, "", Verdict::Commits),
        (&ignored, "", Verdict::RollsBack),
        (&["SAVEPOINT a", refused], "", Verdict::RollsBack),
    ];
    for (statements, _, verdict) in own.iter().chain(EVERYWHERE) {
        let xid = f.begin().await?;
        let mut client = f.client_in(xid).await?;
        for sql in *statements {
            client.query(sql).await?;
        }
        let checked = verdict.check(&f, xid).await;
        checked.with_context(|| format!("{statements:?}"))?;
    }
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    let prepared = client.prepare("UPDATE missing SET count = ?").await;
    assert!(prepared.is_err());
    Verdict::RollsBack.check(&f, xid).await
}

#[tokio::test]
async fn failed_commit_or_killed_session_prevents_the_global_commit() -> Result<()> {
    let f = Fixture::new(&["--lock-wait", "4s"]).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    let id = client.value("SELECT CONNECTION_ID()").await?;
    client.ok(&["BEGIN", TAKE]).await?;
    f.direct().await?.run(&format!("KILL {id}")).await?;
    while client.read().await.is_ok() {}
    // A repeat does not make up for it.
    f.client_in(xid).await?.query(TAKE).await?;
    Verdict::RollsBack.check(&f, xid).await?;

    f.undecided().await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    // If the coordinator's refusal comes too late, the error is a retryable one.
    until(async || {
        client.ok(&["BEGIN", TAKE]).await?;
        client.fails("COMMIT", 1180).await
    })
    .await?;
    Verdict::RollsBack.check(&f, xid).await
}

#[tokio::test]
async fn unmarked_and_discarded_writes_are_refused() -> Result<()> {
    let mut f = Fixture::new(&[ALLOW_UNMARKED]).await?;
    f.client_with(0).await?.run(TAKE).await?;
    f.until_safety(false, &format!("at {ALLOW_UNMARKED} 1"))
        .await?;
    f.proxy = f.proxy_to(&f.url, &[]).await?;
    f.client_with(0).await?.fails(TAKE, 1235).await?;
    f.until_safety(true, "at - 1 refused").await?;

    let login = format!(
        "root~local\0\0{}\0mysql_native_password\0",
        f.proxy.database
    );
    let mut job = Client::log_in(f.proxy.port, 0, &login).await?;
    job.ok(&[TAKE, "SET accede.xid = ''", TAKE]).await?;
    assert_eq!(f.count().await?, "97");

    for (statements, verdict) in ROLLBACKS {
        let xid = f.begin().await?;
        let mut client = f.client_in(xid).await?;
        for sql in *statements {
            client.query(sql).await?;
        }
        let checked = verdict.check(&f, xid).await;
        checked.with_context(|| format!("{statements:?}"))?;
    }
    let xid = f.begin().await?;
    let set = format!("SET accede.xid = '{xid}'");
    job.ok(&["BEGIN", "SAVEPOINT a", &set]).await?;
    job.ok(UNDO_TO_EARLY_SAVEPOINT).await?;
    Verdict::Commits.check(&f, xid).await
}

#[tokio::test]
async fn unmarked_query_is_refused_if_its_function_writes() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let take =
        format!("CREATE FUNCTION take() RETURNS int MODIFIES SQL DATA BEGIN {TAKE}; RETURN 1; END");
    let definitions = [
        &take,
        "CREATE FUNCTION outer_take() RETURNS int MODIFIES SQL DATA RETURN take()",
        "CREATE VIEW taken AS SELECT take() AS one",
        "CREATE FUNCTION total() RETURNS int READS SQL DATA RETURN (SELECT sum(count) FROM stock)",
        "CREATE PROCEDURE log() DELETE FROM stock",
        "CREATE FUNCTION copied() RETURNS int READS SQL DATA
         RETURN (SELECT count AS copy FROM stock WHERE product = 1)",
        "CREATE FUNCTION draft() RETURNS int MODIFIES SQL DATA
         BEGIN CREATE TEMPORARY TABLE scratch (a int); INSERT INTO scratch VALUES (1); RETURN 1; END",
    ];
    f.direct().await?.ok(&definitions).await?;
    let mut client = f.client_with(0).await?;
    for sql in [
        "SELECT take()",
        "DO outer_take()",
        "SET @one = take()",
        "SELECT * FROM taken",
        "WITH one AS (SELECT take()) SELECT * FROM one",
    ] {
        client.fails(sql, 1235).await.context(sql)?;
    }
    assert_eq!(f.count().await?, "100");
    let reads = [
        "SELECT total(), draft(), copied(), log(2), replace('a', 'a', 'b')",
        "SELECT count FROM stock FOR UPDATE",
    ];
    client.ok(&reads).await?;
    client
        .ok(&["SET accede.xid = 'local'", "SELECT take()"])
        .await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}

#[tokio::test]
async fn reason_names_the_violated_constraint_but_no_value() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let table = "CREATE TABLE account (id int PRIMARY KEY, email varchar(20), UNIQUE KEY one_email (email))";
    f.direct().await?.run(table).await?;
    let xid = f.begin().await?;
    let mut client = f.client_in(xid).await?;
    let insert = "INSERT INTO account VALUES (1, 'secret'), (2, 'secret')";
    client.ok(&["BEGIN", TAKE]).await?;
    client.fails(insert, 1062).await?;
    client.run("ROLLBACK").await?;
    Verdict::RollsBack.check(&f, xid).await?;
    let why = f.accede(&["tx", "why", &xid.to_string()]).await?;
    assert!(
        why.contains("one_email") && !why.contains("secret"),
        "{why}"
    );
    Ok(())
}
