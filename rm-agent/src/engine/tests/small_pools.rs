//! Tests more clients than connections, all contending for the same rows.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{
    Fixture, inside,
    registrar::TestRegistrar,
    run,
    xa::{SOON, Server},
    xid,
};
use crate::engine::AtPool;

const TABLES: &str = "
CREATE TABLE stock (product BIGINT PRIMARY KEY, count BIGINT NOT NULL);
CREATE TABLE item (id BIGINT PRIMARY KEY, product BIGINT);
INSERT INTO stock VALUES (1, 1000), (2, 1000), (3, 1000);";

const CUSTOMERS: u64 = 40;

/// The first XID number, above those that other tests use.
const FIRST: u64 = 100_000;

async fn write<DB: Server>(pool: &AtPool<DB>, sql: &str) -> Result<u64, sqlx::Error> {
    pool.run(|tx| {
        let sql = sql.to_owned();
        Box::pin(async move { run(tx, &sql).await })
    })
    .await
}

/// Buys one unit of a contended product, in two branches.
async fn buy<DB: Server>(
    pool: &AtPool<DB>,
    registrar: &TestRegistrar,
    number: u64,
) -> Result<u64, sqlx::Error> {
    let (id, product) = (xid(number), number % 3 + 1);
    let take = format!("UPDATE stock SET count = count - 1 WHERE product = {product}");
    let note = format!("INSERT INTO item VALUES ({number}, {product})");
    let bought = inside(id, async {
        write(pool, &take).await?;
        write(pool, &note).await
    });
    let bought = bought.await;
    registrar.end(id);
    bought
}

async fn all_buy<DB: Server>(connections: u32, first: u64) {
    let f = Fixture::<DB>::with(TABLES, |builder| builder.max_connections(connections)).await;
    *f.registrar.waits.lock() = true;
    let all = (first..first + CUSTOMERS).map(|number| {
        let (pool, registrar) = (f.pool.clone(), Arc::clone(&f.registrar));
        tokio::spawn(async move { buy(&pool, &registrar, number).await })
    });
    let all = timeout(SOON, join_all(all)).await;
    let failed: Vec<String> = all
        .expect("all customers finish")
        .into_iter()
        .filter_map(|bought| bought.expect("no panic").err())
        .map(|error| error.to_string())
        .collect();
    assert!(failed.is_empty(), "{failed:?}");
    let left: i64 = f.numbers("SELECT count FROM stock").await.iter().sum();
    assert_eq!(left, 3000 - CUSTOMERS.cast_signed());
    assert_eq!(f.dump("item").await.len(), CUSTOMERS as usize);
}

pub(super) async fn contended_transactions_all_complete_with_two_connections<DB: Server>() {
    all_buy::<DB>(2, FIRST).await;
}

pub(super) async fn contended_transactions_all_complete_with_one_connection<DB: Server>() {
    all_buy::<DB>(1, FIRST + CUSTOMERS).await;
}
