//! Tracks callers that wait for a transaction's phase two to finish.

use std::collections::HashMap;

use accede_core::{Status, Xid};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::pipeline::machine::SharedState;

/// The transactions that callers wait for, with at most one entry for each open transaction.
#[derive(Default)]
pub(crate) struct Completions(Mutex<HashMap<Xid, CancellationToken>>);

impl Completions {
    /// Waits until the transaction has ended or is stuck, or leadership is lost.
    pub(crate) async fn wait(&self, state: &SharedState, xid: Xid) {
        let token = {
            // Hold the state lock, so that the transaction cannot end between the check and the
            // insert.
            let state = state.read();
            match state
                .transaction(xid)
                .map(|transaction| transaction.status())
            {
                None | Some(Status::Committed | Status::RolledBack | Status::Stuck(_)) => return,
                Some(_) => self.0.lock().entry(xid).or_default().clone(),
            }
        };
        token.cancelled().await;
    }

    pub(crate) fn notify(&self, xid: Xid) {
        let mut all = self.0.lock();
        if !all.is_empty()
            && let Some(token) = all.remove(&xid)
        {
            token.cancel();
        }
    }

    pub(crate) fn clear(&self) {
        self.0.lock().drain().for_each(|(_, token)| token.cancel());
    }
}
