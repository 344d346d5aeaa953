//! Handles the application's use of sqlx's own pool inside a global transaction.
//!
//! The agent does not see those statements, so it cannot tell reads from writes.

use std::{collections::BTreeSet, panic::Location};

use accede_link::context;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{AtPool, admission::has_branch};
use crate::engine::dialect::Dialect;

type Caller = Option<&'static Location<'static>>;

static WARNED: Mutex<BTreeSet<Caller>> = Mutex::new(BTreeSet::new());

/// Warns once per call site of `plain()`, and once in total for uses of a stored sqlx pool.
pub(super) fn warn_in_transaction(caller: Caller) {
    let Some(context) = context::joinable() else {
        return;
    };
    if WARNED.lock().insert(caller) {
        tracing::warn!(
            xid = %context.xid(),
            at = caller.map(tracing::field::display),
            "pool.plain() is used inside a global transaction: whatever it writes stays even if the \
             transaction rolls back. Use the AtPool itself, or accede-sea-orm for SeaORM. If this is \
             intended, wrap the call in `suspend`"
        );
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Makes the waiters for a transaction's rows give way, if it is about to queue for sqlx's pool.
    /// The agent cannot see that wait, so a task joins the same queue and reports its own.
    pub(super) fn watch_plain_use(&self) {
        let xid = context::waiting_xid();
        if has_branch(xid)
            && self.sqlx_pool().num_idle() == 0
            && let Ok(runtime) = Handle::try_current()
        {
            let pool = self.clone();
            runtime.spawn(async move { drop(pool.acquire_direct_for(xid).await) });
        }
    }
}
