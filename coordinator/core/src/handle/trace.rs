//! Records the span in which a transaction began.

use alloc::boxed::Box;

use crate::{command::Trace, handle::Context, reply::Reply};

impl Context<'_> {
    /// Keeps only the first span. If the begin was refused, there is nothing to trace.
    pub(crate) fn trace(&mut self, command: &Trace) -> Reply {
        if let Some(transaction) = self.state.transactions.get_mut(command.xid) {
            transaction
                .trace
                .get_or_insert_with(|| Box::new(command.parent));
        }
        Reply::Ok
    }
}
