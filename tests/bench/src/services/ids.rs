//! Measures how fast one thread generates ids.

use std::hint::black_box;

use accede_tm_client::TransactionClient;
use anyhow::Result;
use uuid::Uuid;

use super::Variant;
use crate::clock;

/// The number of ids per round. All rounds together must stay within the 30 million ids by which a
/// worker's lease lets it run ahead of the clock.
const BURST: u32 = 2_000_000;

fn variant<T>(name: &'static str, next: impl AsyncFn() -> Result<T> + Clone + 'static) -> Variant {
    let measure = move |_| {
        let next = next.clone();
        Box::pin(async move {
            let began = clock::now();
            for _ in 0..BURST {
                black_box(next().await?);
            }
            Ok(f64::from(BURST) / (clock::now() - began).as_secs_f64())
        }) as _
    };
    (name, Box::new(measure))
}

pub(super) async fn variants(client: &TransactionClient) -> Result<Vec<Variant>> {
    let (ids, sequence) = (client.ids().await?, client.sequence("bench", 0));
    Ok(vec![
        variant("Accede's ids", async move || Ok(ids.next()?)),
        variant("UUIDv7", async || Ok(Uuid::now_v7())),
        variant("a sequence", async move || Ok(sequence.next().await?)),
    ])
}
