//! Tests failover of a service's database to a lagging replica, and its restore from a dump.

use std::sync::Arc;

use accede_rm_agent::{FencedTransaction, message::Received, subscriber};
use accede_test_servers::{mariadb, postgres::Postgres};
use accede_tests::order;
use accede_tm_client::{Options, TransactionClient};
use rustix::process::Signal;
use sqlx::{Connection as _, MySqlPool, PgConnection};

use super::*;

struct Stock;

impl Stock {
    #[subscriber(topic = "placed", name = "stock")]
    async fn take(&self, tx: &mut FencedTransaction, what: Received<bool>) -> sqlx::Result<()> {
        record(tx, &what.body.to_string()).await
    }
}

async fn server() -> Result<(Postgres, String)> {
    let server = Postgres::start();
    let url = server.url("postgres");
    schema::create(&url).await?;
    Ok((server, url))
}

/// Commits a hundred messages whose body says whether they were written on the new primary.
async fn write(connection: &mut PgConnection, is_new: bool) -> Result<()> {
    let insert = "INSERT INTO accede_outbox (topic, body) \
                  SELECT 'placed', $1::text::bytea FROM generate_series(1, 100)";
    sqlx::query(insert).bind(is_new).execute(connection).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_messages_that_reuse_lost_row_ids_are_sent() -> Result<()> {
    let (f, (server, url)) = (Fixture::new("").await?, server().await?);
    let agent = f.agent().postgres("db", &f.url);
    let _agent = agent
        .subscriber("db", &Stock::take_subscriber(&Arc::new(Stock)))
        .start()
        .await?;
    let _relay = f.command(&format!("relay {url}")).spawn()?;
    let mut old = PgConnection::connect(&url).await?;
    let arrived = async |what: &str, count| {
        let all = async || {
            let recorded = f.recorded().await.ok()?;
            (recorded.iter().filter(|one| *one == what).count() == count).then_some(())
        };
        eventually(&format!("{count} times {what}"), SOON, all).await
    };
    write(&mut old, false).await?;
    arrived("false", 100).await?;
    server.add_lagging_replica();

    // Suspend the coordinator, so that the relay reads the next messages but has to wait before
    // they are accepted.
    f.daemon.signal(Signal::STOP)?;
    let before: String = sqlx::query_scalar("SELECT now()::text")
        .fetch_one(&mut old)
        .await?;
    write(&mut old, false).await?;
    let has_read = "SELECT 1 FROM pg_stat_activity WHERE state = 'idle' \
                    AND query LIKE 'SELECT %body%accede_outbox%' AND query_start > $1::timestamptz";
    let look = PgPool::connect(&url).await?;
    eventually("the relay has read the messages", SOON, async || {
        sqlx::query(has_read)
            .bind(&before)
            .fetch_one(&look)
            .await
            .ok()
    })
    .await?;

    server.fail_over();
    write(&mut PgConnection::connect(&url).await?, true).await?;
    f.daemon.signal(Signal::CONT)?;
    arrived("true", 100).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_that_was_lost_before_its_commit_is_reported() -> Result<()> {
    let (f, (server, url)) = (Fixture::new("").await?, server().await?);
    let agent = f.agent().postgres("orders", &url).start().await?;
    let (pool, client) = (
        agent.postgres_pool("orders")?,
        TransactionClient::connect(f.daemon.url()).await?,
    );
    sqlx::raw_sql("CREATE TABLE orders (id serial PRIMARY KEY)")
        .execute(pool.plain())
        .await?;
    let place = async || {
        let global = client.begin(Options::new("order")).await?;
        let mut branch = pool.begin_in(global.xid()).await?;
        sqlx::query("INSERT INTO orders DEFAULT VALUES")
            .execute(&mut branch)
            .await?;
        branch.commit().await?;
        anyhow::Ok(global)
    };
    let counts = async |count: u32| {
        let metrics = reqwest::get(f.daemon.url() + "/metrics")
            .await?
            .text()
            .await?;
        ensure!(
            metrics.contains(&format!("accede_undo_missing_total {count}\n")),
            "{metrics}"
        );
        Ok(())
    };
    let commit = async |global: accede_tm_client::GlobalTransaction| {
        let show = format!("tx why {}", global.xid());
        order::end(&client, global, true, SOON).await?;
        let over = async || f.accede(&show).await.ok()?.find("has committed");
        eventually("the commit finishes", SOON, over).await
    };
    commit(place().await?).await?;
    counts(0).await?;

    server.add_lagging_replica();
    let lost = place().await?;
    let xid = lost.xid().to_string();
    server.fail_over();
    commit(lost).await?;
    counts(1).await?;
    f.says("status", &xid).await
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_that_is_loaded_into_a_running_mariadb_names_the_later_transactions() -> Result<()> {
    let (f, url) = (Fixture::new("").await?, mariadb::database().await);
    schema::create(&url).await?;
    let agent = f.agent().mariadb("orders", &url).start().await?;
    let (pool, direct) = (
        agent.mariadb_pool("orders")?,
        MySqlPool::connect(&url).await?,
    );
    let client = TransactionClient::connect(f.daemon.url()).await?;
    let execute = async |sql| sqlx::raw_sql(sql).execute(&direct).await;
    let place = async || {
        let global = client.begin(Options::new("order")).await?;
        let (xid, mut branch) = (global.xid(), pool.begin_in(global.xid()).await?);
        sqlx::query("INSERT INTO orders VALUES ()")
            .execute(&mut branch)
            .await?;
        branch.commit().await?;
        order::end(&client, global, true, SOON).await?;
        let why = format!("tx why {xid}");
        let over = async || f.accede(&why).await.ok()?.find("has committed");
        eventually("the commit finishes", SOON, over).await?;
        anyhow::Ok(xid.to_string())
    };
    execute("CREATE TABLE orders (id serial PRIMARY KEY)").await?;
    place().await?;
    execute("CREATE TABLE dump AS SELECT * FROM accede_fence").await?;
    let lost = [place().await?, place().await?];
    execute("BEGIN; DELETE FROM accede_fence; INSERT INTO accede_fence SELECT * FROM dump; COMMIT")
        .await?;
    place().await?;

    let list = format!("(2 in all): {}.", lost.join(", "));
    let named = async || f.accede("status --json").await.ok()?.find(&list);
    eventually("the status names them", SOON, named)
        .await
        .map(drop)
}
