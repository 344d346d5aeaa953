//! Walks through an operator's repairs in the console, using only the keyboard.

use accede_proto::{
    Xid,
    v1::{AddSubscriptionRequest, Subscription, operator_client::OperatorClient},
};
use anyhow::{Result, ensure};
use serde_json::json;

use crate::{browser::Browser, shop::Shop, until};

/// Navigates from the console's alert about a stuck transaction to the repair form, and selects the
/// form's second choice, `apply`.
async fn choose(browser: &mut Browser) -> Result<()> {
    browser.sees("1 transaction needs manual repair").await?;
    browser.tab_to("#needs a").await?;
    browser.press("\r").await?;
    browser.sees("balance\t160\t120\t95").await?;
    browser.tab_to("[name=verb]").await?;
    browser.press("↓\tann\t").await
}

async fn is_undone(shop: &Shop, xid: Xid) -> Result<()> {
    shop.shows(&format!("/console/tx/{xid}"), "How it ended")
        .await?;
    let balance = sqlx::query_scalar::<_, i32>("SELECT balance FROM account");
    ensure!(balance.fetch_one(shop.accounts.plain()).await? == 160);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_alert_appears_live_and_clears_after_a_repair() -> Result<()> {
    let (mut shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    browser.open(&format!("{}/console", shop.url)).await?;
    browser.sees("Nothing needs attention").await?;
    let xid = shop.stuck("place-order").await?;
    choose(&mut browser).await?;
    // The form is not submitted without a reason. A live update keeps the focus and the typed text.
    browser.press("\rticket").await?;
    shop.publish("order.placed", "no number").await?;
    browser.sees("Stuck 2").await?;
    browser.press(" 812\r").await?;
    browser
        .sees("ann ran apply on branch 2: ticket 812")
        .await?;
    browser.sees("How it ended").await?;
    is_undone(&shop, xid).await?;

    browser.press("/order-17\r").await?;
    browser.sees("manual repair at stock.ship").await?;
    browser.open(&format!("{}/console", shop.url)).await?;
    browser.sees("1 transaction needs manual repair").await?;
    shop.repair(shop.find("status=stuck").await?, 1, "skip")
        .await?;
    browser.sees("Nothing needs attention").await?;
    ensure!(browser.complaints.is_empty(), "{:?}", browser.complaints);

    shop.daemon = None;
    browser.sees("Not live: last updated at").await?;
    shop.restart(&[])?;
    browser.sees("Live: ").await
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_works_without_javascript() -> Result<()> {
    let (shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let xid = shop.stuck("place-order").await?;
    browser
        .call(
            "Emulation.setScriptExecutionDisabled",
            json!({"value": true}),
        )
        .await?;
    browser.open(&format!("{}/console", shop.url)).await?;
    choose(&mut browser).await?;
    ensure!(
        browser
            .run("document.getElementById('pause').hidden")
            .await?
            == true,
        "the script has run"
    );
    browser.press("Grüße & 100%\r").await?;
    browser.sees("on branch 2: Grüße & 100%").await?;
    ensure!(browser.complaints.is_empty(), "{:?}", browser.complaints);
    is_undone(&shop, xid).await
}

#[tokio::test(flavor = "multi_thread")]
async fn double_click_shows_the_repair_that_it_has_made() -> Result<()> {
    let (shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let xid = shop.stuck("place-order").await?;
    browser.open(&format!("{}/console", shop.url)).await?;
    choose(&mut browser).await?;
    browser.press("twice").await?;
    // The first click has arrived, but the browser has not shown its response.
    let click = "fetch(document.activeElement.form.getAttribute('action'), \
        { method: 'POST', body: new URLSearchParams(new FormData(document.activeElement.form)) }); true";
    browser
        .run("document.getElementById('pause').click()")
        .await?;
    browser.run(click).await?;
    is_undone(&shop, xid).await?;
    browser.press("\r").await?;
    browser.sees("ann ran apply on branch 2: twice").await
}

#[tokio::test(flavor = "multi_thread")]
async fn compensating_a_stuck_message_notifies_its_sender() -> Result<()> {
    let shop = Shop::open(&[]).await?;
    let listen = AddSubscriptionRequest {
        subscription: Some(Subscription {
            topic: "order.placed.undeliverable".to_owned(),
            name: "orders".to_owned(),
        }),
        url: format!("{}/orders", shop.steps),
    };
    OperatorClient::connect(shop.url.clone())
        .await?
        .add_subscription(listen)
        .await?;
    shop.publish("order.placed", "no number").await?;
    shop.repair(shop.find("status=stuck").await?, 1, "compensate")
        .await?;
    until(async || {
        ensure!(
            shop.step_headers
                .lock()
                .unwrap()
                .iter()
                .any(|headers| headers["ce-type"] == "order.placed.undeliverable")
        );
        Ok(())
    })
    .await
}
