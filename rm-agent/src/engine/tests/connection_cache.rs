//! Tests the caching of connections between transactions.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use sqlx::pool::PoolOptions;
use tokio::time::{sleep, timeout};

use super::{
    Fixture, STOCK, TestDatabase, network, run,
    xa::{SOON, Server},
};
use crate::{engine::AtPool, limits};

async fn transaction<DB: TestDatabase>(pool: &AtPool<DB>) {
    let mut tx = pool.begin_plain().await.expect("begins");
    run(
        &mut tx,
        "UPDATE stock SET count = count + 1 WHERE product = 1",
    )
    .await
    .expect("updates");
    tx.commit().await.expect("commits");
}

/// Creates a fixture whose pool has one connection.
async fn fixture<DB: TestDatabase>() -> Fixture<DB> {
    Fixture::with(STOCK, |builder| builder.max_connections(1)).await
}

pub(super) async fn reusing_a_cached_connection_costs_no_round_trip<DB: Server>() {
    let f = fixture::<DB>().await;
    let (url, network) = network::start(&f.url).await;
    let pool = f.another(&url, |builder| builder.max_connections(1));
    let mut least = usize::MAX;
    // Take the fewest round trips of several transactions, because a connection that went back to
    // sqlx's pool meanwhile costs a ping.
    for _ in 0..limits::LOANS - 1 {
        transaction(&pool).await;
        least = least.min(network.take_trips());
    }
    assert_eq!(least, 3, "BEGIN, UPDATE, COMMIT");
}

pub(super) async fn idle_cached_connection_returns_to_the_pool<DB: TestDatabase>() {
    let f = fixture::<DB>().await;
    transaction(&f.pool).await;
    let unused = async {
        while f.pool.plain().num_idle() == 0 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(SOON, unused).await.expect("given back");
}

pub(super) async fn busy_connection_cache_does_not_starve_the_plain_pool<DB: TestDatabase>() {
    let f = fixture::<DB>().await;
    let stop = Arc::new(AtomicBool::new(false));
    let busy = {
        let (pool, stop) = (f.pool.clone(), Arc::clone(&stop));
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                transaction(&pool).await;
            }
        })
    };
    for _ in 0..3 {
        let other = timeout(SOON, f.pool.plain().acquire()).await;
        drop(other.expect("acquired in time").expect("a connection"));
    }
    stop.store(true, Ordering::Relaxed);
    busy.await.expect("no panic");
}

pub(super) async fn all_transactions_waiting_for_one_connection_complete<DB: TestDatabase>() {
    let f = fixture::<DB>().await;
    let all = join_all((0..40).map(|_| transaction(&f.pool)));
    let all = timeout(SOON, all).await;
    all.expect("all transactions complete");
    assert_eq!(f.stock().await[0], "1,50,a");
}

pub(super) async fn application_release_hook_runs_after_every_transaction<DB: Server>() {
    let f = fixture::<DB>().await;
    let came_back = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&came_back);
    let options = PoolOptions::new()
        .max_connections(1)
        .after_release(move |_, _| {
            counter.fetch_add(1, Ordering::SeqCst);
            Box::pin(std::future::ready(Ok(true)))
        });
    let pool = f.another(&f.url, |builder| builder.pool_options(options));
    for count in 1..=3 {
        transaction(&pool).await;
        let told = async {
            while came_back.load(Ordering::SeqCst) < count {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(SOON, told).await.expect("told");
    }
}
