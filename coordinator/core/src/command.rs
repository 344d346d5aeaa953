//! The state machine's commands, one struct for each.

mod message;

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

pub use self::message::*;
use crate::{
    callback_action::{AddAction, EndAction},
    held::HoldBranch,
    id::{
        Attempt, BranchId, DatabaseId, Epoch, LockKey, ProcessId, RequestId, Resource, Timestamp,
        WallTime, WorkerId, Xid,
    },
    keyed::{AddBranch, AmendKeyed, BeginKeyed, StopKeyed},
    lock_mode::RowLock,
    mode::Mode,
    named_lock::{BeginUnderLock, RenewLock, TakeLock},
    once::{ClaimKey, CommitWithResult},
    payload::Payload,
    place::Place,
    retention::Retention,
    saga::StepPlan,
    timeline::TraceParent,
};

/// A logged command with the leader's timestamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The log index of its batch. Several entries can share an index.
    pub index: u64,
    /// The leader's timestamp, which never decreases along the log.
    pub at: Timestamp,
    /// The leader's wall-clock time, for display and for placing the XID ranges of new leases.
    pub wall: WallTime,
    /// The command to apply.
    pub command: Command,
}

/// A request to change the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Marks the start of a leadership. It is every leader's first entry, and is applied before the
    /// leader executes any effect.
    TakeOffice(TakeOffice),
    /// Acquires or renews a process's lease to generate XIDs.
    LeaseWorker(LeaseWorker),
    /// Ends a process's lease and rolls back its undecided transactions.
    EndLease(EndLease),
    /// Begins a transaction.
    Begin(Begin),
    /// Binds a resource name to a database.
    BindResource(BindResource),
    /// Registers a resource name as an action: a named operation that agents perform, such as a TCC
    /// action.
    NameAction(NameAction),
    /// Frees the name of an unused database or action, so that the name can be reused.
    ForgetResource(ForgetResource),
    /// Registers a branch atomically with all its row locks.
    RegisterBranch(RegisterBranch),
    /// Waits until no other transaction holds the given rows.
    CheckLocks(CheckLocks),
    /// Reports that a branch has finished phase one: its local commit is durable.
    BranchDone(BranchDone),
    /// Reports that a branch's local transaction definitely rolled back, or that its request was
    /// abandoned.
    WithdrawBranch(WithdrawBranch),
    /// Reports that the outcome of a branch's local commit is unknown.
    DoomBranch(DoomBranch),
    /// Reports that a transaction is blocked in a database, so the requests that wait for its row
    /// locks must release their local locks.
    Blocked(Blocked),
    /// Decides to commit if every branch has finished phase one.
    Commit(Commit),
    /// Decides to roll back.
    RollBack(RollBack),
    /// Reports the outcome of a phase-two order.
    FinishBranch(FinishBranch),
    /// Fires the timers that are due at the entry's timestamp.
    Expire,
    /// Repairs a stuck branch on an operator's request.
    Repair(Repair),
    /// Attaches a saga plan to a transaction and starts it.
    StartSaga(StartSaga),
    /// Creates a named subscription to a topic.
    Subscribe(Subscribe),
    /// Publishes messages to the subscriptions of their topics.
    Publish(Publish),
    /// Removes a subscription on an operator's request.
    RemoveSubscription(RemoveSubscription),
    /// Creates a subscription that delivers to a URL.
    SubscribeUrl(SubscribeUrl),
    /// Stores a half message: one that is published only if its sender's local transaction commits.
    PrepareMessage(PrepareMessage),
    /// Drops a stuck message on an operator's request.
    DropMessage(DropMessage),
    /// Records the distributed-tracing span in which a transaction began.
    Trace(Trace),
    /// Replaces a branch's payload.
    AmendBranch(AmendBranch),
    /// Atomically creates a keyed transaction: one that its caller identifies by its own key, such
    /// as a DTM gid.
    BeginKeyed(Box<BeginKeyed>),
    /// Adds a branch that the leader calls by URL to a transaction that was created by
    /// `BeginKeyed`.
    AddBranch(AddBranch),
    /// Begins a transaction that commits only while a named lock is held.
    BeginUnderLock(BeginUnderLock),
    /// Acquires a named lock, which the given transaction then represents.
    TakeLock(TakeLock),
    /// Extends the time for which a named lock is held.
    RenewLock(RenewLock),
    /// Claims an idempotency key for a transaction.
    ClaimKey(ClaimKey),
    /// Decides to commit a transaction that claimed an idempotency key, and stores its result.
    CommitWithResult(CommitWithResult),
    /// Like [`LeaseWorker`], but for a process that uses its worker id to generate time-ordered ids
    /// instead of XIDs.
    LeaseForIds(ProcessId),
    /// Allocates numbers from a sequence.
    TakeNumbers(TakeNumbers),
    /// Applies the rules of this [format level](crate::codec::LEVEL) to later entries. The level
    /// never decreases.
    RaiseLevel(u32),
    /// Like [`RegisterBranch`], for a branch that only one Seata application can finish.
    RegisterOwned(Box<RegisterOwned>),
    /// Replaces the callback options of a transaction that was created by `BeginKeyed`.
    AmendKeyed(AmendKeyed),
    /// Changes how a subscription's messages are delivered.
    ConfigureSubscription(ConfigureSubscription),
    /// Records that a database sends messages, so that every leader notices if it has no relay.
    ExpectRelay(Resource),
    /// Sets how many branches a transaction can have.
    LimitBranches(u32),
    /// Ends a decided transaction without calling the URLs of its unfinished branches.
    StopKeyed(StopKeyed),
    /// Registers an XA branch that stays open until the commit is requested.
    HoldBranch(HoldBranch),
    /// Adds work that a service does itself, and that the leader confirms or cancels at a URL.
    AddAction(AddAction),
    /// Reports that the work of such an action has ended.
    EndAction(EndAction),
    /// Records where a database is.
    PlaceDatabase(DatabaseId, Box<Place>),
    /// Records who began a transaction, for operators.
    NameClient(Xid, Arc<str>),
    /// Records that an agent has seen entries which the leader of this epoch lacks.
    NoteRewind(Epoch),
    /// Sets the cluster's key for proofs, unless it has one. Later transactions need a proof.
    SetProofKey([u8; 32]),
    /// Lets requests join a transaction without a proof, because whoever began it sends none.
    WaiveProof(Xid),
}

impl Command {
    /// Returns the transaction that the command refers to, if any.
    #[must_use]
    pub fn xid(&self) -> Option<Xid> {
        match self {
            Self::Begin(c) => Some(c.xid),
            Self::RegisterBranch(c) => Some(c.xid),
            Self::RegisterOwned(c) => Some(c.register.xid),
            Self::HoldBranch(c) => Some(c.xid),
            Self::AddAction(c) => Some(c.xid),
            Self::EndAction(c) => Some(c.xid),
            Self::CheckLocks(c) => Some(c.xid),
            Self::BranchDone(c) => Some(c.xid),
            Self::WithdrawBranch(c) => Some(c.xid),
            Self::DoomBranch(c) => Some(c.xid),
            Self::Blocked(c) => Some(c.xid),
            Self::Commit(c) => Some(c.xid),
            Self::RollBack(c) => Some(c.xid),
            Self::FinishBranch(c) => Some(c.xid),
            Self::Repair(c) => Some(c.xid),
            Self::DropMessage(c) => Some(c.xid),
            Self::StartSaga(c) => Some(c.xid),
            Self::Trace(c) => Some(c.xid),
            Self::NameClient(xid, _) | Self::WaiveProof(xid) => Some(*xid),
            Self::AmendBranch(c) => Some(c.xid),
            Self::BeginKeyed(c) => Some(c.xid),
            Self::AddBranch(c) => Some(c.xid),
            Self::AmendKeyed(c) => Some(c.xid),
            Self::StopKeyed(c) => Some(c.xid),
            Self::BeginUnderLock(c) => Some(c.begin.xid),
            Self::TakeLock(c) => Some(c.xid),
            Self::RenewLock(c) => Some(c.xid),
            Self::ClaimKey(c) => Some(c.xid),
            Self::CommitWithResult(c) => Some(c.xid),
            Self::TakeOffice(_)
            | Self::RaiseLevel(_)
            | Self::LeaseForIds(_)
            | Self::TakeNumbers(_)
            | Self::LeaseWorker(_)
            | Self::EndLease(_)
            | Self::BindResource(_)
            | Self::NameAction(_)
            | Self::ForgetResource(_)
            | Self::Subscribe(_)
            | Self::Publish(_)
            | Self::RemoveSubscription(_)
            | Self::SubscribeUrl(_)
            | Self::PrepareMessage(_)
            | Self::ConfigureSubscription(_)
            | Self::ExpectRelay(_)
            | Self::PlaceDatabase(..)
            | Self::NoteRewind(_)
            | Self::SetProofKey(_)
            | Self::LimitBranches(_)
            | Self::Expire => None,
        }
    }
}

impl Command {
    /// Returns the branch that the command registers, if any.
    #[must_use]
    pub fn registration(&self) -> Option<&RegisterBranch> {
        if let Self::RegisterBranch(register) = self {
            Some(register)
        } else if let Self::RegisterOwned(owned) = self {
            Some(&owned.register)
        } else {
            None
        }
    }

    /// Returns the total size of the branch payloads in this command, in bytes.
    pub(crate) fn payload_bytes(&self) -> u64 {
        match self {
            Self::RegisterBranch(c) => c.payload.len() as u64,
            Self::RegisterOwned(c) => c.register.payload.len() as u64,
            Self::HoldBranch(c) => c.holder.len() as u64,
            Self::StartSaga(c) => c.steps.iter().map(|step| step.input.len() as u64).sum(),
            _ => 0,
        }
    }
}

/// The first command of a newly elected leader. It starts the leader's epoch and replicates the
/// settings that all replicas must share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TakeOffice {
    /// How long ended transactions are retained. Out-of-range values are clamped.
    pub retention: Retention,
}

impl TakeOffice {
    /// Returns the commands of a new leader's first log entry. They start its epoch, and raise the
    /// format level to this version's.
    #[must_use]
    pub fn with_level(self) -> [Command; 2] {
        [
            Command::TakeOffice(self),
            Command::RaiseLevel(crate::codec::LEVEL),
        ]
    }
}

/// Acquires a worker id, or renews the lease on `worker` if this process holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseWorker {
    /// The requesting process.
    pub process: ProcessId,
    /// The name of the process, which is shown to operators.
    pub name: String,
    /// The worker id that the process believes it holds.
    pub worker: Option<WorkerId>,
}

/// Ends the lease on `worker` if `process` holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndLease {
    /// The process that holds the lease.
    pub process: ProcessId,
    /// The leased worker id.
    pub worker: WorkerId,
}

/// Begins a transaction with an XID generated by a leased worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begin {
    /// The process that holds the lease.
    pub process: ProcessId,
    /// The new transaction's XID. It must be greater than all earlier XIDs of the same worker.
    pub xid: Xid,
    /// The transaction's name, which is shown to operators.
    pub name: Arc<str>,
    /// Milliseconds until the transaction is rolled back if it is still undecided.
    pub timeout_ms: u32,
    /// For a nested transaction, the enclosing one, which is suspended meanwhile.
    pub parent: Option<Xid>,
}

/// Records the tracing span in which a transaction began. It follows [`Begin`] when the caller is
/// recording a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The transaction.
    pub xid: Xid,
    /// The tracing span in which the caller began the transaction.
    pub parent: TraceParent,
}

/// Binds a resource name to a database, one to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindResource {
    /// The resource name, as chosen by the operator.
    pub resource: Resource,
    /// The database's id, which is stored in one of its tables.
    pub database: DatabaseId,
}

/// Registers a name as an action: an operation that agents perform, not tied to a known database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameAction {
    /// The action's name, for example `account.freeze`.
    pub action: Resource,
}

/// Frees an unused resource name. The next agent that announces the name binds it to its own
/// database or action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForgetResource {
    /// The name of a database or an action.
    pub resource: Resource,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

/// Registers a branch with all its row locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterBranch {
    /// The transaction to join.
    pub xid: Xid,
    /// Identifies this request and its retries.
    pub request: RequestId,
    /// The agent that holds the local transaction.
    pub agent: ProcessId,
    /// The database or the action.
    pub resource: Resource,
    /// How the branch is finished.
    pub mode: Mode,
    /// The row locks to acquire, sorted by key and unique. Empty if the mode takes no row locks.
    pub locks: Vec<RowLock>,
    /// The data that the agent gets back with every order. Empty if the mode takes no payload.
    pub payload: Payload,
    /// Milliseconds the request may wait in the lock queues.
    pub wait_limit_ms: u32,
    /// The caller's open local transaction holds database locks on the requested rows.
    pub holds_local_locks: bool,
    /// XA only: the caller can keep its local transaction open after its last statement, until it
    /// is ordered to prepare or commit.
    pub can_keep_open: bool,
}

/// Registers a branch whose orders go only to the agents of one Seata application.
///
/// Such branches are finished one at a time. They commit in registration order (except AT branches)
/// and roll back in reverse order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterOwned {
    /// The registration of the branch.
    pub register: RegisterBranch,
    /// The name of the Seata application that owns the branch.
    pub application: Arc<str>,
}

/// A lock check: waits until no other transaction holds the given rows, without locking them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckLocks {
    /// The reading transaction, or [`Xid::outside`] for a local transaction outside any global one.
    pub xid: Xid,
    /// Identifies this request and its retries.
    pub request: RequestId,
    /// The database.
    pub resource: Resource,
    /// The keys of the rows to check, sorted and unique.
    pub locks: Vec<LockKey>,
    /// The caller only reads, so it does not conflict with shared locks.
    pub shared: bool,
    /// Milliseconds the request may wait in the lock queues.
    pub wait_limit_ms: u32,
    /// The caller's open local transaction holds database locks on the requested rows.
    pub holds_local_locks: bool,
}

/// Reports that a branch's local commit is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BranchDone {
    /// The branch's transaction.
    pub xid: Xid,
    /// The branch number.
    pub branch: BranchId,
}

/// Withdraws a branch registration or lock check whose local transaction has definitely rolled
/// back. A request in flight is refused on arrival, a waiting one is dequeued, and a granted one is
/// undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithdrawBranch {
    /// The request's transaction.
    pub xid: Xid,
    /// The request to withdraw.
    pub request: RequestId,
}

/// Reports that the outcome of a branch's local commit is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DoomBranch {
    /// The branch's transaction.
    pub xid: Xid,
    /// The branch number.
    pub branch: BranchId,
    /// A human-readable explanation of why the local commit's outcome is unknown.
    pub detail: String,
}

/// Reports that a transaction is waiting for a database lock or a connection.
///
/// The coordinator cannot see the holder, which may be a local transaction that is itself waiting
/// at the coordinator for this one. The report is repeated for as long as the wait lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The blocked transaction.
    pub xid: Xid,
}

/// Requests a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The transaction.
    pub xid: Xid,
}

/// Requests a rollback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollBack {
    /// The transaction.
    pub xid: Xid,
    /// The application's human-readable reason for the rollback.
    pub detail: String,
}

/// Replaces a branch's payload. Allowed until the transaction is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmendBranch {
    /// The branch's transaction.
    pub xid: Xid,
    /// The branch number.
    pub branch: BranchId,
    /// The payload for the branch's orders.
    pub payload: Payload,
}

/// Reports the outcome of a phase-two order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishBranch {
    /// The branch's transaction.
    pub xid: Xid,
    /// The branch number.
    pub branch: BranchId,
    /// The attempt number of the order that this outcome answers.
    pub attempt: Attempt,
    /// The epoch of the order that this outcome answers.
    pub epoch: Epoch,
    /// The result of the attempt.
    pub outcome: Outcome,
}

/// The result of an attempt to finish a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The branch's commit or rollback is durable in the participant's database.
    Finished,
    /// A failure that may be transient. Counts against the retry budget.
    Failed(Problem),
    /// The database is unreachable. Does not count against the retry budget.
    Unavailable(Problem),
    /// A permanent failure that needs manual repair.
    Stuck(Problem),
    /// The pre-commit is durable in the participant's database.
    PreCommitted,
    /// A saga step completed durably with this result.
    Ran(Payload),
    /// A saga step was refused and had no effect. For an XA prepare or one-phase commit: the branch
    /// was rolled back and will never commit.
    Refused(Problem),
    /// Like `Failed`, but the retry must wait at least this many milliseconds.
    Later(Problem, u32),
    /// The prepare is durable in the participant's database.
    Prepared,
}

/// A human-readable description of a failed attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problem {
    /// One sentence with the cause and the remedy.
    pub reason: String,
    /// How the rows differ from what the branch wrote, column by column.
    pub difference: String,
    /// SQL that would restore the rows.
    pub repair_statement: String,
}

/// Attaches a saga plan to a transaction and starts it. Each step becomes a branch once its
/// dependencies are done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartSaga {
    /// The transaction that runs the saga. It must not have a saga plan yet.
    pub xid: Xid,
    /// Identifies this request and its retries.
    pub request: RequestId,
    /// The steps. Must not be empty.
    pub steps: Vec<StepPlan>,
    /// Commit automatically once every step is done and no other branch is unfinished. The
    /// transaction is then not rolled back when its worker's lease ends.
    pub commit_when_done: bool,
}

/// An operator's request to repair a stuck branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The transaction.
    pub xid: Xid,
    /// One branch, or `None` for every stuck branch.
    pub branch: Option<BranchId>,
    /// The repair to perform.
    pub verb: RepairVerb,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

/// What an operator can do with a stuck branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairVerb {
    /// Order the branch again, with its count of failed attempts reset.
    Retry,
    /// Undo the branch even if its rows have changed since it wrote them.
    Apply,
    /// Keep the rows as they are and drop the undo record.
    Accept,
    /// End the transaction without committing or rolling back this branch.
    Skip,
}

/// Allocates the next numbers of a sequence, which starts at 1. A retry allocates new numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeNumbers {
    /// The sequence name.
    pub sequence: Arc<str>,
    /// How many numbers to allocate; at least one.
    pub count: u32,
    /// Numbers up to and including this one are skipped.
    pub above: u64,
}
