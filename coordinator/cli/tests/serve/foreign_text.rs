//! Tests that untrusted text cannot control a terminal or forge a line of output.

use anyhow::Result;

use crate::site::{HOSTILE, Site, assert_has};

#[track_caller]
fn assert_inert(text: &str) {
    assert_has(text, &["RED"]);
    let steers = |one: char| one.is_control() && one != '\n' || "\u{202e}\u{2028}".contains(one);
    assert!(!text.contains(steers), "{text:?}");
    let forged = |line: &str| line.contains("FAKE") && !line.contains("RED");
    assert!(!text.lines().any(forged), "{text}");
}

async fn everything_is_inert(log_format: &str) -> Result<()> {
    let site = Site::open(&[
        "--log-format",
        log_format,
        "--log-filter",
        "accede_server=debug",
    ])
    .await?;
    let xid = site.saga(HOSTILE, &["hotel"]).await?;
    site.until("stuck", 1).await?;
    let url = format!("{}inbox", site.steps);
    site.says(&["subscription", "add", "orders", HOSTILE, "--url", &url])?;
    site.says(&[
        "tx", "repair", &xid, "retry", "--by", HOSTILE, "--reason", HOSTILE,
    ])?;
    site.until("stuck", 1).await?;
    for command in [
        &["status"][..],
        &["tx", "list"],
        &["tx", "show", &xid],
        &["tx", "why", &xid],
        &["resource", "list"],
        &["subscription", "list"],
        // This command fails, which tests the escaping of error messages.
        &["tx", "show", &format!("dtm:{HOSTILE}")],
    ] {
        assert_inert(&site.says(command)?);
        assert_inert(&site.says(&[&["--json"], command].concat())?);
    }
    assert_eq!(site.json(&["tx", "show", &xid])?["name"], HOSTILE);
    site.says(&[
        "subscription",
        "remove",
        HOSTILE,
        "--by",
        HOSTILE,
        "--reason",
        HOSTILE,
    ])?;
    assert_inert(&site.daemon.output());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_the_text_log_escape_it() -> Result<()> {
    everything_is_inert("text").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_json_log_escapes_it() -> Result<()> {
    everything_is_inert("json").await
}
