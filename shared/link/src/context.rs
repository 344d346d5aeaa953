//! The transaction context of the current task.
//!
//! The context is task-local: it survives `.await`, but does not cross `tokio::spawn`. Use
//! [`spawn_in_transaction`] to pass it to a new task, and [`carry`] to attach it to a future that
//! runs elsewhere.
//!
//! Once the process has had an XID, the writes of code without any context are refused, because it
//! may have lost its transaction. Mark such code with [`job`] or [`local`] if it never had one.

#[doc(hidden)]
pub mod attempt;
mod doom;
#[doc(hidden)]
pub mod enclosing;
#[doc(hidden)]
pub mod part;
#[doc(hidden)]
pub mod rollback;
#[doc(hidden)]
pub mod test_body;
#[doc(hidden)]
pub mod unmarked;
mod violation;

use std::{future::Future, time::Duration};

use accede_proto::Xid;
use futures_util::{FutureExt as _, future::lazy};
use tokio::{
    task::{JoinHandle, futures::TaskLocalFuture},
    time::Instant,
};
use tracing::{Instrument as _, Span, instrument::Instrumented};

use crate::clock;

pub(crate) use doom::doom_transaction;
pub use doom::{DoomWatch, doom};
#[doc(hidden)]
pub use violation::Violation;

tokio::task_local! {
    static CURRENT: Option<TransactionContext>;
}

/// The transaction that is active in a task.
#[derive(Clone, Copy, Debug, Eq)]
pub struct TransactionContext {
    xid: Xid,
    deadline: Option<Instant>,
    role: Role,
    /// The number of the [part](part::Part) that work reports to, or zero. Outside a transaction, it
    /// tells requests and jobs apart.
    part: u64,
    /// In a [`local`] block, the number of the request or the job around it, or zero.
    enclosing_work: u64,
    /// It serves a request without an XID whose method is GET, HEAD or OPTIONS.
    is_page: bool,
}

impl PartialEq for TransactionContext {
    fn eq(&self, other: &Self) -> bool {
        (self.xid, self.deadline, self.role) == (other.xid, other.deadline, other.role)
    }
}

/// How a task relates to its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Member,
    Step,
    /// The task runs outside any transaction. Callers never see such a context.
    Outside {
        /// Whether the context's XID is that of a transaction which waits for the task.
        is_awaited: bool,
        local: Local,
    },
}

/// Whether code outside any transaction may write as ordinary work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Local {
    No,
    /// It serves a caller that has lost its XID, and its own calls say the same.
    Lost,
    /// A request or a handler without an XID may, unless its pool was told to require a transaction.
    Implied,
    Chosen,
}

impl TransactionContext {
    /// Creates a context with an unknown deadline.
    #[must_use]
    pub fn new(xid: Xid) -> Self {
        // No code can run under an XID without passing here first.
        unmarked::note_xid();
        Self {
            xid,
            deadline: None,
            role: Role::Member,
            part: 0,
            enclosing_work: 0,
            is_page: false,
        }
    }

    /// Creates the context for code outside any transaction, for which `waiting` may wait.
    pub(crate) fn outside(waiting: Option<Xid>, local: Local) -> Self {
        let is_awaited = waiting.is_some();
        let xid = waiting.or(Xid::from_u64(1)).expect("1 is a valid XID");
        Self {
            xid,
            deadline: None,
            role: Role::Outside { is_awaited, local },
            part: 0,
            enclosing_work: 0,
            is_page: false,
        }
    }

    /// Creates the context for a request or a job that has no transaction.
    pub(crate) fn of_ordinary_work(local: Local) -> Self {
        Self {
            part: part::next_number(),
            ..Self::outside(None, local)
        }
    }

    pub(crate) fn for_page(self, is_page: bool) -> Self {
        Self { is_page, ..self }
    }

    pub(crate) fn is_inside(&self) -> bool {
        !matches!(self.role, Role::Outside { .. })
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
    stored().filter(TransactionContext::is_inside)
}

/// Like [`current`], but includes what [`local`] and [`suspend`] have set. The result is good only for
/// [`scope`] and [`sync_scope`].
#[doc(hidden)]
#[must_use]
pub fn stored() -> Option<TransactionContext> {
    let set = CURRENT.try_with(|context| *context);
    set.unwrap_or_else(|_| test_body::context())
}

/// Returns the XID of the transaction that waits for the current task, even inside [`suspend`].
#[doc(hidden)]
#[must_use]
pub fn waiting_xid() -> Option<Xid> {
    let context = stored()?;
    let is_alone = matches!(
        context.role,
        Role::Outside {
            is_awaited: false,
            ..
        }
    );
    (!is_alone).then_some(context.xid)
}

/// Returns true inside [`local`], unless a transaction has begun there.
#[must_use]
pub fn is_local() -> bool {
    local_kind() == Local::Chosen
}

/// Returns true in a request or a handler that is ordinary work because it has no transaction.
#[doc(hidden)]
#[must_use]
pub fn is_local_by_default() -> bool {
    local_kind() == Local::Implied
}

/// Returns true if the current task, or the caller that it serves, may have lost its transaction.
pub(crate) fn may_be_lost() -> bool {
    match stored() {
        Some(_) => local_kind() == Local::Lost,
        None => !unmarked::is_excused(),
    }
}

/// Returns the context of the current request, if its caller has sent it without its XID.
#[doc(hidden)]
#[must_use]
pub fn of_lost_request() -> Option<TransactionContext> {
    stored().filter(|_| local_kind() == Local::Lost)
}

/// Whether the task's queries may wait for undecided rows. A page must not hang behind a slow transaction,
/// and a transaction must not wait for itself.
#[doc(hidden)]
#[must_use]
pub fn reads_wait() -> bool {
    waiting_xid().is_none() && !stored().is_some_and(|context| context.is_page)
}

/// The number of the request or the job without an XID that the task runs.
#[doc(hidden)]
#[must_use]
pub fn ordinary_work() -> Option<u64> {
    let context = stored().filter(|context| !context.is_inside())?;
    [context.part, context.enclosing_work]
        .into_iter()
        .find(|number| *number != 0)
}

fn local_kind() -> Local {
    match stored().map(|context| context.role) {
        Some(Role::Outside { local, .. }) => local,
        _ => Local::No,
    }
}

/// Returns the context for a request or a handler that has no transaction.
#[doc(hidden)]
#[must_use]
pub fn by_default() -> TransactionContext {
    TransactionContext::outside(None, Local::Implied)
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

/// Runs `future` in `context` instead of the caller's context. With `None`, it has no context, like
/// a task from `tokio::spawn`; use [`suspend`] or [`local`] to leave a transaction on purpose.
///
/// Events that `future` logs with `tracing` are in the span `transaction`, which has an `xid`
/// field.
pub fn scope<F: Future>(context: Option<TransactionContext>, future: F) -> Scoped<F> {
    CURRENT.scope(context, future).instrument(span(context))
}

/// Returns a log span with the transaction's XID, or the caller's span if that already has the XID.
pub(crate) fn span(context: Option<TransactionContext>) -> Span {
    match context.filter(TransactionContext::is_inside) {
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
///
/// Its calls are ordinary ones, but its own writes need [`local`].
pub fn suspend<F: Future>(future: F) -> Scoped<F> {
    let outside = TransactionContext::outside(waiting_xid(), Local::No);
    // Code that needs no mark has nothing to suspend.
    scope((!unmarked::is_excused()).then_some(outside), future)
}

/// Runs `future` as ordinary work, whose writes are final and survive any global rollback.
///
/// It may write even through a pool that was told to require a transaction. Its commits wait
/// for rows that a global transaction may still undo, so it must not write a row that the caller's
/// transaction has written.
pub fn local<F: Future>(future: F) -> Scoped<F> {
    let is_page = stored().is_some_and(|context| context.is_page);
    let context = TransactionContext {
        enclosing_work: ordinary_work().unwrap_or(0),
        ..TransactionContext::outside(waiting_xid(), Local::Chosen)
    };
    scope(Some(context.for_page(is_page)), future)
}

/// Marks work that needs no transaction, such as a scheduled job or a queue's worker.
///
/// Without a context, `future` runs as in [`local`]. Otherwise it keeps the context, so a job that is
/// called inside a transaction joins it, and is rolled back with it.
pub fn job<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let of_caller = stored();
    lazy(move |_| {
        // The two differ in `tokio::spawn(job(…))` and in `transaction.scope(job(…))`, and neither may
        // drop its transaction. In `local(job(…))`, the caller has left it on purpose.
        let context = match waiting_xid() {
            Some(_) => stored(),
            None => of_caller.or(stored()),
        };
        let own = || TransactionContext::of_ordinary_work(Local::Chosen);
        scope(Some(context.unwrap_or_else(own)), future)
    })
    .flatten()
}

/// Attaches the caller's context, even an empty one, to a future that runs elsewhere, such as in a
/// `JoinSet`, a worker pool or a stream.
pub fn carry<F: Future>(future: F) -> Scoped<F> {
    scope(stored(), future)
}

/// Spawns a task in the caller's transaction.
///
/// The transaction does not wait for the task. Await the handle before the transaction ends, or the
/// task's writes are refused as too late. The transaction then rolls back, also if the task was
/// aborted but not awaited.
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
    // An enclosing `retry` cannot see what the task does.
    attempt::note(|attempt| attempt.has_effect = true);
    let work = context.begin_harmless_work("a task from `spawn_in_transaction`");
    // Boxed, because an async block would otherwise hold the future twice.
    let future = Box::pin(scope(Some(context), future));
    Ok(tokio::spawn(async move {
        let _work = work;
        future.await
    }))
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
    async fn local_hides_the_transaction_and_can_be_carried() {
        let seen = async || (current_xid(), waiting_xid(), is_local());
        assert_eq!(local(seen()).await, (None, None, true));
        scope(Some(xid(7).into()), async {
            assert_eq!(suspend(seen()).await, (None, Some(xid(7)), false));
            let carried = local(async { tokio::spawn(carry(seen())).await }).await;
            assert_eq!(carried.expect("no panic"), (None, Some(xid(7)), true));
        })
        .await;
    }

    #[tokio::test]
    async fn job_is_local_only_without_a_context() {
        let seen = async || (current_xid(), is_local());
        let (inside, joined) = (Some(xid(7).into()), (Some(xid(7)), false));
        assert_eq!(job(seen()).await, (None, true));
        assert_eq!(carry(job(seen())).await, (None, true));
        assert_eq!(suspend(job(seen())).await, (None, false));
        assert_eq!(scope(inside, job(seen())).await, joined);
        scope(inside, async {
            assert_eq!(job(seen()).await, joined);
            assert_eq!(local(job(seen())).await, (None, true));
            assert_eq!(tokio::spawn(job(seen())).await.expect("no panic"), joined);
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
