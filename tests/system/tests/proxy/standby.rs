//! Checks that a branch counts as durable only once the synchronous standby has it.

use accede_proto::{Xid, v1::Status};
use accede_test_servers::{launch::Kind, node::Node, postgres, relay::Relay, until};
use anyhow::{Context as _, Result};

use crate::fixture::{Fixture, Proxy, TAKE};

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// A primary and its synchronous standby behind one address, and a proxy.
struct Replicated {
    proxy: Proxy,
    f: Fixture,
    address: Relay,
    primary: Node,
    standby: Node,
    /// The stock before any transaction.
    stock: i64,
}

impl Replicated {
    async fn start(mode: &str) -> Result<Self> {
        let primary = Node::primary(Kind::Postgres).await?;
        let address = Relay::to(primary.address()).await?;
        let (direct, relayed) = (primary.address().to_string(), address.address.to_string());
        let f = Fixture::on(primary.url().replace(&direct, &relayed)).await?;
        if mode != "at" {
            accede_rm_agent::schema::remove_capture(&f.url).await?;
        }
        let proxy = f.proxy(&["--mode", mode]).await?;
        let standby = primary.replica().await?;
        primary.set_synchronous(true).await?;
        let streams = "SELECT pid FROM pg_stat_replication WHERE sync_state = 'sync'";
        until(async || f.number(streams).await).await?;
        Ok(Self {
            stock: f.count().await?,
            proxy,
            f,
            address,
            primary,
            standby,
        })
    }

    /// Returns a session that waits for the standby, other than this one.
    async fn waiter_besides(&self, pid: i64) -> Result<i64> {
        let waiter = format!("SELECT min(pid) {WAITING} AND pid <> {pid}");
        let found = until(async || self.f.number(&waiter).await).await;
        found.context("no session waits for the standby")
    }

    /// Promotes the standby, and checks that the transaction, whose branch it lacks, rolls back.
    async fn rolls_back_after_a_failover(mut self, xid: Xid) -> Result<()> {
        self.primary.crash();
        self.standby.promote().await?;
        self.address.point_to(self.standby.address());
        assert_eq!(self.f.commit(xid).await?, Status::RolledBack);
        assert_eq!(until(async || self.f.count().await).await?, self.stock);
        Ok(())
    }
}

/// A driver's query timeout cancels the wait, and PostgreSQL answers with success and a warning.
async fn cancel_local_commit(mode: &str) -> Result<()> {
    let r = Replicated::start(mode).await?;
    let xid = r.f.begin().await?;
    let mut client = r.proxy.client_in(xid).await?;
    client.ok(&["SET client_min_messages = error"]).await?;
    r.standby.stop_replicating();
    client.query(TAKE).send().await?;
    r.waiter_besides(0).await?;
    client.cancel().await?;
    assert_eq!(client.answer().await?, "error 08006, closed");
    assert!(client.error.contains("standby"), "{}", client.error);
    r.rolls_back_after_a_failover(xid).await
}

#[tokio::test(flavor = "multi_thread")]
async fn at_branch_whose_wait_is_canceled_rolls_back() -> Result<()> {
    cancel_local_commit("at").await
}

#[tokio::test(flavor = "multi_thread")]
async fn xa_branch_whose_wait_is_canceled_rolls_back() -> Result<()> {
    cancel_local_commit("xa").await
}

/// Ends the wait of a held session's prepare with this function. The primary then lists the branch
/// as prepared.
async fn interrupt_held_prepare(function: &str) -> Result<()> {
    let r = Replicated::start("held").await?;
    // A single branch would commit in one phase.
    let other = postgres::database().await;
    accede_rm_agent::schema::create(&other).await?;
    accede_test_servers::node::query(&other, "CREATE TABLE t (id int)").await?;
    let other = r.f.proxy_to(&other, &["--mode", "held"]).await?;
    let xid = r.f.begin().await?;
    r.proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let insert = "INSERT INTO t VALUES (1)";
    other.client_in(xid).await?.ok(&[insert]).await?;

    r.standby.stop_replicating();
    let commit = tokio::spawn(r.f.decide(xid, true));
    let prepare = r.waiter_besides(0).await?;
    r.f.number(&format!("{function}({prepare})::int")).await?;
    tokio::select! {
        lookup = r.waiter_besides(prepare) => lookup.map(drop)?,
        _ = commit => {}
    }
    r.rolls_back_after_a_failover(xid).await
}

#[tokio::test(flavor = "multi_thread")]
async fn held_branch_whose_wait_is_canceled_rolls_back() -> Result<()> {
    interrupt_held_prepare("pg_cancel_backend").await
}

#[tokio::test(flavor = "multi_thread")]
async fn held_branch_whose_answer_is_lost_rolls_back() -> Result<()> {
    interrupt_held_prepare("pg_terminate_backend").await
}
