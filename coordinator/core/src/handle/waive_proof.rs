//! Lets requests join a transaction without a proof.
//!
//! This follows the begin as a command of its own. So the usual begin logs nothing more, and if a
//! crash separates the two, the transaction refuses requests instead of admitting outsiders.

use crate::{handle::Context, id::Xid, reply::Reply};

impl Context<'_> {
    /// Does nothing if the transaction's begin was refused.
    pub(crate) fn waive_proof(&mut self, xid: Xid) -> Reply {
        if let Some(transaction) = self.state.transactions.get_mut(xid) {
            transaction.needs_proof = false;
        }
        Reply::Ok
    }
}
