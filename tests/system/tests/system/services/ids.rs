//! Tests ids and sequences.

use std::collections::BTreeSet;

use accede_tm_client::{Options, TransactionClient};
use anyhow::Result;

use super::Fixture;

#[tokio::test(flavor = "multi_thread")]
async fn ids_and_sequence_numbers_stay_unique_across_crashes() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let (mut ids, mut numbers) = (BTreeSet::new(), BTreeSet::new());
    let (old_ids, old_sequence) = (
        fixture.client.ids().await?,
        fixture.client.sequence("invoice", 1_000),
    );
    for _ in 0..3 {
        let client = TransactionClient::connect(fixture.daemon.url()).await?;
        for maker in [&old_ids, &client.ids().await?] {
            let made = (0..20_000)
                .map(|_| maker.next())
                .collect::<Result<Vec<_>, _>>()?;
            assert!(made.is_sorted());
            assert!(
                made.into_iter()
                    .all(|id| ids.insert(id) && i64::try_from(id).is_ok())
            );
        }
        for sequence in [&old_sequence, &client.sequence("invoice", 1_000)] {
            for _ in 0..500 {
                assert!(numbers.insert(sequence.next().await?));
            }
        }
        client.shutdown().await;
        fixture = fixture.crash().await?;
    }
    assert_eq!(numbers.first(), Some(&1_001));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_are_generated_while_the_coordinator_is_down() -> Result<()> {
    let fixture = Fixture::new().await?;
    let ids = fixture.client.ids().await?;
    let xid = fixture.client.begin(Options::new("order")).await?.xid();
    fixture.daemon.kill()?;
    // Ids use a different worker id than XIDs.
    let worker = |id: u64| id % (1 << 13);
    assert_ne!(worker(ids.next()?), worker(xid.as_u64()));
    Ok(())
}
