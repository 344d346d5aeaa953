//! Tests token files, and the exit codes of `lock run` without valid credentials.

use std::fs;

use accede_tests::eventually;
use anyhow::Result;

use crate::{
    daemon::accede,
    fixture::{TIMEOUT, spawn},
};

#[tokio::test(flavor = "multi_thread")]
async fn lock_run_fails_for_a_wrong_role_or_an_unreadable_token_file() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    let mut clients = Vec::new();
    for role in ["view", "decide"] {
        let create = ["token", "create", role, role, "--to", &path(role)];
        clients.extend(accede(&create).output()?.stdout);
    }
    fs::write(path("clients"), clients)?;
    let text = format!("\u{feff}{}\r\n", fs::read_to_string(path("decide"))?);
    fs::write(path("marked"), &text)?;
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
    fs::write(path("utf16"), Vec::from_iter(utf16))?;
    let daemon = spawn(folder.path(), &["--clients-file", &path("clients")])?;
    let lock_run = |token: &str| {
        let mut command = accede(&[
            "--coordinator",
            &daemon.url(),
            "lock",
            "run",
            "job",
            "--",
            "true",
        ]);
        command
            .env("ACCEDE_CLIENT_TOKEN_FILE", path(token))
            .output()
            .ok()?
            .status
            .code()
    };
    eventually("the daemon serves", TIMEOUT, async || {
        lock_run("decide").filter(|code| *code == 0)
    })
    .await?;
    for (token, code) in [("marked", 0), ("utf16", 2), ("view", 77), ("missing", 2)] {
        assert_eq!(lock_run(token), Some(code), "{token}");
    }
    Ok(())
}
