//! Tests bulk repair of stuck transactions, with the CLI and in the console.

use anyhow::{Context as _, Result};

use crate::site::{Site, assert_has};

const BULK: [&str; 4] = ["tx", "repair", "--status", "stuck"];

/// Creates `at_hotel` sagas that are stuck at the hotel step, and two that are stuck at the later
/// car step.
async fn stuck(at_hotel: usize) -> Result<Site> {
    let site = Site::open(&[]).await?;
    for _ in 0..at_hotel {
        site.saga("trip", &["hotel"]).await?;
    }
    for _ in 0..2 {
        site.saga("trip", &["hotel", "car"]).await?;
    }
    site.until("stuck", at_hotel + 2).await?;
    Ok(site)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_counts_asks_and_repairs() -> Result<()> {
    let site = stuck(40).await?;
    site.mend();
    let bulk = |input, more: &[&str]| site.typing(input, &[&BULK, more].concat());
    for answer in ["", "\n", "no\n"] {
        let (code, _, stderr) = bulk(answer, &["retry"])?;
        assert_eq!(code, Some(1));
        assert_has(
            &stderr,
            &[
                "42 stuck branches of 42 transactions",
                "  2 on http",
                "--yes",
            ],
        );
    }
    for wrong in [
        &["skip", "--yes"][..],
        &["000c1f40a2e00001", "retry", "--yes"],
        &["retry", "--yes", "--branch", "1"],
        &["retry", "--yes", "--resource", ""],
    ] {
        assert_eq!(bulk("", wrong)?.0, Some(2), "{wrong:?}");
    }
    let (_, stdout, _) = bulk("", &["apply", "--reason", "steps have no rows"])?;
    assert_has(&stdout, &["Left out: 42 stuck branches"]);
    site.until("stuck", 42).await?;

    let hotel = format!("{}hotel", site.steps);
    let (code, stdout, _) = bulk("y\n", &["--resource", &hotel, "retry", "--by", "ann"])?;
    assert_eq!(code, Some(0));
    assert_has(
        &stdout,
        &["applied to 40 stuck branches of 40 transactions"],
    );
    site.until("rolled-back", 40).await?;
    site.until("stuck", 2).await?;

    let rest = site.json(&[&BULK[..], &["retry", "--yes"]].concat())?;
    assert_eq!(rest["transactions"], 2, "{rest}");
    site.until("rolled-back", 42).await?;
    let xid = rest["repaired"][0]["xid"].as_str().context("an XID")?;
    assert_has(
        &site.says(&["tx", "why", xid])?,
        &["on branch 2: retried in bulk"],
    );
    let (code, stdout, _) = bulk("", &["retry"])?;
    assert_eq!((code, &*stdout), (Some(0), "No stuck branch matches.\n"));
    Ok(())
}

/// Submits the confirmation on a page, and returns the next page.
async fn confirm(site: &Site, page: &str) -> Result<String> {
    let hidden = page
        .split("type=\"hidden\" name=\"")
        .skip(1)
        .filter_map(|input| {
            let (name, rest) = input.split_once("\" value=\"")?;
            Some(format!("{name}={}&", rest.split_once('"')?.0))
        });
    let form = hidden.collect::<String>() + "by=ann&reason=mended";
    let post = reqwest::Client::new().post(format!("{}/console/repairs", site.daemon.url()));
    Ok(post.body(form).send().await?.text().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_repairs_only_what_was_confirmed() -> Result<()> {
    let site = stuck(3).await?;
    assert_has(&site.page("/tx?status=stuck").await?, &["/console/repairs"]);
    let all = site.page("/repairs").await?;
    assert_has(&all, &["5 stuck branches of 5 transactions"]);
    let at_hotel = site
        .page(&format!("/repairs?resource={}hotel", site.steps))
        .await?;
    assert_has(&at_hotel, &["Confirm: retry 3 branches"]);
    site.saga("later", &["hotel"]).await?;
    site.until("stuck", 6).await?;
    site.mend();

    assert_has(
        &confirm(&site, &at_hotel).await?,
        &["applied to 3 stuck branches"],
    );
    site.until("rolled-back", 3).await?;
    assert_has(&confirm(&site, &all).await?, &["Nothing was changed"]);
    site.until("stuck", 3).await
}
