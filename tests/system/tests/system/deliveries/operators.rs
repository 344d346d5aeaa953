//! Tests how an operator diagnoses and repairs undelivered messages.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use accede_rm_agent::{
    FencedTransaction,
    message::{HandlerError, Received},
    subscriber,
};

use super::*;

#[derive(Default)]
struct Shop {
    is_fixed: AtomicBool,
}

impl Shop {
    #[subscriber(topic = "placed", name = "stock")]
    async fn take(
        &self,
        tx: &mut FencedTransaction,
        order: Received<i64>,
    ) -> Result<(), HandlerError> {
        if order.body < 0 && !self.is_fixed.load(Ordering::SeqCst) {
            return Err(HandlerError::definite("sold out"));
        }
        Ok(record(tx, &order.body.to_string()).await?)
    }

    #[subscriber(topic = "placed.undeliverable", name = "orders")]
    async fn cancel(&self, tx: &mut FencedTransaction, order: Received<i64>) -> sqlx::Result<()> {
        record(
            tx,
            &format!("{} is {}", order.body, order.headers["dropped-because"]),
        )
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_message_is_explained_and_retried_or_dropped() -> Result<()> {
    let (f, shop) = (Fixture::new("").await?, Arc::new(Shop::default()));
    let agent = f
        .agent()
        .postgres("db", &f.url)
        .subscriber("db", &Shop::take_subscriber(&shop));
    let _agent = agent
        .subscriber("db", &Shop::cancel_subscriber(&shop))
        .start()
        .await?;
    for (key, body) in [("b", "4"), ("a", "-1"), ("a", "-2"), ("a", "3")] {
        f.write("placed", key, body.as_bytes()).await?;
    }
    let ids = f
        .until_listed("", &["person", "earlier_of_key", "earlier_of_key"])
        .await?;
    f.says(
        &format!("message why {}", ids[0].to_uppercase()),
        "sold out",
    )
    .await?;
    f.says(&format!("message why {}", ids[2]), &ids[0]).await?;
    f.says(&format!("message show {}", ids[1]), "body       -2")
        .await?;
    f.says(&format!("message show URL {}", ids[1]), "omit the URL")
        .await?;
    f.says(&format!("message retry {}", ids[1]), "is not stuck")
        .await?;
    f.says("message why something", "not a message id").await?;
    f.says("message list --key b", "No matching message")
        .await?;
    f.says("message list --limit 1", "More messages match")
        .await?;
    f.accede(&format!(
        "message drop {} --compensate --by ann --reason gone",
        ids[0]
    ))
    .await?;
    f.until_listed("", &["person", "earlier_of_key"]).await?;
    // Simulate a killed relay that sends the message again.
    let again = "INSERT INTO accede_outbox (message_id, topic, ordering_key, body) \
                 VALUES ($1::uuid, 'placed', 'a', '-2')";
    sqlx::query(again).bind(&ids[1]).execute(&f.pool).await?;
    f.until_listed("", &["person", "earlier_of_key", "earlier_of_key"])
        .await?;
    f.says(
        &format!(
            "message drop {} --compensate --by ann --reason gone",
            ids[1]
        ),
        "sent twice",
    )
    .await?;
    shop.is_fixed.store(true, Ordering::SeqCst);
    f.accede(&format!("message retry {}", ids[1])).await?;
    f.until_listed("", &[]).await?;
    assert_eq!(f.recorded().await?, ["4", "-1 is gone", "-2", "3"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unsendable_message_blocks_its_key_and_shows_in_the_metrics() -> Result<()> {
    let f = Fixture::new("").await?;
    // A message body that exceeds the size limit of a request to the coordinator.
    let large = vec![b'1'; 20 << 20];
    f.write("placed", "a", &large).await.expect_err("refused");
    // Tables of older versions do not have the size constraint.
    let older =
        "ALTER TABLE accede_outbox DROP CONSTRAINT accede_outbox_body_has_at_most_65536_bytes";
    sqlx::query(older).execute(&f.pool).await?;
    f.write("placed", "a", &large).await?;
    for (topic, key, body) in [
        ("placed", "a", b"2"),
        ("plcaed", "a", b"3"),
        ("placed", "b", b"4"),
    ] {
        f.write(topic, key, body).await?;
    }
    let _agent = f
        .agent()
        .postgres("db", &f.url)
        .subscriber("db", &Shop::take_subscriber(&Arc::default()))
        .start()
        .await?;
    let ids = f
        .until_listed("URL", &["person", "earlier_of_key", "relay"])
        .await?;
    f.says(&format!("message why URL {}", ids[0]), "20971520 bytes")
        .await?;
    let shown = async || {
        let metrics = reqwest::get(f.daemon.url() + "/metrics")
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        Some(metrics.contains("accede_outbox_messages{database=\"db\"} 3"))
    };
    eventually("the metrics count the messages", SOON, async || {
        shown().await?.then_some(())
    })
    .await?;
    f.says(
        "message drop URL --key a --yes --by ann --reason wrong",
        "Dropped 1 stuck message",
    )
    .await?;
    f.accede(&format!(
        "message drop URL {} --by ann --reason wrong",
        ids[2]
    ))
    .await?;
    eventually("the outbox is drained", SOON, async || {
        (!shown().await? && f.recorded().await.ok()? == ["4", "2"]).then_some(())
    })
    .await
}
