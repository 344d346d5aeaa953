//! Tests that receivers can verify calls with the Standard Webhooks library, and that secrets stay hidden.

use accede_tm_client::{Saga, Step, TransactionClient};
use axum::http::StatusCode;
use standardwebhooks::Webhook;

use super::{
    receiver::{Call, Receiver},
    *,
};

const OLD: &str = "whsec_b2xkIG9sZCBvbGQgb2xkIG9sZCBvbGQgb2xkIG9sZCA=";
const NEW: &str = "whsec_bmV3IG5ldyBuZXcgbmV3IG5ldyBuZXcgbmV3IG5ldyA=";

fn is_signed(call: &Call, secret: &str) -> bool {
    let verifier = Webhook::new(secret).expect("a secret");
    verifier.verify(call.body.as_bytes(), &call.headers).is_ok()
}

impl Fixture {
    fn write_credentials(&self, secrets: &[&str]) -> Result<()> {
        let text = format!(
            "[[service]]\nurl = {:?}\nsecrets = {secrets:?}\nheaders = {{ Authorization = 'Bearer hidden-token' }}",
            self.callbacks
        );
        let path = self.folder.path().join("credentials.toml");
        std::fs::write(path.with_extension("new"), text)?;
        Ok(std::fs::rename(path.with_extension("new"), path)?)
    }

    pub(super) async fn signing(url: &str) -> Result<Self> {
        let f = Self::new(url).await?;
        f.write_credentials(&[OLD])?;
        f.crash().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_steps_are_signed_and_secrets_rotate_without_a_restart() -> Result<()> {
    let receiver = Receiver::start(|_| Some(StatusCode::NO_CONTENT)).await?;
    let f = Fixture::signing(&receiver.url).await?;
    f.accede(&format!(
        "subscription add placed mail --url {}",
        receiver.url
    ))
    .await?;
    let _relay = f.relay()?;
    // Publish a JSON body that needs escaping, with the INSERT statement that the guide shows.
    let json = r#"{"path": "C:\\tmp", "say": "\"ü\"\n"}"#;
    let insert = "INSERT INTO accede_outbox (topic, ordering_key, headers, body) \
                  VALUES ($1, $2, $3, convert_to($4, 'UTF8'))";
    let insert = sqlx::query(insert)
        .bind("placed")
        .bind("17")
        .bind(r#"{"content-type": "application/json"}"#);
    insert.bind(json).execute(&f.pool).await?;
    let message = receiver.until(true, 1).await?.remove(0);
    assert_eq!(
        (&*message.body, message.header("webhook-id")),
        (json, message.header("ce-id"))
    );
    assert_eq!(message.header("authorization"), "Bearer hidden-token");
    assert!(is_signed(&message, OLD) && !is_signed(&message, NEW));

    f.write_credentials(&["whsec_hidden"])?;
    let warned = async || f.accede("status").await.ok()?.find("24 to 64 bytes");
    eventually("the mistake is reported", SOON, warned).await?;
    f.write_credentials(&[NEW, OLD])?;
    let reloaded = async || f.daemon.output().find("reloaded");
    eventually("the file is reloaded", SOON, reloaded).await?;
    let client = TransactionClient::connect(f.daemon.url()).await?;
    let saga =
        Saga::builder("trip").step(Step::callback("flight", format!("{}/book", receiver.url)));
    saga.build()?.run(&client).await?;
    let step = receiver.until(true, 2).await?.remove(1);
    assert_eq!(step.header("webhook-id"), step.header("idempotency-key"));
    assert!(is_signed(&step, OLD) && is_signed(&step, NEW));
    assert!(!f.daemon.output().contains("hidden"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_and_url_queries_appear_in_no_output() -> Result<()> {
    let echo = |call: &Call| {
        Some((
            StatusCode::GONE,
            format!("no {} for {}", call.uri, call.header("authorization")),
        ))
    };
    let receiver = Receiver::start(echo).await?;
    let f = Fixture::signing(&receiver.url).await?;
    let url = format!("{}/events?token=hidden-query", receiver.url);
    let mut shown = f
        .accede(&format!("subscription add placed mail --url {url}"))
        .await?;
    for wrong in [
        "https://other/?token=hidden",
        "http://ann:hidden@other/",
        "other?hidden",
    ] {
        let refused = f
            .accede(&format!("subscription add placed mail --url {wrong}"))
            .await;
        shown += &refused.expect_err("not allowed").to_string();
    }
    let _relay = f.relay()?;
    f.write("placed", "a", b"1").await?;
    let id = f.until_listed("", &["person"]).await?.remove(0);
    let client = TransactionClient::connect(f.daemon.url()).await?;
    let saga = Saga::builder("trip")
        .step(Step::callback("flight", url))
        .build()?;
    shown += &format!("{:?}", saga.run(&client).await.expect_err("refused"));
    assert_eq!(
        receiver.until(false, 2).await?[1].uri.query(),
        Some("token=hidden-query")
    );

    let all: Value = serde_json::from_str(&f.accede("tx list --json").await?)?;
    let xids = all["transactions"]
        .as_array()
        .context("a list")?
        .iter()
        .filter_map(|one| one["xid"].as_str());
    assert_eq!(xids.clone().count(), 2);
    for xid in xids {
        shown += &f.accede(&format!("tx show {xid} --json")).await?;
        shown += &f.accede(&format!("tx why {xid}")).await?;
        shown += &f.page(&format!("/console/tx/{xid}")).await?;
    }
    for words in [
        "subscription list --json",
        "resource list",
        "status",
        &format!("message why {id}"),
    ] {
        shown += &f.accede(words).await?;
    }
    for path in [
        "/console/messages",
        "/console/settings",
        "/console/tx",
        "/metrics",
    ] {
        shown += &f.page(path).await?;
    }
    shown += &f.daemon.output();
    assert!(shown.contains("no /events?token=… for Bearer …"), "{shown}");
    for secret in ["hidden-", "=hidden", ":hidden@", "?hidden", &OLD[6..]] {
        assert!(
            !shown.replace("type=hidden", "").contains(secret),
            "{secret} in {shown}"
        );
    }
    Ok(())
}
