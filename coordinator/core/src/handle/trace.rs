//! Records the tracing span in which a transaction began.

use alloc::boxed::Box;

use crate::{command::Trace, handle::Context, reply::Reply};

impl Context<'_> {
    /// Stores the transaction's tracing span, unless it already has one. Does nothing if the
    /// transaction's begin was refused.
    pub(crate) fn trace(&mut self, command: &Trace) -> Reply {
        if let Some(transaction) = self.state.transactions.get_mut(command.xid) {
            transaction
                .trace
                .get_or_insert_with(|| Box::new(command.parent));
        }
        Reply::Ok
    }
}
