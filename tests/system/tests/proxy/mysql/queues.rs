//! Waits for turns end with their reasons.

use accede_proto::v1::Status;
use anyhow::Result;

use super::{Fixture, TAKE};

const TAKE_SECOND: &str = "UPDATE stock SET count = count - 1 WHERE product = 2";

#[tokio::test]
async fn write_does_not_run_if_its_client_has_hung_up_while_it_waited() -> Result<()> {
    let f = Fixture::new(&["--lock-wait", "10m"]).await?;
    let (owner, waiter) = (f.undecided().await?, f.begin().await?);
    let mut client = f.client_in(waiter).await?;
    client.start(TAKE).await?;
    f.until_queued(waiter, 1).await?;
    drop(client);
    assert_eq!(f.ended(waiter).await?, Status::RolledBack);
    assert_eq!(f.commit(owner).await?, Status::Committed);
    assert_eq!(f.count().await?, "99");
    Ok(())
}

#[tokio::test]
async fn deadlock_has_one_victim() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (older, younger) = (f.undecided().await?, f.begin().await?);
    let (mut surviving, mut victim) = (f.client_in(older).await?, f.client_in(younger).await?);
    victim.run(TAKE_SECOND).await?;
    surviving.start(TAKE_SECOND).await?;
    f.until_queued(older, 1).await?;
    assert!(victim.run(TAKE).await.is_err());
    f.roll_back(younger).await?;
    surviving.finish().await?;
    assert_eq!(f.commit(older).await?, Status::Committed);
    Ok(())
}
