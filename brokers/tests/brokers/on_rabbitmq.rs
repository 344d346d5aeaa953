use lapin::Connection;

use super::*;

#[tokio::test]
async fn promises_are_kept_and_queues_that_lose_are_refused() -> Result<()> {
    let mut server = Server::new("rabbitmq").await?;
    let url = format!("amqp://{}", server.address());
    let shop = Shop::new(&format!("{url}/")).await?;
    let connection =
        until(async || Ok(Connection::connect(&url, Default::default()).await?)).await?;
    let channel = connection.create_channel().await?;
    channel
        .queue_declare(
            "stock.reserve".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    shop.is_refused("could lose messages").await?;
    channel
        .queue_delete("stock.reserve".into(), Default::default())
        .await?;
    drop(shop.broker.receiver("heard", "hears").await?);
    let mixed = [("heard", 1), ("nobody", 1)].repeat(50);
    assert_eq!(shop.answers(&mixed).await?, ["ok", "unheard"].repeat(50));
    shop.keeps_its_promises(&mut server).await
}
