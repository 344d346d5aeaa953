//! A network namespace with only loopback, for servers that listen on all addresses.

use std::{os::unix::process::CommandExt as _, process::Command};

use accede_test_servers::is_root;
use anyhow::Context as _;

const ENTERED: &str = "BENCH_IN_OWN_NETWORK";

/// Re-executes this program in a loopback-only network namespace, unless it is already in one.
pub(crate) fn enter() -> anyhow::Result<()> {
    if std::env::var_os(ENTERED).is_some() {
        return Ok(());
    }
    let mut unshare = Command::new("unshare");
    // A non-root user keeps their user id in the namespace, because PostgreSQL refuses to run as
    // root.
    if !is_root() {
        unshare.args(["--map-current-user", "--keep-caps"]);
    }
    let failed = unshare
        .args([
            "--net",
            "sh",
            "-c",
            r#"ip link set lo up && exec "$@""#,
            "sh",
        ])
        .args(std::env::args_os())
        .env(ENTERED, "1")
        .exec();
    Err(failed).context("cannot run unshare; install util-linux and iproute2")
}
