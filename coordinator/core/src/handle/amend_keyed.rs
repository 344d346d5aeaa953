//! Replaces the callback options of a transaction that its caller identifies by a key.

use super::begin_keyed::check_options_size;
use crate::{
    handle::Context,
    keyed::AmendKeyed,
    reply::{Rejection, Reply},
};

impl Context<'_> {
    pub(crate) fn amend_keyed(&mut self, command: AmendKeyed) -> Reply {
        self.try_amend_keyed(command)
            .map_or_else(Reply::Refused, |()| Reply::Ok)
    }

    fn try_amend_keyed(&mut self, command: AmendKeyed) -> Result<(), Rejection> {
        let bytes = command.options.len() as u64;
        check_options_size(&command.options)?;
        self.state.check_payload_capacity(bytes)?;
        let transaction = self.known(command.xid)?;
        if transaction.status.has_ended() {
            return Ok(());
        }
        let is_undecided = transaction.decision().is_none();
        let keyed = transaction.keyed.as_mut().ok_or(Rejection::Malformed(
            "only a transaction with a key has options",
        ))?;
        // Whether branches commit one at a time cannot change after the decision, because by then
        // each branch has its order or is waiting for its predecessor.
        if is_undecided {
            keyed.in_turn = command.in_turn;
        }
        let former = core::mem::replace(&mut keyed.options, command.options).len() as u64;
        self.state.payload_bytes = self.state.payload_bytes - former + bytes;
        Ok(())
    }
}
