//! Tests how an operator finds an open transaction, and ends it.

use anyhow::{Context as _, Result};

use crate::fixture::{Fixture, assert_has};

fn begin(fixture: &Fixture) -> Result<String> {
    let begun = fixture.json(&["tx", "begin", "--timeout", "10min"])?;
    Ok(begun["xid"].as_str().context("an XID")?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transactions_are_listed_first() -> Result<()> {
    let fixture = Fixture::open(&[]).await?;
    let [ended, older, newer] = [begin(&fixture)?, begin(&fixture)?, begin(&fixture)?];
    fixture.output_of(&["tx", "commit", &ended])?;
    let expected = [older, newer, ended];
    for limit in 1..=3 {
        let list = fixture.json(&["tx", "list", "--limit", &limit.to_string()])?;
        let listed = list["transactions"].as_array().context("a list")?;
        let xids: Vec<_> = listed.iter().map(|one| one["xid"].clone()).collect();
        assert_eq!(xids, expected[..limit]);
        assert_eq!(list["more"], limit < 3);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn console_rolls_back_only_an_undecided_transaction() -> Result<()> {
    let fixture = Fixture::open(&[]).await?;
    let [committed, open] = [begin(&fixture)?, begin(&fixture)?];
    fixture.output_of(&["tx", "commit", &committed])?;
    let form = "/console/rollback";
    assert_has(&fixture.page(&format!("/tx/{open}")).await?, &[form]);
    for (xid, result) in [
        (open, "ann rolled it back manually: it blocks"),
        (committed, "its commit came first"),
    ] {
        let post = reqwest::Client::new().post(fixture.daemon.url() + form);
        let post = post.body(format!("xid={xid}&by=ann&reason=it+blocks"));
        let page = post.send().await?.text().await?;
        assert_has(&page, &[result]);
        assert!(!page.contains("Roll back</button>"), "{page}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_console_name_the_client_that_began_a_transaction() -> Result<()> {
    let fixture = Fixture::open(&[]).await?;
    let xid = begin(&fixture)?;
    let detail = fixture.json(&["tx", "show", &xid])?;
    let client = detail["client"].as_str().context("a client")?;
    assert_has(client, &["127.0.0.1"]);
    for shown in [
        fixture.output_of(&["tx", "show", &xid])?,
        fixture.output_of(&["tx", "why", &xid])?,
        fixture.page(&format!("/tx/{xid}")).await?,
    ] {
        assert_has(&shown, &[client]);
        assert!(!shown.contains("unary calls"), "{shown}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn root_and_unknown_paths_lead_to_the_console_only_if_it_is_on() -> Result<()> {
    for (console, path, status) in [("on", "/console", 200), ("off", "/", 404)] {
        let fixture = Fixture::open(&["--console", console]).await?;
        let root = reqwest::get(fixture.daemon.url()).await?;
        assert_eq!((root.url().path(), root.status().as_u16()), (path, status));
        let unknown = reqwest::get(fixture.daemon.url() + "/nothing").await?;
        assert_eq!(unknown.status().as_u16(), 404);
        let text = unknown.text().await?;
        assert_eq!(text.contains("/console"), console == "on", "{text}");
    }
    Ok(())
}
