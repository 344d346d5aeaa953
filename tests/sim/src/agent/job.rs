//! The state of one branch during phase one.

use accede_core::{BranchId, RequestId, Xid};

use crate::{database::LocalId, message::Peer, work::Work};

/// A branch that is running phase one.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) client: (Peer, u64),
    pub(super) xid: Xid,
    pub(super) work: Work,
    pub(super) attempts: u32,
    pub(super) local: LocalId,
    /// The number of statements executed so far.
    pub(super) done: usize,
    /// The request, branch and local commit deadline, if the branch registered with the coordinator
    /// before it began its local transaction.
    pub(super) granted: Option<(RequestId, BranchId, u64)>,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The branch is waiting to retry its work.
    Pausing,
    /// The branch is acquiring local locks.
    Locking,
    /// The branch is waiting for the coordinator's response to `request`, first sent at `since`.
    Asking { request: RequestId, since: u64 },
    /// The branch has sent COMMIT to the database and is waiting for the result.
    Committing {
        request: RequestId,
        branch: BranchId,
        give_up_at: u64,
    },
}

impl Job {
    pub(super) fn is_committing(&self) -> bool {
        matches!(self.phase, Phase::Committing { .. })
    }

    pub(super) fn asking(&self) -> Option<RequestId> {
        match self.phase {
            Phase::Asking { request, .. } => Some(request),
            _ => None,
        }
    }
}
