//! Checks that a message published by a branch waits for the global decision.

use accede_proto::{Xid, v1::Status};
use accede_test_servers::until;
use anyhow::{Context as _, Result};

use crate::fixture::{Fixture, TAKE};

/// The topic has no subscribers, so the relay deletes this message instead of sending it.
const PUBLISH: &str = "INSERT INTO accede_outbox (topic, ordering_key, body, may_go_unheard) \
                       VALUES ('a', gen_random_uuid(), '', true)";

async fn only_waiting(f: &Fixture, xid: Option<Xid>) -> Result<()> {
    let expected = xid.map_or(0, Xid::as_u64).cast_signed();
    until(async || {
        let found = f.number("SELECT coalesce(sum(coalesce(xid, 1)), 0) FROM accede_outbox");
        (found.await? == expected)
            .then_some(())
            .context("the outbox differs")
    })
    .await
}

#[tokio::test]
async fn a_message_waits_for_the_decision_even_if_its_branch_writes_nothing_else() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let ways: [&[&str]; 2] = [
        &[PUBLISH],
        &[
            "BEGIN ISOLATION LEVEL SERIALIZABLE",
            PUBLISH,
            "SAVEPOINT a",
            PUBLISH,
            "ROLLBACK TO a",
            TAKE,
            "COMMIT",
        ],
    ];
    for (way, commits) in ways.iter().flat_map(|way| [(way, false), (way, true)]) {
        let xid = f.begin().await?;
        proxy.client_in(xid).await?.ok(way).await?;
        // Publish a second message, outside the transaction. Once the relay has deleted it, the
        // relay must have skipped the first message, which waits for the decision.
        proxy.marked_client().await?.ok(&[PUBLISH]).await?;
        only_waiting(&f, Some(xid)).await?;
        if commits {
            assert_eq!(f.commit(xid).await?, Status::Committed)
        } else {
            f.roll_back(xid).await?
        }
        only_waiting(&f, None).await?;
    }
    Ok(())
}

#[tokio::test]
async fn message_that_would_bypass_the_decision_is_refused() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let mut lost = proxy.client().await?;
    assert_eq!(lost.run(PUBLISH).await?, "error 0A000, idle");
    lost.ok(&["SET accede.xid = 'local'", PUBLISH]).await?;
    let mut direct = f.client().await?;
    direct.set(xid).await?;
    assert!(direct.run(PUBLISH).await?.ends_with("error 0A000, idle"));
    direct
        .ok(&["ALTER TABLE accede_outbox DISABLE TRIGGER accede_outbox_hold"])
        .await?;
    let mut client = proxy.client_in(xid).await?;
    assert_eq!(client.run(PUBLISH).await?, "error 0A000, idle");
    assert!(
        client.error.contains("accede schema create"),
        "{}",
        client.error
    );
    accede_rm_agent::schema::create(&f.url).await?;
    let xid = f.begin().await?;
    proxy.client_in(xid).await?.ok(&[PUBLISH]).await?;
    only_waiting(&f, Some(xid)).await
}
