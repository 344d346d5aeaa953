//! Checks that the waiters in a row's queue show wherever waits are shown.

use std::process::Command;

use accede_tests::daemon::binary;
use anyhow::{Result, ensure};

use crate::{browser::Browser, proxy::Proxy, shop::Shop};

const ROW: &str = "its turn at the row public.stock (1), in a queue of 3";

#[tokio::test(flavor = "multi_thread")]
async fn queue_at_a_row_shows_everywhere() -> Result<()> {
    let (shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let mut proxy = Proxy::start(&shop, &["--lock-wait", "5min"]).await?;
    let holder = proxy.write(&shop).await?;
    let (.., last) = (
        proxy.queue(&shop).await?,
        proxy.queue(&shop).await?,
        proxy.queue(&shop).await?,
    );

    for (page, words) in [
        (String::new(), "3 waiting requests".to_owned()),
        ("/locks".to_owned(), format!("{last:016x} waiter")),
        ("/locks".to_owned(), format!("{holder:016x} order")),
        ("/locks".to_owned(), ROW.to_owned()),
        ("/tx?waits-for=row-lock".to_owned(), format!("{last:016x}")),
        (format!("/tx/{holder:016x}"), "blocks 3 requests".to_owned()),
        (
            format!("/tx/{holder:016x}"),
            format!("it blocks transaction {last:016x}"),
        ),
        (
            format!("/tx/{last:016x}"),
            "not decided, waiting for".to_owned(),
        ),
    ] {
        browser.open(&format!("{}/console{page}", shop.url)).await?;
        browser.sees(&words).await?;
    }
    shop.shows("/metrics", "accede_waiting_requests 3").await?;
    for (command, words) in [
        (&["status", "--json"][..], "\"waiting_requests\":3"),
        (&["lock", "list", "--waited-for", "--json"], ROW),
    ] {
        let output = Command::new(binary())
            .args(command)
            .args(["--coordinator", &shop.url])
            .output()?;
        let json: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        ensure!(json.to_string().contains(words), "{json}");
    }
    Ok(())
}
