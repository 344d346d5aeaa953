//! Code shared by all kinds of application-defined actions.
//!
//! Handlers run in local transactions that this library opens and commits, each together with a row
//! in `accede_fence`. That row ensures that each step takes effect only once, however often it is
//! ordered, and that a late step has no effect.

mod arguments;
pub(crate) mod callable;
mod error;
mod fenced;
pub(crate) mod of_service;
mod unfenced;

use std::{
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use accede_link::context::{self, TransactionContext, Violation, part::Written};
use accede_proto::v1::Mode;
use accede_rules::three_phase::{Knows, May};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};

pub use self::{error::HandlerError, unfenced::Unfenced};
pub(crate) use fenced::HasFences;

use crate::{
    cancel_points::{cancel_point, handler_returned},
    engine::{
        phase_two::finish::{BranchKey, Ended, Job, PhaseTwoError},
        tables::fence::Promise,
        transaction::writes,
    },
    error::Error,
    modes::{pools::Pools, served::Finish},
    registrar::{Registrar, Registration},
};

/// The handlers of an application-defined action, under names that do not depend on the mode.
pub(crate) trait Action: Send + Sync + 'static {
    /// The type of local transaction in which the handlers run.
    type Transaction: sealed::TransactionKind;
    /// The arguments of a call.
    type Arguments: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The result of phase one.
    type Output: Send + 'static;
    /// The error type of phase one.
    type Error: From<Error> + Send + 'static;

    /// The mode of the action's branches.
    const MODE: Mode;
    /// The format version of the arguments.
    const VERSION: u32;

    fn resource(&self) -> &str;

    /// Runs phase one.
    fn begin(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;

    /// Runs the 3PC pre-commit: the commit is decided, and the commit order will follow.
    fn pre_commit(
        &self,
        _tx: &mut Self::Transaction,
        _arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send {
        async { Ok(()) }
    }

    /// Runs phase two of a commit.
    fn commit(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Runs phase two of a rollback.
    fn undo(
        &self,
        tx: &mut Self::Transaction,
        arguments: Self::Arguments,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Reads arguments of an earlier version.
    fn upgrade(
        &self,
        version: u32,
        arguments: serde_json::Value,
    ) -> Result<Self::Arguments, String>;
}

/// The default `upgrade` of an action: it rejects arguments of any older format version.
pub(crate) fn no_upgrade<A>(version: u32) -> Result<A, String> {
    Err(format!("this service cannot read version {version}"))
}

/// Returns the global transaction of the current task.
pub(crate) fn current(resource: &str) -> Result<TransactionContext, Error> {
    context::current().ok_or_else(|| Error::NoTransaction {
        what: format!("the action {resource:?}"),
    })
}

/// A transaction type that handlers can run in. This trait is sealed.
#[allow(private_bounds, reason = "the trait is sealed")]
pub trait TccTransaction: sealed::TransactionKind {}

impl<T: sealed::TransactionKind> TccTransaction for T {}

/// A transaction type that 3PC handlers can run in: a database's `FencedTransaction`, which stores
/// the participant's promise (its yes vote). This trait is sealed.
#[allow(private_bounds, reason = "the trait is sealed")]
pub trait KeepsPromises: sealed::TransactionKind {}

pub(crate) mod sealed {
    use super::Engine;
    use crate::{error::Error, modes::pools::Pools};

    pub(crate) trait TransactionKind: Sized + Send + 'static {
        type Engine: Engine<Self>;

        /// Creates the `Engine` that runs handlers in the agent's database with this name.
        fn engine(pools: &Pools, database: Option<&str>) -> Result<Self::Engine, Error>;
    }
}

/// Runs an action's handlers in local transactions of type `T`, with or without a fence.
pub(crate) trait Engine<T>: Send + Sync + 'static {
    fn begin<A: Action<Transaction = T>>(
        &self,
        call: Call<'_, A>,
        arguments: A::Arguments,
    ) -> impl Future<Output = Result<A::Output, A::Error>> + Send;

    fn finish<A: Action<Transaction = T>>(
        &self,
        action: &A,
        branch: BranchKey,
        job: Job,
        payload: &[u8],
    ) -> impl Future<Output = Result<Ended, PhaseTwoError>> + Send;

    /// Returns the 3PC promises (yes votes) that have had no order for `older_than`, oldest first.
    fn promises(
        &self,
        resource: &str,
        older_than: Duration,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<Promise>, PhaseTwoError>> + Send;

    /// Advances a 3PC branch without an order, as far as the known state of its transaction allows.
    fn resolve_without_order<A: Action<Transaction = T>>(
        &self,
        action: &A,
        branch: BranchKey,
        knows: Knows,
        payload: &[u8],
    ) -> impl Future<Output = Result<May, PhaseTwoError>> + Send;
}

/// A phase-one call in progress.
pub(crate) struct Call<'a, A> {
    action: &'a A,
    context: TransactionContext,
    registrar: &'a Arc<dyn Registrar>,
    payload: Bytes,
}

impl<A: Action> Call<'_, A> {
    fn registration(&self, wait_limit: Duration) -> Registration {
        Registration {
            xid: self.context.xid(),
            resource: self.action.resource().into(),
            mode: A::MODE,
            row_locks: Vec::new(),
            escrow_locks: Vec::new(),
            payload: self.payload.clone(),
            wait_limit,
            can_keep_open: false,
        }
    }
}

/// An action that is not yet bound to its database, because its agent has not started.
pub(crate) trait Unbound: Send + Sync {
    /// Binds the action to its database and the registrar. Fails if it is already bound.
    fn bind(
        self: Arc<Self>,
        pools: &Pools,
        database: Option<&str>,
        registrar: Arc<dyn Registrar>,
    ) -> Result<Arc<dyn Finish>, Error>;
}

/// A type-erased [`Bound`] action.
pub(crate) trait Callable<A, E, O>: Send + Sync {
    fn call(&self, context: TransactionContext, arguments: A) -> BoxFuture<'_, Result<O, E>>;
    fn resource(&self) -> &str;
    fn unbound(self: Arc<Self>) -> Arc<dyn Unbound>;
}

pub(crate) struct Bound<A: Action> {
    action: A,
    binding: OnceLock<Binding<A::Transaction>>,
}

struct Binding<T: sealed::TransactionKind> {
    engine: T::Engine,
    registrar: Arc<dyn Registrar>,
}

impl<A: Action> Bound<A> {
    pub(crate) fn new(action: A) -> Arc<Self> {
        let binding = OnceLock::new();
        Arc::new(Self { action, binding })
    }

    fn engine(
        &self,
    ) -> Result<&<A::Transaction as sealed::TransactionKind>::Engine, PhaseTwoError> {
        let not_started = || PhaseTwoError::Failed {
            reason: self.not_started().to_string(),
        };
        let binding = self.binding.get();
        binding
            .map(|binding| &binding.engine)
            .ok_or_else(not_started)
    }

    fn not_started(&self) -> Error {
        Error::Configuration(format!(
            "the action {:?} is not served yet: pass it to RmAgent::builder(..) and start the agent",
            self.action.resource()
        ))
    }
}

impl<A: Action> Callable<A::Arguments, A::Error, A::Output> for Bound<A> {
    fn call(
        &self,
        context: TransactionContext,
        arguments: A::Arguments,
    ) -> BoxFuture<'_, Result<A::Output, A::Error>> {
        Box::pin(async move {
            let work = context.begin_work(format!("the action {:?}", self.action.resource()));
            let work = work
                .map_err(|reason| writes::late(&reason))?
                .must_end(Violation::FailedAction);
            let binding = self.binding.get().ok_or_else(|| self.not_started())?;
            let payload = arguments::encode(A::VERSION, &arguments, self.action.resource())?;
            let call = Call {
                action: &self.action,
                context,
                registrar: &binding.registrar,
                payload,
            };
            let output = binding.engine.begin(call, arguments).await;
            if output.is_ok() {
                context.note_written(Written::Yes);
                work.end();
            } else {
                work.fail("failed");
            }
            output
        })
    }

    fn resource(&self) -> &str {
        self.action.resource()
    }

    fn unbound(self: Arc<Self>) -> Arc<dyn Unbound> {
        self
    }
}

impl<A: Action> Unbound for Bound<A> {
    fn bind(
        self: Arc<Self>,
        pools: &Pools,
        database: Option<&str>,
        registrar: Arc<dyn Registrar>,
    ) -> Result<Arc<dyn Finish>, Error> {
        let engine = <A::Transaction as sealed::TransactionKind>::engine(pools, database)?;
        let binding = Binding { engine, registrar };
        if self.binding.set(binding).is_err() {
            return Err(Error::Configuration(format!(
                "the action {:?} is already served by another agent; create one for each agent",
                self.action.resource()
            )));
        }
        Ok(self)
    }
}

impl<A: Action> Finish for Bound<A> {
    fn mode(&self) -> Mode {
        A::MODE
    }

    fn finish<'a>(
        &'a self,
        branch: BranchKey,
        job: Job,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        Box::pin(async move {
            let engine = self.engine()?;
            engine.finish(&self.action, branch, job, payload).await
        })
    }

    fn promises(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Promise>, PhaseTwoError>> {
        Box::pin(async move {
            let engine = self.engine()?;
            let resource = self.action.resource();
            engine.promises(resource, older_than, limit).await
        })
    }

    fn resolve_without_order<'a>(
        &'a self,
        branch: BranchKey,
        knows: Knows,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<May, PhaseTwoError>> {
        Box::pin(async move {
            let engine = self.engine()?;
            engine
                .resolve_without_order(&self.action, branch, knows, payload)
                .await
        })
    }
}

/// Returns the error for an order that a TCC or 3PC action cannot execute, such as one to run a
/// saga step.
fn no_step(resource: &str) -> PhaseTwoError {
    PhaseTwoError::Failed {
        reason: format!("{resource:?} is not a saga step"),
    }
}

/// Runs a handler, and converts its error or panic to a phase-two error.
pub(crate) async fn run_handler(
    work: impl Future<Output = Result<(), HandlerError>> + Send,
    of_database: fn(&sqlx::Error) -> PhaseTwoError,
) -> Result<(), PhaseTwoError> {
    let ended = catch_panic(work).await;
    ended.map_err(|error| error.into_phase_two_error(of_database))
}

/// Runs a handler, and converts a panic to a transient error.
pub(crate) async fn catch_panic<T>(
    work: impl Future<Output = Result<T, HandlerError>> + Send,
) -> Result<T, HandlerError> {
    use futures_util::FutureExt as _;
    cancel_point().await;
    // A saga step has a context. The other handlers are ordinary work, whose calls have lost nothing.
    let context = context::stored().unwrap_or_else(context::by_default);
    let work = context::scope(Some(context), work);
    // Catching the panic is safe: the local transaction is rolled back, so the handler's partial
    // work is never seen.
    let ended = std::panic::AssertUnwindSafe(work).catch_unwind().await;
    handler_returned().await;
    match ended {
        Ok(result) => result,
        Err(panic) => {
            let message = panic
                .downcast_ref::<&str>()
                .map(|message| (*message).to_owned())
                .or_else(|| panic.downcast_ref::<String>().cloned());
            let message = message.unwrap_or_else(|| "no message".to_owned());
            Err(HandlerError::retry(format!(
                "the handler panicked: {message}"
            )))
        }
    }
}
