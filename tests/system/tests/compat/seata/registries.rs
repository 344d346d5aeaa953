//! Checks that Seata's Java client finds the daemon in a registry that requires a login.

use accede_test_servers::postgres;
use accede_tests::eventually;
use anyhow::{Result, ensure};

use super::java::{self, TABLES};
use crate::{SOON, fixture::Fixture, sql::sql};

const PASSWORD: &str = "s3cret-Pw";

/// Checks that the daemon registers itself in a service registry, that a client finds it there, and
/// that it deregisters. `start` starts an empty registry, and `lists` returns the Seata servers
/// that the registry lists.
async fn story<Server>(
    url: &str,
    of_client: &str,
    start: impl AsyncFn() -> Result<Server>,
    lists: impl AsyncFn() -> Option<String>,
) -> Result<()> {
    let (mut fixture, database) = (Fixture::new().await?, postgres::database().await);
    sql(&database, TABLES).await?;
    let file = fixture.folder.path().join("password");
    std::fs::write(&file, "wrong\n")?;
    let url = format!("{url}&username=ann&password_file={}", file.display());
    // The daemon starts and serves although the registry is down.
    fixture.restart_with(&[["--seata-registry", &url]]).await?;
    fixture.until_logged("cannot be reached", 1).await?;
    let registry = start().await?;
    fixture.until_logged("it returned 40", 1).await?;
    std::fs::write(&file, format!("{PASSWORD}\r\n"))?;

    let port = fixture.seata.rsplit(':').next().unwrap().to_owned();
    let until_listed = async |wanted| {
        eventually("the record changes", SOON, async || {
            (lists().await?.contains(&port) == wanted).then_some(())
        })
        .await
    };
    until_listed(true).await?;
    let urls = [database.clone(), database];
    let variables = [("REGISTRY", of_client)];
    let mut front = java::start_with("2.6.0-registry", &fixture, &urls, &variables).await?;
    let xid = front
        .does(&["order", "at UPDATE stock SET n = 1", "return"])
        .await?;
    fixture.until(&xid, "has committed").await?;
    drop((front, registry));

    let _registry = start().await?;
    until_listed(true).await?;
    ensure!(!fixture.daemon.as_ref().unwrap().output().contains(PASSWORD));
    fixture.stop().await?;
    // The daemon has deregistered itself: the record is gone before it could have expired.
    ensure!(lists().await.is_some_and(|list| !list.contains(&port)));
    Ok(())
}

#[tokio::test]
async fn login_page_from_the_registry_does_not_count_as_a_successful_registration() -> Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let page = axum::Router::new().fallback(async || "<html>Sign in</html>");
    tokio::spawn(async move { axum::serve(listener, page).await });
    let mut fixture = Fixture::new().await?;
    let both = format!("nacos://{address},eureka://{address}");
    fixture.restart_with(&[["--seata-registry", &both]]).await?;
    fixture.until_logged("not the registry's response", 2).await
}

#[tokio::test]
async fn lone_slash_finds_a_registry_with_or_without_its_context_path() -> Result<()> {
    use axum::{Router, http::StatusCode, routing::post};
    let (mut urls, mut names) = (Vec::new(), Vec::new());
    for (nacos, eureka) in [("", ""), ("/nacos", "/eureka")] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let routes = Router::new()
            .route(&format!("{nacos}/v1/ns/instance"), post(async || "ok"))
            .route(
                &format!("{eureka}/apps/DEFAULT"),
                post(async || StatusCode::NO_CONTENT),
            );
        tokio::spawn(axum::serve(listener, routes).into_future());
        names.extend(["nacos", "eureka"].map(|kind| format!("{kind}://{address}")));
        urls.push(format!("nacos://{address}/?group=TX eureka://{address}/"));
    }
    let mut fixture = Fixture::new().await?;
    fixture
        .restart_with(&[["--seata-registry", &urls.join(" ")]])
        .await?;
    for name in names {
        let line = format!("registered registry={name:?}");
        fixture.until_logged(&line, 1).await?;
    }
    Ok(())
}

mod on_java {
    use super::*;
    use crate::{
        fixture::free_address,
        program::{self, Program},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn client_finds_the_daemon_in_eureka() -> Result<()> {
        let (built, address) = (program::build("seata", "eureka").await?, free_address());
        let properties = [
            "server.address=127.0.0.1",
            &format!("server.port={}", address.rsplit(':').next().unwrap()),
            "spring.security.user.name=ann",
            &format!("spring.security.user.password={PASSWORD}"),
            "eureka.client.register-with-eureka=false",
            "eureka.client.fetch-registry=false",
            &format!("eureka.client.service-url.defaultZone=http://{address}/eureka/"),
            "eureka.instance.hostname=127.0.0.1",
            "eureka.server.use-read-only-response-cache=false",
            "eureka.server.wait-time-in-ms-when-sync-empty=0",
            "logging.level.root=warn",
        ]
        .map(|property| format!("--{property}"));
        let start =
            async || Program::start(program::java(&built, "EurekaServer").args(&properties)).await;
        let base = format!("http://ann:{PASSWORD}@{address}/eureka");
        let lists = async || {
            let response = reqwest::get(format!("{base}/apps")).await.ok()?;
            let text = response.error_for_status().ok()?.text().await.ok()?;
            Some(text.lines().filter(|line| line.contains("<port")).collect())
        };
        // The first host is down, and the client has to resolve the registered name.
        let url = format!(
            "eureka://{},{address}?application=east&address=localhost",
            free_address()
        );
        let of_client = format!("type = eureka, eureka.serviceUrl = {base:?}");
        story(&url, &of_client, start, lists).await
    }
}

/// Nacos's own server is in no package registry. r-nacos is another implementation of its API.
mod on_rnacos {
    use serde_json::Value;

    use super::*;
    use crate::{fixture::free_address, program};

    #[tokio::test(flavor = "multi_thread")]
    async fn client_finds_the_daemon_in_nacos() -> Result<()> {
        let (address, grpc) = (free_address(), free_address());
        let port = |address: &str| address.rsplit(':').next().unwrap().parse::<u16>().unwrap();
        let http = reqwest::Client::new();
        let log_in = async || {
            let login = http.post(format!("http://{address}/nacos/v1/auth/login"));
            let login = login.header("content-type", "application/x-www-form-urlencoded");
            let login = login.body(format!("username=ann&password={PASSWORD}"));
            login.send().await.ok()?.text().await.ok()
        };
        let lists = async || {
            let login: Value = serde_json::from_str(&log_in().await?).ok()?;
            let list = http.get(format!(
                "http://{address}/nacos/v1/ns/instance/list?serviceName=TX@@seata-server\
                 &namespaceId=prod&clusters=east&healthyOnly=true&accessToken={}",
                login["accessToken"].as_str()?
            ));
            let list: Value = list.send().await.ok()?.json().await.ok()?;
            let hosts = list["hosts"].as_array()?.iter();
            Some(hosts.map(|host| format!("{} ", host["port"])).collect())
        };
        let spawn = || {
            let data = tempfile::tempdir()?;
            let mut server = program::server("rnacos");
            server.current_dir(&data).env("HOME", data.path()).envs([
                ("RNACOS_SDK_HOST", "127.0.0.1"),
                ("RNACOS_HTTP_PORT", &port(&address).to_string()),
                ("RNACOS_GRPC_PORT", &port(&grpc).to_string()),
                ("RNACOS_HTTP_CONSOLE_PORT", "0"),
                ("RNACOS_HTTP_WORKERS", "1"),
                ("RNACOS_ENABLE_OPEN_API_AUTH", "true"),
                ("RNACOS_INIT_ADMIN_USERNAME", "ann"),
                ("RNACOS_INIT_ADMIN_PASSWORD", PASSWORD),
            ]);
            anyhow::Ok((server.spawn()?, data))
        };
        // Now and then r-nacos loses one of its actors while it starts, and never accepts a login.
        let start = async || {
            for _ in 0..5 {
                let (mut server, data) = spawn()?;
                let works = eventually("r-nacos has started", SOON, async || {
                    match log_in().await?.as_str() {
                        "Mailbox has closed" => Some(false),
                        response => response.contains("accessToken").then_some(true),
                    }
                });
                if works.await? {
                    return Ok((server, data));
                }
                server.kill().await?;
            }
            anyhow::bail!("r-nacos was broken after each of five starts")
        };
        let url = format!("nacos://{address}?namespace=prod&group=TX&cluster=east");
        let of_client = format!(
            "type = nacos, nacos {{ serverAddr = {address:?}, namespace = prod, group = TX, \
             username = ann, password = {PASSWORD:?} }}"
        );
        story(&url, &of_client, start, lists).await
    }
}
