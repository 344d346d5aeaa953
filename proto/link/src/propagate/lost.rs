//! Warns about outgoing requests that have lost their transaction.

use std::collections::BTreeSet;

use accede_proto::Xid;
use http::{HeaderMap, Method};
use parking_lot::Mutex;
use tokio::task;

use super::refusal::needs_transaction;
use crate::context::{in_scope, is_open_here};

/// Maximum number of routes (method and path) to warn about, once each. The limit prevents endless
/// warnings if paths contain ids.
const MAX_ROUTES: usize = 64;

static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The transaction and the task in which a client was cloned.
///
/// A spawned task cannot learn its parent's transaction from a task-local. A client that was cloned
/// in order to be moved into the task can record it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    xid: Xid,
    task: Option<task::Id>,
}

impl Origin {
    /// Returns the transaction and task to record for a client that is cloned in the current task.
    /// `before` is what the original client recorded.
    pub(super) fn of_clone(before: Option<Self>) -> Option<Self> {
        match in_scope() {
            Some(context) => context
                .filter(|context| !context.is_step())
                .map(|context| Self {
                    xid: context.xid(),
                    task: task::try_id(),
                }),
            // A spawned task that has lost the context clones the client again for each call, so
            // keep the transaction that the original client recorded.
            None => before,
        }
    }

    /// Returns the XID if the current task has lost the transaction: the client was cloned in
    /// another task, this task has no transaction context, and the transaction is still open.
    pub(super) fn lost(self) -> Option<Xid> {
        let lost = in_scope().is_none() && self.task != task::try_id() && is_open_here(self.xid);
        lost.then_some(self.xid)
    }
}

/// Warns about a request that may write, if its task has no context at all.
pub(super) fn warn_outside_any_scope(method: &Method, path: &str, headers: &HeaderMap) {
    if in_scope().is_none() && needs_transaction(method, headers) {
        warn(method, path, None);
    }
}

/// Warns that a request was sent without its transaction, once per method and path.
pub(super) fn warn(method: &Method, path: &str, xid: Option<Xid>) {
    let route = format!("{method} {path}");
    let mut warned = WARNED.lock();
    if warned.len() >= MAX_ROUTES || !warned.insert(route.clone()) {
        return;
    }
    drop(warned);
    tracing::warn!(
        xid = xid.map(tracing::field::display),
        "{route} is called without a transaction, because none is active in the calling task: \
         its writes persist even if the rest is rolled back. Start the task with \
         `spawn_in_transaction` instead of `tokio::spawn`. If the call is meant to be outside \
         the transaction, wrap it in `context::suspend`"
    );
}
