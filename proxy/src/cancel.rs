//! Lets a cancel request also interrupt what the client's own session does not run: a commit that
//! is waiting for the coordinator, or a statement under an XID in held mode.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The work that can be interrupted, by its connection's cancel key.
#[derive(Default)]
pub(crate) struct Cancels(Mutex<HashMap<Vec<u8>, Arc<Notify>>>);

/// Work that is registered in [`Cancels`] until this guard is dropped.
pub(crate) struct Cancelable<'a> {
    cancels: &'a Cancels,
    key: Vec<u8>,
    requested: Arc<Notify>,
}

impl Cancels {
    pub(crate) fn register(&self, key: &[u8]) -> Cancelable<'_> {
        let requested = Arc::default();
        self.0.lock().insert(key.to_vec(), Arc::clone(&requested));
        Cancelable {
            cancels: self,
            key: key.to_vec(),
            requested,
        }
    }

    pub(crate) fn cancel(&self, key: &[u8]) {
        if let Some(requested) = self.0.lock().get(key).filter(|_| !key.is_empty()) {
            requested.notify_one();
        }
    }
}

impl Cancelable<'_> {
    pub(crate) async fn requested(&self) {
        self.requested.notified().await;
    }
}

impl Drop for Cancelable<'_> {
    fn drop(&mut self) {
        self.cancels.0.lock().remove(&self.key);
    }
}
