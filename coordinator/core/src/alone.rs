//! What a 3PC participant may do without an order, and the coordinator's response to its queries.

pub use accede_rules::three_phase::{Knows, May, Phase, alone_table, may};

use crate::{
    id::Xid,
    reply::{Decision, Whereabouts},
    state::State,
    status::Status,
};

impl From<Status> for Knows {
    fn from(status: Status) -> Self {
        match status {
            Status::Active | Status::Delegated => Self::Undecided,
            Status::PreCommitted => Self::PreCommitted,
            Status::Committing | Status::Committed | Status::Stuck(Decision::Commit) => {
                Self::Committing
            }
            Status::RollingBack | Status::RolledBack | Status::Stuck(Decision::RollBack) => {
                Self::RollingBack
            }
        }
    }
}

/// The coordinator's response to a participant's status query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The coordinator still has the transaction, and reports what it knows about it.
    Known(Knows),
    /// The transaction never began.
    NeverBegun,
    /// The transaction ended too long ago for its outcome to be known.
    Forgotten,
}

impl State {
    /// Answers a participant's status query. Call this only on the leader, after a read barrier.
    #[must_use]
    pub fn standing(&self, xid: Xid) -> Standing {
        match (self.transaction(xid), self.whereabouts(xid)) {
            (Some(transaction), _) => Standing::Known(transaction.status().into()),
            (None, Whereabouts::NotBegun) => Standing::NeverBegun,
            (None, Whereabouts::Forgotten | Whereabouts::Known) => Standing::Forgotten,
        }
    }
}
