//! Tests PgBouncer in transaction mode behind the proxy, with fewer sessions than clients.

use accede_proto::v1::Status;
use accede_test_servers::postgres::Bouncer;
use anyhow::Result;

use crate::{fixture::Fixture, required::refuses_only_lost_writes};

#[tokio::test]
async fn branches_that_share_sessions_keep_their_own_xids() -> Result<()> {
    let f = Fixture::new().await?;
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 6").await;
    let refusal = f.spawn(&bouncer.url, &[])?.refusal().await?;
    assert!(refusal.contains("--behind-pooler"), "{refusal}");

    let proxy = f.proxy_to(&bouncer.url, &["--behind-pooler"]).await?;
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(proxy.marked_client().await?);
    }
    let work = async |product: usize, client: &mut crate::client::Client| -> Result<()> {
        let take = format!("UPDATE stock SET count = count - 1 WHERE product = {product}");
        let xid = f.begin().await?;
        client.ok(&[&take]).await?;
        client.set(xid).await?;
        client
            .ok(&[&take, "BEGIN", &take, "COMMIT", "SELECT 1"])
            .await?;
        assert_eq!(client.run("SELECT 1 / 0").await?, "error 22012, idle");
        assert_eq!(client.pipeline(&[&take]).answer().await?, "UPDATE 1, idle");
        client.ok(&["SET accede.xid = ''"]).await?;
        match product % 2 {
            0 => assert_eq!(f.commit(xid).await?, Status::Committed),
            _ => f.roll_back(xid).await?,
        }
        Ok(())
    };
    for _ in 0..3 {
        for (pair, clients) in clients.chunks_mut(2).enumerate() {
            let [odd, even] = clients else {
                unreachable!("there are eight")
            };
            tokio::try_join!(work(2 * pair + 1, odd), work(2 * pair + 2, even))?;
        }
    }
    let wrong =
        "SELECT count(*) FROM stock WHERE count <> CASE product % 2 WHEN 0 THEN 88 ELSE 97 END";
    assert_eq!(f.number(wrong).await?, 0);
    Ok(())
}

#[tokio::test]
async fn xid_can_be_required_without_a_setting_of_the_session() -> Result<()> {
    let f = Fixture::new().await?;
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 6").await;
    for mode in ["at", "xa"] {
        let flags = ["--behind-pooler", "--mode", mode];
        refuses_only_lost_writes(&f, &f.proxy_to(&bouncer.url, &flags).await?).await?;
    }
    Ok(())
}
