//! Tests lost writes on a database that lets a transaction go on after most errors.

use accede_test_servers::until;
use anyhow::{Context as _, Result};

use super::{Client, Fixture, TAKE};
use crate::{
    losses::{EVERYWHERE, Verdict},
    safety::ROLLBACKS,
};

#[tokio::test]
async fn caught_failure_of_a_write_prevents_the_global_commit_with_all_checks() -> Result<()> {
    let mut f = Fixture::new(&[]).await?;
    let goes_on = ["BEGIN", TAKE, "INSERT INTO stock VALUES (2, 0)", "COMMIT"];
    let own = [(&goes_on[..], "", Verdict::RollsBackWithChecks)];
    for checks in ["", "all"] {
        f.processes.checks = checks;
        f.proxy = f.proxy_to(&f.url, &[]).await?;
        for (statements, _, verdict) in own.iter().chain(EVERYWHERE) {
            let xid = f.begin().await?;
            let mut client = f.client_in(xid).await?;
            for sql in *statements {
                client.query(sql).await?;
            }
            let checked = verdict.check(&f, xid).await;
            checked.with_context(|| format!("{checks:?}: {statements:?}"))?;
        }
        let xid = f.begin().await?;
        let mut client = f.client_in(xid).await?;
        assert!(
            client
                .prepare("UPDATE missing SET count = ?")
                .await
                .is_err()
        );
        Verdict::RollsBackWithChecks.check(&f, xid).await?;
    }
    Ok(())
}

#[tokio::test]
async fn failed_commit_or_killed_session_prevents_the_global_commit_until_it_is_repeated()
-> Result<()> {
    let f = Fixture::new(&["--lock-wait", "4s"]).await?;
    for verdict in [Verdict::RollsBack, Verdict::Commits] {
        let xid = f.begin().await?;
        let mut client = f.client_in(xid).await?;
        let id = client.value("SELECT CONNECTION_ID()").await?;
        client.ok(&["BEGIN", TAKE]).await?;
        f.direct().await?.run(&format!("KILL {id}")).await?;
        while client.read().await.is_ok() {}
        if verdict == Verdict::Commits {
            f.client_in(xid).await?.ok(&[TAKE]).await?;
        }
        verdict.check(&f, xid).await?;
    }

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
async fn level_refuses_unmarked_and_discarded_writes() -> Result<()> {
    let mut f = Fixture::new(&[]).await?;
    f.client_with(0).await?.run(TAKE).await?;
    f.until_safety(false, "at off 1").await?;
    f.processes.set_level("1");
    f.proxy = f.proxy_to(&f.url, &[]).await?;
    f.until_safety(true, "none or asynchronous").await?;
    f.client_with(0).await?.fails(TAKE, 1235).await?;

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
    Ok(())
}
