//! A scenario in which two orders each hold a row that the other needs.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use shop_api::{database::DatabaseKind, mode::ShopMode};
use tonic::{Code, Status};

use super::{PendingOrder, item, rolled_back, settled, settled_as};
use crate::{
    books::{CUP, TEAPOT},
    clients::Clients,
    shop::Shop,
    wait::until,
};

/// How long an order may take to start waiting for a row lock.
const WAITS_LIMIT: Duration = Duration::from_secs(15);
/// How long the first order waits for its lock before the second order completes the deadlock, so
/// that the two are not refused at the same moment.
const HEAD_START: Duration = Duration::from_millis(1_000);

pub(super) async fn run(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let there = [item(TEAPOT, 1), item(CUP, 1)];
    let back = [item(CUP, 1), item(TEAPOT, 1)];
    let mut first = PendingOrder::start(shop, "crossing-there", 4, &there);
    let mut second = PendingOrder::start(shop, "crossing-back", 5, &back);
    let first_paused = first.watch.reach(1).await?;
    let second_paused = second.watch.reach(1).await?;
    if matches!(
        shop.mode,
        ShopMode::Tcc | ShopMode::ThreePhase | ShopMode::Saga
    ) {
        // TCC, 3PC and sagas hold no locks between steps, so the orders do not conflict.
        drop((first_paused, second_paused));
        tokio::try_join!(first.ordered(), second.ordered())?;
        let both = before.with("crossing-there", 4, &there);
        settled_as(shop, both.with("crossing-back", 5, &back)).await?;
        return Ok("both orders succeeded: this mode holds no row locks between steps".to_owned());
    }
    let first_xid = first_paused.step.xid.clone();
    let second_xid = second_paused.step.xid.clone();

    // The first order now waits for the cup, which the second order has locked.
    drop(first_paused);
    // Seata's clients do not wait for locks. They retry, for less than a second.
    let asks_again = shop.clients == Some(Clients::Seata);
    if shop.mode != ShopMode::Xa && !asks_again {
        let head_start = u64::try_from(HEAD_START.as_millis())?;
        until(
            "the first order is waiting for a row lock",
            WAITS_LIMIT,
            async || {
                let detail = shop.operator.transaction(&first_xid).await?;
                let for_locks = detail.waiting.iter().map(|request| request.waiting_for_ms);
                let in_queues = detail.database_waits.iter().flat_map(|all| &all.waits);
                let for_turns =
                    in_queues.filter_map(|wait| Some(wait.waiter.as_ref()?.waiting_for_ms));
                ensure!(
                    for_locks.chain(for_turns).max() >= Some(head_start),
                    "it has not waited long enough yet"
                );
                Ok(())
            },
        )
        .await?;
    }
    // The second order now waits for the teapot, which the first order has locked.
    drop(second_paused);

    let (first, second) = tokio::try_join!(first.answer(), second.answer())?;
    let (loser, winner, user, items, refusal) = match (first, second) {
        (Ok(_), Err(refusal)) => (second_xid, "crossing-there", 4, there, refusal),
        (Err(refusal), Ok(_)) => (first_xid, "crossing-back", 5, back, refusal),
        (Ok(_), Ok(_)) => bail!("both orders succeeded, so they did not deadlock"),
        // Both orders may fail. SQLite allows only one writer per database, so they block each
        // other there too. In XA they wait for each other's rows in the database, which cannot see
        // that the prepared transactions are waiting as well.
        (Err(one), Err(other))
            if shop.kind == DatabaseKind::Sqlite
                || (shop.mode == ShopMode::Xa && !shop.is_held())
                || asks_again =>
        {
            ensure_retryable(&other)?;
            rolled_back(shop, &second_xid).await?;
            rolled_back(shop, &first_xid).await?;
            let again = PendingOrder::start(shop, "crossing-there", 4, &there);
            again.ordered().await?;
            (first_xid, "crossing-there", 4, there, one)
        }
        (Err(one), Err(other)) => bail!("both orders were refused: \"{one}\" and \"{other}\""),
    };
    ensure_retryable(&refusal)?;
    rolled_back(shop, &loser).await?;
    settled_as(shop, before.with(winner, user, &items)).await?;
    Ok(format!(
        "one order was aborted with \"{}\"",
        refusal.message()
    ))
}

fn ensure_retryable(refusal: &Status) -> Result<()> {
    ensure!(
        refusal.code() == Code::Aborted && !refusal.message().is_empty(),
        "the aborted order did not get a retryable error: {refusal}"
    );
    Ok(())
}
