//! Warns about outgoing requests that may have lost their transaction.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// Maximum number of routes (method and path) to warn about, once each. The limit prevents endless
/// warnings if paths contain ids.
const MAX_ROUTES: usize = 64;

static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Warns about a request that may write, once per method and path.
pub(super) fn warn(route: &str) {
    let mut warned = WARNED.lock();
    if warned.len() >= MAX_ROUTES || !warned.insert(route.to_owned()) {
        return;
    }
    drop(warned);
    tracing::warn!(
        "{route} is called by a task that has no XID and no mark, so the called service refuses its \
         writes. Start the task with `spawn_in_transaction` or `carry`. If the call belongs to no \
         transaction, wrap it in `job` or `local`"
    );
}
