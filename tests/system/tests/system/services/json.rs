//! Tests locks and sequences through the JSON API that any language can use.

use anyhow::Result;
use serde_json::{Value, json};

use super::Fixture;

async fn post(fixture: &Fixture, method: &str, body: &Value) -> Result<(u16, Value)> {
    let url = format!("{}/accede.v1.{method}", fixture.daemon.url());
    let request = reqwest::Client::new()
        .post(url)
        .header("content-type", "application/json");
    let answer = request.body(body.to_string()).send().await?;
    Ok((
        answer.status().as_u16(),
        serde_json::from_slice(&answer.bytes().await?)?,
    ))
}

async fn done(fixture: &Fixture, method: &str, body: &Value) -> Result<Value> {
    let (status, answer) = post(fixture, method, body).await?;
    anyhow::ensure!(status == 200, "{method} {body}: {status} {answer}");
    Ok(answer)
}

#[tokio::test]
async fn a_lock_is_taken_renewed_and_released() -> Result<()> {
    let fixture = Fixture::new().await?;
    let take = json!({"name": "job", "term_ms": 60_000});
    let held = done(&fixture, "Locks/Take", &take).await?;
    let lock = json!({"lock": held["lock"]});
    let fixture = fixture.crash().await?;
    let (_, busy) = post(&fixture, "Locks/Take", &take).await?;
    assert_eq!(busy["refusal"], "LOCK_WAIT_TIMED_OUT", "{busy}");
    let again = json!({"name": "job", "term_ms": 60_000, "under": held["lock"]});
    assert_eq!(
        done(&fixture, "Locks/Take", &again).await?["token"],
        held["token"]
    );
    assert_eq!(done(&fixture, "Locks/Renew", &lock).await?, held);
    for _ in 0..2 {
        done(&fixture, "Locks/Release", &lock).await?;
    }
    let waits = json!({"name": "job", "term_ms": 1, "wait_ms": 30_000});
    done(&fixture, "Locks/Take", &waits).await.map(drop)
}

#[tokio::test]
async fn holder_of_an_expired_lock_cannot_commit() -> Result<()> {
    let fixture = Fixture::new().await?;
    let held = done(
        &fixture,
        "Locks/Take",
        &json!({"name": "job", "term_ms": 1_500}),
    )
    .await?;
    let begin = json!({"lock": held["lock"], "name": "work", "timeout_ms": 60_000});
    let work = done(&fixture, "Locks/Begin", &begin).await?;
    let _next = fixture.client.lock("job").wait(super::SOON).await?;
    let decided = done(
        &fixture,
        "Transactions/Commit",
        &json!({"xid": work["xid"]}),
    )
    .await?;
    assert!(decided.to_string().contains("LOCK_LOST"), "{decided}");
    for method in ["Locks/Renew", "Locks/Release"] {
        let (_, late) = post(&fixture, method, &json!({"lock": held["lock"]})).await?;
        assert_eq!(late["refusal"], "ALREADY_DECIDED", "{late}");
    }
    Ok(())
}

#[tokio::test]
async fn releasing_an_ordinary_transaction_as_a_lock_is_refused() -> Result<()> {
    let fixture = Fixture::new().await?;
    let begin = json!({"name": "work", "timeout_ms": 60_000});
    let work = done(&fixture, "Transactions/Begin", &begin).await?;
    let (status, answer) = post(&fixture, "Locks/Release", &json!({"lock": work["xid"]})).await?;
    assert_eq!(status, 400, "{answer}");
    assert!(
        answer.to_string().contains("not an acquired lock"),
        "{answer}"
    );
    let ended = done(
        &fixture,
        "Transactions/RollBack",
        &json!({"xid": work["xid"]}),
    )
    .await?;
    assert!(ended.to_string().contains("ROLL_BACK"), "{ended}");
    Ok(())
}

#[tokio::test]
async fn invalid_requests_get_an_error_that_names_the_problem() -> Result<()> {
    let fixture = Fixture::new().await?;
    for (method, body, named) in [
        ("Locks/Take", json!({"name": "job"}), "term"),
        ("Locks/Take", json!({"name": "", "term_ms": 1}), "name"),
        (
            "Locks/Take",
            json!({"name": "x".repeat(5_000), "term_ms": 1}),
            "name",
        ),
        ("Locks/Take", json!({"name": "job", "ttl": 1}), "ttl"),
        (
            "Locks/Take",
            json!({"name": "job", "term_ms": -1}),
            "TakeLockRequest",
        ),
        (
            "Locks/Take",
            json!({"name": "job", "term_ms": 1, "shared": true, "permits": 2}),
            "permits",
        ),
        ("Locks/Seize", json!({}), "Seize"),
        (
            "Sequences/Take",
            json!({"sequence": "invoice"}),
            "at least one",
        ),
        (
            "Sequences/Take",
            json!({"sequence": "invoice", "count": 1, "above": u64::MAX.to_string()}),
            "2^63",
        ),
    ] {
        let (status, answer) = post(&fixture, method, &body).await?;
        assert!(
            status >= 400 && answer["message"].to_string().contains(named),
            "{body}: {status} {answer}"
        );
    }
    Ok(())
}
