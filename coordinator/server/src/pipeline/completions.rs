//! Tracks callers that wait for a transaction's phase two to finish.

use std::collections::HashMap;

use accede_core::{State, Status, Transaction, Xid};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::pipeline::machine::SharedState;

/// The transactions that callers wait for, with at most one entry for each open transaction.
#[derive(Default)]
pub(crate) struct Completions(Mutex<HashMap<Xid, CancellationToken>>);

impl Completions {
    /// Waits until the transaction has ended or is stuck, or leadership is lost.
    pub(crate) async fn wait(&self, state: &SharedState, xid: Xid) {
        let is_open = |state: &State| {
            let status = state.transaction(xid).map(Transaction::status);
            !matches!(
                status,
                None | Some(Status::Committed | Status::RolledBack | Status::Stuck(_))
            )
        };
        if let Some(token) = self.subscribe_if(state, xid, is_open) {
            token.cancelled().await;
        }
    }

    /// If `condition` holds, returns a token that the transaction's next notification cancels.
    pub(crate) fn subscribe_if(
        &self,
        state: &SharedState,
        xid: Xid,
        condition: impl FnOnce(&State) -> bool,
    ) -> Option<CancellationToken> {
        // Hold the state lock, so that the transaction cannot change between the check and the
        // insert.
        let state = state.read();
        condition(&state).then(|| self.0.lock().entry(xid).or_default().clone())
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
