//! Tests that a receiver's outage, throttling or hanging delays no more than it must.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use axum::http::StatusCode;

use super::{receiver::Receiver, *};

async fn subscribed(receiver: &Receiver, settings: &str) -> Result<(Fixture, Child)> {
    let f = Fixture::new(&receiver.url).await?;
    f.accede(
        format!(
            "subscription add placed mail --url {} {settings}",
            receiver.url
        )
        .trim(),
    )
    .await?;
    let relay = f.relay()?;
    Ok((f, relay))
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_uses_no_attempts_but_a_poison_message_does() -> Result<()> {
    let is_down = Arc::new(AtomicBool::new(true));
    let down = Arc::clone(&is_down);
    let receiver = Receiver::start(move |call| {
        if down.load(SeqCst) || call.key() == "poison" {
            Some(StatusCode::INTERNAL_SERVER_ERROR)
        } else {
            Some(StatusCode::OK)
        }
    });
    let receiver = receiver.await?;
    let (f, _relay) = subscribed(&receiver, "--attempts 2").await?;
    f.write("placed", "poison", b"").await?;
    for number in 0..30 {
        f.write(
            "placed",
            &(number % 5).to_string(),
            number.to_string().as_bytes(),
        )
        .await?;
    }
    // Wait until the first message of each of the 6 ordering keys could have failed 4 times, which
    // is twice the allowed attempts.
    receiver.until(false, 6 * 4).await?;
    let f = f.crash().await?;
    f.says("subscription list", "No message is getting through to mail")
        .await?;
    f.says("subscription set mail", "2 attempts").await?;
    f.until_listed("--stuck", &[]).await?;
    is_down.store(false, SeqCst);

    let delivered = receiver.until(true, 30).await?;
    for key in 0..5 {
        let of_key = delivered
            .iter()
            .filter(|call| call.key() == key.to_string());
        let bodies: Vec<usize> = of_key
            .map(|call| call.body.parse())
            .collect::<Result<_, _>>()?;
        assert_eq!(bodies, (key..30).step_by(5).collect::<Vec<_>>());
    }
    f.until_listed("", &["person"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_and_hanging_messages_hold_back_only_their_keys() -> Result<()> {
    let receiver = Receiver::start(|call| match &*call.body {
        "hangs" => None,
        "throttled" => Some((StatusCode::TOO_MANY_REQUESTS, [("retry-after", "600")])),
        _ => Some((StatusCode::OK, [("retry-after", "0")])),
    });
    let receiver = receiver.await?;
    let (f, _relay) = subscribed(&receiver, "--timeout 10min").await?;
    for (body, count) in [("throttled", 10), ("hangs", 10), ("fine", 20)] {
        for number in 0..count {
            f.write("placed", &format!("{body}{number}"), body.as_bytes())
                .await?;
        }
    }
    receiver.until(true, 20).await?;
    assert_eq!(receiver.until(false, 20).await?.len(), 20);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_the_url_cancels_a_retry_after_delay() -> Result<()> {
    let receiver = Receiver::start(|call| match call.uri.path() {
        "/new" => Some((StatusCode::OK, [("retry-after", "0")])),
        _ => Some((StatusCode::TOO_MANY_REQUESTS, [("retry-after", "600")])),
    });
    let receiver = receiver.await?;
    let (f, _relay) = subscribed(&receiver, "").await?;
    f.write("placed", "a", b"").await?;
    receiver.until(false, 1).await?;
    f.accede(&format!(
        "subscription add placed mail --url {}/new",
        receiver.url
    ))
    .await?;
    assert_eq!(
        receiver.until(true, 1).await?[0].header("content-length"),
        "0"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_can_drop_a_message_whose_delivery_keeps_timing_out() -> Result<()> {
    let receiver = Receiver::start(|call| (call.body != "hangs").then_some(StatusCode::OK)).await?;
    let (f, _relay) = subscribed(&receiver, "--concurrency 1 --timeout 50ms").await?;
    f.write("placed", "a", b"hangs").await?;
    let id = receiver.until(false, 2).await?[0]
        .header("ce-id")
        .to_owned();
    f.says(&format!("message why {id}"), "did not respond within 50ms")
        .await?;
    f.write("placed", "a", b"next").await?;
    f.accede(&format!("message drop {id} --by ann --reason malformed"))
        .await?;
    receiver.until(true, 1).await?;
    f.says(
        "subscription set mail --timeout 0 --concurrency 0",
        "the default settings",
    )
    .await?;
    f.says("subscription set mail --attempts 1", "expected 2 to")
        .await?;
    f.says("subscription set post --attempts 2", "post").await?;
    f.says(
        &format!("subscription add placed.* all --url {}", receiver.url),
        "no wildcards",
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_messages_are_retried_and_dropped_by_filter() -> Result<()> {
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = Arc::clone(&is_fixed);
    let receiver = Receiver::start(move |_| {
        Some(if fixed.load(SeqCst) {
            StatusCode::OK
        } else {
            StatusCode::GONE
        })
    });
    let receiver = receiver.await?;
    let (f, _relay) = subscribed(&receiver, "").await?;
    for key in ["a", "b", "<c>", "d", "e"] {
        f.write("placed", key, key.as_bytes()).await?;
    }
    f.until_listed("", &["person"; 5]).await?;
    is_fixed.store(true, SeqCst);
    f.says("message retry", "either a message id, or a filter")
        .await?;
    f.says("message retry --stuck", "not confirmed").await?;
    f.says(
        "message retry --topic other --yes",
        "No stuck message matches",
    )
    .await?;
    f.says(
        "message drop --stuck --compensate --by ann --reason no",
        "needs a message id",
    )
    .await?;
    f.says(
        "message drop --key a --yes --by ann --reason test",
        "Dropped 1 stuck message",
    )
    .await?;

    let address = "/console/message-repairs";
    ensure!(f.page("/console/messages").await?.contains(address));
    let question = f.page(&format!("{address}?verb=drop&key=%3Cc%3E")).await?;
    ensure!(
        question.contains("Confirm: drop 1 message") && !question.contains("<c>"),
        "{question}"
    );
    let hidden = |name| {
        question
            .split(&format!("name=\"{name}\" value=\""))
            .nth(1)?
            .split('"')
            .next()
    };
    let (through, fingerprint) = hidden("through")
        .zip(hidden("fingerprint"))
        .context("a form")?;
    for (key, expected) in [
        ("b", "Nothing was changed"),
        ("%3Cc%3E", "Dropped 1 stuck message"),
    ] {
        let form = format!(
            "verb=drop&key={key}&through={through}&fingerprint={fingerprint}&by=ann&reason=test"
        );
        let answer = reqwest::Client::new()
            .post(f.daemon.url() + address)
            .body(form)
            .send()
            .await?;
        let answer = answer.text().await?;
        ensure!(answer.contains(expected), "{answer}");
    }

    f.says(
        "message retry --subscription mail --yes --json",
        "\"messages\":3",
    )
    .await?;
    f.until_listed("", &[]).await?;
    let mut bodies: Vec<_> = receiver
        .until(true, 3)
        .await?
        .into_iter()
        .map(|call| call.body)
        .collect();
    bodies.sort();
    assert_eq!(bodies, ["b", "d", "e"]);
    Ok(())
}
