//! Tests the rollback reason that the coordinator receives: the error's message or the failed call.

use std::fmt;

use accede_proto::v1::{Decision, transaction_request::Body as Ask};
use accede_tm_client::{
    CommitError, Error, Options, Propagation, TransactionClient,
    context::{NoTransaction, doom},
    current_xid, global_transaction,
};

use crate::{client, fake::Fake, options};

fn last_reason(fake: &Fake) -> String {
    let frames = fake.frames();
    let reason = frames.iter().rev().find_map(|(_, ask)| match ask {
        Ask::RollBack(back) => Some(back.reason.clone()),
        _ => None,
    });
    reason.expect("one was rolled back")
}

/// Defines error types that differ in which formatting traits they implement.
macro_rules! errors {
    ($($name:ident)*) => {$(
        struct $name(&'static str);

        impl From<Error> for $name {
            fn from(_: Error) -> Self {
                Self("of the transaction")
            }
        }
    )*};
}

errors!(Both Debugged Mute);

impl fmt::Display for Both {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let also = if f.alternate() { ", and why" } else { "" };
        write!(f, "no room:\n\t{}{also}", self.0)
    }
}

impl fmt::Debug for Both {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not this")
    }
}

impl fmt::Debug for Debugged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Debugged({:?})", self.0)
    }
}

type Booked<T> = std::result::Result<T, Both>;

#[global_transaction(client = client)]
async fn displays(client: &TransactionClient, text: &'static str) -> Booked<()> {
    Err(Both(text))
}

#[global_transaction(client = client, rollback_on = |error| !error.0.is_empty())]
async fn debugs(client: &TransactionClient) -> Result<(), Debugged> {
    Err(Debugged("full"))
}

#[global_transaction(client = client, commit_on = |error| error.0.is_empty())]
async fn shows_nothing(client: &TransactionClient) -> Result<(), Mute> {
    Err(Mute("full"))
}

#[global_transaction(client = client)]
async fn of_any_type<E: From<Error>>(client: &TransactionClient, error: E) -> Result<(), E> {
    Err(error)
}

#[global_transaction(client = client)]
async fn boxed(client: &TransactionClient) -> Result<u8, Box<dyn std::error::Error + Send + Sync>> {
    Ok("no number".parse::<u8>()?)
}

#[tokio::test]
async fn rollback_reason_uses_display_then_debug_then_the_type_name() {
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let _ = displays(&client, "bob has it").await;
    assert_eq!(last_reason(&fake), "no room: bob has it, and why");
    let _ = displays(&client, "x".repeat(5_000).leak()).await;
    assert_eq!(last_reason(&fake).len(), 512);
    let _ = debugs(&client).await;
    assert_eq!(last_reason(&fake), "Debugged(\"full\")");
    let _ = boxed(&client).await;
    assert_eq!(last_reason(&fake), "invalid digit found in string");
    let _ = shows_nothing(&client).await;
    assert!(last_reason(&fake).ends_with("of the type client::reasons::Mute"));
    let _ = of_any_type(&client, Both("nobody knows that it can")).await;
    assert!(last_reason(&fake).ends_with("of the type client::reasons::Both"));
}

#[tokio::test]
async fn run_judging_sends_the_rollback_reason_that_its_closure_returns() {
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let run = async |verdict: fn(&Both) -> Option<String>| {
        let work = async { Err::<(), _>(Both("full")) };
        let ended = client.run_judging(options(), Propagation::Required, verdict, work);
        assert!(ended.await.is_err());
    };
    run(|error| Some(error.to_string())).await;
    assert_eq!(last_reason(&fake), "no room: full");
    run(|_| None).await;
    let last = *fake.begins().last().unwrap();
    assert_eq!(fake.is_decided(last), Some(Decision::Commit));
}

#[derive(Debug, thiserror::Error)]
enum TripError {
    #[error(transparent)]
    Transaction(#[from] Error),
    #[error(transparent)]
    Outside(#[from] NoTransaction),
}

#[global_transaction(client = client)]
async fn ignores_failed_call(client: &TransactionClient) -> Result<(), TripError> {
    doom("POST /charge returned 409 Conflict")?;
    Ok(())
}

#[tokio::test]
async fn rollback_only_transaction_does_not_commit() {
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let ended = ignores_failed_call(&client).await;
    let Err(TripError::Transaction(Error::Commit(error))) = ended else {
        panic!("{ended:?}");
    };
    assert!(matches!(error, CommitError::Doomed { .. }), "{error:?}");
    let expected = "was rolled back, not committed: POST /charge returned 409 Conflict";
    assert!(error.to_string().ends_with(expected), "{error}");
    assert_eq!(last_reason(&fake), "POST /charge returned 409 Conflict");
    let doomed = error.xid().as_u64();
    assert_eq!(fake.is_decided(doomed), Some(Decision::RollBack));
    let status = tonic::Status::from(Error::from(error));
    assert_eq!(status.code(), tonic::Code::Aborted);
}

/// A `before_commit` hook runs after all other work, and can still mark the transaction
/// rollback-only.
#[tokio::test]
async fn before_commit_hook_can_mark_the_transaction_rollback_only() {
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let transaction = client.begin(Options::new("test")).await.unwrap();
    let hook = async { client.before_commit(async || Ok(doom("the books do not balance")?)) };
    transaction.scope(hook).await.unwrap();
    let error = transaction.commit().await.unwrap_err();
    assert!(matches!(error, CommitError::Doomed { .. }), "{error:?}");
    assert_eq!(current_xid(), None);
}
