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

pub use self::handlers::TccHandlers;
pub use crate::modes::action::of_service::Handler;
pub use crate::modes::action::{HandlerError, TccTransaction, Unfenced};
use crate::{
    error::Error,
    modes::action::{Action, Bound, Callable, Unbound, callable::callable, current, no_upgrade},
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

callable! {
    /// A callable TCC action. Pass it to the agent's builder and keep it: calls work once the agent has
    /// started. Clones share the same action.
    ///
    /// Create it with the function that `#[tcc]` generates, or with [`Tcc::new`].
    Tcc
}

impl<A: 'static, E: From<Error> + 'static, O: 'static> Tcc<A, E, O> {
    /// Creates an action from a [`TccAction`] implementation.
    pub fn new<T: TccAction<Arguments = A, Error = E, Output = O>>(action: T) -> Self {
        Self {
            inner: Bound::new(OfTcc(action)),
        }
    }
}
