//! Tests that a copy of a database gets no orders, and that its successor does.

mod broker;

use accede_proto::{Xid, v1::Status};
use accede_rm_agent::schema;
use accede_test_servers::{
    launch::Kind,
    mariadb,
    node::{Node, query},
    relay::{Cut, Relay},
    until,
};
use anyhow::{Result, ensure};
use sqlx::{Connection as _, Executor as _};

use crate::fixture::{Processes, Proxy, until_page};

const COUNT: &str = "SELECT count FROM stock";

fn at_port(node: &Node, port: u16) -> String {
    node.url()
        .replace(&node.address().to_string(), &format!("127.0.0.1:{port}"))
}

async fn primary(kind: Kind) -> Result<Node> {
    let node = Node::primary(kind).await?;
    let table = "CREATE TABLE stock (product int PRIMARY KEY, count bigint); INSERT INTO stock VALUES (1, 100)";
    query(&node.url(), table).await?;
    schema::create(&node.url()).await?;
    if kind == Kind::Postgres {
        schema::capture(&node.url(), &[]).await?;
    }
    Ok(node)
}

/// Leaves a branch undecided, and returns a replica that has it.
async fn open_branch(f: &Processes, live: &Node, proxy: &Proxy) -> Result<(Xid, Node)> {
    let xid = f.begin().await?;
    let take = "UPDATE stock SET count = 99 WHERE product = 1";
    if live.url().starts_with("postgres") {
        proxy.client_in(xid).await?.ok(&[take]).await?;
    } else {
        let mut client = sqlx::MySqlConnection::connect(&at_port(live, proxy.port)).await?;
        client
            .execute(sqlx::AssertSqlSafe(format!("SET accede.xid = '{xid}'")))
            .await?;
        client.execute(take).await?;
    }
    let replica = live.replica().await?;
    until(async || {
        ensure!(query(&replica.url(), COUNT).await? == Some(99));
        Ok(())
    })
    .await?;
    Ok((xid, replica))
}

async fn take_one(f: &Processes, proxy: &Proxy) -> Result<Status> {
    let xid = f.begin().await?;
    let mut client = proxy.client_in(xid).await?;
    client.ok(&["UPDATE stock SET count = count - 1"]).await?;
    f.commit(xid).await
}

/// A proxy exits if it is refused during its start, and otherwise keeps asking.
async fn until_refused(proxy: &Proxy) -> Result<()> {
    until(async || {
        let log = proxy.process.output();
        ensure!(log.contains("accede resource move"), "{log}");
        Ok(())
    })
    .await
}

async fn copy_is_refused_until_the_database_is_moved(kind: Kind) -> Result<()> {
    let (f, live) = (Processes::start().await?, primary(kind).await?);
    let proxy = f.proxy_to(&live.url(), &[]).await?;
    let (xid, mut copy) = open_branch(&f, &live, &proxy).await?;
    let name = proxy.database.clone();
    let staging = f.spawn(&copy.url(), &[])?;
    until_page(
        &staging.process,
        "readyz",
        "503 not ready: the database is read-only",
    )
    .await?;

    proxy.process.kill()?;
    f.decide(xid, false).await?;
    copy.promote().await?;
    until_refused(&staging).await?;
    f.until_metric("accede_refused_databases 1").await?;
    let proxy = f.proxy_to(&live.url(), &[]).await?;
    f.roll_back(xid).await?;
    assert_eq!(query(&live.url(), COUNT).await?, Some(100));
    assert_eq!(query(&copy.url(), COUNT).await?, Some(99));

    let move_it = async || f.accede(&["resource", "move", &name, &copy.url()]).await;
    assert!(
        move_it()
            .await
            .is_err_and(|error| error.to_string().contains("still see"))
    );
    proxy.process.kill()?;
    move_it().await?;
    until_page(&staging.process, "readyz", "200 ready").await?;
    until_refused(&f.spawn(&live.url(), &[])?).await?;
    // The copy still has the branch that was undone in the original.
    f.until_metric("accede_orphans 1").await
}

async fn replica_takes_over_with_the_address(kind: Kind) -> Result<()> {
    let (f, mut live) = (Processes::start().await?, primary(kind).await?);
    let relay = Relay::to(live.address()).await?;
    let proxy = f
        .proxy_to(&at_port(&live, relay.address.port()), &[])
        .await?;
    let (xid, mut replica) = open_branch(&f, &live, &proxy).await?;
    live.crash();
    until_page(
        &proxy.process,
        "readyz",
        "503 not ready: cannot connect to the database",
    )
    .await?;
    replica.promote().await?;
    relay.point_to(replica.address());
    f.roll_back(xid).await?;
    assert_eq!(query(&replica.url(), COUNT).await?, Some(100));
    f.until_metric("accede_database_server_changes_total 1")
        .await
}

fn mysql() -> Kind {
    if mariadb::is_mysql() {
        Kind::MySql
    } else {
        Kind::MariaDb
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_on_postgres() -> Result<()> {
    copy_is_refused_until_the_database_is_moved(Kind::Postgres).await
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_on_mysql() -> Result<()> {
    copy_is_refused_until_the_database_is_moved(mysql()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_on_postgres() -> Result<()> {
    replica_takes_over_with_the_address(Kind::Postgres).await
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_on_mysql() -> Result<()> {
    replica_takes_over_with_the_address(mysql()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn held_sessions_leave_the_former_server_after_a_switchover_on_postgres() -> Result<()> {
    let (f, blue) = (Processes::start().await?, primary(Kind::Postgres).await?);
    let relay = Relay::to(blue.address()).await?;
    let flags = ["--mode", "held", "--commit-last"];
    let proxy = f
        .proxy_to(&at_port(&blue, relay.address.port()), &flags)
        .await?;
    let take = async || take_one(&f, &proxy).await;
    assert_eq!(take().await?, Status::Committed);
    let mut green = blue.replica().await?;
    green.promote().await?;
    relay.point_to(green.address());
    until_page(
        &proxy.process,
        "readyz",
        "the former one still takes writes",
    )
    .await?;
    assert!(take().await.is_err());

    blue.set_read_only().await?;
    until_page(&proxy.process, "readyz", "200 ready").await?;
    assert_eq!(take().await?, Status::Committed);
    assert_eq!(query(&blue.url(), COUNT).await?, Some(99));
    assert_eq!(query(&green.url(), COUNT).await?, Some(98));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_lockout_and_one_move_lifts_it_on_postgres() -> Result<()> {
    let (f, mut blue) = (Processes::start().await?, primary(Kind::Postgres).await?);
    let relay = Relay::to(blue.address()).await?;
    let url = at_port(&blue, relay.address.port());
    let proxies = [f.proxy_to(&url, &[]).await?, f.proxy_to(&url, &[]).await?];
    let (xid, mut green) = open_branch(&f, &blue, &proxies[0]).await?;
    green.promote().await?;
    relay.point_to(green.address());
    for proxy in &proxies {
        until_page(&proxy.process, "readyz", "still takes writes").await?;
    }
    blue.crash();
    f.decide(xid, false).await?;
    let name = &proxies[0].database;
    let remedy = format!("accede resource move {name} {}/", relay.address);
    let status = async || {
        f.accede(&["status"])
            .await
            .unwrap_or_else(|error| error.to_string())
    };
    until(async || {
        let status = status().await;
        ensure!(status.contains(&remedy), "{status}");
        Ok(())
    })
    .await?;
    assert_eq!(query(&green.url(), COUNT).await?, Some(99));

    f.accede(&["resource", "move", name, &url]).await?;
    for proxy in &proxies {
        until_page(&proxy.process, "readyz", "200 ready").await?;
    }
    f.roll_back(xid).await?;
    assert_eq!(query(&green.url(), COUNT).await?, Some(100));
    assert!(!status().await.contains(&remedy));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn search_path_that_hides_accedes_tables_is_named_as_a_cause_on_postgres() -> Result<()> {
    let (f, server) = (Processes::start().await?, primary(Kind::Postgres).await?);
    let flags = ["--mode", "held", "--commit-last"];
    let proxy = f.proxy_to(&server.url(), &flags).await?;
    assert_eq!(take_one(&f, &proxy).await?, Status::Committed);

    query(&server.url(), "ALTER ROLE ALL SET search_path = other").await?;
    until_page(&proxy.process, "readyz", "search_path").await?;

    query(&server.url(), "ALTER ROLE ALL RESET search_path").await?;
    until_page(&proxy.process, "readyz", "200 ready").await?;
    assert_eq!(take_one(&f, &proxy).await?, Status::Committed);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_idle_held_session_costs_no_transaction_on_postgres() -> Result<()> {
    let (f, server) = (Processes::start().await?, primary(Kind::Postgres).await?);
    let relay = Relay::to(server.address()).await?;
    let url = at_port(&server, relay.address.port());
    let flags = ["--mode", "held", "--commit-last"];
    let proxy = f.proxy_to(&url, &flags).await?;
    assert_eq!(take_one(&f, &proxy).await?, Status::Committed);

    // The server stays the same, so the live check retires no session.
    let silenced = relay.trips_per_connection().len();
    relay.cut(Cut::Silent);
    // A session that was used a moment ago is not tested. By the first timeout, none is that recent.
    until(async || {
        ensure!(relay.trips_per_connection().len() > silenced);
        Ok(())
    })
    .await?;
    assert_eq!(take_one(&f, &proxy).await?, Status::Committed);
    assert_eq!(query(&server.url(), COUNT).await?, Some(98));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_at_the_originals_address_gets_no_rollback_on_postgres() -> Result<()> {
    let (f, live) = (Processes::start().await?, primary(Kind::Postgres).await?);
    let relay = Relay::to(live.address()).await?;
    let url = at_port(&live, relay.address.port());
    let (proxy, xid) = (f.proxy_to(&url, &[]).await?, f.begin().await?);
    let take = "UPDATE stock SET count = 99";
    proxy.client_in(xid).await?.ok(&[take]).await?;
    let copy = primary(Kind::Postgres).await?;
    copy.load(&live.dump()?)?;

    proxy.process.kill()?;
    f.decide(xid, false).await?;
    relay.point_to(copy.address());
    let staging = f.spawn(&url, &[])?;
    until(async || {
        let log = staging.process.output();
        ensure!(log.contains("it was made from a dump"), "{log}");
        Ok(())
    })
    .await?;
    assert_eq!(query(&copy.url(), COUNT).await?, Some(99));

    drop(staging);
    relay.point_to(live.address());
    let _proxy = f.proxy_to(&url, &[]).await?;
    f.roll_back(xid).await?;
    assert_eq!(query(&live.url(), COUNT).await?, Some(100));
    Ok(())
}
