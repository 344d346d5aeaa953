//! Tests named locks and sequences across leader changes.

use accede_tm_client::{Error, Options, TransactionClient};
use anyhow::Result;

use crate::{
    logs::{Log, runs},
    world::{SOON, World},
};

async fn lock_and_its_waiters_survive_a_failover(log: Log) -> Result<()> {
    let mut world = World::on(log).await?;
    let leader = world.start_all().await?;
    let client = TransactionClient::connect(world.url(leader)).await?;
    let lock = client.lock("job").await?;
    let work = lock.run(client.begin(Options::new("work"))).await??;
    let waiter = tokio::spawn(client.lock("job").wait(SOON).into_future());
    world.until_says("lock list --waited-for", "job").await?;
    let number = client.sequence("invoice", 0).next().await?;
    world.kill(leader);

    work.commit().await?;
    let third = client.lock("job").try_now().await;
    assert!(matches!(third, Err(Error::LockBusy { .. })), "{third:?}");
    assert!(!waiter.is_finished());
    assert!(client.sequence("invoice", 0).next().await? > number);
    let token = lock.token();
    lock.release().await?;
    assert!(waiter.await??.token() > token);
    Ok(())
}
runs!(lock_and_its_waiters_survive_a_failover: on_raft, on_postgres);
