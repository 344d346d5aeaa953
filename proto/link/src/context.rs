//! The transaction context of the current task.
//!
//! The context is task-local: it survives `.await`, but does not cross `tokio::spawn`. Use
//! [`spawn_in_transaction`] to pass it to a new task, and [`carry`] to attach it to a future that
//! runs elsewhere.

mod doom;

use std::{future::Future, time::Duration};

use accede_proto::Xid;
use tokio::{
    task::{JoinHandle, futures::TaskLocalFuture},
    time::Instant,
};
use tracing::{Instrument as _, Span, instrument::Instrumented};

use crate::clock;

pub use doom::{DoomWatch, doom};
pub(crate) use doom::{doom_transaction, is_open_here};

tokio::task_local! {
    static CURRENT: Option<TransactionContext>;
}

/// The transaction that is active in a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionContext {
    xid: Xid,
    deadline: Option<Instant>,
    role: Role,
}

/// How a task relates to its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Member,
    Step,
    /// The task runs outside the transaction, which waits for it. Callers never see such a context.
    Suspended,
}

impl TransactionContext {
    /// Creates a context with an unknown deadline.
    #[must_use]
    pub fn new(xid: Xid) -> Self {
        Self {
            xid,
            deadline: None,
            role: Role::Member,
        }
    }

    /// Creates the context for code that runs or compensates a saga step.
    ///
    /// The code knows its transaction, but nothing can join it: the step may be retried, which
    /// would duplicate the branches of the first attempt. Calls made through this crate do not
    /// propagate the transaction.
    #[must_use]
    pub fn of_step(xid: Xid) -> Self {
        Self {
            role: Role::Step,
            ..Self::new(xid)
        }
    }

    /// Returns true inside a saga step, where nothing can join the transaction.
    #[must_use]
    pub fn is_step(&self) -> bool {
        self.role == Role::Step
    }

    /// Returns this context with a deadline. The coordinator's clock is authoritative; this
    /// deadline only tells local code when further work is pointless.
    #[must_use]
    pub fn with_deadline(self, deadline: Instant) -> Self {
        Self {
            deadline: Some(deadline),
            ..self
        }
    }

    /// Returns this context with a deadline `remaining` from now. A duration that overflows the
    /// clock means no deadline.
    #[must_use]
    pub fn with_remaining(self, remaining: Duration) -> Self {
        Self {
            deadline: clock::now().checked_add(remaining),
            ..self
        }
    }

    /// Returns the transaction's XID.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.xid
    }

    /// Returns when the coordinator will roll the transaction back, if known.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the time left until the deadline, zero once it has passed, or `None` if it is
    /// unknown.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        self.deadline
            .map(|deadline| deadline.saturating_duration_since(clock::now()))
    }
}

impl From<Xid> for TransactionContext {
    fn from(xid: Xid) -> Self {
        Self::new(xid)
    }
}

/// The code requires a transaction, but none is active in this task. This is a bug in the program,
/// so a retry does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "no transaction is active in this task: the request did not pass through the layer that \
     reads the `x-accede-xid` header, or the task was started with `tokio::spawn` instead of \
     `spawn_in_transaction`"
)]
pub struct NoTransaction;

/// Returns the current task's transaction, if any.
#[must_use]
pub fn current() -> Option<TransactionContext> {
    in_scope().flatten()
}

/// Returns the transaction that the enclosing `scope` call set, or `Some(None)` if that call
/// deliberately set none. Returns `None` outside any `scope` call, as after `tokio::spawn`.
pub(crate) fn in_scope() -> Option<Option<TransactionContext>> {
    let is_active = |context: &TransactionContext| context.role != Role::Suspended;
    CURRENT.try_with(|context| context.filter(is_active)).ok()
}

/// Returns the XID of the transaction that waits for the current task, even inside [`suspend`].
#[doc(hidden)]
#[must_use]
pub fn waiting_xid() -> Option<Xid> {
    CURRENT
        .try_with(|context| Some(context.as_ref()?.xid))
        .ok()?
}

/// Returns the current task's transaction if it can be joined. A saga step cannot join its own
/// transaction.
#[must_use]
pub fn joinable() -> Option<TransactionContext> {
    current().filter(|context| !context.is_step())
}

/// Returns the XID of the current task's transaction, if any.
#[must_use]
pub fn current_xid() -> Option<Xid> {
    current().map(|context| context.xid)
}

/// Returns the current task's transaction, for code that requires one.
///
/// # Errors
/// [`NoTransaction`] if none is active.
pub fn require() -> Result<TransactionContext, NoTransaction> {
    current().ok_or(NoTransaction)
}

/// A future that runs in a given context. Created by [`scope`].
pub type Scoped<F> = Instrumented<TaskLocalFuture<Option<TransactionContext>, F>>;

/// Runs `future` in `context` instead of the caller's context. `None` suspends the caller's
/// transaction while `future` runs.
///
/// Events that `future` logs with `tracing` are in the span `transaction`, which has an `xid`
/// field.
pub fn scope<F: Future>(context: Option<TransactionContext>, future: F) -> Scoped<F> {
    CURRENT.scope(context, future).instrument(span(context))
}

/// Returns a log span with the transaction's XID, or the caller's span if that already has the XID.
pub(crate) fn span(context: Option<TransactionContext>) -> Span {
    match context {
        Some(TransactionContext { xid, .. }) if current_xid() != Some(xid) => {
            tracing::info_span!("transaction", %xid)
        }
        _ => Span::current(),
    }
}

/// Calls `f` in `context`. Use this only in code that polls futures manually, and [`scope`]
/// everywhere else.
pub fn sync_scope<R>(context: Option<TransactionContext>, f: impl FnOnce() -> R) -> R {
    CURRENT.sync_scope(context, f)
}

/// Runs `future` outside any transaction. The caller's transaction resumes afterward.
pub fn suspend<F: Future>(future: F) -> Scoped<F> {
    let suspended = waiting_xid().map(|xid| TransactionContext {
        role: Role::Suspended,
        ..xid.into()
    });
    CURRENT.scope(suspended, future).instrument(Span::current())
}

/// Attaches the caller's context, even an empty one, to a future that runs elsewhere, such as in a
/// `JoinSet`, a worker pool or a stream.
pub fn carry<F: Future>(future: F) -> Scoped<F> {
    scope(current(), future)
}

/// Spawns a task in the caller's transaction.
///
/// The transaction does not wait for the task. Await the handle before the transaction ends, or the
/// task's writes are refused as too late.
///
/// # Errors
/// [`NoTransaction`] if the caller has no transaction. The task is not spawned.
///
/// # Panics
/// Panics if called outside a Tokio runtime, like `tokio::spawn`.
pub fn spawn_in_transaction<F>(future: F) -> Result<JoinHandle<F::Output>, NoTransaction>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let context = require()?;
    Ok(tokio::spawn(scope(Some(context), future)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn xid(bits: u64) -> Xid {
        Xid::from_u64(bits).expect("a valid id")
    }

    #[tokio::test]
    async fn nested_scope_restores_the_outer_transaction() {
        assert_eq!(current(), None);
        scope(Some(xid(1).into()), async {
            assert_eq!(current_xid(), Some(xid(1)));
            suspend(async { assert_eq!(current_xid(), None) }).await;
            scope(Some(xid(2).into()), async {
                tokio::task::yield_now().await;
                assert_eq!(current_xid(), Some(xid(2)));
            })
            .await;
            assert_eq!(current_xid(), Some(xid(1)));
        })
        .await;
        assert_eq!(current(), None);
    }

    #[tokio::test]
    async fn spawned_task_inherits_the_transaction_only_when_it_is_passed_explicitly() {
        scope(Some(xid(7).into()), async {
            let plain = tokio::spawn(async { current_xid() });
            assert_eq!(plain.await.expect("no panic"), None);
            let kept = spawn_in_transaction(async { current_xid() }).expect("in a transaction");
            assert_eq!(kept.await.expect("no panic"), Some(xid(7)));
            let carried = tokio::spawn(carry(async { current_xid() }));
            assert_eq!(carried.await.expect("no panic"), Some(xid(7)));
        })
        .await;
    }

    #[tokio::test]
    async fn a_missing_transaction_is_an_error_where_one_is_required() {
        let error = spawn_in_transaction(async {}).expect_err("no transaction");
        assert!(
            error.to_string().contains("spawn_in_transaction"),
            "{error}"
        );
        assert_eq!(require(), Err(NoTransaction));
    }

    #[tokio::test]
    async fn saga_step_sees_its_xid_but_cannot_join_the_transaction() {
        scope(Some(TransactionContext::of_step(xid(1))), async {
            assert_eq!(current_xid(), Some(xid(1)));
            assert_eq!(joinable(), None);
            scope(Some(xid(2).into()), async {
                assert_eq!(joinable(), Some(xid(2).into()));
            })
            .await;
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn remaining_time_is_zero_after_the_deadline() {
        let context = TransactionContext::new(xid(1)).with_remaining(Duration::from_secs(2));
        assert_eq!(context.remaining(), Some(Duration::from_secs(2)));
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(context.remaining(), Some(Duration::ZERO));
        assert_eq!(TransactionContext::new(xid(1)).remaining(), None);
        assert_eq!(
            TransactionContext::new(xid(1))
                .with_remaining(Duration::MAX)
                .deadline(),
            None
        );
    }
}
