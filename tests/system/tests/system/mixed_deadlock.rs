//! Tests a deadlock that spans the coordinator's locks and PostgreSQL's, with a real daemon and
//! database.

use std::time::Duration;

use accede_proto::v1::{
    ListRowLocksRequest, Mode, RegisterBranch, RequestId, branches_client::BranchesClient,
    operator_client::OperatorClient,
};
use accede_rm_agent::{Error, RefusalCode, is_retryable};
use accede_tests::clock;
use accede_tm_client::Options;

use crate::stock::{Fixture, RESOURCE, SOON, take};

/// The lock wait limit of every branch. It is long, so that it expires only if nothing else ends
/// the wait.
const LOCK_WAIT: Duration = Duration::from_secs(8);

/// X holds the row lock on product 1. Y has product 2 locked in the database and waits at the
/// coordinator for product 1. Then X wants product 2.
#[tokio::test(flavor = "multi_thread")]
async fn deadlock_is_broken_before_any_timeout() -> anyhow::Result<()> {
    let s = Fixture::new(|pool| pool.lock_wait(LOCK_WAIT)).await?;
    let x = s.transactions.begin(Options::new("x")).await?;
    let y = s.transactions.begin(Options::new("y")).await?;
    let mut first = s.pool.begin_in(x.xid()).await?;
    take(&mut first, 1).await?;
    first.commit().await?;

    let mut waiting = s.pool.begin_in(y.xid()).await?;
    take(&mut waiting, 2).await?;
    take(&mut waiting, 1).await?;
    let waiting = tokio::spawn(waiting.commit());
    s.waits_at_the_coordinator(y.xid()).await?;

    let began = clock::now();
    let mut second = s.pool.begin_in(x.xid()).await?;
    take(&mut second, 2).await?;
    second.commit().await?;
    let took = clock::now() - began;
    let refused = waiting.await?.expect_err("the waiter must abort");
    assert!(took >= Duration::from_millis(100), "{took:?}: no deadlock");
    let Some(Error::Refused(why)) = Error::from_sqlx(&refused) else {
        panic!("{refused}");
    };
    assert_eq!(why.code, RefusalCode::HolderBlocked);
    assert_eq!(why.holder, Some(x.xid()));
    assert!(is_retryable(&refused));

    x.commit().await?;
    // The retry succeeds, because X has released its locks.
    let mut again = s.pool.begin_in(y.xid()).await?;
    take(&mut again, 2).await?;
    take(&mut again, 1).await?;
    again.commit().await?;
    y.commit().await?;
    assert_eq!(s.counts().await, [98, 98]);
    s.end().await;
    Ok(())
}

/// A deadlock across the coordinator's and the database's locks, in which the transaction that
/// waits at the coordinator does not report that it holds local locks. The coordinator cannot tell
/// it to abort, so the database's lock timeout breaks the cycle.
#[tokio::test(flavor = "multi_thread")]
async fn undetectable_deadlock_ends_with_the_lock_timeout() -> anyhow::Result<()> {
    let patience = Duration::from_millis(1_500);
    let s = Fixture::new(|pool| pool.lock_wait(patience)).await?;
    let x = s.transactions.begin(Options::new("x")).await?;
    let y = s.transactions.begin(Options::new("y")).await?;
    let mut first = s.pool.begin_in(x.xid()).await?;
    take(&mut first, 1).await?;
    first.commit().await?;

    let mut operator = OperatorClient::connect(s.url.clone()).await?;
    let listed = operator
        .list_row_locks(ListRowLocksRequest::default())
        .await?;
    let listed = listed.into_inner().row_locks.into_iter();
    let keys = listed.map(|lock| lock.key).collect();
    let mut local = s.pool.plain().begin().await?;
    sqlx::query("SELECT * FROM stock WHERE product = 2 FOR UPDATE")
        .execute(&mut *local)
        .await?;
    let waits = RegisterBranch {
        xid: y.xid().as_u64(),
        request: Some(RequestId {
            client: 7,
            sequence: 1,
        }),
        resource: RESOURCE.to_owned(),
        mode: Mode::At.into(),
        row_locks: keys,
        wait_limit_ms: 20_000,
        holds_local_locks: false,
        agent: 7,
        ..RegisterBranch::default()
    };
    let mut branches = BranchesClient::connect(s.url.clone()).await?;
    let waits = tokio::spawn(async move { branches.register(waits).await.map(drop) });
    s.waits_at_the_coordinator(y.xid()).await?;

    let began = clock::now();
    let mut second = s.pool.begin_in(x.xid()).await?;
    let error = take(&mut second, 2)
        .await
        .expect_err("the local lock wait times out");
    let took = clock::now() - began;
    assert!(
        matches!(
            Error::from_sqlx(&error),
            Some(Error::LocalLockTimedOut { .. })
        ),
        "{error}"
    );
    assert!(took >= patience / 2 && took < SOON, "{took:?}");
    second.rollback().await?;
    assert!(!waits.is_finished(), "the waiter was not aborted");

    x.rollback("a row was locked").await?;
    waits.await??;
    local.rollback().await?;
    y.rollback("never done").await?;
    s.end().await;
    Ok(())
}

/// Transaction X has changed an order line. Transaction Y has deleted the product that the line
/// referred to, but has not committed locally. The undo of X needs that product.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_delete_of_a_parent_row_yields_to_a_rollback() -> anyhow::Result<()> {
    let s = Fixture::new(|pool| pool.lock_wait(LOCK_WAIT)).await?;
    let lines = "CREATE TABLE line (id int PRIMARY KEY, product bigint REFERENCES stock);
                 INSERT INTO line VALUES (1, 2)";
    sqlx::raw_sql(lines).execute(s.pool.plain()).await?;
    for change in [
        "DELETE FROM line WHERE id = 1",
        "UPDATE line SET product = 1 WHERE id = 1",
    ] {
        let x = s.transactions.begin(Options::new("x")).await?;
        let y = s.transactions.begin(Options::new("y")).await?;
        let mut first = s.pool.begin_in(x.xid()).await?;
        sqlx::query(change).execute(&mut first).await?;
        first.commit().await?;

        let mut waiting = s.pool.begin_in(y.xid()).await?;
        sqlx::query("DELETE FROM stock WHERE product = 2")
            .execute(&mut waiting)
            .await?;
        let waiting = tokio::spawn(waiting.commit());
        s.waits_at_the_coordinator(y.xid()).await?;
        x.rollback("sold out").await?;
        let refused = waiting.await?.expect_err("the waiter must abort");
        let Some(Error::Refused(why)) = Error::from_sqlx(&refused) else {
            panic!("{refused}");
        };
        assert_eq!(why.code, RefusalCode::HolderRollingBack, "{change}");
        y.rollback("refused").await?;
        accede_tests::eventually("the line is back", SOON, async || {
            sqlx::query("SELECT FROM line WHERE product = 2")
                .fetch_one(s.pool.plain())
                .await
                .ok()
        })
        .await?;
    }
    s.end().await;
    Ok(())
}
