//! Three-phase commit: participants that can proceed on their own when the outcome is certain.
//!
//! A participant votes yes by doing its work in `can_commit`, in a local transaction that this
//! library commits together with a row in `accede_fence`. When the commit is decided, the
//! participant is notified before it is ordered to commit, and from then on it can finish without
//! the coordinator. The table in docs/guides/three-phase.md shows what it may do after a timeout.

mod handlers;

use std::{fmt, future::Future, sync::Arc};

use accede_link::context::TransactionContext;
use accede_proto::{Xid, v1::Mode};
use serde::{Serialize, de::DeserializeOwned};

pub use self::handlers::ThreePhaseHandlers;
pub use crate::modes::action::{HandlerError, KeepsPromises};
use crate::{
    error::Error,
    modes::action::{Action, Bound, Callable, Unbound, callable::callable, current, no_upgrade},
};

/// The handlers of a 3PC participant.
///
/// `can_commit` does the preparatory work and reserves what the action needs. Its success is a
/// promise that both `do_commit` and `abort` will work. `#[three_phase(…)]` generates the
/// implementation.
pub trait ThreePhase: Send + Sync + 'static {
    /// The transaction type that the handlers run in: the database's `FencedTransaction`.
    type Transaction: KeepsPromises;
    /// The participant's arguments. They are sent as JSON, stored in the database, and passed back
    /// to the other handlers.
    type Arguments: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The result of a successful `can_commit`.
    type Output: Send + 'static;
    /// The error type of `can_commit`.
    type Error: From<Error> + Send + 'static;

    /// The version of the argument format. Increment it when the format changes in a way that the
    /// older service cannot read, and convert the older format in [`upgrade`](Self::upgrade).
    const VERSION: u32 = 1;

    /// The action's name, the same in all services that can finish it, for example
    /// `account.pay`.
    fn resource(&self) -> &str;

    /// Phase one: votes. Success is a promise that both `do_commit` and `abort` will work. It is
    /// not retried automatically. An error is a no vote and rolls back its local transaction.
    fn can_commit(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;

    /// Called once the commit is decided and irrevocable. The order to commit follows, or the
    /// participant commits on its own. Most participants have nothing to do here.
    fn pre_commit(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send {
        let _ = (tx, arguments);
        async { Ok(()) }
    }

    /// Commits the work that `can_commit` prepared. Called only after a yes vote, and takes effect
    /// once.
    fn do_commit(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Releases what `can_commit` reserved. Called only after a yes vote, and takes effect once.
    fn abort(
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

/// Adapts a [`ThreePhase`] participant to the mode-independent [`Action`] trait.
struct OfThreePhase<P>(P);

impl<P: ThreePhase> Action for OfThreePhase<P> {
    type Transaction = P::Transaction;
    type Arguments = P::Arguments;
    type Output = P::Output;
    type Error = P::Error;

    const MODE: Mode = Mode::ThreePhase;
    const VERSION: u32 = P::VERSION;

    fn resource(&self) -> &str {
        self.0.resource()
    }

    async fn begin(
        &self,
        tx: &mut P::Transaction,
        arguments: P::Arguments,
    ) -> Result<P::Output, P::Error> {
        self.0.can_commit(tx, arguments).await
    }

    async fn pre_commit(
        &self,
        tx: &mut P::Transaction,
        arguments: P::Arguments,
    ) -> Result<(), HandlerError> {
        self.0.pre_commit(tx, arguments).await
    }

    async fn commit(
        &self,
        tx: &mut P::Transaction,
        arguments: P::Arguments,
    ) -> Result<(), HandlerError> {
        self.0.do_commit(tx, arguments).await
    }

    async fn undo(
        &self,
        tx: &mut P::Transaction,
        arguments: P::Arguments,
    ) -> Result<(), HandlerError> {
        self.0.abort(tx, arguments).await
    }

    fn upgrade(&self, version: u32, arguments: serde_json::Value) -> Result<P::Arguments, String> {
        self.0.upgrade(version, arguments)
    }
}

callable! {
    /// A callable 3PC participant. Pass it to the agent's builder and keep it: calls work once the
    /// agent has started. Clones share the same participant.
    ///
    /// Create it with the function that `#[three_phase]` generates, or with [`Participant::new`].
    Participant
}

impl<A: 'static, E: From<Error> + 'static, O: 'static> Participant<A, E, O> {
    /// Creates a participant from a [`ThreePhase`] implementation.
    pub fn new<P: ThreePhase<Arguments = A, Error = E, Output = O>>(participant: P) -> Self {
        Self {
            inner: Bound::new(OfThreePhase(participant)),
        }
    }
}
