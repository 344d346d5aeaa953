//! Tests that untrusted text cannot control a terminal or forge a line of output.

use anyhow::Result;

use crate::fixture::{Fixture, HOSTILE, assert_has};

#[track_caller]
fn assert_escaped(text: &str) {
    assert_has(text, &["RED"]);
    let steers = |one: char| one.is_control() && one != '\n' || "\u{202e}\u{2028}".contains(one);
    assert!(!text.contains(steers), "{text:?}");
    let forged = |line: &str| line.contains("FAKE") && !line.contains("RED");
    assert!(!text.lines().any(forged), "{text}");
}

async fn check_all_output_is_escaped(log_format: &str) -> Result<()> {
    let fixture = Fixture::open(&[
        "--log-format",
        log_format,
        "--log-filter",
        "accede_server=debug",
    ])
    .await?;
    let xid = fixture.saga(HOSTILE, &["hotel"]).await?;
    fixture.until("stuck", 1).await?;
    let url = format!("{}inbox", fixture.steps);
    fixture.output_of(&["subscription", "add", "orders", HOSTILE, "--url", &url])?;
    fixture.output_of(&[
        "tx", "repair", &xid, "retry", "--by", HOSTILE, "--reason", HOSTILE,
    ])?;
    fixture.until("stuck", 1).await?;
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
        assert_escaped(&fixture.output_of(command)?);
        assert_escaped(&fixture.output_of(&[&["--json"], command].concat())?);
    }
    assert_eq!(fixture.json(&["tx", "show", &xid])?["name"], HOSTILE);
    fixture.output_of(&[
        "subscription",
        "remove",
        HOSTILE,
        "--by",
        HOSTILE,
        "--reason",
        HOSTILE,
    ])?;
    assert_escaped(&fixture.daemon.output());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_text_log_escape_untrusted_text() -> Result<()> {
    check_all_output_is_escaped("text").await
}

#[tokio::test(flavor = "multi_thread")]
async fn json_log_escapes_untrusted_text() -> Result<()> {
    check_all_output_is_escaped("json").await
}
