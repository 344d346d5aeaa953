//! Checks the control listener, and the calls to loopback URLs.

use std::net::Ipv4Addr;

use axum::{Router, http::HeaderMap, routing::post};
use standardwebhooks::Webhook;
use tokio::{net::TcpListener, sync::mpsc};

use super::*;

const SECRET: &str = "whsec_c2VjcmV0IHNlY3JldCBzZWNyZXQgc2VjcmV0";

/// Starts a receiver of messages. Returns its URL, and the path, headers and body of each call.
pub(super) async fn receiver()
-> Result<(String, mpsc::UnboundedReceiver<(String, HeaderMap, String)>)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let (url, (sender, calls)) = (
        format!("http://{}", listener.local_addr()?),
        mpsc::unbounded_channel(),
    );
    let receive = async move |uri: axum::http::Uri, headers, body| {
        let _ = sender.send((uri.path().to_owned(), headers, body));
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(post(receive))).into_future());
    Ok((url, calls))
}

pub(super) fn publish(topic: &str) -> String {
    format!("INSERT INTO accede_outbox (topic, body) VALUES ('{topic}', '{{}}')")
}

#[tokio::test]
async fn settle_waits_for_messages_which_are_signed_with_the_secret_of_their_url() -> Result<()> {
    let (shop, (url, mut calls)) = (Database::empty().await?, receiver().await?);
    let credentials = NamedTempFile::new()?;
    let file = format!("[[service]]\nurl = '{url}/own'\nsecrets = ['{SECRET}']");
    std::fs::write(&credentials, file)?;
    let dev = Dev::start(&[
        "--database",
        &shop.url,
        "--subscribe",
        &format!("a={url}/own"),
        "--saga-callbacks",
        &format!("{url}/own"),
        "--callback-credentials",
        &credentials.path().to_string_lossy(),
    ])
    .await?;
    for _ in 0..2 {
        dev.call("subscribe", json!({"topic": "b", "url": url}))
            .await?;
    }
    let random = dev.ready["secret"].as_str().context("no secret")?;
    let mut client = dev.client(&shop.name).await?;
    client.ok(&[&publish("unheard")]).await?;
    for (topic, path, secret) in [("a", "/own", SECRET), ("b", "/", random)] {
        dev.commit(dev.write(&mut client, &publish(topic)).await?)
            .await?;
        let (called, headers, body) = calls.try_recv()?;
        assert_eq!(called, path);
        Webhook::new(secret)?.verify(body.as_bytes(), &headers)?;
        assert!(calls.is_empty());
    }
    dev.stop().await
}

#[tokio::test]
async fn settle_says_what_is_waiting_and_fails_at_once_if_that_is_stuck() -> Result<()> {
    let shop = Database::with_stock().await?;
    let dev = Dev::on(&shop, "at").await?;
    let mut client = dev.client(&shop.name).await?;
    let xid = dev.take(&mut client).await?;
    let failure = async |timeout_ms: u32| {
        let settled = dev.call("settle", json!({"timeout_ms": timeout_ms}));
        let error = timeout(SOON, settled).await?.err();
        anyhow::Ok(error.context("it has settled")?.to_string())
    };
    let waiting = failure(50).await?;
    assert!(
        waiting.contains(&format!("{xid} (order) is active")),
        "{waiting}"
    );
    shop.direct()
        .await?
        .ok(&["UPDATE stock SET count = 7"])
        .await?;
    dev.decide_to_roll_back(xid).await?;
    let stuck = failure(600_000).await?;
    assert!(
        stuck.contains("stuck") && stuck.contains("stock"),
        "{stuck}"
    );
    dev.stop().await
}

#[tokio::test]
async fn a_snapshot_changes_only_with_the_rows_of_the_users_tables() -> Result<()> {
    let shop = Database::with_stock().await?;
    let mut direct = shop.direct().await?;
    let tables =
        "CREATE TABLE log (t text); CREATE SCHEMA \"A\"; CREATE TABLE \"A\".\"B\" (t json)";
    direct.ok(&[tables]).await?;
    accede_rm_agent::schema::create(&shop.url).await?;
    accede_rm_agent::schema::capture(&shop.url, &["log".to_owned()]).await?;
    let dev = Dev::on(&shop, "at").await?;
    let snapshot = async || anyhow::Ok(dev.call("snapshot", json!({})).await?["tables"].clone());
    let (before, stock) = (snapshot().await?, format!("{}.public.stock", shop.name));
    assert_eq!(before, json!({&stock: before[&stock].as_str()}));

    let unseen = [
        "INSERT INTO log VALUES ('')",
        "UPDATE stock SET count = count",
    ];
    direct.ok(&[unseen[0], unseen[1], &publish("a")]).await?;
    assert_eq!(snapshot().await?, before);

    direct
        .ok(&[
            "UPDATE stock SET count = 1",
            "INSERT INTO \"A\".\"B\" VALUES ('1')",
        ])
        .await?;
    let after = snapshot().await?;
    assert_ne!(after[&stock], before[&stock]);
    assert!(after[format!("{}.A.B", shop.name)].is_string(), "{after}");
    dev.stop().await
}

#[tokio::test]
async fn a_snapshot_names_the_tables_whose_rows_its_role_cannot_see() -> Result<()> {
    let shop = Database::with_stock().await?;
    let (role, mut direct) = (format!("r{}", shop.name), shop.direct().await?);
    let tables = format!(
        "CREATE ROLE {role} LOGIN PASSWORD 'secret'; GRANT ALL ON SCHEMA public TO {role};
         ALTER TABLE stock OWNER TO {role}, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
         CREATE TABLE theirs (id int)"
    );
    direct.ok(&[&tables]).await?;
    let url = shop.url.replace("postgres@", &format!("{role}@"));
    let dev = Dev::start(&["--database", &url, "--mode", "held"]).await?;
    let error = dev.call("snapshot", json!({})).await.err();
    let error = error.context("it has a snapshot")?.to_string();
    assert!(error.contains("public.stock, public.theirs"), "{error}");

    let allow = format!("ALTER ROLE {role} BYPASSRLS; GRANT SELECT ON theirs TO {role}");
    direct.ok(&[&allow]).await?;
    let tables = &dev.call("snapshot", json!({})).await?["tables"];
    assert!(tables[format!("{}.public.stock", shop.name)].is_string());
    dev.stop().await
}

#[tokio::test]
async fn settle_waits_for_the_message_of_a_trigger_in_a_copy() -> Result<()> {
    let (shop, (url, mut calls)) = (Database::with_stock().await?, receiver().await?);
    let subscribe = format!("a={url}");
    let dev = Dev::start(&["--database", &shop.url, "--subscribe", &subscribe]).await?;
    let trigger = format!(
        "CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {}; RETURN NULL; END $$;
         CREATE TRIGGER tell AFTER UPDATE ON stock EXECUTE FUNCTION tell()",
        publish("a")
    );
    shop.direct().await?.ok(&[&trigger]).await?;
    let copy = shop.sibling("c")?.name;
    let clone = format!("CREATE DATABASE {copy} TEMPLATE {}", shop.name);
    dev.client("postgres").await?.ok(&[&clone]).await?;
    let mut client = dev.client(&copy).await?;
    client.ok(&["UPDATE stock SET count = 1"]).await?;
    dev.settle().await?;
    calls.try_recv()?;
    dev.stop().await
}

#[tokio::test]
async fn without_a_database_it_settles_and_refuses_bad_requests_with_a_message() -> Result<()> {
    let dev = Dev::start(&["--secret", SECRET]).await?;
    assert_eq!(dev.ready["secret"], SECRET);
    assert!(!dev.log().contains(SECRET));
    dev.commit(dev.begin().await?).await?;
    for (request, status) in [
        (dev.request("settle")?.body("{}"), 415),
        (dev.request("settle")?.json(&json!({"timeout": 1})), 422),
        (
            dev.request("subscribe")?
                .json(&json!({"topic": "a", "url": "b"})),
            409,
        ),
        (dev.request("reset")?.json(&json!({})), 404),
        (
            dev.request("snapshot")?
                .json(&json!({}))
                .header("host", "a.example"),
            403,
        ),
    ] {
        let response = request.send().await?;
        assert_eq!(response.status(), status);
        assert!(response.json::<Value>().await?["message"].is_string());
    }
    dev.stop().await
}
