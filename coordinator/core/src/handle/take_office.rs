//! Starts a new leader's epoch, which fences the orders of all earlier leaders.

use crate::{command::TakeOffice, handle::Context, id::Epoch, limits::GRACE_MS, reply::Reply};

impl Context<'_> {
    pub(crate) fn take_office(&mut self, command: &TakeOffice, index: u64) -> Reply {
        assert!(index > self.state.epoch.0, "epochs grow with the log");
        self.state.epoch = Epoch(index);
        // Give clients time to find the new leader before their leases and transactions expire.
        self.state.grace_until = self.state.now.plus(GRACE_MS);
        self.state.retention = command.retention.clamped();
        Reply::InOffice(self.state.epoch)
    }
}
