//! Tests of particular servers. `tests/dev/areas.sh` provides those that the ignored ones need.

use std::process::Command;

use accede_rm_agent::schema;
use accede_test_servers::{free_port, mariadb, postgres};
use accede_tests::daemon::{Daemon, binary, without_settings};
use anyhow::{Result, ensure};
use sqlx::{Connection as _, PgConnection};

use crate::fixture::{Fixture, Processes, SOON};

const POSTGRES_TOO_OLD: &str = "but PostgreSQL 14 or later is required";
const MARIADB_TOO_OLD: &str = "but MariaDB 10.11 or later is required";

/// Keeps the other tests from passing only because the server lets everything through.
#[tokio::test]
#[ignore = "needs ACCEDE_TEST_MANAGED"]
async fn managed_server_requires_tls_and_scram_and_gives_no_superuser() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let session = "SELECT concat_ws(' ', system_user, current_setting('is_superuser'), ssl)
                   FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    assert_eq!(
        proxy.client().await?.run(session).await?,
        "row scram-sha-256:postgres off t, SELECT 1, idle"
    );
    let unencrypted = PgConnection::connect(&format!("{}?sslmode=disable", f.url)).await;
    let error = unencrypted.expect_err("the login fails");
    assert!(error.to_string().contains("no encryption"), "{error}");
    Ok(())
}

fn start(f: &Processes, words: &str) -> Result<Daemon> {
    let mut command = Command::new(binary());
    without_settings(&mut command);
    command.args(["--coordinator", &f.coordinator_url]);
    command.args(words.split(' '));
    let port = free_port();
    let log = f.home.path().join(format!("{port}.log"));
    Daemon::run(command, ([127, 0, 0, 1], port).into(), log)
}

async fn every_command_refuses(f: &Processes, url: &str, reason: &str) -> Result<()> {
    for words in [
        "schema create URL",
        "schema check URL",
        "schema check URL --proxy",
        "proxy URL --listen 127.0.0.1:0",
        "dev --listen 127.0.0.1:0 --proxy-listen 127.0.0.1:0 --database URL",
        "dev --listen 127.0.0.1:0 --proxy-listen 127.0.0.1:0 --database URL_missing",
        "serve --listen 127.0.0.1:0 --store URL",
    ] {
        let mut process = start(f, &words.replace("URL", url))?;
        let has_failed = matches!(process.ended(SOON).await, Ok(false));
        let output = process.output();
        ensure!(has_failed && output.contains(reason), "{words}: {output}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "starts a MariaDB that reports an old version; ./dev test --slow runs it"]
async fn old_mariadb_is_refused() -> Result<()> {
    let server = mariadb::start_with("--version=10.10.7-MariaDB");
    let url = mariadb::database_on(&server.base_url).await;
    every_command_refuses(&Processes::start().await?, &url, MARIADB_TOO_OLD).await
}

#[tokio::test]
async fn mariadb_that_poses_as_mysql_is_refused() -> Result<()> {
    let server = mariadb::start_with("--version=8.0.32");
    let url = mariadb::database_on(&server.base_url).await;
    let error = schema::check(&url).await.expect_err("it is refused");
    let error = error.to_string();
    assert!(error.contains("the server is MariaDB, but"), "{error}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL 13"]
async fn old_postgres_is_refused_before_anything_is_set_up() -> Result<()> {
    let f = Fixture::bare(postgres::database().await).await?;
    every_command_refuses(&f, &f.url, POSTGRES_TOO_OLD).await?;
    let tables = "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'";
    assert_eq!(f.number(tables).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL 13"]
async fn old_postgres_that_has_the_tables_is_refused_too() -> Result<()> {
    let f = Fixture::bare(postgres::database().await).await?;
    let setup = [
        include_str!("../../../../rm-agent/migrations/postgres/0001_accede.sql"),
        include_str!("../../../../rm-agent/migrations/postgres/0002_accede_fence.sql"),
    ];
    f.client().await?.ok(&setup).await?;
    let output = f.spawn(&f.url, &["--mode", "held"])?.refusal().await?;
    assert!(output.contains(POSTGRES_TOO_OLD), "{output}");
    Ok(())
}
