//! Tests how `tx why` and the console describe named locks and sagas whose steps are URLs.

use accede_proto::v1::{TakeLockRequest, locks_client::LocksClient};
use accede_tests::eventually;
use anyhow::Result;

use crate::site::{SOON, Site, assert_has};

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_compensation_holds_back_earlier_steps() -> Result<()> {
    let site = Site::open(&[]).await?;
    let xid = site.saga("trip", &["flight", "hotel"]).await?;
    site.until("stuck", 1).await?;
    let (why, page) = (
        site.says(&["tx", "why", &xid])?,
        site.page(&format!("/tx/{xid}")).await?,
    );
    for text in [&why, &page] {
        assert_has(
            text,
            &[
                "/flight is done, and its compensation is waiting for that of step hotel.",
                "/hotel is stuck in its compensation",
                "records the branch as accepted",
                "records the branch as skipped",
            ],
        );
        assert!(!text.contains("agent"), "{text}");
    }
    assert_has(&page, &["done, to compensate", "failed, compensated"]);

    site.says(&[
        "tx", "repair", &xid, "accept", "--by", "ann", "--reason", "it stays",
    ])?;
    site.until("rolled-back", 1).await?;
    assert_has(&site.says(&["tx", "why", &xid])?, &["it was not undone"]);
    assert!(
        !site
            .says(&["tx", "show", &xid])?
            .contains("hotel: compensated")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_under_way_has_no_agent() -> Result<()> {
    let site = Site::open(&[]).await?;
    let xid = site.saga("trip", &["slow"]).await?;
    eventually("the compensation is called", SOON, async || {
        let why = site.says(&["tx", "why", &xid]).ok()?;
        why.contains("/slow is being compensated: attempt 2 is a call from the coordinator")
            .then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_lock_waits_for_its_holder() -> Result<()> {
    assert_eq!(accede_explain::words::LOCKS, accede_core::LOCKS);
    let site = Site::open(&[]).await?;
    let mut locks = LocksClient::connect(site.daemon.url()).await?;
    let take = TakeLockRequest {
        name: "month-end".to_owned(),
        term_ms: 600_000,
        wait_ms: 60_000,
        ..TakeLockRequest::default()
    };
    locks.take(take.clone()).await?;
    tokio::spawn(async move { locks.take(take).await });
    let page = eventually("a second request waits", SOON, async || {
        let page = site.page("").await.ok()?;
        page.contains("the named lock, behind").then_some(page)
    })
    .await?;
    assert_has(&page, &["its holder to release this named lock"]);
    assert!(!page.contains("its application"), "{page}");
    Ok(())
}
