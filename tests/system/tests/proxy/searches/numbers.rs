//! Requests that take the next free number without a lock, and that a wait must not bring closer together.

use std::time::Duration;

use accede_proto::{Xid, v1::Status};
use accede_rm_agent::{is_retryable, limits::SEARCH_PATIENCE};
use accede_tests::clock;
use anyhow::Result;
use futures_util::future::try_join_all;

use super::{
    shop::{Route, Server, Shop, Step, Style, step},
    undecided,
};

/// How long after the first request the second arrives.
const DISTANCE: Duration = Duration::from_millis(300);

const TABLES: &str = "
CREATE TABLE invoice (id bigint PRIMARY KEY, number bigint NOT NULL);
CREATE TABLE rate (id bigint PRIMARY KEY)";
const NEXT: &str = "SELECT coalesce(max(number), 0) + 1 FROM invoice";

/// Returns the number that it has taken.
async fn take(route: &Route, xid: Xid, style: Style, (id, first): (i64, &[Step])) -> Result<i64> {
    let program = |results: &[Vec<i64>]| match results.get(first.len()..) {
        None => first.get(results.len()).cloned(),
        Some([]) => Some(step(NEXT, &[])),
        Some([next]) => Some(step("INSERT INTO invoice VALUES (?, ?)", &[id, next[0]])),
        Some(_) => None,
    };
    Ok(route.run(Some(xid), style, program).await?[first.len()][0])
}

pub(super) async fn requests_that_wait_for_one_writer_take_different_numbers(
    server: Server,
) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    for (round, style) in (0..).zip(Style::ALL) {
        let [one, other] = [0, 1].map(|it| &shop.routes[(it + round as usize / 2) % 2]);
        let (id, first, second) = (3 * round, shop.begin().await?, shop.begin().await?);
        let insert = format!("INSERT INTO invoice VALUES ({id}, {id})");
        let writer = undecided(&shop, one, &[&insert]).await?;
        let began = clock::now();
        let (ahead, behind) = tokio::try_join!(
            async {
                let number = take(one, first, style, (id + 1, &[])).await?;
                let written = clock::now();
                shop.commit(first).await?;
                anyhow::Ok((number, written))
            },
            async {
                shop.until_awaited(writer).await?;
                tokio::time::sleep(DISTANCE).await;
                let decision = async {
                    let awaited = shop.until_searches_await(writer, 2);
                    // On a busy machine, the first stops waiting before the second begins.
                    tokio::time::timeout(SEARCH_PATIENCE, awaited)
                        .await
                        .unwrap_or(Ok(()))?;
                    let decided = clock::now();
                    shop.commit(writer).await.map(|_| decided)
                };
                let taken = tokio::try_join!(take(other, second, style, (id + 2, &[])), decision)?;
                shop.commit(second).await.map(|_| taken)
            }
        )?;
        // On a busy machine, they could collide on a direct connection too.
        let is_slow = ahead.1 - began >= SEARCH_PATIENCE || ahead.1 - behind.1 >= DISTANCE;
        assert!(
            is_slow || (ahead.0, behind.0) == (id + 1, id + 2),
            "{style:?}: {ahead:?}, {behind:?}"
        );
    }
    Ok(())
}

pub(super) async fn query_with_a_fixed_snapshot_leaves_the_wait_to_the_commit(
    server: Server,
) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let mut first = vec![step("SELECT count(*) FROM rate", &[])];
    if let Server::Postgres = server {
        first.insert(
            0,
            step("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", &[]),
        );
    }
    let (route, style) = (&shop.routes[1], Style::ALL[3]);
    let writer = undecided(&shop, route, &["INSERT INTO invoice VALUES (1, 1)"]).await?;
    let (second, third) = (shop.begin().await?, shop.begin().await?);
    assert_eq!(take(route, second, style, (2, &first)).await?, 2);
    assert_eq!(take(route, third, style, (3, &first)).await?, 3);

    shop.roll_back(writer).await?;
    for xid in [second, third] {
        assert_eq!(shop.commit(xid).await?, Status::RolledBack);
    }
    Ok(())
}

/// The last request waits for longer than a search's patience, but no writer takes that long.
pub(super) async fn long_queue_does_not_roll_back_in_a_chain(server: Server) -> Result<()> {
    const PAYMENT: Duration = Duration::from_millis(200);
    let shop = Shop::new(server, TABLES).await?;
    let first = undecided(
        &shop,
        &shop.routes[0],
        &["INSERT INTO invoice VALUES (0, 0)"],
    )
    .await?;
    let began = clock::now();
    let request = async |id: u32| {
        tokio::time::sleep(id * Duration::from_millis(20)).await;
        let (xid, route) = (shop.begin().await?, &shop.routes[id as usize % 2]);
        let taken = take(route, xid, Style::ALL[0], (id.into(), &[])).await;
        let written = clock::now();
        tokio::time::sleep(PAYMENT).await;
        let is_declined = id.is_multiple_of(3);
        // A request that comes at the same moment as a writer is in no queue, and may meet a conflict.
        let has_raced = match taken {
            Err(error) if !error.downcast_ref().is_some_and(is_retryable) => return Err(error),
            taken => taken.is_err(),
        };
        let has_failed = if has_raced || is_declined {
            shop.roll_back(xid).await?;
            false
        } else {
            shop.commit(xid).await? != Status::Committed
        };
        anyhow::Ok(([written, clock::now()], has_failed))
    };
    let decision = async {
        shop.until_awaited(first).await?;
        shop.commit(first).await
    };
    let (requests, _) = tokio::try_join!(try_join_all((1..=12).map(request)), decision)?;

    // On a busy machine, one step may have taken too long.
    let mut times = Vec::from_iter(requests.iter().flat_map(|it| it.0).chain([began]));
    times.sort();
    let was_slow = times
        .windows(2)
        .any(|it| it[1] - it[0] >= SEARCH_PATIENCE / 2);
    assert!(was_slow || requests.iter().all(|it| !it.1), "{requests:?}");
    Ok(())
}

/// The two writers together take longer than a search's patience, but neither does alone.
pub(super) async fn query_that_runs_again_waits_for_the_next_writer(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let (route, searcher) = (&shop.routes[0], shop.begin().await?);
    let first = undecided(&shop, route, &["INSERT INTO invoice VALUES (1, 1)"]).await?;
    let rollbacks = async {
        let began = clock::now();
        shop.until_awaited(first).await?;
        let second = undecided(&shop, route, &["INSERT INTO invoice VALUES (2, 2)"]).await?;
        tokio::time::sleep(SEARCH_PATIENCE * 3 / 5).await;
        let middle = clock::now();
        shop.roll_back(first).await?;
        let first_took = clock::now() - began;
        tokio::time::sleep(SEARCH_PATIENCE * 3 / 5).await;
        shop.roll_back(second).await?;
        anyhow::Ok(first_took.max(clock::now() - middle))
    };
    let search = take(&shop.routes[1], searcher, Style::ALL[0], (3, &[]));
    let (number, longest) = tokio::join!(search, rollbacks);
    // On a busy machine, one writer may have taken too long.
    if longest? < SEARCH_PATIENCE {
        assert_eq!(number?, 1);
        assert_eq!(shop.commit(searcher).await?, Status::Committed);
    }
    Ok(())
}
