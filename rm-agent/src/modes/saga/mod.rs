//! Sagas: steps that commit immediately, and are compensated by the application's own code.
//!
//! The coordinator runs the steps of a plan, sequentially or concurrently; this module is the
//! participant's side. Both handlers of a step run in local transactions that this library opens
//! and commits, each together with a row in `accede_fence`. That row makes the step and its
//! compensation idempotent and stores the step's result. It also turns a compensation without a
//! step into a no-op, and makes a step fail if it arrives after its compensation.

mod fenced;
mod handlers;
mod input;

use std::{
    fmt,
    future::Future,
    sync::{Arc, OnceLock},
};

use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    handlers::{StepHandler, StepHandlers},
    input::StepInput,
};
pub use crate::modes::tcc::HandlerError;
use crate::{
    error::Error,
    modes::{action::HasFences, pools::Pools, served::StepRunner},
};

/// Used only by the code that `#[saga_step]` generates.
#[doc(hidden)]
pub mod __macros {
    use super::HandlerError;
    pub use crate::modes::tcc::__macros::Outcome;

    /// Converts the error in a handler's result to a `HandlerError`.
    pub fn ended<T, E: Into<HandlerError>>(result: Result<T, E>) -> Result<T, HandlerError> {
        result.map_err(Into::into)
    }
}

/// A saga step and its compensation. `#[saga_step(…)]` generates the implementation.
pub trait SagaStep: Send + Sync + 'static {
    /// The transaction type that the handlers run in: the database's `FencedTransaction`.
    type Transaction: StepTransaction;
    /// The step's input, sent as JSON.
    type Input: DeserializeOwned + Send + 'static;
    /// The step's result, sent as JSON to later steps, to its compensation and to the saga's
    /// initiator.
    type Output: Serialize + Send + 'static;

    /// The action's name, the same in all services that run it, for example `parcel.book`.
    fn resource(&self) -> &str;

    /// Runs the step. Takes effect once, however often it is called.
    ///
    /// # Errors
    /// [`HandlerError::Definite`] means that the step cannot succeed, and rolls the transaction
    /// back. Any other error is retried as the plan specifies. In both cases nothing takes effect.
    fn run(
        &self,
        tx: &mut Self::Transaction,
        input: StepInput<Self::Input>,
    ) -> impl Future<Output = Result<Self::Output, HandlerError>> + Send;

    /// Undoes the step. Called only if the step took effect, and takes effect once.
    ///
    /// # Errors
    /// [`HandlerError::Definite`] means that the branch needs manual repair. Any other error is
    /// retried.
    fn compensate(
        &self,
        tx: &mut Self::Transaction,
        input: StepInput<Self::Input>,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;
}

/// A transaction type that step handlers can run in: each database's `FencedTransaction`.
#[allow(private_bounds, reason = "the trait is sealed")]
pub trait StepTransaction: HasFences {}

impl<T: HasFences> StepTransaction for T {}

/// A saga step that an agent can run. Pass it to the agent's builder. Clones share the same step.
///
/// Create it with the function that `#[saga_step]` generates, or with [`SagaAction::new`].
#[derive(Clone)]
pub struct SagaAction {
    inner: Arc<dyn UnboundStep>,
}

impl fmt::Debug for SagaAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SagaAction")
            .field("resource", &self.inner.resource())
            .finish_non_exhaustive()
    }
}

impl SagaAction {
    /// Creates an action from a [`SagaStep`] implementation.
    pub fn new<S: SagaStep>(step: S) -> Self {
        let fences = OnceLock::new();
        Self {
            inner: Arc::new(Bound { step, fences }),
        }
    }

    /// The action's name.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.inner.resource()
    }

    pub(crate) fn unbound(&self) -> Arc<dyn UnboundStep> {
        Arc::clone(&self.inner)
    }
}

/// A saga step that is not yet bound to its database, because its agent has not started.
pub(crate) trait UnboundStep: Send + Sync {
    fn resource(&self) -> &str;

    /// Binds the step to its database. Fails if it is already bound.
    fn bind(self: Arc<Self>, pools: &Pools, database: &str) -> Result<Arc<dyn StepRunner>, Error>;
}

/// A step with its database.
struct Bound<S: SagaStep> {
    step: S,
    fences: OnceLock<<S::Transaction as HasFences>::Fences>,
}

impl<S: SagaStep> UnboundStep for Bound<S> {
    fn resource(&self) -> &str {
        self.step.resource()
    }

    fn bind(self: Arc<Self>, pools: &Pools, database: &str) -> Result<Arc<dyn StepRunner>, Error> {
        let fences = <S::Transaction as HasFences>::fences(pools, database)?;
        if self.fences.set(fences).is_err() {
            return Err(Error::Configuration(format!(
                "the action {:?} is already served by another agent; create one for each agent",
                self.step.resource()
            )));
        }
        Ok(self)
    }
}
