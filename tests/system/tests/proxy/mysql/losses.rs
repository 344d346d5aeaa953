//! Tests lost writes on a database that lets a transaction go on after most errors.

use accede_test_servers::until;
use anyhow::{Context as _, Result};

use super::{Fixture, TAKE};
use crate::losses::{EVERYWHERE, Verdict};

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
