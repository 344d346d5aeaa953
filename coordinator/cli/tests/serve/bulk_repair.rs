//! Tests bulk repair of stuck transactions, with the CLI and in the console.

use anyhow::{Context as _, Result};

use crate::fixture::{Fixture, assert_has};

const BULK: [&str; 4] = ["tx", "repair", "--status", "stuck"];

/// Creates `at_hotel` sagas that are stuck at the hotel step, and two that are stuck at the later
/// car step.
async fn stuck(at_hotel: usize) -> Result<Fixture> {
    let fixture = Fixture::open(&[]).await?;
    for _ in 0..at_hotel {
        fixture.saga("trip", &["hotel"]).await?;
    }
    for _ in 0..2 {
        fixture.saga("trip", &["hotel", "car"]).await?;
    }
    fixture.until("stuck", at_hotel + 2).await?;
    Ok(fixture)
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_counts_stuck_branches_and_repairs_them_after_confirmation() -> Result<()> {
    let fixture = stuck(40).await?;
    fixture.fix_compensations();
    let bulk = |input, more: &[&str]| fixture.run_with_input(input, &[&BULK, more].concat());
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
    fixture.until("stuck", 42).await?;

    let hotel = format!("{}hotel", fixture.steps);
    let (code, stdout, _) = bulk("y\n", &["--resource", &hotel, "retry", "--by", "ann"])?;
    assert_eq!(code, Some(0));
    assert_has(
        &stdout,
        &["applied to 40 stuck branches of 40 transactions"],
    );
    fixture.until("rolled-back", 40).await?;
    fixture.until("stuck", 2).await?;

    let rest = fixture.json(&[&BULK[..], &["retry", "--yes"]].concat())?;
    assert_eq!(rest["transactions"], 2, "{rest}");
    fixture.until("rolled-back", 42).await?;
    let xid = rest["repaired"][0]["xid"].as_str().context("an XID")?;
    assert_has(
        &fixture.output_of(&["tx", "why", xid])?,
        &["on branch 2: retried in bulk"],
    );
    let (code, stdout, _) = bulk("", &["retry"])?;
    assert_eq!((code, &*stdout), (Some(0), "No stuck branch matches.\n"));
    Ok(())
}

/// Submits the confirmation on a page with these other fields, and returns the next page.
async fn confirm(fixture: &Fixture, page: &str, fields: &str) -> Result<String> {
    let hidden = page
        .split("type=\"hidden\" name=\"")
        .skip(1)
        .filter_map(|input| {
            let (name, rest) = input.split_once("\" value=\"")?;
            Some(format!("{name}={}&", rest.split_once('"')?.0))
        });
    let form = hidden.collect::<String>() + fields + "&by=ann&reason=mended";
    let post = reqwest::Client::new().post(format!("{}/console/repairs", fixture.daemon.url()));
    Ok(post.body(form).send().await?.text().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_repairs_only_what_was_confirmed() -> Result<()> {
    let fixture = stuck(3).await?;
    assert_has(
        &fixture.page("/tx?status=stuck").await?,
        &["/console/repairs"],
    );
    let all = fixture.page("/repairs").await?;
    assert_has(&all, &["5 stuck branches of 5 transactions"]);
    let hotel = format!("resource={}hotel", fixture.steps);
    let at_hotel = fixture.page(&format!("/repairs?{hotel}")).await?;
    assert_has(&at_hotel, &["Confirm: retry 3 branches"]);
    fixture.saga("later", &["hotel"]).await?;
    fixture.until("stuck", 6).await?;
    fixture.fix_compensations();

    assert_has(
        &confirm(&fixture, &at_hotel, &hotel).await?,
        &["applied to 3 stuck branches", "Result: 3 finished"],
    );
    fixture.until("rolled-back", 3).await?;
    assert_has(
        &confirm(&fixture, &all, "").await?,
        &["Nothing was changed"],
    );
    fixture.until("stuck", 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_repair_keeps_the_lists_filters_runs_once_and_tells_its_result() -> Result<()> {
    let fixture = stuck(1).await?;
    fixture.saga("refund", &["hotel"]).await?;
    fixture.until("stuck", 4).await?;
    let list = fixture.page("/tx?status=stuck&name=refund").await?;
    assert_has(&list, &["/console/repairs?name=refund"]);
    let question = fixture.page("/repairs?name=refund").await?;
    assert_has(&question, &["Confirm: retry 1 branch", "<bdi>refund</bdi>"]);

    for uncounted in ["name=refund&verb=skip", "name=trip"] {
        let refusal = confirm(&fixture, &question, uncounted).await?;
        assert_has(&refusal, &["Nothing was changed", "Go back"]);
    }
    let click = || confirm(&fixture, &question, "name=refund");
    let (first, second) = tokio::try_join!(click(), click())?;
    for result in [first, second, click().await?] {
        assert_has(&result, &["Result: 1 stuck again"]);
    }
    let xid = question
        .split("href=\"/console/tx/")
        .nth(1)
        .and_then(|it| it.get(..16));
    let why = fixture.output_of(&["tx", "why", xid.context("an XID")?])?;
    assert_eq!(why.matches("ann ran `retry`").count(), 1, "{why}");
    // Another operator's page is out of date by now.
    let late = confirm(&fixture, &question, "name=refund&verb=retry").await?;
    assert_has(&late, &["Nothing was changed"]);
    Ok(())
}
