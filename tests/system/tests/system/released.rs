//! Checks that programs written for version 0.1.0 still build and work, by using each of its public
//! items. Add to this code, but never change it.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod actions;
mod agent;
mod client;
mod link;
mod pools;
mod savings;

use accede_tests::daemon::{Daemon, free_port};

#[tokio::test(flavor = "multi_thread")]
async fn program_written_for_the_first_release_still_works() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let daemon = Daemon::start(&folder.path().join("coordinator"), free_port()).await?;
    let coordinator = format!("http://{}", daemon.addr);
    let url = |name: &str| format!("sqlite://{}/{name}.db?mode=rwc", folder.path().display());
    let lines = savings::run(&coordinator, &url("giro"), &url("savings")).await?;
    let expected = [
        "30 euros saved",
        "500 euros not saved: ann has no 500 euros",
        "giro: 70",
        "savings: 30",
    ];
    assert_eq!(lines, expected);
    Ok(())
}
