//! Runs generated requests under a lock outside the database, which each releases before its decision.
//! Every result must equal that of a direct connection which runs only the committed requests.

use std::time::Duration;

use accede_proto::v1::Status;
use accede_rm_agent::{is_retryable, limits::SEARCH_PATIENCE};
use accede_tests::{clock, setting};
use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{sync::Mutex, time::sleep};

use super::{
    TABLES,
    shop::{Database, Server, Shop, Step, Style, step, steps},
};

const CLIENTS: i64 = 4;
const REQUESTS_PER_CLIENT: i64 = 25;

/// A search, and a write that depends on its result.
#[derive(Clone, Copy, Debug)]
struct Request {
    kind: u32,
    /// It is unique, and so serves as the key of a new row.
    id: i64,
    customer: i64,
    style: Style,
}

impl Request {
    const KINDS: u32 = 9;

    fn next(self, results: &[Vec<i64>]) -> Option<Step> {
        let Self { id, customer, .. } = self;
        let first = results.first().and_then(|rows| rows.first().copied());
        let note = |amount| step("INSERT INTO ledger VALUES (?, ?)", &[id, amount]);
        let place = |total| {
            step(
                "INSERT INTO orders (id, customer, status, total) VALUES (?, ?, 'new', ?)",
                &[id, customer, total],
            )
        };
        Some(match (self.kind, results.len()) {
            (0, 0) => step(
                "SELECT count(*) FROM orders WHERE customer = ? AND status = 'new'",
                &[customer],
            ),
            (0, 1) if first? < 3 => place(id % 50),
            (1, 0) => step(
                "SELECT coalesce(max(total), 0) FROM orders WHERE customer = ?",
                &[customer],
            ),
            (1, 1) => place(first? + 1),
            (2, 0) => step(
                "UPDATE orders SET status = 'paid' WHERE status = 'new' AND customer = ?",
                &[customer],
            ),
            (3, 0) => step(
                "SELECT id FROM orders WHERE total BETWEEN ? AND ? ORDER BY id",
                &[id % 40, id % 40 + 20],
            ),
            (3, 1) => step("DELETE FROM orders WHERE id = ?", &[first?]),
            (4, 0) => step("SELECT balance FROM customer WHERE id = ?", &[customer]),
            (4, 1) => step(
                "UPDATE customer SET balance = ? WHERE id = ?",
                &[first? - id % 7 - 1, customer],
            ),
            (5, 0) => step(
                "SELECT c.balance FROM orders o JOIN customer c ON c.id = o.customer WHERE o.total > ? ORDER BY o.id",
                &[id % 50],
            ),
            (5 | 6, 1) => note(results[0].iter().sum()),
            (6, 0) => step("SELECT total FROM open_orders ORDER BY id", &[]),
            (7, 0) => step(
                "INSERT INTO ledger VALUES (?, (SELECT balance FROM customer WHERE id = ?))",
                &[id, customer],
            ),
            (8, 0) => step(
                "SELECT c.id FROM customer c LEFT JOIN orders o ON o.customer = c.id AND o.status = 'new' \
                 WHERE o.id IS NULL ORDER BY c.id",
                &[],
            ),
            (8, 1) => step(
                "UPDATE orders SET customer = ?, status = 'new' WHERE customer = ?",
                &[first?, customer],
            ),
            _ => return None,
        })
    }
}

/// A request's place in the order of the lock, and its results.
type Committed = (u32, Request, Vec<Vec<i64>>);

async fn client(shop: &Shop, lock: &Mutex<u32>, seed: u64, number: i64) -> Result<Vec<Committed>> {
    let (mut random, mut committed) = (
        StdRng::seed_from_u64(seed * 100 + number.cast_unsigned()),
        Vec::new(),
    );
    for id in (0..REQUESTS_PER_CLIENT).map(|it| 100 + it * CLIENTS + number) {
        let request = Request {
            kind: random.random_range(0..Request::KINDS),
            id,
            customer: random.random_range(1..=3),
            style: Style::ALL[random.random_range(0..Style::ALL.len())],
        };
        let (route, xid) = (&shop.routes[random.random_range(0..2)], shop.begin().await?);
        let mut turn = lock.lock().await;
        *turn += 1;
        let (place, began) = (*turn, clock::now());
        let results = route
            .run(Some(xid), request.style, move |results: &[Vec<i64>]| {
                request.next(results)
            })
            .await;
        // On a busy machine, a search may have given up waiting. Then its request may fail.
        let was_slow = clock::now() - began >= SEARCH_PATIENCE;
        drop(turn);
        // This is the time that the request's other services take.
        sleep(Duration::from_millis(random.random_range(0..30))).await;
        // A second statement may meet a row whose writer has ended after the first.
        let keeps_snapshot = shop.server.keeps_snapshot(request.style);
        // A write may also meet a row whose undecided change does not matter to its search, and must then give
        // way to the undo.
        let is_expected = |error: &sqlx::Error| {
            is_retryable(error)
                && (keeps_snapshot || error.to_string().contains("HolderRollingBack"))
        };
        ensure!(
            was_slow || results.as_ref().err().is_none_or(is_expected),
            "seed {seed}, {request:?} on {route:?}: {results:?}"
        );
        match results.ok().filter(|_| !random.random_bool(0.3)) {
            Some(results) if shop.commit(xid).await? == Status::Committed => {
                committed.push((place, request, results))
            }
            Some(_) => ensure!(
                was_slow || keeps_snapshot,
                "seed {seed}: {request:?} could not commit"
            ),
            None => shop.roll_back(xid).await?,
        }
    }
    Ok(committed)
}

pub(super) async fn generated_requests_equal_a_direct_connection(server: Server) -> Result<()> {
    for seed in 0..setting("ACCEDE_TEST_SEEDS", 1) {
        let (shop, lock) = (Shop::new(server, TABLES).await?, Mutex::new(0));
        let clients = (0..CLIENTS).map(|number| client(&shop, &lock, seed, number));
        let mut committed = try_join_all(clients).await?.concat();
        committed.sort_by_key(|(place, ..)| *place);

        let direct = Database::new(server, TABLES).await?;
        for (_, request, results) in committed {
            let expected = direct
                .run(move |results: &[Vec<i64>]| request.next(results))
                .await?;
            assert_eq!(results, expected, "seed {seed}, {request:?}");
        }
        let contents = [
            "SELECT id * 1000000 + customer * 10000 + total FROM orders WHERE status = 'new' ORDER BY id",
            "SELECT id * 1000000 + customer * 10000 + total FROM orders ORDER BY id",
            "SELECT balance FROM customer ORDER BY id",
            "SELECT amount FROM ledger ORDER BY id",
        ];
        let contents = contents.map(|sql| step(sql, &[]));
        let expected = direct.run(steps(&contents)).await?;
        assert_eq!(
            shop.database.run(steps(&contents)).await?,
            expected,
            "seed {seed}"
        );
    }
    Ok(())
}
