//! Tests deadlocks across databases, and what operators learn about who blocks whom.

use std::{process::Command, time::Duration};

use accede_proto::{Xid, v1::Status};
use accede_test_servers::until;
use accede_tests::daemon::binary;
use anyhow::{Result, ensure};

use super::service::{Database, Service};
use crate::{
    client::Client,
    fixture::{Fixture, Proxy},
};

const ROWS: &str = "INSERT INTO t VALUES (1), (2)";
const FIRST: &str = "UPDATE t SET n = n + 1 WHERE id = 1";
const SECOND: &str = "UPDATE t SET n = n + 1 WHERE id = 2";

/// A service, and the proxy of another database. Both databases have two rows.
async fn two_databases() -> Result<(Service, Proxy)> {
    let (mut s, other) = (Service::new(&[]).await?, Database::new().await?);
    s.direct.ok(&[ROWS]).await?;
    other.client().await?.ok(&[ROWS]).await?;
    let other = s.f.held_proxy(&other.url, &[]).await?;
    Ok((s, other))
}

/// Sends a statement without waiting for its answer.
async fn start(proxy: &Proxy, xid: Xid, sql: &str) -> Result<Client> {
    let mut client = proxy.app_in(xid).await?;
    client.query(sql).send().await?;
    Ok(client)
}

async fn until_contains(parts: &[&str], text: impl AsyncFn() -> Result<String>) -> Result<()> {
    until(async || {
        let text = text().await?;
        let has_all = parts.iter().all(|part| text.contains(part));
        ensure!(has_all, "{parts:?} are not all in {text}");
        Ok(())
    })
    .await
}

impl Fixture {
    /// Waits until `accede tx why` says all of this.
    async fn explains(&self, xid: Xid, parts: &[&str]) -> Result<()> {
        until_contains(parts, async || {
            let mut why = Command::new(binary());
            why.args(["tx", "why", &xid.to_string()]);
            let output = why
                .args(["--coordinator", &self.coordinator_url])
                .output()?;
            Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
        })
        .await
    }

    /// Waits until a page of the coordinator has all of this.
    async fn shows(&self, path: &str, parts: &[&str]) -> Result<()> {
        let client = reqwest::Client::builder().no_proxy().build()?;
        until_contains(parts, async || {
            let page = client.get(format!("{}{path}", self.coordinator_url));
            Ok(page.send().await?.text().await?)
        })
        .await
    }
}

#[tokio::test]
async fn deadlock_across_databases_ends_the_younger_transaction_within_two_seconds() -> Result<()> {
    let (s, other) = two_databases().await?;
    let mut times = Vec::new();
    for _ in 0..3 {
        let (old, young) = (s.f.begin().await?, s.f.begin().await?);
        s.proxy.app_in(old).await?.ok(&[FIRST]).await?;
        other.app_in(young).await?.ok(&[FIRST]).await?;
        let mut victim = start(&s.proxy, young, FIRST).await?;
        let mut survivor = start(&other, old, FIRST).await?;
        let closed = accede_tests::clock::now();
        assert_eq!(victim.answer().await?, "error 40P01, idle");
        assert_eq!(survivor.answer().await?, "UPDATE 1, idle");
        times.push(closed.elapsed());
        assert!(s.f.decide(young, false).await?.retryable);
        assert_eq!(s.f.commit(old).await?, Status::Committed);
        let cycle = format!("victim of a deadlock, in which {young} waits for {old} in ");
        s.f.explains(young, &[&cycle]).await?;
    }
    // The best of three, because the machine may be busy.
    let limit = Duration::from_secs(2);
    assert!(times.iter().any(|time| *time < limit), "{times:?}");
    assert_eq!(s.f.number("SELECT n FROM t WHERE id = 1").await?, 3);
    s.f.shows("/metrics", &["accede_deadlocks_total 3\n"]).await
}

#[tokio::test]
async fn deadlock_through_a_plain_session_spares_it_and_those_in_the_queue() -> Result<()> {
    let (mut s, other) = two_databases().await?;
    let [old, young, queued] = [s.f.begin().await?, s.f.begin().await?, s.f.begin().await?];
    s.proxy.app_in(old).await?.ok(&[FIRST]).await?;
    other.app_in(young).await?.ok(&[FIRST]).await?;
    s.direct.ok(&["BEGIN", SECOND]).await?;
    s.direct.query(FIRST).send().await?;
    let mut bystander = start(&s.proxy, queued, SECOND).await?;
    let chain = ["behind plain session", "in turn", &old.to_string()];
    s.f.explains(queued, &chain).await?;
    let mut victim = start(&s.proxy, young, SECOND).await?;
    let mut survivor = start(&other, old, FIRST).await?;

    assert_eq!(victim.answer().await?, "error 40P01, idle");
    assert_eq!(survivor.answer().await?, "UPDATE 1, idle");
    assert_eq!(s.f.commit(old).await?, Status::Committed);
    assert_eq!(s.direct.answer().await?, "UPDATE 1, open");
    s.direct.ok(&["COMMIT"]).await?;
    assert_eq!(bystander.answer().await?, "UPDATE 1, idle");
    assert_eq!(s.f.commit(queued).await?, Status::Committed);
    s.f.shows("/metrics", &["accede_deadlocks_total 1\n"]).await
}

#[tokio::test]
async fn waiters_of_a_held_branch_are_named_everywhere_and_none_is_rolled_back() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    s.direct.ok(&[ROWS]).await?;
    let (holder, waiter) = (s.f.begin().await?, s.f.begin().await?);
    s.proxy.app_in(holder).await?.ok(&[FIRST]).await?;
    s.f.explains(holder, &["is held open by", "up to the application"])
        .await?;

    let pid = s.direct.value("SELECT pg_backend_pid()").await?;
    s.direct.ok(&["SET application_name = '<b>cron'"]).await?;
    s.direct.query(FIRST).send().await?;
    let plain = format!("it blocks plain session {pid} (role held_app, application <b>cron, from ");
    s.f.explains(holder, &[&plain, "for a row of t"]).await?;
    let logged = ["a session without an XID is waiting", &holder.to_string()];
    until_contains(&logged, async || Ok(s.proxy.process.output())).await?;

    let mut held = start(&s.proxy, waiter, FIRST).await?;
    let behind = format!("behind transaction {holder}");
    s.f.explains(waiter, &[&behind]).await?;
    let (holder_name, waiter_name) = (holder.to_string(), waiter.to_string());
    let table = ["application &lt;b&gt;cron", &holder_name, &waiter_name];
    s.f.shows("/console/locks", &table).await?;
    let list = "/console/tx?waits-for=database-lock";
    s.f.shows(list, &[&waiter_name, "a lock in "]).await?;
    let counts = |count| {
        ["global_for_global", "plain_for_global"].map(|kind| format!("{kind}\"}} {count}\n"))
    };
    s.f.shows("/metrics", &counts(1).each_ref().map(|line| &**line))
        .await?;

    assert_eq!(s.f.commit(holder).await?, Status::Committed);
    // Either waiter may get the row first, so the plain session may need this commit.
    assert_eq!(held.answer().await?, "UPDATE 1, idle");
    assert_eq!(s.f.commit(waiter).await?, Status::Committed);
    assert_eq!(s.direct.answer().await?, "UPDATE 1, idle");
    s.f.shows("/metrics", &counts(0).each_ref().map(|line| &**line))
        .await
}
