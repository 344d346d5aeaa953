//! Tests named locks through the client library.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use accede_tm_client::{CommitError, Error, Options, RollBackCause, TransactionClient};
use anyhow::{Result, ensure};
use tokio::{task::JoinSet, time::timeout};

use super::{Fixture, SOON};

async fn is_busy(client: &TransactionClient, name: &str) -> bool {
    matches!(
        client.lock(name).try_now().await,
        Err(Error::LockBusy { .. })
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_stays_exclusive_and_tokens_increase_across_a_crash() -> Result<()> {
    let fixture = Fixture::new().await?;
    let (count, last_token) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let mut holders = JoinSet::new();
    for _ in 0..8 {
        let client = TransactionClient::connect(fixture.daemon.url()).await?;
        let (count, last_token) = (Arc::clone(&count), Arc::clone(&last_token));
        holders.spawn(async move {
            for _ in 0..25 {
                let lock = client.lock("counter").wait(SOON).await?;
                ensure!(last_token.swap(lock.token(), SeqCst) < lock.token());
                let read = count.load(SeqCst);
                // Put a round trip between the read and the write, so that overlapping holders
                // would lose updates.
                client.outcome(lock.xid()).await?;
                count.store(read + 1, SeqCst);
                lock.release().await?;
            }
            Ok(())
        });
    }
    let under_way = async || (count.load(SeqCst) > 20).then_some(());
    accede_tests::eventually("some have had their turn", SOON, under_way).await?;
    let _fixture = fixture.crash().await?;
    holders
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    assert_eq!(count.load(SeqCst), 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_locks_and_permits_allow_concurrent_holders() -> Result<()> {
    let fixture = Fixture::new().await?;
    let client = &fixture.client;
    let shared = || client.lock("report").shared().try_now();
    let _readers = (shared().await?, shared().await?);
    assert!(is_busy(client, "report").await);
    let permit = || client.lock("imports").permits(2).try_now();
    let (first, _second) = (permit().await?, permit().await?);
    assert!(matches!(permit().await, Err(Error::LockBusy { .. })));
    first.release().await?;
    permit().await?.release().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_reentrant_only_for_its_holder() -> Result<()> {
    let fixture = Fixture::new().await?;
    let client = &fixture.client;
    let outer = client.lock("job").await?;
    let inner = outer
        .run(async { client.lock("job").try_now().await })
        .await??;
    assert_eq!(inner.token(), outer.token());
    inner.release().await?;
    assert!(is_busy(client, "job").await);
    fixture
        .until_says("lock list --names", &outer.xid().to_string())
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_waiter_and_the_holder_frees_the_lock() -> Result<()> {
    let fixture = Fixture::new().await?;
    let holder = fixture.client.lock("job").await?;
    let waiter = tokio::spawn(fixture.client.lock("job").wait(SOON).into_future());
    fixture.until_says("lock list --waited-for", "job").await?;
    waiter.abort();
    drop(holder);
    Ok(fixture.client.lock("job").await?.release().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn request_canceled_at_any_moment_leaves_the_lock_free() -> Result<()> {
    let fixture = Fixture::new().await?;
    for yields in (0..200).map(|step| step * step / 10) {
        let moment = async {
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = fixture.client.lock("job").into_future() => {}
            () = moment => {}
        }
    }
    let last = fixture.client.lock("job").await?;
    // Any task may release the lock.
    Ok(tokio::spawn(last.release()).await??)
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_in_opposite_orders_is_refused_as_a_deadlock() -> Result<()> {
    let fixture = Fixture::new().await?;
    let client = &fixture.client;
    let (a, b) = (client.lock("a").await?, client.lock("b").await?);
    let cross = async |held: accede_tm_client::Lock, other: &str| {
        let wanted = async { client.lock(other).wait(10 * SOON).await.map(drop) };
        held.run(wanted).await?
    };
    let both = timeout(SOON, async { tokio::join!(cross(a, "b"), cross(b, "a")) }).await?;
    let ((Ok(()), Err(refused)) | (Err(refused), Ok(()))) = &both else {
        panic!("{both:?}");
    };
    assert!(refused.to_string().contains("deadlock"), "{refused}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_inside_a_transaction_is_refused() -> Result<()> {
    let fixture = Fixture::new().await?;
    let order = fixture.client.begin(Options::new("order")).await?;
    let refused = order
        .scope(async { fixture.client.lock("job").await })
        .await;
    assert!(
        matches!(refused, Err(Error::LockInTransaction { .. })),
        "{refused:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn work_under_a_revoked_lock_is_undone_before_the_next_holder_starts() -> Result<()> {
    let fixture = Fixture::new().await?;
    let (client, counter) = (&fixture.client, fixture.counter().await?);
    let lock = client.lock("job").await?;
    let work = lock.run(client.begin(Options::new("work"))).await??;
    work.scope(counter.add()).await?;
    assert_eq!(counter.get().await?, 1);
    fixture
        .accede(&format!("tx rollback {} --reason hangs", lock.xid()))
        .await?;
    let _next = client.lock("job").wait(SOON).await?;
    assert_eq!(counter.get().await?, 0);
    let refused = work.commit().await;
    assert!(
        matches!(&refused, Err(CommitError::RolledBack(how)) if how.cause == RollBackCause::LockLost),
        "{refused:?}"
    );
    let stopped = timeout(SOON, lock.run(std::future::pending::<()>())).await?;
    assert!(matches!(stopped, Err(Error::LockLost { .. })));
    assert!(matches!(lock.release().await, Err(Error::LockLost { .. })));
    assert!(
        is_busy(client, "job").await,
        "the former holder has released the lock of the next"
    );
    Ok(())
}
