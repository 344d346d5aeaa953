//! Lets the body of a test run as if it were inside [`local`](super::local).
//!
//! The body is the future that the test's runtime blocks on. Spawned tasks are left out, so that a
//! test still notices a task that has lost its transaction.

use std::cell::Cell;

use tokio::{
    runtime::{self, Handle},
    task,
};

use super::{Local, TransactionContext};

thread_local! {
    /// The runtime of the test on this thread. The harness may reuse the thread for another test.
    static TEST: Cell<Option<(runtime::Id, Local)>> = const { Cell::new(None) };
}

/// Declares that the current thread runs a test on the current runtime.
///
/// # Panics
/// Panics if called outside a Tokio runtime.
pub fn declare() {
    TEST.set(Some((Handle::current().id(), Local::Chosen)));
}

/// Like [`declare`], but the body runs like a request without an XID, which a pool can refuse.
///
/// # Panics
/// Panics if called outside a Tokio runtime.
pub fn declare_as_request() {
    TEST.set(Some((Handle::current().id(), Local::Implied)));
}

/// Returns the context of a test's body, if that is the caller.
pub(super) fn context() -> Option<TransactionContext> {
    let (runtime, local) = TEST.get()?;
    let is_body = runtime == Handle::try_current().ok()?.id() && task::try_id().is_none();
    is_body.then(|| TransactionContext::outside(None, local))
}
