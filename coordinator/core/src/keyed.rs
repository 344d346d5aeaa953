//! Keyed transactions, for callers without a persistent connection.
//!
//! The caller identifies the transaction by its own key, and the leader calls the branches.

use alloc::{string::String, sync::Arc, vec::Vec};

use crate::{
    id::{ProcessId, RequestId, Resource, Xid},
    mode::Mode,
    payload::Payload,
    saga::StepPlan,
};

/// Atomically creates a transaction that its caller identifies by its own key. Does nothing if a
/// retained transaction already has the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginKeyed {
    /// The process that holds the lease.
    pub process: ProcessId,
    /// The new transaction's XID. It must be greater than all earlier XIDs of the same worker.
    pub xid: Xid,
    /// The transaction's name, which is shown to operators.
    pub name: Arc<str>,
    /// Milliseconds until the transaction is rolled back if it is still undecided, up to
    /// [`NO_TIMEOUT_MS`](crate::limits::NO_TIMEOUT_MS).
    pub timeout_ms: u64,
    /// The key and options to store with the transaction.
    pub keyed: Keyed,
    /// The initial branches.
    pub branches: Vec<CalledBranch>,
    /// Saga steps, all of them callbacks, after which the transaction commits automatically. An
    /// empty plan commits immediately. With `None`, the transaction waits for its caller's
    /// decision.
    pub plan: Option<Vec<StepPlan>>,
}

/// The additional state of a transaction that its caller identifies by its own key, such as a DTM
/// gid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyed {
    /// The caller's key for the transaction. It is unique among the open and retained transactions.
    pub key: Arc<str>,
    /// A digest that distinguishes a retry from a different request with the same key.
    pub content: u64,
    /// Opaque options for calling the branches. Cleared when the transaction ends.
    pub options: Payload,
    /// On commit, each callback branch waits for the previous one to finish.
    pub in_turn: bool,
}

/// A branch that the leader finishes by calling a URL, without an agent. Its phase one counts as
/// complete as soon as it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalledBranch {
    /// The callback's URL, as shown to operators.
    pub resource: Resource,
    /// The branch's mode, which must be XA, TCC or saga.
    pub mode: Mode,
    /// The data that is included in every order for the branch.
    pub payload: Payload,
}

/// Replaces a transaction's callback options in [`Keyed`]. Allowed until the transaction ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmendKeyed {
    /// The transaction.
    pub xid: Xid,
    /// The opaque options for all later calls to the transaction's branches.
    pub options: Payload,
    /// Whether the callback branches commit one at a time. Ignored after the decision.
    pub in_turn: bool,
}

/// Skips all unfinished branches of a decided transaction that has only callback branches, and
/// records each skip as a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopKeyed {
    /// The transaction.
    pub xid: Xid,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

/// Adds a callback branch to an undecided transaction that was created by `BeginKeyed`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddBranch {
    /// The transaction.
    pub xid: Xid,
    /// Identifies this request and its retries.
    pub request: RequestId,
    /// The branch to add.
    pub branch: CalledBranch,
}
