//! Gives the real binary URLs, addresses and lists as people type them. Each one works or gets a clear
//! error, and no output has any part of a secret.

use std::{path::Path, time::Duration};

use accede_rm_agent::{AtPool, RmAgent, mariadb};
use accede_test_servers::postgres;
use accede_tests::daemon::{Daemon, binary, free_port, without_settings};
use accede_tm_client::TransactionClient;
use anyhow::{Context as _, Result, ensure};
use tokio::{process::Command, time::timeout};

/// Every part of every secret contains this word.
const SECRET: &str = "hush";

/// A case that contains `{PW}` runs once with each of these passwords.
const PASSWORDS: [&str; 12] = [
    "hush+hush",
    "hush@hush",
    "hush/hush",
    "hush#hush",
    "hush?hush",
    "hush%hush",
    "hush:hush",
    "hush,hush",
    "hush hush",
    "hush&hush",
    "hush\"hush",
    "hush/hush?hush=hush",
];

/// Each case has the variables and arguments separated by bars, the exit code, and a part of the
/// output. `{TC}` is the coordinator's address, `{PG}` that of PostgreSQL, and `{DB}` a database
/// there.
#[rustfmt::skip]
const CASES: &[(&str, i32, &str)] = &[
    // Cases for the coordinator's address, which every command takes.
    ("status|--coordinator|{TC}", 0, ""),
    ("status|--coordinator|HTTP://{TC}/", 0, ""),
    ("status|--coordinator|{TC}, http://{TC}/,", 0, ""),
    ("ACCEDE_COORDINATOR={TC} {TC}|cluster|status", 0, ""),
    ("status|--coordinator|,", 2, "use one like"),
    ("status|--coordinator|{TC};{TC}", 2, "use one like"),
    ("status|--coordinator|http://ann:{PW}@{TC}", 2, "must not have a login"),
    ("ACCEDE_COORDINATOR=ann:{PW}@{TC}|lock|run|job|--|true", 2, "must not have a login"),
    ("ACCEDE_COORDINATOR=http://{TC}?token={PW}|relay|postgres://postgres@{PG}/{DB}", 2, "or a query"),
    ("ACCEDE_COORDINATOR=http://ann:hush@{TC}|--help", 0, "ACCEDE_COORDINATOR"),
    ("RELAY_DATABASE_URL=hush|RELAY_BROKER_URL=hush|UNDO_DATABASE_URL=hush|relay|--help", 0, "RELAY_"),
    ("PROXY_DATABASE_URL=hush|proxy|--help", 0, "PROXY_DATABASE_URL"),
    // Cases for the daemon's settings.
    ("check-config|--listen|[::1]:7700", 0, "[::1]:7700"),
    ("check-config|--listen|localhost:7700", 2, "such as 127.0.0.1:7700"),
    ("check-config|--dtm-listen|http://ann:{PW}@a:1", 2, "not an IP address"),
    ("check-config|--name|a|--members|a, b [::1]:7,", 0, "members"),
    ("check-config|--name|a|--members|a,b,http://c", 2, "not a host name"),
    ("check-config|--name|a|--members|a,b,ann:{PW}@c", 2, "password"),
    ("check-config|--name|a|--members|a,b,c|--advertise|http://ann:{PW}@a", 2, "not a host name"),
    ("check-config|--advertise|http://ann:hush@a", 0, "advertise"),
    ("ACCEDE_SAGA_CALLBACKS=http://a/;http://[::1]:2/x, grpc://c:3/,|check-config", 0, "http://a/ http://[::1]:2/x grpc://c:3/"),
    ("ACCEDE_SAGA_CALLBACKS=http://a/x/,b:2/y/|check-config", 2, "begin each prefix with its scheme"),
    ("ACCEDE_SAGA_CALLBACKS=http://a,b/|check-config", 2, "begin each prefix with its scheme"),
    ("ACCEDE_SAGA_CALLBACKS=http://*.shop/|check-config", 2, "wildcard"),
    ("ACCEDE_SAGA_CALLBACKS=a:1/x|check-config", 2, "does not begin with https://"),
    ("ACCEDE_SAGA_CALLBACKS=http://ann:{PW}@a/|check-config", 2, "saga_callbacks"),
    ("ACCEDE_SAGA_CALLBACKS_STRICT=http://a/?key={PW}|check-config", 2, "saga_callbacks_strict"),
    ("ACCEDE_TRACE_ENDPOINT=http://ann:{PW}@a:4318|check-config", 2, "trace_endpoint"),
    ("ACCEDE_TRACE_ENDPOINT=http://a:4318?key={PW}|check-config|--json", 0, "trace_endpoint"),
    ("ACCEDE_TRACE_ENDPOINT=a:4318?key={PW}|check-config|--json", 2, "use http://HOST:4318"),
    ("ACCEDE_TRACE_ENDPOINT=http://a,http://b|check-config", 2, "one collector"),
    ("ACCEDE_TRACE_URL=http://ann:hush@a/{trace_id}?key=hush|check-config", 0, "a/{trace_id}"),
    ("ACCEDE_TRACE_URL=http://ann:{PW}@a/|check-config", 2, "contain {trace_id}"),
    ("ACCEDE_DTM_SERVICES=consul://ann:hush@c/s?token=hush=s:1,t:2|check-config", 0, "dtm_services"),
    ("ACCEDE_DTM_SERVICES=consul://ann:{PW}@c/s|check-config", 2, "dtm_services"),
    ("ACCEDE_DTM_REGISTRY=etcd://ann:{PW}@a:2379|check-config", 2, "dtm_registry"),
    ("ACCEDE_SEATA_REGISTRY=nacos://a:8848?password={PW}|check-config", 2, "seata_registry"),
    ("check-config|--config|list.toml", 0, "http://a/ http://b/"),
    ("check-config|--config|unquoted.toml", 2, "line 1"),
    ("check-config|--config|misplaced.toml", 2, "wrong type"),
    // Cases for database URLs. The test's PostgreSQL server accepts any password.
    ("schema|check|postgres://postgres:hush+hush@hush:hush,hush%hush@{PG}/{DB}", 0, "prepared"),
    ("schema|check|postgres://postgres@{PG}/{DB}?sslpassword=hush&password=hush@hush", 0, "prepared"),
    ("schema|check|postgres://postgres:hush@{PG}/hush@{PG}/{DB}", 2, "%2F"),
    ("schema|create|mysql://root:hush/hush@{PG}/{DB}", 2, "%2F"),
    ("schema|check|postgres://postgres@{PG},{PG}/{DB}", 2, "several hosts"),
    ("schema|check|postgres:{PW}@{PG}/{DB}", 2, "use postgres://"),
    ("schema|check|jdbc:postgresql://{PG}/{DB}?password={PW}", 2, "use postgres://"),
    ("message|list|host=a password={PW}", 2, "use postgres://"),
    ("relay|postgres://postgres:hush/hush?hush@{PG}/{DB}", 2, "%2F"),
    ("relay|postgres://postgres@{PG}/{DB}?password=hush&hush", 2, "%26"),
    ("relay|postgres://postgres@{PG}/{DB}|--undo-url|postgres://postgres:hush#hush@{PG}/{DB}", 2, "%23"),
    ("proxy|postgres://postgres:hush@{PG}/hush?hush@{PG}/{DB}|--listen|127.0.0.1:0", 2, "%2F"),
    ("proxy|postgres:{PW}@{PG}/{DB}", 2, "postgres://"),
    // Cases for message broker URLs. The exact error depends on the build's features.
    ("relay|postgres://postgres@{PG}/{DB}|--to|ann:{PW}@{TC}", 2, "use nats://"),
    ("RELAY_BROKER_URL=redis://:{PW}@{TC},{TC}|relay|postgres://postgres@{PG}/{DB}", 2, "broker"),
    // Cases for other addresses and lists.
    ("relay|postgres://postgres@{PG}/{DB}|--http-listen|:6580", 2, "such as 127.0.0.1:6580"),
    ("proxy|postgres://postgres@{PG}/{DB}|--listen|tcp://127.0.0.1:0", 2, "such as 127.0.0.1:6543"),
    ("tls|create|tls|--members|a, [::1],|--clients|c d", 0, ""),
    ("tls|create|tls|--members|ann:{PW}@a", 2, "must not contain"),
    ("cluster|transfer|http://ann:{PW}@a", 2, "not a host name"),
    ("subscription|add|t|s|--url|http://{TC}/in?key=hush@hush", 0, "/in"),
    ("subscription|list|--json", 0, "/in"),
    ("subscription|add|t|s|--url|http://ann:{PW}@{TC}/in", 1, "has the callback"),
    ("subscription|add|t|s|--url|{TC}/in?key={PW}", 1, "has the callback"),
    // Cases that pass a URL with a password where none is expected.
    ("status|postgres://ann:{PW}@a/db", 2, "unexpected argument"),
    ("proxy|postgres://postgres@{PG}/{DB}|--http-listen=postgres://ann:{PW}@a/db", 2, "invalid value"),
    ("schema|postgres://ann:{PW}@a/db", 2, "unrecognized subcommand"),
];

const FILES: [(&str, &str); 3] = [
    ("list.toml", "saga_callbacks = ['http://a/,http://b/']"),
    ("unquoted.toml", "trace_endpoint = http://ann:hush@a:4318"),
    ("misplaced.toml", "trace_endpoint = ['http://a?key=hush']"),
];

/// Returns the exit code and all output.
async fn run(line: &str, coordinator: &str, folder: &Path) -> Result<(Option<i32>, String)> {
    let mut command = Command::new(binary());
    without_settings(command.as_std_mut());
    command.env("ACCEDE_COORDINATOR", coordinator);
    for word in line.split('|') {
        match word.split_once('=') {
            Some((name, value)) if name.starts_with(char::is_uppercase) => command.env(name, value),
            _ => command.arg(word),
        };
    }
    let output = command.current_dir(folder).kill_on_drop(true).output();
    let Ok(output) = timeout(Duration::from_secs(30), output).await else {
        return Ok((None, "it did not end".to_owned()));
    };
    let output = output?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code(), text))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_input_works_or_gets_a_clear_error_without_leaking_secrets() -> Result<()> {
    let (folder, url, port) = (
        tempfile::tempdir()?,
        postgres::database().await,
        free_port(),
    );
    accede_rm_agent::schema::create(&url).await?;
    let (_, place) = url.split_once('@').context("a user")?;
    let (server, database) = place.split_once('/').context("a database")?;
    let coordinator = format!("127.0.0.1:{port}");
    let arguments = ["--saga-callbacks", &format!("http://{coordinator}/")];
    let daemon = Daemon::spawn_as(binary(), &folder.path().join("data"), port, &arguments)?;
    let daemon = daemon.serving(Duration::from_secs(60)).await?;
    for (name, text) in FILES {
        std::fs::write(folder.path().join(name), text)?;
    }
    let mut failures = Vec::new();
    for (line, code, part) in CASES {
        let count = if line.contains("{PW}") {
            PASSWORDS.len()
        } else {
            1
        };
        for password in &PASSWORDS[..count] {
            let line = line
                .replace("{PW}", password)
                .replace("{TC}", &coordinator)
                .replace("{PG}", server)
                .replace("{DB}", database);
            let (ended, text) = run(&line, &coordinator, folder.path()).await?;
            if ended != Some(*code) || !text.contains(part) || text.contains(SECRET) {
                failures.push(format!("{line}\n  {ended:?} {text:.400}"));
            }
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    ensure!(!daemon.output().contains(SECRET), "{}", daemon.output());
    Ok(())
}

#[tokio::test]
async fn the_builders_debug_output_shows_no_secret() {
    let (url, coordinator) = ("postgres://ann:hush@a/db", "http://ann:hush@a:1");
    let agent = RmAgent::builder("shop")
        .coordinator(coordinator)
        .postgres_pool("a", AtPool::builder(url).undo_url(url))
        .mariadb_pool("b", mariadb::AtPool::builder("mysql://ann:hush@a/db"));
    let text = format!("{agent:?} {:?}", TransactionClient::builder(coordinator));
    assert!(!text.contains(SECRET), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn post_without_a_content_type_gets_an_error_that_lists_the_accepted_types() -> Result<()> {
    let (folder, dtm) = (tempfile::tempdir()?, format!("127.0.0.1:{}", free_port()));
    let arguments = ["--dtm-grpc-listen", &dtm];
    let daemon = Daemon::spawn_as(
        binary(),
        &folder.path().join("data"),
        free_port(),
        &arguments,
    )?;
    let daemon = daemon.serving(Duration::from_secs(60)).await?;
    for (url, takes_json) in [
        (daemon.url() + "/accede.v1.Transactions/Begin", true),
        (format!("http://{dtm}/dtmgimp.Dtm/NewGid"), false),
    ] {
        let response = reqwest::Client::new().post(url).body("{}").send().await?;
        assert_eq!(response.status(), 415);
        let text = response.text().await?;
        assert_eq!(text.contains("application/json"), takes_json, "{text}");
    }
    Ok(())
}
