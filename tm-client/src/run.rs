//! Runs a function in a transaction, for the attribute and for `TransactionClient::run`.
//!
//! The function's future arrives boxed, and the client's own steps are boxed here. So these futures
//! are small whatever the function does, and annotated functions nest without filling the stack.

use std::{pin::Pin, time::Duration};

use accede_link::{
    context::{self, TransactionContext, attempt},
    safety::{self, Slip},
};
use accede_proto::Xid;

use crate::{
    CommitError, Error, GlobalTransaction, Options, PhaseTwo, Propagation, RollBackError,
    TransactionClient, keys::Key, limits,
};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One call of a function, with all its attempts.
#[derive(Debug)]
pub struct Run<T, E> {
    pub(crate) client: TransactionClient,
    pub(crate) options: Options,
    pub(crate) propagation: Propagation,
    pub(crate) key: Result<Option<Key<T>>, Error>,
    /// How many more attempts may follow.
    pub(crate) retries: u32,
    pause: Duration,
    /// Converts the client's errors into the function's.
    hold: fn(Error) -> E,
}

/// How the function has ended.
enum Returned<T, E> {
    /// It ran. A result under a key comes with its JSON.
    Ran(Result<T, E>, Option<Vec<u8>>),
    /// It did not run, because an earlier request with its key has this result.
    Repeated(T),
    KeyFailed(Box<Error>),
}

/// What the function asks of its own transaction.
enum Wish {
    Commit(Option<Vec<u8>>),
    RollBack(String),
}

/// How a function's own transaction has ended.
struct End {
    error: Option<CommitError>,
    /// It has met a conflict, and is completely undone.
    may_repeat: bool,
}

impl<T, E> Run<T, E> {
    pub(crate) fn new(
        client: &TransactionClient,
        options: Options,
        propagation: Propagation,
        hold: fn(Error) -> E,
    ) -> Self {
        Self {
            client: client.clone(),
            options,
            propagation,
            key: Ok(None),
            retries: 0,
            pause: limits::RETRY_PAUSE,
            hold,
        }
    }

    /// Runs a function that has no retries.
    pub async fn once<F: Future<Output = Result<T, E>>>(
        mut self,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: Pin<Box<F>>,
    ) -> Result<T, E> {
        let result = self.attempt(verdict, work).await;
        result.expect("only a function with retries is repeated")
    }

    /// Runs one attempt, and returns `None` if another must follow. `verdict` maps an error to the
    /// reason for a rollback, or to `None` for a commit.
    pub async fn attempt<F: Future<Output = Result<T, E>>>(
        &mut self,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: Pin<Box<F>>,
    ) -> Option<Result<T, E>> {
        use Propagation::{Mandatory, Never, NotSupported, Required, RequiresNew, Supports};
        if let Err(error) = &self.key {
            return Some(Err((self.hold)(error.clone())));
        }
        Some(match (self.propagation, context::joinable()) {
            (Required, None) | (RequiresNew, _) => {
                return Box::pin(self.begin(verdict, work)).await;
            }
            (Required | Supports | Mandatory, Some(caller)) => {
                Box::pin(self.join(caller, verdict, work)).await
            }
            (Supports | Never, None) => work.await,
            (NotSupported, _) => context::suspend(work).await,
            (Mandatory, None) => Err((self.hold)(Error::Required {
                name: self.options.name().to_owned(),
                source: context::NoTransaction,
            })),
            (Never, Some(caller)) => Err((self.hold)(Error::Forbidden {
                name: self.options.name().to_owned(),
                xid: caller.xid(),
            })),
        })
    }

    async fn join<F: Future<Output = Result<T, E>>>(
        &self,
        caller: TransactionContext,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: Pin<Box<F>>,
    ) -> Result<T, E> {
        let running = caller.begin_harmless_work(format!("the function {}", self.options.name()));
        let running = running.must_end(Slip::FailedFunction);
        let (result, reason) = match self.call(None, work).await {
            Returned::Ran(result, _) => {
                let reason = result.as_ref().err().and_then(verdict);
                (result, reason)
            }
            Returned::Repeated(result) => (Ok(result), None),
            Returned::KeyFailed(error) => {
                let reason = error.to_string();
                (Err((self.hold)(*error)), Some(reason))
            }
        };
        match reason {
            Some(reason) => running.fail(&format!("failed ({reason})")),
            None => running.end(),
        }
        result
    }

    async fn begin<F: Future<Output = Result<T, E>>>(
        &mut self,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: Pin<Box<F>>,
    ) -> Option<Result<T, E>> {
        let transaction = match begin(&self.client, self.options.clone()).await {
            Ok(transaction) => transaction,
            Err(error) => return Some(Err((self.hold)(error))),
        };
        let call = Box::pin(transaction.scope(self.call(Some(&transaction), work)));
        let (returned, attempt) = attempt::run(call).await;
        let (result, wish) = match returned {
            Returned::Ran(result, json) => {
                let reason = result.as_ref().err().and_then(verdict);
                (result, reason.map_or(Wish::Commit(json), Wish::RollBack))
            }
            Returned::Repeated(result) => {
                let reason = "it repeats a request that is done".to_owned();
                (Ok(result), Wish::RollBack(reason))
            }
            Returned::KeyFailed(error) => {
                let reason = error.to_string();
                (Err((self.hold)(*error)), Wish::RollBack(reason))
            }
        };
        let (xid, has_conflict) = (transaction.xid(), attempt.conflict.is_some());
        let end = end(
            transaction,
            wish,
            (self.retries > 0).then_some(has_conflict),
        )
        .await;
        if end.may_repeat && (result.is_err() || end.error.is_some()) {
            drop(result);
            self.pause_before_retry(xid).await;
            return None;
        }
        Some(
            end.error
                .map_or(result, |error| Err((self.hold)(error.into()))),
        )
    }

    /// Calls the function, unless its key has a result already.
    async fn call<F: Future<Output = Result<T, E>>>(
        &self,
        own: Option<&GlobalTransaction>,
        work: Pin<Box<F>>,
    ) -> Returned<T, E> {
        let Ok(Some(key)) = &self.key else {
            return Returned::Ran(work.await, None);
        };
        let keyed = Box::pin(async {
            if let Some(result) = key.find(own).await? {
                return Ok(Returned::Repeated(result));
            }
            let result = work.await;
            let json = result.as_ref().ok().map(|result| key.write(result));
            let json = json.transpose()?;
            if let Some(json) = &json {
                key.store(json).await?;
            }
            Ok::<_, Error>(Returned::Ran(result, json))
        });
        let returned = keyed.await;
        returned.unwrap_or_else(|error| Returned::KeyFailed(Box::new(error)))
    }

    async fn pause_before_retry(&mut self, xid: Xid) {
        tracing::debug!(%xid, name = self.options.name(), "repeating a transaction after a conflict");
        tokio::time::sleep(self.pause.mul_f64(rand::random())).await;
        self.pause = (self.pause * 2).min(limits::RETRY_PAUSE_LONGEST);
        self.retries -= 1;
    }
}

fn begin(
    client: &TransactionClient,
    options: Options,
) -> Boxed<'_, Result<GlobalTransaction, Error>> {
    Box::pin(async move {
        match context::current_xid() {
            Some(suspended) => client.begin_within(options, suspended).await,
            None => client.begin(options).await,
        }
    })
}

/// Ends a function's own transaction. `has_conflict` is `None` if it cannot be repeated anyway.
fn end(
    mut transaction: GlobalTransaction,
    wish: Wish,
    has_conflict: Option<bool>,
) -> Boxed<'static, End> {
    Box::pin(async move {
        transaction.awaits_undo = safety::is_on() || has_conflict.is_some();
        let error = match wish {
            Wish::Commit(result) => transaction.commit_with(result).await.err(),
            Wish::RollBack(reason) => {
                if let Err(error) = transaction.roll_back_in_place(reason).await {
                    log_rollback(transaction.xid(), &error);
                }
                None
            }
        };
        error.iter().for_each(log_commit);
        let may_repeat = has_conflict.zip(transaction.rolled_back.as_ref());
        let may_repeat = may_repeat.is_some_and(|(has_conflict, back)| {
            (has_conflict || transaction.has_conflict || back.is_retryable())
                && back.phase_two == PhaseTwo::Finished
        });
        End { error, may_repeat }
    })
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
