//! Warns about outgoing requests that have lost their transaction.

use std::collections::BTreeSet;

use accede_proto::Xid;
use http::Method;
use parking_lot::Mutex;
use tokio::task;

use crate::context::{in_scope, is_open_here};

/// Places that are warned of, each once: enough for a program's calls, and few if its paths hold ids.
const MAX_ROUTES: usize = 64;

static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The transaction and the task in which a client was cloned.
///
/// A task-local does not tell a new task where it comes from. A client that was cloned to be moved
/// into it does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    xid: Xid,
    task: Option<task::Id>,
}

impl Origin {
    /// That of a client which is cloned here from one that has `before`.
    pub(super) fn of_clone(before: Option<Self>) -> Option<Self> {
        match in_scope() {
            Some(context) => context
                .filter(|context| !context.is_step())
                .map(|context| Self {
                    xid: context.xid(),
                    task: task::try_id(),
                }),
            // Such a task clones it once more for each call.
            None => before,
        }
    }

    /// The transaction, if the running task has lost it: it is another task, nobody has said that it
    /// works for none, and the transaction still goes on.
    pub(super) fn lost(self) -> Option<Xid> {
        let lost = in_scope().is_none() && self.task != task::try_id() && is_open_here(self.xid);
        lost.then_some(self.xid)
    }
}

/// Warns once of each place.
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
