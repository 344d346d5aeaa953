//! Tests final backups, and moves between a data directory and a store.

mod work;

use std::fs;

use accede_test_servers::{mariadb, postgres};
use anyhow::{Result, ensure};

use self::work::{Subscriber, Work};
use crate::command::{PASSWORD, Shell};

const RETIRED: &str = "retired by `accede backup --final`";
const RECOVER: &str = "cluster recover --by ann --reason test";

/// The tests' server accepts any password.
async fn postgres_with_password() -> String {
    let url = postgres::database().await;
    url.replacen("postgres@", &format!("postgres:{PASSWORD}@"), 1)
}

/// One test for both databases, because it mostly waits for the pauses after its two restores.
#[tokio::test(flavor = "multi_thread")]
async fn move_to_a_store_and_back_keeps_all_open_work_and_its_client() -> Result<()> {
    let urls = (postgres_with_password().await, mariadb::database().await);
    tokio::try_join!(there_and_back(&urls.0), there_and_back(&urls.1)).map(drop)
}

async fn there_and_back(url: &str) -> Result<()> {
    let (shell, subscriber) = (Shell::new()?, Subscriber::start().await?);
    let serve = async |place: &str| {
        let flags = format!("{place} --saga-callbacks {}", subscriber.url);
        shell.serve(&flags).await
    };
    let store = format!("--store {url}");
    let mut daemon = serve("--data-dir old").await?;
    let mut work = Work::begin(&shell, &subscriber).await?;
    for (from, to) in [("--data-dir old", &*store), (&store, "--data-dir new")] {
        daemon.kill()?;
        let backup = format!("backup moved --final {from}");
        shell.says(0, &backup, "the way back").await?;
        let restore = format!("restore moved {to}");
        let printed = shell.says(0, &restore, "nothing is missing").await?;
        ensure!(!printed.contains("lost"), "{printed}");
        let again = format!("serve --listen {} {from}", shell.addr);
        shell.says(1, &again, RETIRED).await?;
        daemon = serve(to).await?;
        work.check(&shell).await?;
    }
    work.finish(&subscriber).await?;
    ensure!(!daemon.output().contains(PASSWORD), "{}", daemon.output());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn final_backup_retires_a_directory_only_if_it_can_succeed_and_can_be_repeated() -> Result<()>
{
    let shell = Shell::new()?;
    let last = |file: &str| format!("backup {file} --final --data-dir data");
    shell.says(1, &last("a"), "contains no log").await?;
    ensure!(!shell.path("data").exists());
    let daemon = shell.serve("--data-dir data").await?;
    shell.exits(0, "tx begin --name open").await?;
    shell.says(1, &last("a"), "in use by another").await?;
    ensure!(shell.json("backup a").await?["final"] == false);
    daemon.kill()?;
    shell
        .says(2, "backup a --data-dir data", "only a final")
        .await?;
    shell.says(2, "backup a --final", "pass --data-dir").await?;
    fs::write(
        shell.path("both.toml"),
        "data_dir = 'data'\nstore = 'postgres://127.0.0.1:1/a'",
    )?;
    shell
        .says(2, "backup a --final --config both.toml", "choose one")
        .await?;
    for unwritable in ["nowhere/a", "data", "nowhere/", "/dev/null"] {
        shell
            .says(1, &last(unwritable), "Nothing was changed")
            .await?;
    }
    shell.serve("--data-dir data").await?.kill()?;

    // Only stdout can fail after the check.
    let full = fs::File::options().write(true).open("/dev/full")?;
    let failed = shell.command(&last("-")).stdout(full).output()?;
    let printed = String::from_utf8(failed.stderr)?;
    ensure!(failed.status.code() == Some(1) && printed.contains("already retired; repeat"));
    let serve = format!("serve --listen {} --data-dir data", shell.addr);
    let peers = "--name 127.0.0.1:1 --members 127.0.0.1:1,127.0.0.1:2,127.0.0.1:3";
    for refused in [
        format!("{serve} {peers} --peer-listen 127.0.0.1:0"),
        serve,
        format!("{RECOVER} --data-dir data"),
    ] {
        shell.says(1, &refused, RETIRED).await?;
    }
    shell
        .says(1, "restore a --data-dir data", "empty directory")
        .await?;

    ensure!(shell.json(&last("a")).await?["final"] == true);
    let again = shell.command(&last("-")).output()?;
    ensure!(again.status.success() && again.stdout == fs::read(shell.path("a"))?);
    shell.says(0, "restore a --check", "a final backup").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_use_the_store_in_the_settings_but_a_plain_backup_asks_the_daemon() -> Result<()> {
    let (url, other) = (
        postgres_with_password().await,
        postgres_with_password().await,
    );
    let mut shell = Shell::new()?;
    fs::write(shell.path("accede.toml"), format!("store = '{url}'"))?;
    shell
        .says(1, "backup a --config accede.toml", "contains no log")
        .await?;
    // The variables of an instance's container.
    shell.variables = vec![
        ("ACCEDE_STORE", url),
        ("ACCEDE_LISTEN", "0.0.0.0:7700".to_owned()),
        ("ACCEDE_DATA_DIR", "data".to_owned()),
    ];
    let daemon = shell.serve("").await?;
    shell.exits(0, "backup a").await?;
    ensure!(shell.json("backup a --config accede.toml").await?["final"] == false);
    shell
        .says(1, "backup b --final", "stop all instances")
        .await?;
    shell.says(1, RECOVER, "nothing to recover").await?;
    shell.says(1, "restore a", "already contains a log").await?;
    daemon.kill()?;
    shell.exits(1, "backup b").await?;
    shell
        .says(1, "backup nowhere/b --final", "Nothing was changed")
        .await?;
    shell.says(0, RECOVER, "If the database lost").await?;

    let first = shell.json("backup b --final").await?;
    ensure!(first["final"] == true && first == shell.json("backup b --final").await?);
    shell.says(1, RECOVER, RETIRED).await?;
    shell.says(1, "restore b", "already contains a log").await?;
    shell
        .says(0, &format!("restore a --store {other}"), "are lost")
        .await?;
    ensure!(!shell.path("data").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_store_is_reported_without_its_password() -> Result<()> {
    let shell = Shell::new()?;
    let missing = postgres_with_password().await + "_missing";
    for (code, flags) in [
        (1, format!("--store {missing}")),
        (2, format!("--store {missing} --data-dir data")),
        (2, format!("--store redis://ann:{PASSWORD}@127.0.0.1/0")),
        (
            2,
            format!("--store postgres://ann:{PASSWORD}@127.0.0.1:port/db"),
        ),
    ] {
        for verb in ["backup a", "backup a --final --json", RECOVER] {
            shell.exits(code, &format!("{verb} {flags}")).await?;
        }
    }
    Ok(())
}
