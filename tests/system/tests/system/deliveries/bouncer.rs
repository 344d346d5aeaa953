//! Tests the relay and the commands that take a database URL behind PgBouncer.

use accede_test_servers::postgres::Bouncer;
use axum::http::StatusCode;

use super::{receiver::Receiver, *};

#[tokio::test(flavor = "multi_thread")]
async fn all_commands_work_behind_pgbouncer_in_transaction_mode() -> Result<()> {
    let receiver = Receiver::start(|_| Some(StatusCode::OK)).await?;
    let mut f = Fixture::new(&receiver.url).await?;
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 2").await;
    f.url.clone_from(&bouncer.url);
    // Run each command twice, so that it gets pooled sessions with the state that the other
    // commands have left.
    for words in ["create", "check", "capture", "adopt", "capture --remove"].repeat(2) {
        let said = f.accede(&format!("schema {words} URL --json")).await?;
        ensure!(!said.contains("_unknown"), "{said}");
    }
    let aside = "INSERT INTO accede_outbox (topic, body, problem) VALUES ('placed', 'a', 'test'), ('other', 'b', 'test')";
    sqlx::query(aside).execute(&f.pool).await?;
    let ids = f.until_listed("URL", &["person"; 2]).await?;
    f.says(&format!("message show URL {}", ids[0]), "body       a")
        .await?;
    f.accede(&format!(
        "message drop URL {} --compensate --by ann --reason test",
        ids[1]
    ))
    .await?;
    f.says("message retry URL --stuck --yes", "Retried 1 stuck message")
        .await?;

    f.accede(&format!(
        "subscription add placed mail --url {}",
        receiver.url
    ))
    .await?;
    let _relays = [f.relay()?, f.relay()?];
    for number in 0..50 {
        f.write("placed", "k", number.to_string().as_bytes())
            .await?;
    }
    let delivered = receiver.until(true, 51).await?;
    let of_key = delivered
        .iter()
        .filter(|call| call.key() == "k")
        .map(|call| call.body.clone());
    assert!(
        of_key.eq((0..50).map(|number| number.to_string())),
        "{delivered:?}"
    );
    Ok(())
}
