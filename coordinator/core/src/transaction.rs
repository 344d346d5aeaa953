//! The state of one transaction.

mod branch;
mod requests;

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

pub use self::branch::Branch;
pub(crate) use self::requests::{Answer, Request, Requests};
use crate::{
    command::RepairVerb,
    effect::Order,
    held::Held,
    id::{BranchId, Epoch, RequestId, Resource, Timestamp, WallTime, Xid},
    keyed::Keyed,
    mode::Mode,
    named_lock::NamedLock,
    once::Once,
    reply::{Decision, RollBackReason},
    saga::Saga,
    status::{BranchStatus, Event, Status},
    timeline::{After, TraceParent},
};

/// A global transaction, from its begin until its retention ends.
///
/// It owns its branches and the replies to their requests. It is decided if and only if
/// [`Status::decision`] says so, and has a reason if and only if the decision is to roll back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub(crate) xid: Xid,
    pub(crate) name: Arc<str>,
    pub(crate) parent: Option<Xid>,
    pub(crate) began_at: Timestamp,
    pub(crate) began_wall: WallTime,
    pub(crate) deadline: Timestamp,
    pub(crate) status: Status,
    pub(crate) reason: Option<RollBackReason>,
    /// Set while a commit request is waiting for branches: the time at which that wait ends.
    pub(crate) commit_until: Option<Timestamp>,
    /// The deadline for 3PC branches to acknowledge the pre-commit. Set if and only if the
    /// transaction is pre-committed.
    pub(crate) pre_commit_until: Option<Timestamp>,
    /// The worker's lease has ended, so the next `Expire` rolls the transaction back.
    pub(crate) lease_ended: bool,
    pub(crate) ended_at: Option<Timestamp>,
    pub(crate) branches: Vec<Branch>,
    pub(crate) skipped: Skipped,
    pub(crate) requests: Requests,
    pub(crate) repairs: Vec<RepairRecord>,
    pub(crate) saga: Option<Box<Saga>>,
    /// The ordering key, if this transaction is a message that has one.
    pub(crate) message_key: Option<Arc<str>>,
    pub(crate) decided: Option<After>,
    pub(crate) trace: Option<Box<TraceParent>>,
    /// Who began the transaction, unless the holder of its worker id did.
    pub(crate) client: Option<Arc<str>>,
    pub(crate) needs_proof: bool,
    pub(crate) keyed: Option<Box<Keyed>>,
    pub(crate) lock: Option<Box<NamedLock>>,
    /// The named lock that this transaction runs under. Cleared when the transaction ends.
    pub(crate) under: Option<Xid>,
    pub(crate) once: Option<Box<Once>>,
    pub(crate) held: Box<[Held]>,
}

/// How many of the oldest and of the newest branches are known to have ended, so that scans can
/// skip them. This is a cache: it may lag, and is ignored when states are compared.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub(crate) struct Skipped {
    oldest: u32,
    /// The number of newest branches to skip. It stays 0 until the decision, because new branches
    /// can still join.
    newest: u32,
}

impl PartialEq for Skipped {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// An operator's repair of a branch, kept for as long as the transaction is retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairRecord {
    /// The branch.
    pub branch: BranchId,
    /// The repair that was performed.
    pub verb: RepairVerb,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
    /// The time of the repair.
    pub wall: WallTime,
}

impl Transaction {
    /// Creates an active transaction without branches, whose deadline is `now`.
    pub(crate) fn new(xid: Xid, name: Arc<str>, now: Timestamp, wall: WallTime) -> Self {
        Self {
            xid,
            name,
            parent: None,
            began_at: now,
            began_wall: wall,
            deadline: now,
            status: Status::Active,
            reason: None,
            commit_until: None,
            pre_commit_until: None,
            lease_ended: false,
            ended_at: None,
            branches: Vec::new(),
            skipped: Skipped::default(),
            requests: Requests::default(),
            repairs: Vec::new(),
            saga: None,
            message_key: None,
            decided: None,
            trace: None,
            client: None,
            needs_proof: false,
            keyed: None,
            lock: None,
            under: None,
            once: None,
            held: Box::default(),
        }
    }

    /// Returns the XID.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.xid
    }
    /// Returns the name given by the application, or the topic for a message.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
    /// For a nested transaction, returns the enclosing one, which is suspended meanwhile.
    #[must_use]
    pub fn parent(&self) -> Option<Xid> {
        self.parent
    }
    /// Whether services refuse a request that has this transaction's XID without its proof.
    #[must_use]
    pub fn needs_proof(&self) -> bool {
        self.needs_proof
    }
    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }
    /// Returns the decision, if there is one.
    #[must_use]
    pub fn decision(&self) -> Option<Decision> {
        self.status.decision()
    }
    /// Returns why the transaction rolled back, if it did.
    #[must_use]
    pub fn reason(&self) -> Option<&RollBackReason> {
        self.reason.as_ref()
    }
    /// Returns the coordinator's time at which the transaction began.
    #[must_use]
    pub fn began_at(&self) -> Timestamp {
        self.began_at
    }
    /// Returns the wall-clock time at which the transaction began, for display.
    #[must_use]
    pub fn began_wall(&self) -> WallTime {
        self.began_wall
    }
    /// Returns when the transaction rolls back if it is still undecided.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        self.deadline
    }
    /// Returns when the transaction was decided, unless it is undecided or an older version did not
    /// record the time.
    #[must_use]
    pub fn decided(&self) -> Option<After> {
        self.decided
    }
    /// Returns the tracing span in which the transaction began.
    #[must_use]
    pub fn trace(&self) -> Option<&TraceParent> {
        self.trace.as_deref()
    }
    /// Converts a coordinator timestamp into the time since this transaction began.
    #[must_use]
    pub fn after(&self, at: Timestamp) -> After {
        After::new(at.since(self.began_at))
    }
    /// Returns when the transaction's last branch was finished.
    #[must_use]
    pub fn ended_at(&self) -> Option<Timestamp> {
        self.ended_at
    }
    /// Returns whether a requested commit is waiting for branches.
    #[must_use]
    pub fn commit_asked(&self) -> bool {
        self.commit_until.is_some() || self.status == Status::Delegated
    }
    /// Returns the branches. Branch n is at index n − 1.
    #[must_use]
    pub fn branches(&self) -> &[Branch] {
        &self.branches
    }
    /// Returns the repairs, oldest first.
    #[must_use]
    pub fn repairs(&self) -> &[RepairRecord] {
        &self.repairs
    }

    /// Returns the saga plan, if any.
    #[must_use]
    pub fn saga(&self) -> Option<&Saga> {
        self.saga.as_deref()
    }

    /// Returns the caller's key and the callback options, if the caller identifies this transaction
    /// by a key, as DTM clients do.
    #[must_use]
    pub fn keyed(&self) -> Option<&Keyed> {
        self.keyed.as_deref()
    }

    /// Returns whether this transaction exists to deliver a published message.
    #[must_use]
    pub fn is_message(&self) -> bool {
        let first = self.branches.first();
        first.is_some_and(|branch| branch.mode == Mode::Message)
    }

    /// Returns the message's key. Messages with the same key are delivered one at a time.
    #[must_use]
    pub fn message_key(&self) -> Option<&str> {
        self.message_key.as_deref()
    }

    /// Returns the unfinished branch that delivers this message to a subscription.
    pub(crate) fn delivery_to(&self, subscription: &Resource) -> Option<BranchId> {
        let mut open = self.unfinished();
        open.find(|b| b.resource == *subscription).map(|b| b.id)
    }

    /// Returns the resources still needed, with one item for each unfinished branch and each step
    /// that may start.
    pub fn open_places(&self) -> impl Iterator<Item = &Resource> {
        let open = self.unfinished();
        let undecided = self.saga().filter(|_| self.decision().is_none());
        let steps = undecided.into_iter().flat_map(Saga::steps);
        let unstarted = steps.filter(|step| step.branch.is_none() && !step.plan.callback);
        open.map(|b| &b.resource)
            .chain(unstarted.map(|step| &step.plan.resource))
    }

    /// Returns whether this is a saga that commits automatically, and so continues without its
    /// worker.
    pub(crate) fn commits_by_itself(&self) -> bool {
        self.saga().is_some_and(Saga::commit_when_done)
    }

    /// Returns whether every saga step is done, or there is no saga.
    pub(crate) fn plan_is_done(&self) -> bool {
        self.saga().is_none_or(Saga::is_done)
    }

    /// Returns whether a branch is a step of the transaction's saga.
    pub(crate) fn is_step(&self, id: BranchId) -> bool {
        self.saga().is_some_and(|saga| saga.step_of(id).is_some())
    }

    /// Builds the order for a branch's latest attempt.
    #[must_use]
    pub fn order(&self, branch: &Branch, epoch: Epoch) -> Order {
        Order {
            xid: self.xid,
            branch: branch.id,
            resource: branch.resource.clone(),
            mode: branch.mode,
            agent: branch.agent,
            action: branch.action,
            attempt: branch.attempt,
            epoch,
            was_done: branch.was_done,
            held: self.is_held(branch.id),
            payload: branch.payload.clone(),
            step: self.saga().and_then(|saga| saga.order(branch.id)),
        }
    }

    /// Returns whether a branch that joins now may keep its local transaction open: no other branch
    /// is unfinished, and none is known to follow.
    pub(crate) fn can_begin_open(&self) -> bool {
        !self.commit_asked() && self.saga.is_none() && self.unfinished().next().is_none()
    }

    /// Returns the only unfinished branch, if it is kept open and was not ordered to prepare. Such
    /// a branch can commit in one phase.
    pub(crate) fn only_kept_open(&self) -> Option<BranchId> {
        let mut live = self.unfinished();
        match (live.next(), live.next()) {
            (Some(branch), None) if branch.is_kept_open() => Some(branch.id),
            _ => None,
        }
    }

    /// Returns whether a kept-open branch was ordered to prepare and has not responded yet.
    pub(crate) fn awaits_vote(&self) -> bool {
        self.branches.iter().any(Branch::is_preparing)
    }

    /// Returns the branches that have not ended, oldest first.
    pub fn unfinished(&self) -> impl DoubleEndedIterator<Item = &Branch> {
        let end = self.branches.len() - self.skipped.newest as usize;
        let rest = self.branches[self.skipped.oldest as usize..end].iter();
        rest.filter(|branch| !branch.status.is_over())
    }

    /// Records how many of the oldest and newest branches have ended, so that [`Self::unfinished`]
    /// need not scan them. Takes constant time on average.
    pub(crate) fn skip_finished(&mut self) {
        let all = self.branches.len() as u32;
        let first = self.unfinished().next().map(|branch| branch.id.0);
        let last = self.decision().and(self.unfinished().next_back());
        self.skipped = Skipped {
            oldest: first.map_or(all, |first| first - 1),
            newest: last.map_or(0, |last| all - last.id.0),
        };
    }

    /// Returns the branch with this number.
    #[must_use]
    pub fn branch(&self, id: BranchId) -> Option<&Branch> {
        self.branches.get(id.0.checked_sub(1)? as usize)
    }

    pub(crate) fn branch_mut(&mut self, id: BranchId) -> Option<&mut Branch> {
        self.branches.get_mut(id.0.checked_sub(1)? as usize)
    }

    pub(crate) fn request(&self, id: RequestId) -> Option<&Request> {
        self.requests.by_id(id)
    }

    pub(crate) fn request_mut(&mut self, id: RequestId) -> Option<&mut Request> {
        self.requests.by_id_mut(id)
    }

    /// Applies `event` to the status. Panics on an invalid transition, which is a bug.
    pub(crate) fn transition(&mut self, event: Event) {
        let Some(next) = self.status.next(event) else {
            panic!(
                "transaction {}: {event:?} cannot follow {:?}",
                self.xid, self.status
            );
        };
        self.status = next;
    }

    /// Returns the first branch that has not finished phase one, and so prevents a commit decision.
    pub(crate) fn unfinished_branch(&self) -> Option<BranchId> {
        self.branches
            .iter()
            .find(|b| !matches!(b.status, BranchStatus::Done | BranchStatus::Withdrawn))
            .map(|b| b.id)
    }
}

/// Reserves space for one more item, with less slack than `Vec` would allocate. These lists are
/// usually short, and ended transactions retain them for a long time.
pub(crate) fn reserve_one<T>(list: &mut Vec<T>) {
    if list.len() == list.capacity() {
        list.reserve_exact(list.len().max(2));
    }
}
