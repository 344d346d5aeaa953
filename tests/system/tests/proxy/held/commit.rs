//! Tests what the global commit guarantees and costs.

use accede_proto::v1::{Decision, Status};
use accede_test_servers::postgres::Postgres;
use anyhow::{Result, bail};
use tokio::time::timeout;

use super::{
    script::SILENCE,
    service::{Database, Service},
};
use crate::tripwire::{Point, Tripwire};

#[tokio::test]
async fn rows_are_visible_when_commit_responds() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    let other = Database::new().await?;
    let tripwire = Tripwire::unarmed(&other.url).await?;
    let proxy = s.f.held_proxy(&tripwire.url, &[]).await?;
    let mut other = other.client().await?;
    let write_both = async |id| -> Result<_> {
        let (xid, put) = (s.f.begin().await?, format!("SELECT put({id})"));
        s.proxy.app_in(xid).await?.ok(&[&put]).await?;
        proxy.app_in(xid).await?.ok(&[&put]).await?;
        tripwire.arm(Point::Registered, &[("COMMIT PREPARED", "")]);
        let commit = tokio::spawn(s.f.decide(xid, true));
        tripwire.reached().await?;
        Ok((xid, commit))
    };

    let (_, mut commit) = write_both(1).await?;
    assert!(
        timeout(SILENCE, &mut commit).await.is_err(),
        "it waits for phase two"
    );
    tripwire.resume();
    assert_eq!(commit.await??.status(), Status::Committed);
    assert_eq!([s.direct.ids().await?, other.ids().await?], ["{1}"; 2]);

    // The wait is bounded, and then the response does not claim that phase two has finished.
    let (xid, commit) = write_both(2).await?;
    let outcome = commit.await??;
    assert_eq!(outcome.decision(), Decision::Commit);
    assert_eq!(
        outcome.status() == Status::Committed,
        other.ids().await? == "{1,2}"
    );
    tripwire.resume();
    assert_eq!(s.f.ended(xid).await?, Status::Committed);
    assert_eq!(other.ids().await?, "{1,2}");
    Ok(())
}

#[tokio::test]
async fn branch_that_only_read_writes_no_wal() -> Result<()> {
    let server = Postgres::start_with("-c max_prepared_transactions=5 -c autovacuum=off");
    let mut s = Service::on(Database::on(&server, "service").await?, &[]).await?;
    let writer = s.f.held_proxy(&Database::new().await?.url, &[]).await?;
    let position = "SELECT pg_current_wal_insert_lsn()";
    // The server also writes some by itself, such as when it first prunes a page of the catalog.
    for attempt in 1..=5 {
        let (xid, before) = (s.f.begin().await?, s.direct.value(position).await?);
        let mut reader = s.proxy.app_in(xid).await?;
        reader
            .ok(&["TABLE t", "BEGIN", "TABLE child", "COMMIT"])
            .await?;
        let put = format!("SELECT put({attempt})");
        writer.app_in(xid).await?.ok(&[&put]).await?;
        assert_eq!(s.f.commit(xid).await?, Status::Committed);
        if s.direct.value(position).await? == before {
            let counted = format!("held_total{{result=\"read_only\"}} {attempt}");
            return s.proxy.until_metric(&counted).await;
        }
    }
    bail!("each branch that only read has written WAL")
}

#[tokio::test]
async fn database_that_commits_last_can_still_roll_the_others_back() -> Result<()> {
    let mut s = Service::new(&["--commit-last"]).await?;
    let other = Database::new().await?;
    let preparing = s.f.held_proxy(&other.url, &[]).await?;
    let mut other = other.client().await?;
    for (id, conflicts) in [(1, false), (2, true)] {
        let xid = s.f.begin().await?;
        let work =
            |id| format!("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE t; SELECT put({id}); COMMIT");
        s.proxy.app_in(xid).await?.ok(&[&work(id)]).await?;
        preparing.app_in(xid).await?.ok(&[&work(id)]).await?;
        if conflicts {
            // Now only the COMMIT of the held session fails.
            s.direct.ok(&[&work(3)]).await?;
        }
        assert_eq!(s.f.commit(xid).await? == Status::RolledBack, conflicts);
    }
    assert_eq!(
        [s.direct.ids().await?, other.ids().await?],
        ["{1,3}", "{1}"]
    );
    s.proxy
        .until_metric("held_total{result=\"committed\"} 1")
        .await
}

#[tokio::test]
async fn commit_that_misses_its_deadline_gives_that_as_the_reason() -> Result<()> {
    // After the deadline, the fence row's time is NULL. A real delay would race with the
    // coordinator's timeout. Only the held session sees a row in `t`.
    const BE_LATE: &str = "CREATE FUNCTION be_late() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF EXISTS (SELECT FROM t) THEN NEW.created := NULL; END IF;
            RETURN NEW;
        END $$;
        CREATE TRIGGER be_late BEFORE INSERT ON accede_fence FOR EACH ROW EXECUTE FUNCTION be_late()";
    let mut s = Service::new(&[]).await?;
    s.direct.ok(&[BE_LATE]).await?;
    let xid = s.f.begin().await?;
    s.proxy.app_in(xid).await?.ok(&["SELECT put(1)"]).await?;
    assert_eq!(s.f.commit(xid).await?, Status::RolledBack);
    let reason = s.f.outcome(xid).await?.reason.unwrap_or_default().detail;
    assert!(reason.contains("missed its commit deadline"), "{reason}");
    assert_eq!(s.direct.ids().await?, "{}");
    Ok(())
}
