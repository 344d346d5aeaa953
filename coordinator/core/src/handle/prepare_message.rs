//! Stores a half message, which is published only if its sender's local transaction commits, as a
//! delayed check that asks the sender's service for that outcome.
//!
//! The check is retried, becomes stuck and is repaired like any other delivery, and it never
//! expires.

use crate::{
    command::{Message, PrepareMessage},
    deadline::Timer,
    handle::Context,
    id::Xid,
    reply::{Rejection, Reply},
    status::BranchEvent,
};

impl Context<'_> {
    pub(crate) fn prepare_message(&mut self, command: PrepareMessage) -> Reply {
        self.try_prepare(command)
            .map_or_else(Reply::Refused, Reply::MessagePrepared)
    }

    fn try_prepare(&mut self, command: PrepareMessage) -> Result<Xid, Rejection> {
        let status_check = Message {
            topic: command.topic,
            key: None,
            payload: command.payload,
            may_go_unheard: false,
        };
        let recipients = self.recipients(&status_check)?;
        if recipients.len() > 1 {
            return Err(Rejection::Malformed(
                "only one subscription may handle the checks for a half message",
            ));
        }
        let xid = self.next_xid()?;
        let at = self.now().plus(command.ask_after_ms.into());
        for id in self.store_message(xid, status_check, recipients) {
            if let Some(branch) = self.transaction_mut(xid).branch_mut(id) {
                branch.transition(BranchEvent::Order);
                branch.next_attempt_at = Some(at);
                self.state.deadlines.arm(at, Timer::Attempt(xid, id));
            }
        }
        Ok(xid)
    }
}
