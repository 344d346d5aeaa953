//! Tests how `tx why` and the console describe named locks and sagas whose steps are URLs.

use accede_proto::v1::{TakeLockRequest, locks_client::LocksClient};
use accede_tests::eventually;
use anyhow::Result;

use crate::fixture::{Fixture, TIMEOUT, assert_has, spawn};

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_compensation_holds_back_earlier_steps() -> Result<()> {
    let fixture = Fixture::open(&[]).await?;
    let xid = fixture.saga("trip", &["flight", "hotel"]).await?;
    fixture.until("stuck", 1).await?;
    let (why, page) = (
        fixture.output_of(&["tx", "why", &xid])?,
        fixture.page(&format!("/tx/{xid}")).await?,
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

    fixture.output_of(&[
        "tx", "repair", &xid, "accept", "--by", "ann", "--reason", "it stays",
    ])?;
    fixture.until("rolled-back", 1).await?;
    assert_has(
        &fixture.output_of(&["tx", "why", &xid])?,
        &["it was not undone"],
    );
    assert!(
        !fixture
            .output_of(&["tx", "show", &xid])?
            .contains("hotel: compensated")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn running_saga_step_with_a_url_is_described_as_a_call_from_the_coordinator() -> Result<()> {
    let fixture = Fixture::open(&[]).await?;
    let xid = fixture.saga("trip", &["slow"]).await?;
    eventually("the compensation is called", TIMEOUT, async || {
        let why = fixture.output_of(&["tx", "why", &xid]).ok()?;
        why.contains("/slow is being compensated: attempt 2 is a call from the coordinator")
            .then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_that_a_held_named_lock_waits_for_its_holder_to_release_it() -> Result<()> {
    assert_eq!(accede_explain::words::LOCKS, accede_core::LOCKS);
    let fixture = Fixture::open(&[]).await?;
    let mut locks = LocksClient::connect(fixture.daemon.url()).await?;
    let take = TakeLockRequest {
        name: "month-end".to_owned(),
        term_ms: 600_000,
        wait_ms: 60_000,
        ..TakeLockRequest::default()
    };
    locks.take(take.clone()).await?;
    tokio::spawn(async move { locks.take(take).await });
    let page = eventually("a second request waits", TIMEOUT, async || {
        let page = fixture.page("").await.ok()?;
        page.contains("the named lock, behind").then_some(page)
    })
    .await?;
    assert_has(&page, &["its holder to release this named lock"]);
    assert!(!page.contains("its application"), "{page}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn callback_prefix_that_resembles_a_network_gets_a_warning_at_the_start() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let settings = ["--saga-callbacks", "http://127.0.0.0:8000/8"];
    let daemon = spawn(folder.path(), &settings)?.serving(TIMEOUT).await?;
    eventually("the log has the warning", TIMEOUT, async || {
        let log = daemon.output();
        log.contains("/8 is read as a path").then_some(())
    })
    .await
}
