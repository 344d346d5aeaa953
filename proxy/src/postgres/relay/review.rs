//! Has the agent review the results of searches that the session is holding back.

use accede_rm_agent::Error;

use super::{Relay, canceled};
use crate::sqlstate;

impl Relay<'_> {
    /// Returns whether the statement must run again.
    pub(super) async fn review(&mut self, may_repeat: bool) -> Result<bool, Error> {
        let key = self.session.cancel_key().unwrap_or_default();
        // The review of quiet tables ends before this is first polled.
        let requested = async { self.shared.clients.cancels.register(key).requested().await };
        tokio::select! {
            biased;
            reviewed = self.tracker.review(may_repeat) => reviewed,
            () = requested => Err(Error::Database {
                doing: "waiting for undecided rows",
                source: sqlstate::from_server(canceled()),
            }),
        }
    }
}
