//! Checks the searches of work that belongs to no global transaction.

use accede_proto::Xid;
use accede_rm_agent::is_retryable;
use anyhow::Result;

use super::{
    BALANCE, SPEND, TABLES, pairs,
    shop::{Program, Server, Shop, Style, step, steps},
    undecided,
};
use crate::fixture::Fixture;

async fn roll_back_when_awaited(shop: &Shop, writer: Xid) -> Result<()> {
    tokio::select! {
        awaited = shop.until_awaited(writer) => awaited?,
        locked = shop.until_lock_wait() => locked?,
        queued = shop.until_queued(writer, 1) => queued?,
    }
    shop.roll_back(writer).await
}

/// Loads a balance, and saves 10 less.
fn withdraw() -> impl Program {
    |results: &[Vec<i64>]| match results {
        [] => Some(step(BALANCE, &[])),
        [balance] => Some(step(
            "UPDATE customer SET balance = ? WHERE id = 1",
            &[balance[0] - 10],
        )),
        _ => None,
    }
}

async fn balance(shop: &Shop) -> Result<i64> {
    Ok(shop.database.run(steps(&[step(BALANCE, &[])])).await?[0][0])
}

pub(super) async fn write_finds_a_row_that_a_rollback_restores(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let ship = [step(
        "UPDATE orders SET total = total + 1 WHERE status = 'new'",
        &[],
    )];
    for ((writing, searching), style) in pairs(&shop).repeat(2).into_iter().zip(Style::ALL) {
        let writer = undecided(&shop, writing, &["DELETE FROM orders WHERE id = 1"]).await?;
        let (shipped, undone) = tokio::join!(
            searching.run(None, style, steps(&ship)),
            roll_back_when_awaited(&shop, writer)
        );
        undone?;
        assert_eq!(shipped?, [[2]], "{searching:?}");
    }
    Ok(())
}

pub(super) async fn load_and_save_never_keeps_an_undone_value(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let spend = "UPDATE customer SET balance = balance - 30 WHERE id = 1";
    for style in Style::ALL {
        for (writing, searching) in pairs(&shop) {
            let (before, writer) = (
                balance(&shop).await?,
                undecided(&shop, writing, &[spend]).await?,
            );
            let (saved, undone) = tokio::join!(
                searching.run(None, style, withdraw()),
                roll_back_when_awaited(&shop, writer)
            );
            undone?;
            // On a busy machine, the query has stopped waiting before the rollback.
            let withdrawn = match saved {
                Err(error) if is_retryable(&error) => 0,
                saved => saved.map(|_| 10)?,
            };
            assert_eq!(
                balance(&shop).await?,
                before - withdrawn,
                "{style:?}, {searching:?}"
            );
        }
    }
    Ok(())
}

pub(super) async fn page_reads_at_once_and_cannot_save_an_undone_value(
    server: Server,
) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let browse = [
        step(BALANCE, &[]),
        step("UPDATE orders SET total = total + 1 WHERE id = 3", &[]),
    ];
    for style in Style::ALL {
        for (writing, searching) in pairs(&shop) {
            let writer = undecided(&shop, writing, &[SPEND]).await?;
            assert_eq!(
                searching.run_page(style, steps(&browse)).await?,
                [[70], [1]]
            );
            let (saved, undone) = tokio::join!(
                searching.run_page(style, withdraw()),
                roll_back_when_awaited(&shop, writer)
            );
            undone?;
            let error = saved.expect_err("it has read the undone balance");
            assert!(is_retryable(&error), "{style:?}, {searching:?}: {error}");
            assert_eq!(balance(&shop).await?, 100);
        }
    }
    Ok(())
}

#[tokio::test]
async fn page_may_overwrite_only_the_undone_rows_that_it_has_read_again() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let (list, save) = (
        "SELECT * FROM stock",
        "UPDATE stock SET count = 5 WHERE product = 1",
    );
    for (reread, expected) in [
        ("SELECT * FROM stock WHERE product = 2", "error 40001, idle"),
        ("SELECT * FROM stock WHERE product = 1", "UPDATE 1, idle"),
        (list, "UPDATE 1, idle"),
    ] {
        let (writer, mut page) = (f.begin().await?, proxy.marked_client().await?);
        let take_all = "UPDATE stock SET count = count - 1";
        proxy.client_in(writer).await?.ok(&[take_all]).await?;
        page.ok(&["SET accede.reads = 'nowait'", list]).await?;
        f.roll_back(writer).await?;
        page.ok(&[reread]).await?;
        assert_eq!(page.run(save).await?, expected, "{reread}");
    }
    Ok(())
}
