//! Tracks the latest timestamp in the archive. One log entry can end thousands of transactions at
//! the same instant, and a crash may leave any of them unwritten.

use std::collections::HashSet;

use accede_core::{Timestamp, Transaction, Xid};

#[derive(Debug, Default)]
pub(super) struct LastInstant {
    /// The latest end time, by the coordinator's clock. `None` if the archive is empty.
    pub(super) at: Option<Timestamp>,
    written: HashSet<Xid>,
}

impl LastInstant {
    /// Records that a transaction with this end time has been written.
    pub(super) fn note(&mut self, xid: Xid, ended_at: Option<Timestamp>) {
        if ended_at > self.at {
            self.at = ended_at;
            self.written.clear();
        }
        if ended_at == self.at {
            self.written.insert(xid);
        }
    }

    pub(super) fn has(&self, transaction: &Transaction) -> bool {
        self.written.contains(&transaction.xid())
    }
}
