//! Tests commits, rollbacks, unknown outcomes, dropped guards and shutdown.

use std::time::Duration;

use accede_proto::v1::{Decision, transaction_request::Body as Ask};
use accede_tm_client::{
    CommitError, Error, Outcome, PhaseTwo, RefusalCode, RollBackCause, RollBackError,
    TransactionClient, Xid,
};

use crate::{
    builder,
    fake::{Fake, OnCommit, Script},
    options,
};

async fn on_commit(commit: OnCommit) -> (Fake, TransactionClient) {
    let fake = Fake::start_with(Script {
        commit,
        ..Script::default()
    })
    .await;
    let client = crate::client(&fake).await;
    (fake, client)
}

fn commits(fake: &Fake) -> usize {
    let frames = fake.frames();
    let commits = frames
        .iter()
        .filter(|(_, ask)| matches!(ask, Ask::Commit(_)));
    commits.count()
}

#[tokio::test]
async fn unanswered_commit_is_unknown_and_its_outcome_can_be_queried() {
    let fake = Fake::start().await;
    fake.script(|script| script.commit = OnCommit::Silent);
    // Only the requests that get no response have a short timeout.
    let patience = Duration::from_millis(400);
    let client = builder(fake.url())
        .decision_patience(patience)
        .build()
        .unwrap();
    client.ready().await.unwrap();
    let transaction = client.begin(options()).await.unwrap();
    let xid = transaction.xid();
    let error = transaction.commit().await.unwrap_err();
    assert!(matches!(error, CommitError::Unknown { .. }), "{error}");
    assert!(error.is_unknown());
    assert!(error.to_string().contains(&xid.to_string()), "{error}");
    assert_eq!(client.outcome(xid).await.unwrap(), Outcome::Active);
    // After a commit with an unknown outcome, dropping the transaction's guard must not send a
    // rollback.
    assert_eq!(fake.is_decided(xid.as_u64()), None);
    fake.script(|script| script.answers_outcome_queries = false);
    let impatient = builder(fake.url())
        .outcome_patience(patience)
        .build()
        .unwrap();
    impatient.ready().await.unwrap();
    let error = impatient.outcome(xid).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnavailable { .. }), "{error}");
}

#[tokio::test]
async fn commit_is_resent_when_the_connection_breaks() {
    let (fake, client) = on_commit(OnCommit::BreaksOnce).await;
    let transaction = client.begin(options()).await.unwrap();
    let xid = transaction.xid();
    let committed = transaction.commit().await.unwrap();
    assert_eq!(committed.phase_two, PhaseTwo::Running);
    assert_eq!(commits(&fake), 2);
    assert_eq!(fake.is_decided(xid.as_u64()), Some(Decision::Commit));
    assert_eq!(
        client.outcome(xid).await.unwrap(),
        Outcome::Committed(committed)
    );
}

#[tokio::test]
async fn commit_is_retried_when_the_coordinator_is_overloaded() {
    let (fake, client) = on_commit(OnCommit::OverloadedOnce).await;
    let transaction = client.begin(options()).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(commits(&fake), 2);
}

#[tokio::test]
async fn commit_of_a_timed_out_transaction_reports_the_rollback_cause() {
    let (fake, client) = on_commit(OnCommit::TimedOut).await;
    let transaction = client.begin(options()).await.unwrap();
    let error = transaction.commit().await.unwrap_err();
    let CommitError::RolledBack(back) = &error else {
        panic!("{error}");
    };
    assert_eq!(back.cause, RollBackCause::TimedOut);
    assert!(!error.is_unknown());
    assert_eq!(
        client.outcome(back.xid).await.unwrap(),
        Outcome::RolledBack(back.clone())
    );
    drop(fake);
}

#[tokio::test]
async fn refused_commit_includes_the_coordinators_message() {
    let (_fake, client) = on_commit(OnCommit::Invalid).await;
    let transaction = client.begin(options()).await.unwrap();
    let error = transaction.commit().await.unwrap_err();
    let CommitError::Refused { refusal, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!(refusal.code, RefusalCode::Invalid);
    assert!(error.to_string().contains("no such thing"), "{error}");
}

#[tokio::test]
async fn rollback_sends_its_reason_to_the_coordinator() {
    let (fake, client) = on_commit(OnCommit::Decides).await;
    let transaction = client.begin(options()).await.unwrap();
    let back = transaction.rollback("sold out").await.unwrap();
    assert_eq!(back.cause, RollBackCause::Requested);
    assert_eq!(back.detail, "sold out");
    assert_eq!(fake.is_decided(back.xid.as_u64()), Some(Decision::RollBack));
}

#[tokio::test]
async fn outcome_of_an_unknown_xid_is_not_begun_or_forgotten() {
    let (_fake, client) = on_commit(OnCommit::Decides).await;
    let transaction = client.begin(options()).await.unwrap();
    let later = Xid::from_u64(transaction.xid().as_u64() + (1 << 30)).unwrap();
    let earlier = Xid::from_u64(transaction.xid().as_u64() - (1 << 30)).unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(client.outcome(later).await.unwrap(), Outcome::NotBegun);
    assert_eq!(client.outcome(earlier).await.unwrap(), Outcome::Forgotten);
}

#[tokio::test]
async fn dropping_an_unfinished_transaction_rolls_it_back() {
    let (fake, client) = on_commit(OnCommit::Decides).await;
    let transaction = client.begin(options()).await.unwrap();
    let dropped = transaction.xid().as_u64();
    // Dropping the guard also rolls back on a thread without a Tokio runtime.
    std::thread::spawn(move || drop(transaction))
        .join()
        .unwrap();
    let cancelled = client.begin(options()).await.unwrap();
    let cancelled_xid = cancelled.xid().as_u64();
    let task = tokio::spawn(async move {
        cancelled.scope(std::future::pending::<()>()).await;
        drop(cancelled);
    });
    task.abort();
    let frames = fake
        .until("two rollbacks", |frames| {
            let backs = frames
                .iter()
                .filter(|(_, ask)| matches!(ask, Ask::RollBack(_)));
            backs.count() == 2
        })
        .await;
    assert!(frames.iter().any(|(_, ask)| matches!(
        ask,
        Ask::RollBack(ask) if ask.reason.contains("dropped")
    )));
    for xid in [dropped, cancelled_xid] {
        assert_eq!(fake.is_decided(xid), Some(Decision::RollBack));
    }
}

#[tokio::test]
async fn dropping_the_commit_future_sends_no_rollback() {
    let (fake, client) = on_commit(OnCommit::Silent).await;
    let transaction = client.begin(options()).await.unwrap();
    let xid = transaction.xid();
    let commit = tokio::spawn(transaction.commit());
    fake.until("the commit", |frames| {
        frames.iter().any(|(_, ask)| matches!(ask, Ask::Commit(_)))
    })
    .await;
    commit.abort();
    assert!(commit.await.is_err());
    // If the dropped guard had sent a rollback, the fake coordinator would have handled it before
    // this query.
    assert_eq!(client.outcome(xid).await.unwrap(), Outcome::Active);
}

#[tokio::test]
async fn rollback_of_a_committed_transaction_reports_the_commit() {
    let (fake, client) = on_commit(OnCommit::Decides).await;
    let transaction = client.begin(options()).await.unwrap();
    let xid = transaction.xid();
    fake.decide_commit(xid.as_u64());
    let error = transaction.rollback("too late").await.unwrap_err();
    assert!(matches!(error, RollBackError::Committed(_)), "{error}");
}

#[tokio::test]
async fn shutdown_ends_the_lease_and_stops_begins() {
    let (fake, client) = on_commit(OnCommit::Decides).await;
    client
        .begin(options())
        .await
        .unwrap()
        .commit()
        .await
        .unwrap();
    client.shutdown().await;
    fake.until("the close", |frames| {
        frames
            .last()
            .is_some_and(|(_, ask)| matches!(ask, Ask::Close(_)))
    })
    .await;
    let error = client.begin(options()).await.unwrap_err();
    assert!(matches!(error, Error::ShutDown), "{error}");
    client.shutdown().await;
}

#[tokio::test]
async fn after_an_overload_refusal_begins_fail_for_a_while_but_commits_succeed() {
    let (_fake, client) = on_commit(OnCommit::OverloadedOnce).await;
    let begin = async |name| client.begin(accede_tm_client::Options::new(name)).await;
    let earlier = begin("earlier").await.expect("begun");
    let _refused = begin("one too many").await.expect("announced");
    earlier.commit().await.expect("committed");
    let Err(accede_tm_client::Error::Overloaded { retry_after }) = begin("later").await else {
        panic!("it was not refused");
    };
    tokio::time::sleep(retry_after).await;
    assert!(begin("later").await.is_ok());
}
