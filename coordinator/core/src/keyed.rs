//! Transactions of callers that keep no connection. They name a transaction by a key of their own, and
//! the leader calls its branches.

use alloc::{sync::Arc, vec::Vec};

use crate::{
    id::{ProcessId, RequestId, Resource, Xid},
    mode::Mode,
    payload::Payload,
    saga::StepPlan,
};

/// Opens a transaction with all that belongs to it, or not at all. Changes nothing if a known
/// transaction has the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginKeyed {
    /// The process that holds the lease.
    pub process: ProcessId,
    /// Strictly above all of its worker's earlier ones.
    pub xid: Xid,
    /// Shown to operators.
    pub name: Arc<str>,
    /// Milliseconds until it rolls back undecided; up to [`NO_TIMEOUT_MS`](crate::limits::NO_TIMEOUT_MS).
    pub timeout_ms: u64,
    /// What the transaction keeps.
    pub keyed: Keyed,
    /// Its first branches.
    pub branches: Vec<CalledBranch>,
    /// It commits by itself when these callbacks are done, at once if there are none. `None`: it waits
    /// for its caller.
    pub plan: Option<Vec<StepPlan>>,
}

/// What only a transaction with a key has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyed {
    /// No other known transaction has it.
    pub key: Arc<str>,
    /// A digest by which callers tell a repeat from another request with the same key.
    pub content: u64,
    /// How its branches are called. Opaque here; empty once it has ended.
    pub options: Payload,
    /// In a commit, each called branch waits until the one before it is over.
    pub in_turn: bool,
}

/// A branch that is done from when it joins, and whose orders the leader carries out itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalledBranch {
    /// Shown to operators.
    pub resource: Resource,
    /// XA, TCC or saga.
    pub mode: Mode,
    /// Comes back with every order.
    pub payload: Payload,
}

/// Replaces what a later request has changed of [`Keyed`], until the transaction has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmendKeyed {
    /// The transaction.
    pub xid: Xid,
    /// For all later calls.
    pub options: Payload,
    /// Ignored after the decision.
    pub in_turn: bool,
}

/// Adds a branch to an undecided transaction with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddBranch {
    /// The transaction.
    pub xid: Xid,
    /// Names this request and its repeats.
    pub request: RequestId,
    /// What is added.
    pub branch: CalledBranch,
}
