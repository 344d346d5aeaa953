//! Decides what code without any context may do.
//!
//! Such code may have lost its transaction, as a task from `tokio::spawn` does, so its writes are
//! refused. But a process that has never had an XID cannot have lost one. There, the same code is
//! ordinary work.

use std::sync::{
    Once,
    atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

use super::stored;

static HAS_HAD_XID: AtomicBool = AtomicBool::new(false);
static LOST_REQUESTS: AtomicUsize = AtomicUsize::new(0);
static IS_SERVING: AtomicBool = AtomicBool::new(false);

/// Writes only once, because every request passes here.
fn raise(flag: &AtomicBool) {
    if !flag.load(SeqCst) {
        flag.store(true, SeqCst);
    }
}

/// Notes, for good, that this process has an XID.
pub fn note_xid() {
    raise(&HAS_HAD_XID);
}

/// Notes that this process serves requests, one of which may bring an XID.
pub(crate) fn note_request() {
    raise(&IS_SERVING);
}

/// A request that may write, and whose caller has lost its XID. While it exists, any task without a
/// context may be working for it.
#[derive(Debug)]
pub(crate) struct LostRequest(());

impl LostRequest {
    pub(crate) fn begin() -> Self {
        LOST_REQUESTS.fetch_add(1, SeqCst);
        Self(())
    }
}

impl Drop for LostRequest {
    fn drop(&mut self) {
        LOST_REQUESTS.fetch_sub(1, SeqCst);
    }
}

/// Returns true if the current task has no context, and cannot have lost one.
#[must_use]
pub fn is_excused() -> bool {
    stored().is_none() && !HAS_HAD_XID.load(SeqCst) && LOST_REQUESTS.load(SeqCst) == 0
}

/// Notes a write that runs only because it [is excused](is_excused). A server warns of the first.
pub fn note_excused_write() {
    static WARNED: Once = Once::new();
    if IS_SERVING.load(SeqCst) {
        WARNED.call_once(|| {
            tracing::warn!(
                "a write has no XID and no mark. It will be refused once this process has taken \
                 part in a global transaction. Wrap a background task in `job` or `local`, and a \
                 request's task in `carry`. This is logged only once"
            );
        });
    }
}
