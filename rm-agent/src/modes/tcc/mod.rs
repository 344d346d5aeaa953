//! TCC: actions that are tried, then confirmed or canceled by the application's own code.
//!
//! The three handlers of an action run in local transactions that this library opens and commits,
//! each together with a row in `accede_fence`. That row makes confirm and cancel idempotent, turns
//! a cancel without a try into a no-op, and makes a try fail if it arrives after its cancel.

mod handlers;

use std::{fmt, future::Future, sync::Arc};

use accede_link::context::TransactionContext;
use accede_proto::{Xid, v1::Mode};
use serde::{Serialize, de::DeserializeOwned};

pub use self::handlers::{Handler, TccHandlers};
pub use crate::modes::action::{HandlerError, TccTransaction, Unfenced};
use crate::{
    error::Error,
    modes::action::{Action, Bound, Callable, Unbound, current, no_upgrade},
};

/// Used only by the code that `#[tcc]` generates.
#[doc(hidden)]
pub mod __macros {
    use crate::modes::action::HandlerError;

    /// Names the success and error types of a `Result`.
    pub trait Outcome {
        /// The success type.
        type Output;
        /// The error type.
        type Error;
    }

    impl<O, E> Outcome for Result<O, E> {
        type Output = O;
        type Error = E;
    }

    /// Converts the error in the result of a confirm or cancel to a `HandlerError`.
    pub fn ended<E: Into<HandlerError>>(result: Result<(), E>) -> Result<(), HandlerError> {
        result.map_err(Into::into)
    }
}

/// An action that is tried, then confirmed or canceled.
///
/// `try_it` checks the action's preconditions and reserves what it needs. Once it has succeeded,
/// both `confirm` and `cancel` must be possible. `#[tcc(…)]` generates the implementation.
pub trait TccAction: Send + Sync + 'static {
    /// The transaction type that the handlers run in: the database's `FencedTransaction`, or
    /// [`Unfenced`].
    type Transaction: TccTransaction;
    /// The action's arguments. They are sent as JSON and passed back to `confirm` and `cancel`.
    type Arguments: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The result of a successful try.
    type Output: Send + 'static;
    /// The error type of a try.
    type Error: From<Error> + Send + 'static;

    /// The version of the argument format. Increment it when the format changes in a way that the
    /// older service cannot read, and convert the older format in [`upgrade`](Self::upgrade).
    const VERSION: u32 = 1;

    /// The action's name, the same in all services that can finish it, for example
    /// `account.freeze`.
    fn resource(&self) -> &str;

    /// Makes the reservation. It is not retried automatically, and an error rolls back its local
    /// transaction.
    fn try_it(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;

    /// Makes the reservation final. Called only if the try took effect, and takes effect once.
    fn confirm(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Releases the reservation. Called only if the try took effect, and takes effect once.
    fn cancel(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Converts arguments of an earlier [`VERSION`](Self::VERSION), which an older version of the
    /// service registered.
    ///
    /// # Errors
    /// The reason why they cannot be converted, which leaves the branch stuck. The default
    /// implementation always fails.
    fn upgrade(
        &self,
        version: u32,
        arguments: serde_json::Value,
    ) -> Result<Self::Arguments, String> {
        let _ = arguments;
        no_upgrade(version)
    }
}

/// Adapts a [`TccAction`] to the mode-independent [`Action`] trait.
struct OfTcc<A>(A);

impl<A: TccAction> Action for OfTcc<A> {
    type Transaction = A::Transaction;
    type Arguments = A::Arguments;
    type Output = A::Output;
    type Error = A::Error;

    const MODE: Mode = Mode::Tcc;
    const VERSION: u32 = A::VERSION;

    fn resource(&self) -> &str {
        self.0.resource()
    }

    async fn begin(
        &self,
        tx: &mut A::Transaction,
        arguments: A::Arguments,
    ) -> Result<A::Output, A::Error> {
        self.0.try_it(tx, arguments).await
    }

    async fn commit(
        &self,
        tx: &mut A::Transaction,
        arguments: A::Arguments,
    ) -> Result<(), HandlerError> {
        self.0.confirm(tx, arguments).await
    }

    async fn undo(
        &self,
        tx: &mut A::Transaction,
        arguments: A::Arguments,
    ) -> Result<(), HandlerError> {
        self.0.cancel(tx, arguments).await
    }

    fn upgrade(&self, version: u32, arguments: serde_json::Value) -> Result<A::Arguments, String> {
        self.0.upgrade(version, arguments)
    }
}

/// A callable TCC action. Pass it to the agent's builder and keep it: calls work once the agent has
/// started. Clones share the same action.
///
/// Create it with the function that `#[tcc]` generates, or with [`Tcc::new`].
pub struct Tcc<A, E, O = ()> {
    inner: Arc<dyn Callable<A, E, O>>,
}

impl<A, E, O> Clone for Tcc<A, E, O> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<A, E, O> fmt::Debug for Tcc<A, E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tcc")
            .field("resource", &self.inner.resource())
            .finish_non_exhaustive()
    }
}

impl<A: 'static, E: From<Error> + 'static, O: 'static> Tcc<A, E, O> {
    /// Creates an action from a [`TccAction`] implementation.
    pub fn new<T: TccAction<Arguments = A, Error = E, Output = O>>(action: T) -> Self {
        Self {
            inner: Bound::new(OfTcc(action)),
        }
    }

    /// Runs the try as a branch of the current task's global transaction. The action is confirmed
    /// or canceled when that transaction is decided.
    ///
    /// # Errors
    /// The handler's own error, or one of this crate's converted to it: [`Error::NoTransaction`]
    /// outside a transaction, [`Error::Refused`] if the coordinator refuses, or [`Error::TooLarge`]
    /// for oversized arguments. After an error nothing has taken effect, except after
    /// [`Error::CommitUnknown`], which rolls back the global transaction.
    pub async fn call(&self, arguments: A) -> Result<O, E> {
        let context = current(self.inner.resource())?;
        self.inner.call(context, arguments).await
    }

    /// Like [`call`](Self::call), but in the transaction `xid` instead of the current task's.
    ///
    /// # Errors
    /// The same as [`call`](Self::call).
    pub async fn call_in(&self, xid: Xid, arguments: A) -> Result<O, E> {
        let context = TransactionContext::new(xid);
        self.inner.call(context, arguments).await
    }

    /// The action's name.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.inner.resource()
    }

    pub(crate) fn unbound(&self) -> Arc<dyn Unbound> {
        Arc::clone(&self.inner).unbound()
    }
}
