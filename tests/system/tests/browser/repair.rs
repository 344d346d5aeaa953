//! Walks through an operator's repairs in the console, using only the keyboard.

use accede_proto::{
    Xid,
    v1::{AddSubscriptionRequest, Subscription, operator_client::OperatorClient},
};
use anyhow::{Result, ensure};
use serde_json::json;

use crate::{browser::Browser, proxy::Proxy, shop::Shop, until};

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
async fn bulk_repair_covers_the_filtered_list_once() -> Result<()> {
    let (shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let (xid, mut proxy) = (shop.stuck("refund").await?, Proxy::start(&shop, &[]).await?);
    proxy.fail_an_undo_and_a_commit(&shop).await?;
    shop.shows("/console", "2 transactions need").await?;
    let list = format!("{}/console/tx?status=stuck&name=refund", shop.url);
    browser.open(&list).await?;
    browser.tab_to("[href^='/console/repairs']").await?;
    browser.press("\r").await?;
    browser.sees("Confirm: retry 1 branch").await?;
    browser.tab_to("[name=by]").await?;
    browser.press("ann\tonce\t\r").await?;
    browser.sees("stuck again").await?;
    browser.run("document.body.innerText = ''").await?;
    browser.call("Page.reload", json!({})).await?;
    browser.sees("stuck again").await?;

    browser
        .open(&format!("{}/console/tx/{xid}", shop.url))
        .await?;
    browser.sees("keeps the other writer's changes").await?;
    let repairs = "document.getElementById('why').innerText.split('ann ran retry').length - 1";
    ensure!(browser.run(repairs).await? == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_that_waits_for_a_detached_proxy_needs_attention() -> Result<()> {
    let (shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let xid = Proxy::start(&shop, &[]).await?.write(&shop).await?;
    browser
        .open(&format!("{}/console/tx/{xid:016x}", shop.url))
        .await?;
    browser.tab_to("[name=by]").await?;
    browser.press("ann\tthe proxy is gone\r").await?;
    browser.sees("the proxy is gone").await?;
    browser
        .open(&format!("{}/console/tx?waits-for=agent", shop.url))
        .await?;
    browser.sees(&format!("{xid:016x}")).await?;
    browser.open(&format!("{}/console", shop.url)).await?;
    browser.sees("for which no agent is attached").await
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
