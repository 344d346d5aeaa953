use rdkafka::{
    ClientConfig,
    admin::{
        AdminClient, AdminOptions, AlterConfig, NewTopic, ResourceSpecifier, TopicReplication,
    },
};

use super::*;

#[tokio::test]
async fn promises_are_kept_and_topics_that_lose_are_refused() -> Result<()> {
    let mut server = Server::new("kafka").await?;
    let shop = Shop::new(&format!("kafka://{}", server.address())).await?;
    shop.is_refused("does not exist").await?;
    let admin: AdminClient<_> = ClientConfig::new()
        .set("bootstrap.servers", server.address())
        .create()?;
    let topic = |name| NewTopic::new(name, 3, TopicReplication::Fixed(1));
    let forced = |name| topic(name).set("flush.messages", "1");
    let topics = [
        topic(TOPIC),
        forced("order.noted"),
        forced("small").set("max.message.bytes", "2000"),
        forced("last").set("cleanup.policy", "compact"),
    ];
    admin.create_topics(&topics, &AdminOptions::new()).await?;
    shop.is_refused("memory of one machine").await?;
    let change = AlterConfig::new(ResourceSpecifier::Topic(TOPIC)).set("flush.messages", "1");
    admin.alter_configs([&change], &AdminOptions::new()).await?;
    drop(admin);
    until(async || Ok(shop.broker.receiver(TOPIC, "look").await?)).await?;
    let odd = [
        ("small", 3_000),
        ("small", 1),
        ("last", 1),
        ("missing", 1),
        ("no name", 1),
    ];
    assert_eq!(
        shop.answers(&odd).await?,
        ["never", "ok", "later", "later", "later"]
    );
    shop.keeps_its_promises(&mut server).await
}
