//! Tests that a refused copy leaves the original's messages at a broker alone.

use std::sync::Arc;

use accede_rm_agent::{
    FencedTransaction, RmAgent,
    message::{Broker, HandlerError, Received},
    subscriber,
};
use accede_test_servers::{broker::Server, launch::Kind, node::query, until};
use anyhow::{Result, ensure};

use super::primary;
use crate::fixture::Processes;

struct Stock;

impl Stock {
    #[subscriber(topic = "order.placed", name = "stock.reserve")]
    async fn reserve(
        &self,
        tx: &mut FencedTransaction,
        order: Received<i64>,
    ) -> Result<(), HandlerError> {
        let take = sqlx::query("UPDATE stock SET count = count - $1").bind(order.body);
        Ok(take.execute(tx).await.map(drop)?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_copy_on_postgres_neither_sends_nor_consumes_messages() -> Result<()> {
    let (f, live) = (Processes::start().await?, primary(Kind::Postgres).await?);
    let redis = Server::new("redis").await?;
    let broker = Broker::new(&format!("redis://{}", redis.address()))?;
    let agent = |url: &str| {
        let agent = RmAgent::builder("shop").coordinator(f.coordinator_url.clone());
        agent.postgres("db", url).broker(broker.clone())
    };
    let subscriber = || Stock::reserve_subscriber(&Arc::new(Stock));
    let _sender = agent(&live.url()).start().await?;
    let mut copy = live.replica().await?;
    let staging = agent(&copy.url())
        .subscriber("db", &subscriber())
        .start()
        .await?;
    copy.promote().await?;

    let is_paused = async || {
        let problem = staging.relay_problem("db");
        ensure!(
            problem.as_ref().is_some_and(|it| it.contains("copy")),
            "{problem:?}"
        );
        Ok(())
    };
    until(is_paused).await?;
    let publish = |units| {
        format!(
            "INSERT INTO accede_outbox (topic, body) VALUES ('order.placed', '{units}') RETURNING 1::int8"
        )
    };
    query(&copy.url(), &publish(50)).await?;
    query(&live.url(), &publish(1)).await?;
    let is = async |url: &str, sql: &str, expected| {
        until(async || {
            let found = query(url, sql).await?;
            ensure!(found == Some(expected), "{sql}: {found:?}");
            Ok(())
        })
        .await
    };
    let waiting = "SELECT count(*) FROM accede_outbox";
    is(&live.url(), waiting, 0).await?;

    let _receiver = agent(&live.url())
        .subscriber("db", &subscriber())
        .start()
        .await?;
    is(&live.url(), super::COUNT, 99).await?;
    is(&copy.url(), super::COUNT, 100).await?;
    is(&copy.url(), waiting, 1).await
}
