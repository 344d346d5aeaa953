//! The steps before and after a function's body: it begins or joins a transaction, and then ends it or
//! reports to it.

use std::pin::Pin;

use accede_link::context::{self, Violation, attempt::Attempt, part::Work};
use accede_proto::Xid;

use super::Call;
use crate::{CommitError, Error, GlobalTransaction, PhaseTwo, Propagation, RollBackError};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Where a function runs.
pub(super) enum Entered {
    Own(Box<GlobalTransaction>),
    /// In its caller's transaction.
    Joined(Work),
    /// Outside its caller's transaction.
    Suspended,
    /// Like its caller, without a transaction.
    Outside,
}

/// What a function asks of its transaction.
pub(super) enum Intent {
    /// Under a key, this has the result's JSON.
    Commit(Option<Vec<u8>>),
    RollBack(String),
}

/// How an attempt has ended.
#[derive(Default)]
pub(super) struct End {
    /// The error that replaces the function's result.
    pub(super) error: Option<Error>,
    /// It has a retry left, has met a conflict, and is completely undone.
    pub(super) may_repeat: bool,
}

/// The JSON that an earlier request with the function's key has stored.
type FirstResult = Option<Vec<u8>>;

pub(super) fn enter(call: &Call) -> Boxed<'_, Result<(Entered, FirstResult), Error>> {
    Box::pin(async move {
        let key = call.key.as_ref().map_err(Error::clone)?;
        let entered = begin_or_join(call).await?;
        let found = match (key, &entered) {
            (None, _) => Ok(None),
            (Some(key), Entered::Own(own)) => own.scope(key.find(Some(own))).await,
            (Some(key), _) => key.find(None).await,
        };
        match found {
            Ok(first_result) => Ok((entered, first_result)),
            Err(error) => {
                let intent = Intent::RollBack(error.to_string());
                entered.exit(call, intent, Attempt::default()).await;
                Err(error)
            }
        }
    })
}

async fn begin_or_join(call: &Call) -> Result<Entered, Error> {
    use Propagation::{Mandatory, Never, NotSupported, Required, RequiresNew, Supports};
    let (client, options, name) = (&call.client, &call.options, call.options.name());
    match (call.propagation, context::joinable()) {
        (Required, None) | (RequiresNew, _) => {
            let transaction = match context::current_xid() {
                Some(suspended) => client.begin_within(options.clone(), suspended).await?,
                None => client.begin(options.clone()).await?,
            };
            Ok(Entered::Own(Box::new(transaction)))
        }
        (Required | Supports | Mandatory, Some(caller)) => {
            let work = caller.begin_harmless_work(format!("the function {name}"));
            Ok(Entered::Joined(work.must_end(Violation::FailedFunction)))
        }
        (Supports | Never, None) => Ok(Entered::Outside),
        (NotSupported, _) => Ok(Entered::Suspended),
        (Mandatory, None) => Err(Error::Required {
            name: name.to_owned(),
            source: context::NoTransaction,
        }),
        (Never, Some(caller)) => Err(Error::Forbidden {
            name: name.to_owned(),
            xid: caller.xid(),
        }),
    }
}

impl Entered {
    pub(super) fn exit(self, call: &Call, mut intent: Intent, attempt: Attempt) -> Boxed<'_, End> {
        Box::pin(async move {
            let mut end = End::default();
            if let (Ok(Some(key)), Intent::Commit(Some(result))) = (&call.key, &intent) {
                end.error = match &self {
                    Self::Own(own) => own.scope(key.store(result)).await.err(),
                    _ => key.store(result).await.err(),
                };
            }
            if let Some(error) = &end.error {
                intent = Intent::RollBack(error.to_string());
            }
            // A conflict discards the writes of its local transaction, and has its own report.
            let has_conflict = attempt.conflict.is_some();
            let has_left_writes = attempt.has_effect || (attempt.has_written && !has_conflict);
            match (self, intent) {
                (Self::Own(mut transaction), intent) => {
                    end.error = end
                        .error
                        .or(decide(&mut transaction, intent).await.map(Into::into));
                    let has_conflict = has_conflict || transaction.has_conflict;
                    end.may_repeat = transaction.rolled_back.as_ref().is_some_and(|back| {
                        call.retries > 0
                            && (has_conflict || back.is_retryable())
                            && back.phase_two == PhaseTwo::Finished
                    });
                }
                (Self::Joined(work), Intent::RollBack(reason)) if has_left_writes => {
                    work.fail(&format!("failed after a write ({reason})"));
                }
                (Self::Joined(work), _) => work.end(),
                (Self::Suspended | Self::Outside, _) => {}
            }
            end
        })
    }
}

/// Returns the error of a commit. After a rollback, the function's own error says more.
async fn decide(transaction: &mut GlobalTransaction, intent: Intent) -> Option<CommitError> {
    match intent {
        Intent::Commit(result) => transaction
            .commit_with(result)
            .await
            .err()
            .inspect(log_commit),
        Intent::RollBack(reason) => {
            if let Err(error) = transaction.roll_back_in_place(reason).await {
                log_rollback(transaction.xid(), &error);
            }
            None
        }
    }
}

fn log_rollback(xid: Xid, error: &RollBackError) {
    match error {
        RollBackError::Unknown { .. } => tracing::warn!(%xid, %error),
        _ => tracing::error!(%xid, %error),
    }
}

fn log_commit(error: &CommitError) {
    let xid = error.xid();
    match error {
        CommitError::RolledBack(_)
        | CommitError::Prevented { .. }
        | CommitError::Doomed { .. }
        | CommitError::NeverBegun { .. } => {
            tracing::info!(%xid, %error, "the transaction was not committed");
        }
        _ => tracing::error!(%xid, %error, "could not confirm the commit"),
    }
}
