//! The side effects of commands. Only the leader executes them, and any effect may be executed
//! twice.

use alloc::{boxed::Box, vec::Vec};

use crate::{
    id::{Attempt, BranchId, Epoch, ProcessId, Resource, Xid},
    mode::Mode,
    payload::Payload,
    reply::{Decision, Reply, Waiter},
    saga::{StepOrder, StepOver},
};

/// A side effect for the leader to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a phase-two order to an agent. The outcome returns as `FinishBranch`.
    Order(Order),
    /// Cancel an order that no agent has taken yet, because its branch was finished another way.
    DropOrder {
        /// The transaction.
        xid: Xid,
        /// The branch.
        branch: BranchId,
    },
    /// Respond to the callers that received [`Reply::Waiting`]. It is not an error if they are
    /// gone.
    Answer {
        /// The waiting callers.
        waiter: Waiter,
        /// The reply that the waiting callers receive.
        reply: Reply,
    },
    /// A transaction was decided: for logs and metrics.
    Decided {
        /// The transaction.
        xid: Xid,
        /// The decision.
        decision: Decision,
    },
    /// All branches of a transaction are finished: for logs and metrics.
    Ended {
        /// The transaction.
        xid: Xid,
        /// Whether the transaction committed or rolled back.
        decision: Decision,
    },
    /// An attempt at a saga step has ended: for logs and metrics.
    StepOver {
        /// The transaction.
        xid: Xid,
        /// The step's branch.
        branch: BranchId,
        /// The result of the attempt.
        how: StepOver,
    },
    /// A branch needs manual repair: for logs and alerts.
    Stuck {
        /// The transaction.
        xid: Xid,
        /// The branch.
        branch: BranchId,
    },
}

/// An order to finish a branch. It goes to the registering agent, or else to any agent of the
/// resource, and is reported as waiting while there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The transaction.
    pub xid: Xid,
    /// The branch.
    pub branch: BranchId,
    /// The branch's resource.
    pub resource: Resource,
    /// The branch's mode.
    pub mode: Mode,
    /// The agent that registered the branch.
    pub agent: ProcessId,
    /// What the agent must do with the branch.
    pub action: Action,
    /// The number of this attempt to finish the branch, starting at 1.
    pub attempt: Attempt,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// Whether the branch reported the end of phase one, in which case its undo record or fence
    /// must exist. [`Mode`] describes what the agent does otherwise.
    pub was_done: bool,
    /// Whether this is a held branch. Until it is prepared, only its own agent can end it in time.
    pub held: bool,
    /// The payload that the branch was registered with, or the input of a saga step.
    pub payload: Payload,
    /// Set only for saga steps.
    pub step: Option<Box<StepOrder>>,
}

/// What an order asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Finalize the branch: delete its rollback data, or confirm its try.
    Commit,
    /// Undo, cancel or compensate. AT undoes only if the rows are unchanged since the branch wrote
    /// them.
    RollBack,
    /// Undo the branch even if its rows have changed since it wrote them, on an operator's request.
    RollBackForced,
    /// Keep the rows as they are and delete the branch's rollback data, on an operator's request.
    Accept,
    /// 3PC only: record that every branch has voted yes and the commit is decided. The commit order
    /// follows.
    PreCommit,
    /// Run a saga step. This order is sent before the transaction is decided.
    Run,
    /// XA only: prepare the local transaction that was kept open, before any decision.
    Prepare,
    /// XA only: commit the local transaction that was kept open, in one phase. The response decides
    /// the global transaction.
    CommitOnePhase,
}

/// The effects of one command, in order.
pub type Effects = Vec<Effect>;
