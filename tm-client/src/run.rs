//! Runs a function in a transaction, for the attribute and for `TransactionClient::run`.
//!
//! The function's future is boxed, and so are the client's own [steps](entered). These futures are
//! thus small whatever the function does, and annotated functions nest without filling the stack.

mod entered;
mod shallow;

use std::{pin::Pin, time::Duration};

use accede_link::context::{self, attempt};

use self::{
    entered::{Entered, Intent, enter},
    shallow::Shallow,
};
use crate::{
    Error, Options, Propagation, TransactionClient,
    keys::{Json, Key},
    limits,
};

/// One call of a function, with all its attempts.
#[derive(Debug)]
pub struct Run<T, E> {
    pub(crate) call: Call,
    /// Present if the function has a key.
    pub(crate) json: Option<Json<T>>,
    pause: Duration,
    /// Converts the client's errors into the function's.
    convert_error: fn(Error) -> E,
}

/// The part of a [`Run`] that does not depend on the function's types.
#[derive(Debug)]
pub(crate) struct Call {
    client: TransactionClient,
    options: Options,
    propagation: Propagation,
    pub(crate) key: Result<Option<Key>, Error>,
    /// How many more attempts may follow.
    pub(crate) retries: u32,
}

impl<T, E> Run<T, E> {
    pub(crate) fn new(
        client: &TransactionClient,
        options: Options,
        propagation: Propagation,
        convert_error: fn(Error) -> E,
    ) -> Self {
        let call = Call {
            client: client.clone(),
            options,
            propagation,
            key: Ok(None),
            retries: 0,
        };
        Self {
            call,
            json: None,
            pause: limits::RETRY_PAUSE,
            convert_error,
        }
    }

    /// Runs a function that has no retries. `verdict` maps an error to the reason for a rollback, or
    /// to `None` for a commit.
    pub fn once<F: Future<Output = Result<T, E>>>(
        mut self,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: F,
    ) -> Shallow<F, impl Future<Output = Result<T, E>>> {
        let work = Box::pin(work);
        Shallow::new(async move {
            let result = self.run(verdict, work).await;
            result.expect("only a function with retries is repeated")
        })
    }

    /// Like [`once`](Self::once), but returns `None` if another attempt must follow.
    pub fn attempt<F: Future<Output = Result<T, E>>>(
        &mut self,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: F,
    ) -> Shallow<F, impl Future<Output = Option<Result<T, E>>>> {
        Shallow::new(self.run(verdict, Box::pin(work)))
    }

    async fn run<F: Future<Output = Result<T, E>>>(
        &mut self,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: Pin<Box<F>>,
    ) -> Option<Result<T, E>> {
        let (entered, first_result) = match enter(&self.call).await {
            Ok(entered) => entered,
            Err(error) => return Some(Err((self.convert_error)(error))),
        };
        if let (Some(first_result), Some(json)) = (first_result, &self.json) {
            let repeats = Intent::RollBack("it repeats a request that is done".to_owned());
            entered.exit(&self.call, repeats, Default::default()).await;
            return Some(json.read(&first_result).map_err(self.convert_error));
        }
        let (mut result, attempt) = match &entered {
            Entered::Own(transaction) => attempt::run(transaction.scope(work)).await,
            Entered::Joined(_) | Entered::Outside => attempt::run(work).await,
            Entered::Suspended => attempt::run(context::suspend(work)).await,
        };
        let written = self.json.as_ref().zip(result.as_ref().ok());
        let intent = match written.map(|(json, result)| json.write(result)).transpose() {
            Ok(json) => {
                let reason = result.as_ref().err().and_then(verdict);
                reason.map_or(Intent::Commit(json), Intent::RollBack)
            }
            Err(error) => {
                let intent = Intent::RollBack(error.to_string());
                result = Err((self.convert_error)(error));
                intent
            }
        };
        let end = entered.exit(&self.call, intent, attempt).await;
        if !end.may_repeat {
            return Some(
                end.error
                    .map_or(result, |error| Err((self.convert_error)(error))),
            );
        }
        drop(result);
        tracing::debug!(
            name = self.call.options.name(),
            "repeating a transaction after a conflict"
        );
        tokio::time::sleep(self.pause.mul_f64(rand::random())).await;
        self.pause = (self.pause * 2).min(limits::RETRY_PAUSE_LONGEST);
        self.call.retries -= 1;
        None
    }
}
