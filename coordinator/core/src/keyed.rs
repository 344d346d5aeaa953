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

/// Creates a keyed transaction atomically. Does nothing if a known transaction already has the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginKeyed {
    /// The process that holds the lease.
    pub process: ProcessId,
    /// Must be greater than all earlier XIDs of the same worker.
    pub xid: Xid,
    /// Shown to operators.
    pub name: Arc<str>,
    /// Milliseconds until the transaction is rolled back if it is still undecided, up to
    /// [`NO_TIMEOUT_MS`](crate::limits::NO_TIMEOUT_MS).
    pub timeout_ms: u64,
    /// The key and options to store with the transaction.
    pub keyed: Keyed,
    /// The initial branches.
    pub branches: Vec<CalledBranch>,
    /// Callbacks to run before committing automatically; an empty plan commits immediately. With
    /// `None`, the transaction waits for its caller.
    pub plan: Option<Vec<StepPlan>>,
}

/// The additional state of a keyed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyed {
    /// Unique among known transactions.
    pub key: Arc<str>,
    /// A digest that distinguishes a retry from a different request with the same key.
    pub content: u64,
    /// Opaque options for calling the branches. Cleared when the transaction ends.
    pub options: Payload,
    /// On commit, each callback branch waits for the previous one to finish.
    pub in_turn: bool,
}

/// A callback branch. It is done as soon as it joins, and the leader executes its orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalledBranch {
    /// Shown to operators.
    pub resource: Resource,
    /// XA, TCC or saga.
    pub mode: Mode,
    /// Sent back with every order.
    pub payload: Payload,
}

/// Updates [`Keyed`] from a later request. Allowed until the transaction ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmendKeyed {
    /// The transaction.
    pub xid: Xid,
    /// The options for all later calls.
    pub options: Payload,
    /// Ignored after the decision.
    pub in_turn: bool,
}

/// Skips all unfinished branches of a decided keyed transaction, and records that as repairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopKeyed {
    /// The transaction.
    pub xid: Xid,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

/// Adds a branch to an undecided keyed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddBranch {
    /// The transaction.
    pub xid: Xid,
    /// Identifies this request and its retries.
    pub request: RequestId,
    /// The branch to add.
    pub branch: CalledBranch,
}
