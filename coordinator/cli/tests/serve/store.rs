//! What an operator sees of instances on a store. The system tests cover what they guarantee.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Stdio,
};

use accede_rm_agent::sqlx;
use accede_server::limits::FIRST_BYTES;
use accede_test_servers::{
    free_port,
    postgres::{self, Postgres},
    until,
};
use anyhow::ensure;
use rustix::process::Signal;
use tonic::transport::Endpoint;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::{
    daemon::{Daemon, accede, run},
    fixture::assert_has,
};

const PASSWORD: &str = "hunter2";
const SERVING: &str = r#""message":"serving""#;

/// Waits until a page has this status and contains `text`, and returns it.
async fn await_page(daemon: &Daemon, path: &str, status: &str, text: &str) -> String {
    let page = until(async || {
        TcpStream::connect(daemon.process.addr)?;
        let (line, body) = daemon.get(path);
        ensure!(
            line.contains(status) && body.contains(text),
            "{path}: {line} {body}"
        );
        Ok(body)
    });
    page.await.expect("the page")
}

/// Runs a command, and returns its exit code and all that it prints.
fn command(daemon: &Daemon, args: &[&str]) -> (Option<i32>, String) {
    let (code, stdout, stderr) = run(&[&["--coordinator", &daemon.url()], args].concat());
    (code, stdout + &stderr)
}

async fn await_output(daemon: &Daemon, args: &[&str], expected_code: i32, text: &str) -> String {
    let output = until(async || {
        let (code, output) = command(daemon, args);
        ensure!(
            code == Some(expected_code) && output.contains(text),
            "{code:?} {output}"
        );
        Ok(output)
    });
    let output = output.await.expect("the output");
    for word in ["quorum", "voter", "fsync", "data directory", PASSWORD] {
        assert!(!output.contains(word), "{word} in {output}");
    }
    output
}

async fn await_grpc_health(daemon: &Daemon, expected: ServingStatus) {
    let reached = until(async || {
        let channel = Endpoint::from_shared(daemon.url())?.connect().await?;
        let mut client = HealthClient::new(channel);
        let health = client.check(HealthCheckRequest::default()).await?;
        ensure!(health.get_ref().status() == expected, "{health:?}");
        Ok(())
    });
    reached.await.expect("the status");
}

fn with_password(server: &Postgres) -> String {
    server
        .url("postgres")
        .replace('@', &format!(":{PASSWORD}@"))
}

#[tokio::test]
async fn instance_without_its_database_is_alive_names_the_cause_and_stops_on_sigterm() {
    let store = format!("postgres://a:{PASSWORD}@127.0.0.1:{}/a", free_port());
    let daemon = Daemon::spawn(
        free_port(),
        &["--store", &store, "--log-filter", "debug,h2=info"],
    );
    let mut shown = await_page(&daemon, "/readyz", "503", "database is unavailable").await;
    shown += &await_page(&daemon, "/healthz", "200", "ok").await;
    shown += &await_page(&daemon, "/metrics", "200", "{cause=\"unavailable\"} 1").await;
    shown += &await_output(
        &daemon,
        &["cluster", "status"],
        1,
        "database is unavailable",
    )
    .await;
    for args in [&["check-config"][..], &["serve", "--help"], &["dev"]] {
        let output = accede(args).env("ACCEDE_STORE", &store).output();
        shown += &format!("{:?}", output.expect("the program runs"));
    }
    let (_, _, log) = daemon.stop(Signal::TERM).await;
    assert!(log.contains("\"store\":\"postgres://"), "{log}");
    assert!(!(shown + &log).contains(PASSWORD), "{log}");
}

#[tokio::test]
async fn status_of_instances_tells_a_stopped_one_from_an_outage() {
    let server = Postgres::start();
    let store = with_password(&server);
    let flags = ["--store", &store, "--election-timeout", "600ms"];
    let first = Daemon::start_with(&flags).await;
    await_page(&first, "/leaderz", "200", "ok").await;
    let second = Daemon::start_with(&flags).await;
    let status = ["cluster", "status"];
    await_output(&first, &status, 0, "is the leader, with 1 standby.").await;
    await_output(&second, &["status"], 0, "postgres://").await;
    await_output(
        &second,
        &["cluster", "remove", "a"],
        1,
        "start and stop instances",
    )
    .await;
    await_output(&second, &["cluster", "transfer"], 0, "is the leader").await;

    drop(first);
    let output = await_output(&second, &status, 0, "is the leader, without a standby.").await;
    assert!(output.contains("stopped"), "{output}");
    let mut shown = await_page(&second, "/metrics", "200", "\naccede_members 1\n").await;
    shown += &await_page(&second, "/console/settings", "200", "postgres://").await;
    shown += &await_page(&second, "/console/cluster", "200", "The log is in").await;

    server.down();
    let cause = "database is unavailable";
    for path in ["/readyz", "/console"] {
        shown += &await_page(&second, path, "503", cause).await;
    }
    await_page(&second, "/healthz", "200", "ok").await;
    await_page(&second, "/metrics", "200", "{cause=\"unavailable\"} 1").await;
    await_output(&second, &status, 1, cause).await;
    let (_, refusal) = command(&second, &["status"]);
    assert!(refusal.contains(cause), "{refusal}");
    await_grpc_health(&second, ServingStatus::NotServing).await;
    server.up();
    await_grpc_health(&second, ServingStatus::Serving).await;
    await_page(&second, "/readyz", "200", "ok").await;
    let (has_succeeded, _, log) = second.stop(Signal::TERM).await;
    assert!(has_succeeded, "{log}");
    assert!(!(shown + &log).contains(PASSWORD), "{log}");
}

#[tokio::test]
async fn instance_without_a_peer_port_is_ready_only_while_it_leads() {
    let server = Postgres::start();
    let store = with_password(&server);
    let flags = ["--store", &store, "--peer-listen", "off"];
    let old = Daemon::start_with(&flags).await;
    await_page(&old, "/readyz", "200", "ok").await;
    let mut kept = TcpStream::connect(old.process.addr).expect("it listens");
    write!(kept, "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("sent");
    let new = Daemon::start_with(&flags).await;
    await_page(&new, "/readyz", "200", "ok").await;
    await_page(&old, "/readyz", "503", "not the leader").await;
    kept.set_read_timeout(Some(FIRST_BYTES / 2)).expect("set");
    kept.read_to_end(&mut Vec::new())
        .expect("it closes the connection before it is idle for long");
}

#[tokio::test]
async fn store_beside_a_data_directory_is_refused_until_its_log_is_retired() {
    let dir = crate::directory();
    let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
    let store = format!("postgres://a@127.0.0.1:{}/a", free_port());
    let data_dir = data.to_str().expect("a UTF-8 path");
    let with_both = |verb| run(&[verb, "--store", &store, "--data-dir", data_dir]);
    assert_eq!(with_both("check-config").0, Some(0));
    Daemon::start(&data).await.stop(Signal::TERM).await;
    for verb in ["check-config", "serve"] {
        let (code, _, stderr) = with_both(verb);
        assert_eq!(code, Some(2), "{stderr}");
        assert!(stderr.contains("accede backup FILE --final"), "{stderr}");
    }
    let backup = backup.to_str().expect("a UTF-8 path");
    let (code, _, stderr) = run(&["backup", backup, "--final", "--data-dir", data_dir]);
    assert_eq!(code, Some(0), "{stderr}");
    assert_eq!(with_both("check-config").0, Some(0));
}

#[tokio::test]
async fn peer_port_takes_calls_only_from_a_certificate_for_the_advertised_host() {
    let (server, dir) = (Postgres::start(), crate::directory());
    let file = |name: &str| dir.path().join(name).display().to_string();
    let made = run(&[
        "tls",
        "create",
        &file("tls"),
        "--members",
        "localhost",
        "--clients",
        "ops",
    ]);
    assert_eq!(made.0, Some(0), "{made:?}");
    std::fs::write(file("clients"), "ops operate").expect("written");
    let start = async |peer_port: u16| {
        Daemon::start_with(&[
            &format!("--store={}", server.url("postgres")),
            &format!("--peer-listen=127.0.0.1:{peer_port}"),
            "--advertise=localhost",
            &format!("--tls-certificate={}", file("tls/localhost.pem")),
            &format!("--tls-key={}", file("tls/localhost.key")),
            &format!("--tls-ca={}", file("tls/ca.pem")),
            &format!("--clients-file={}", file("clients")),
        ])
        .await
    };
    let list_at = |address: &str| {
        let url = format!("https://{}", address.replace("127.0.0.1", "localhost"));
        let output = accede(&["--coordinator", &url, "tx", "list"])
            .env("ACCEDE_CLIENT_CA", file("tls/ca.pem"))
            .env("ACCEDE_CLIENT_CERTIFICATE", file("tls/ops.pem"))
            .env("ACCEDE_CLIENT_KEY", file("tls/ops.key"))
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    let peer_port = free_port();
    let leader = start(peer_port).await;
    until(async || list_at(&leader.process.addr.to_string()))
        .await
        .expect("it leads");
    let standby = start(0).await;
    until(async || list_at(&standby.process.addr.to_string()))
        .await
        .expect("it forwards the call");
    let refused = list_at(&format!("127.0.0.1:{peer_port}")).expect_err("a client is no peer");
    assert!(refused.to_string().contains("connection to"), "{refused}");
}

/// Runs an instance in `directory` until it serves or exits, and returns its log.
fn start_log(directory: &Path, flags: &[&str]) -> String {
    let mut serve = accede(&["serve", "--listen=127.0.0.1:0", "--log-format=json"]);
    serve
        .args(flags)
        .current_dir(directory)
        .stderr(Stdio::piped());
    let mut child = serve.spawn().expect("the program starts");
    let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
    let mut log = String::new();
    while !log.contains(SERVING) && stderr.read_line(&mut log).expect("text") > 0 {}
    child.kill().and_then(|()| child.wait()).expect("it ends");
    log
}

#[tokio::test]
async fn empty_store_is_refused_beside_a_log_in_the_default_directory() {
    let (dir, store) = (crate::directory(), postgres::database().await);
    let flags = ["--store", &store];
    Daemon::start(&dir.path().join("accede-data"))
        .await
        .stop(Signal::TERM)
        .await;
    let log = start_log(dir.path(), &flags);
    assert!(!log.contains(SERVING), "{log}");
    assert_has(&log, &["it is empty", "--final --data-dir accede-data"]);
    drop(Daemon::start_with(&flags).await);
    assert_has(&start_log(dir.path(), &flags), &[SERVING]);
}

#[tokio::test]
async fn continuing_after_failovers_needs_synchronous_replication_except_on_a_new_server() {
    let (dir, store) = (crate::directory(), postgres::database().await);
    let flags = ["--store", &store, "--store-failover", "continue"];
    let waits = "this instance acts as under";
    let warning = ["synchronous_standby_names is empty", waits, SERVING];
    assert_has(&start_log(dir.path(), &flags), &warning);
    let unchecked = ["--store", &store, "--store-failover", "continue-unchecked"];
    assert!(!start_log(dir.path(), &unchecked).contains(waits));
    let pool = sqlx::PgPool::connect(&store).await.expect("connected");
    let new_identity = sqlx::raw_sql("VACUUM FULL accede_log").execute(&pool);
    new_identity.await.expect("rewritten");
    let log = start_log(dir.path(), &flags);
    assert!(log.contains(SERVING) && !log.contains(waits), "{log}");
}

#[test]
fn url_in_place_of_a_path_is_refused_without_its_password() {
    let dir = crate::directory();
    let url = format!("postgres://a:{PASSWORD}@127.0.0.1:{}/a", free_port());
    for command in [
        &["check-config", "--data-dir"][..],
        &["check-config", "--archive"],
        &["backup", "file", "--final", "--data-dir"],
    ] {
        let output = accede(command).arg(&url).current_dir(&dir).output();
        let shown = format!("{:?}", output.expect("the program runs"));
        assert_has(&shown, &["takes a path, not a URL"]);
        assert!(!shown.contains(PASSWORD), "{shown}");
    }
}
