//! The replies to commands. A refusal is a regular reply, not an error.

use alloc::{string::String, sync::Arc, vec::Vec};

use crate::{
    id::{BranchId, DatabaseId, Epoch, Resource, Timestamp, WorkerId, Xid},
    once::Claim,
    payload::Payload,
    saga::StepResult,
};

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command was applied and has no result.
    Ok,
    /// To `TakeOffice`: the leadership has started, and the leader may execute this epoch's
    /// effects.
    InOffice(Epoch),
    /// The reply to `LeaseWorker`: the lease that was granted or renewed.
    Leased(Lease),
    /// To `RegisterBranch`: commit locally within `give_up_ms`, then send `BranchDone`.
    Registered {
        /// The branch's number.
        branch: BranchId,
        /// The time within which the agent must commit locally, in milliseconds from when it sent
        /// the request.
        give_up_ms: u32,
        /// Keep the local transaction open until an order arrives. No `BranchDone` is expected.
        keep_open: bool,
    },
    /// To `HoldBranch`: the caller holds the branch, and keeps it open until an order arrives.
    Held {
        /// The branch's number.
        branch: BranchId,
        /// The time within which the branch can be prepared, in milliseconds from when the agent
        /// sent the request.
        give_up_ms: u32,
        /// The transaction already had a held branch on another resource.
        holds_elsewhere: bool,
    },
    /// To `HoldBranch`: this holder has the transaction's branch on the resource. Nothing changed.
    HeldElsewhere(Payload),
    /// To `CheckLocks`: no other transaction holds the rows.
    LocksFree,
    /// The reply is deferred, and follows as [`crate::Effect::Answer`] with the same [`Waiter`].
    Waiting(Waiter),
    /// To `Commit` and `RollBack`: the decision, which may have been made earlier.
    Decided(Decision, Option<RollBackReason>),
    /// To `StartSaga`: every step is done. A saga that commits automatically is now decided; any
    /// other may still be undecided. A saga that rolls back gets `Decided` instead.
    SagaDone(Vec<StepResult>, Option<Decision>),
    /// The reply to `Repair`: the branches that were repaired.
    Repaired(Vec<BranchId>),
    /// To `Publish`: the result for each message, in order.
    Published(Vec<Result<(), Rejection>>),
    /// The reply to `PrepareMessage`: the transaction that stores the half message. Its only branch
    /// is the check-back to the sender.
    MessagePrepared(Xid),
    /// The reply to `RemoveSubscription`: the subscription was removed.
    SubscriptionRemoved {
        /// The number of undelivered messages that were dropped.
        dropped: u64,
    },
    /// The reply to `TakeLock` and `RenewLock`: the caller holds the named lock.
    LockHeld {
        /// The fencing token, which is greater than that of every lock granted earlier.
        token: u64,
    },
    /// The reply to `ClaimKey`: whether the transaction got the idempotency key.
    Claimed(Claim),
    /// The reply to `TakeNumbers`: the numbers that were allocated from the sequence.
    Numbers {
        /// The last of the consecutive numbers that were allocated.
        last: u64,
    },
    /// To `Expire`: more timers are due, so send another `Expire`.
    MoreIsDue,
    /// The command was refused and changed nothing.
    Refused(Rejection),
}

/// Identifies the callers that are waiting for a deferred reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Waiter {
    /// All callers that sent this registration, lock check or saga plan.
    Request(Xid, crate::RequestId),
    /// All callers that requested this transaction's commit.
    Commit(Xid),
}

/// A worker's lease: the right to generate XIDs with one worker id, within a range of timestamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The worker id.
    pub worker: WorkerId,
    /// The first XID timestamp that the holder may use, in milliseconds since 2026-01-01.
    pub floor_ms: u64,
    /// The exclusive upper bound of the XID timestamps that the holder may use.
    pub ceiling_ms: u64,
    /// The lease duration in milliseconds, measured from when the holder sent its request.
    pub ttl_ms: u32,
    /// The worker's highest logged XID under this or earlier leases.
    pub begun_through: Option<Xid>,
}

/// The outcome of a global transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Decision {
    /// Every branch commits.
    Commit,
    /// Every branch rolls back.
    RollBack,
}

/// Why a transaction rolled back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollBackReason {
    /// The application requested the rollback, with this reason.
    Requested(String),
    /// The deadline passed before a decision.
    TimedOut,
    /// A commit was requested, but this branch did not report its local commit in time.
    BranchUnfinished(BranchId),
    /// The worker's lease ended because the process died or lost its connection.
    LeaseEnded,
    /// The agent of this branch could not tell whether its local commit happened.
    LocalCommitUnknown(BranchId, String),
    /// This saga step failed.
    StepFailed(BranchId, String),
    /// This branch was kept open and could not be prepared or committed.
    BranchFailed(BranchId, String),
    /// A named lock that the transaction was running under was released or lost.
    LockLost,
}

/// Why a command was refused. Variants are in order of precedence; the first that applies is
/// returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// A part of the request is over its limit. The caller must make it smaller.
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// The actual size.
        found: u64,
        /// The maximum size.
        limit: u64,
    },
    /// The request is invalid, for example because its lock keys are unsorted or duplicated.
    Malformed(&'static str),
    /// The worker's lease is unknown, has ended or belongs to another process. Acquire a new one.
    LeaseEnded,
    /// All worker ids are leased, or were until a few seconds ago. Retry later.
    NoWorkerLeft,
    /// The XID is outside its worker's leased range, or not above the worker's earlier XIDs.
    OutsideLease,
    /// Too many transactions are open. Retry later.
    TooManyOpen {
        /// The maximum number of open transactions.
        limit: u64,
    },
    /// No begin has arrived for this XID.
    NotBegun,
    /// The transaction ended too long ago for its outcome to be known.
    Forgotten,
    /// The request id was already used with different content. This is a bug in the caller.
    DifferentContent,
    /// The request was already withdrawn.
    Withdrawn,
    /// The transaction already has a different saga plan.
    OtherSaga,
    /// The transaction is decided; nothing can join or change it.
    AlreadyDecided(Decision),
    /// A commit was requested, so no branch can join.
    CommitAsked,
    /// The transaction already has a held branch that commits last, and it can have only one.
    OtherCommitsLast {
        /// The resource of that branch.
        resource: Resource,
    },
    /// The resource name is unknown: no agent has announced it as a database or as an action.
    ResourceUnknown,
    /// The resource is a named action, so it cannot have a database, row locks, or AT or XA
    /// branches.
    ResourceIsAction,
    /// The resource is a database, so it cannot be an action or have TCC, saga or 3PC branches.
    ResourceIsDatabase,
    /// The resource name cannot be freed, because a transaction is using the resource or waiting
    /// for it.
    ResourceNeeded {
        /// One transaction that is using the resource or waiting for it.
        by: Xid,
    },
    /// No agent has ever served a step's action, or the name belongs to a database.
    ActionUnknown {
        /// The action name that the saga step refers to.
        action: Resource,
    },
    /// The resource's name belongs to another database, or the database to another name.
    ResourceMismatch {
        /// The name in the existing binding.
        resource: Resource,
        /// The database in the existing binding.
        database: DatabaseId,
    },
    /// The transaction has reached its limit of branches or requests.
    TooManyBranches {
        /// The limit that was reached.
        limit: u64,
    },
    /// The payloads of all open branches have reached their size limit. Retry later.
    PayloadsFull {
        /// The limit, in bytes.
        limit: u64,
    },
    /// Too many requests are waiting for row locks or for their transaction's begin. Retry later.
    TooManyWaiting {
        /// The maximum number of waiting requests.
        limit: u64,
    },
    /// A transaction that holds the requested rows is rolling back or stuck and needs the caller's
    /// local locks. Release them and retry.
    HolderRollingBack {
        /// The transaction that holds the rows and is rolling back or stuck.
        holder: Xid,
    },
    /// A transaction that the request waits for is blocked in a database and may need the caller's
    /// local locks or connection. Release them and retry.
    HolderBlocked {
        /// The blocking transaction.
        holder: Xid,
    },
    /// Waiting would close this cycle of transactions, each waiting for the next and the last for
    /// the first.
    Deadlock {
        /// The cycle, starting with the refused transaction.
        cycle: Vec<Xid>,
    },
    /// The locks were not granted within the wait limit, or the caller chose not to wait.
    LockWaitTimedOut {
        /// The blocking transaction.
        holder: Xid,
    },
    /// There is no such branch.
    BranchUnknown,
    /// The branch's status does not allow the command, for the given reason.
    BranchState(&'static str),
    /// A repair was requested for a branch that is not stuck.
    NotStuck,
    /// The topic of a message has no subscription. The message can be published once the topic has
    /// one.
    NobodyListens {
        /// The topic.
        topic: Arc<str>,
    },
    /// This subscription's backlog is full. Retry later.
    SubscriptionFull {
        /// The subscription name.
        subscription: Resource,
    },
    /// The combined backlog of all subscriptions is full. Retry later.
    MessagesFull,
    /// An earlier message with the same key was refused in this request, and this one must not
    /// overtake it.
    BehindRefused,
    /// There is no subscription with this name.
    SubscriptionUnknown,
    /// A subscription with this name already exists for another topic.
    SubscribedToOther {
        /// The topic of the existing subscription.
        topic: Arc<str>,
    },
    /// The resource name cannot be freed while a subscription has that name.
    ResourceIsSubscription,
}

/// Whether the coordinator has the transaction with an XID, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whereabouts {
    /// The transaction can be looked up.
    Known,
    /// The transaction has not begun: its XID is above the highest one that its worker has begun.
    NotBegun,
    /// The transaction is no longer retained: its XID is at or below the highest one that its
    /// worker has begun, but is not in the state.
    Forgotten,
}

/// The next time at which an `Expire` would change something.
pub type NextDeadline = Option<Timestamp>;
