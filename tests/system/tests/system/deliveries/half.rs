//! Checks that a half message, which is prepared first and confirmed later, is delivered exactly if
//! the work that it announces has happened, whichever process goes down.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use accede_rm_agent::{
    FencedTransaction,
    message::{Answer, HandlerError, Message, Question, Received},
    subscriber,
};

use super::*;

const NEVER: Duration = Duration::from_secs(3600);

struct Cache;

impl Cache {
    #[subscriber(topic = "avatar.changed", name = "cache")]
    async fn renew(&self, tx: &mut FencedTransaction, what: Received<String>) -> sqlx::Result<()> {
        record(tx, &what.body).await
    }
}

fn changed(what: &str) -> Message {
    Message::json("avatar.changed", what)
        .expect("a text")
        .key(what)
}

async fn cache(f: &Fixture) -> Result<RmAgent> {
    Ok(f.agent()
        .postgres("db", &f.url)
        .subscriber("db", &Cache::renew_subscriber(&Arc::new(Cache)))
        .start()
        .await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn half_message_is_delivered_when_confirmed() -> Result<()> {
    let f = Fixture::new("").await?;
    let _cache = cache(&f).await?;
    let agent = f
        .agent()
        .answers("avatars", async |_| Ok(Answer::DidNot))
        .start()
        .await?;
    let unknown = agent
        .prepare("avatras", changed("lost"), NEVER)
        .await
        .expect_err("no service answers check-backs");
    assert!(
        unknown
            .to_string()
            .contains("no service resolves half messages for \"avatras\""),
        "{unknown}"
    );
    let confirmed = agent
        .prepare("avatars", changed("confirmed"), NEVER)
        .await?;
    let cancelled = agent
        .prepare("avatars", changed("cancelled"), NEVER)
        .await?;
    // The coordinator asks whether this message's work has happened before the work is done, and
    // wrongly gets the answer `DidNot`.
    let slow = agent
        .prepare("avatars", changed("slow"), Duration::ZERO)
        .await?;
    f.until_listed("", &["confirmation", "confirmation"])
        .await?;
    assert!(f.recorded().await?.is_empty());
    cancelled.cancel().await;
    for half in [confirmed, slow] {
        assert!(half.confirm().await);
        f.until_listed("", &[]).await?;
    }
    assert_eq!(f.recorded().await?, ["confirmed", "slow"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_process_answers_check_backs_after_a_crash_and_failed_ones_get_stuck() -> Result<()>
{
    let f = Fixture::new("").await?;
    let _cache = cache(&f).await?;
    let first = f
        .agent()
        .answers("avatars", async |_| Ok(Answer::StillRunning))
        .start()
        .await?;
    for what in ["stored", "missing", "unknown"] {
        drop(
            first
                .prepare("avatars", changed(what), Duration::from_millis(50))
                .await?,
        );
    }
    drop(first);
    let f = f.crash().await?;
    let ids = f.until_listed("--stuck", &["agent"; 3]).await?;
    let asked = AtomicUsize::new(0);
    let answer = move |question: Question| {
        std::future::ready(match question.key.as_deref() {
            Some("missing") => Ok(Answer::DidNot),
            Some("unknown") if asked.fetch_add(1, Ordering::SeqCst) == 0 => {
                Err(HandlerError::definite("no access"))
            }
            _ => Ok(Answer::Happened),
        })
    };
    let _second = f.agent().answers("avatars", answer).start().await?;
    f.until_listed("", &["person"]).await?;
    f.says(&format!("message why {}", ids[2]), "half message")
        .await?;
    f.accede(&format!("message retry {}", ids[2])).await?;
    f.until_listed("", &[]).await?;
    assert_eq!(f.recorded().await?, ["stored", "unknown"]);
    Ok(())
}
