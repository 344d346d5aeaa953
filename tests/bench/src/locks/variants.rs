//! Measures acquiring and releasing uncontended locks.

use std::{sync::Arc, time::Duration};

use accede_test_servers::broker::Server;
use accede_tm_client::TransactionClient;
use anyhow::Result;
use locks_example::{on_redis, on_zookeeper};
use parking_lot::Mutex;

use super::{ROUND, Variant};
use crate::{repeat, report::progress};

/// Builds a benchmark variant whose callers each repeat the operation `once` on their own lock
/// name. The lock server `server` runs for as long as the variant exists.
fn variant<F>(
    name: &'static str,
    server: Option<Server>,
    once: impl Fn(String) -> F + Clone + Send + 'static,
) -> Variant
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let measure = move |callers| {
        let (_runs, once) = (&server, once.clone());
        let free = Arc::new(Mutex::new(Vec::from_iter(0..callers)));
        Box::pin(repeat::per_second(callers, ROUND, move || {
            let (number, free) = (free.lock().pop().unwrap_or_default(), Arc::clone(&free));
            let done = once(format!("job-{number}"));
            async move { done.await.map(|()| free.lock().push(number)) }
        })) as _
    };
    (name, Box::new(measure))
}

pub(super) async fn all(client: &TransactionClient) -> Result<Vec<Variant>> {
    let client = client.clone();
    let mut variants = vec![variant("Accede", None, move |name| {
        let lock = client.lock(name);
        async move { Ok(lock.await?.release().await?) }
    })];
    let start = async |kind| {
        Server::new(kind)
            .await
            .inspect_err(|error| progress(format!("skipping {kind}: {error}")))
    };
    if let Ok(server) = start("redis").await {
        let redis = redis::Client::open(format!("redis://{}", server.address()))?
            .get_multiplexed_async_connection()
            .await?;
        variants.push(variant("Redis", Some(server), move |name| {
            let redis = redis.clone();
            async move {
                on_redis::take(redis, &name, Duration::from_secs(15))
                    .await?
                    .release
                    .await
            }
        }));
    }
    if let Ok(server) = start("zookeeper").await {
        let zookeeper = zookeeper_client::Client::connect(&server.address()).await?;
        variants.push(variant("ZooKeeper", Some(server), move |name| {
            let zookeeper = zookeeper.clone();
            async move { on_zookeeper::take(&zookeeper, &name).await?.release.await }
        }));
    }
    Ok(variants)
}
