//! Held branches: XA branches that join before their first statement, and whose local transaction
//! stays open until the commit is requested.
//!
//! A held branch has the status `KeptOpen` and gets the same orders as any branch that is kept
//! open. It differs in that other branches do not make it prepare, and that a transaction has at
//! most one for each resource.

use crate::{
    codec::{
        DecodeError, Reader, Writer, get_branch_id, get_process, get_request, get_xid, put_request,
        put_xid,
    },
    id::{BranchId, ProcessId, RequestId, Resource, Xid},
    payload::Payload,
    reply::Decision,
    state::State,
    status::BranchStatus,
    transaction::{Branch, Transaction},
};

/// Registers a held branch, or finds out who holds the transaction's branch on this resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldBranch {
    /// The transaction to join.
    pub xid: Xid,
    /// Identifies this request and its retries.
    pub request: RequestId,
    /// The agent that will hold the local transaction.
    pub agent: ProcessId,
    /// The database.
    pub resource: Resource,
    /// The branch is never ordered to prepare. It commits in one phase once all other branches have
    /// finished phase one, and so decides the transaction.
    pub commits_last: bool,
    /// How other agents of the resource reach the holder. It contains a secret.
    pub holder: Payload,
}

impl HoldBranch {
    pub(crate) fn put(w: &mut Writer, hold: &Self) {
        put_xid(w, hold.xid);
        put_request(w, hold.request);
        w.fixed(hold.agent.0);
        w.str(&hold.resource);
        w.bool(hold.commits_last);
        w.bytes(&hold.holder);
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            xid: get_xid(r)?,
            request: get_request(r)?,
            agent: get_process(r)?,
            resource: r.shared_str()?,
            commits_last: r.bool()?,
            holder: r.bytes()?.into(),
        })
    }
}

/// What a transaction knows about a held branch, in addition to its [`Branch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub(crate) branch: BranchId,
    pub(crate) commits_last: bool,
    /// See [`HoldBranch::holder`]. It leaves the state machine only in a reply to `HoldBranch`, and
    /// is empty once the transaction is decided.
    pub(crate) holder: Payload,
}

impl Held {
    /// Returns the branch number.
    #[must_use]
    pub fn branch(&self) -> BranchId {
        self.branch
    }

    /// See [`HoldBranch::commits_last`].
    #[must_use]
    pub fn commits_last(&self) -> bool {
        self.commits_last
    }

    pub(crate) fn put(w: &mut Writer, held: &Self) {
        w.varint(held.branch.0.into());
        w.bool(held.commits_last);
        w.bytes(&held.holder);
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            branch: get_branch_id(r)?,
            commits_last: r.bool()?,
            holder: r.bytes()?.into(),
        })
    }
}

impl Transaction {
    /// Returns the held branches, oldest first, including those that have ended.
    #[must_use]
    pub fn held(&self) -> &[Held] {
        &self.held
    }

    /// Returns whether this is a held branch.
    #[must_use]
    pub fn is_held(&self, id: BranchId) -> bool {
        self.held.binary_search_by_key(&id, Held::branch).is_ok()
    }

    /// Returns whether the decision is to commit, but a held branch's rows are not visible yet.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.decision() == Some(Decision::Commit) && self.unfinished_held().next().is_some()
    }

    /// Returns the holder of a held branch, which is empty once the transaction is decided.
    pub(crate) fn holder_of(&self, id: BranchId) -> Payload {
        let held = self.held.iter().find(|held| held.branch == id);
        held.map(|held| held.holder.clone()).unwrap_or_default()
    }

    /// Returns the held branches that have not ended, oldest first.
    pub(crate) fn unfinished_held(&self) -> impl Iterator<Item = (&Held, &Branch)> {
        let all = self.held.iter();
        all.filter_map(|held| Some((held, self.branch(held.branch)?)))
            .filter(|(_, branch)| !branch.status.is_over())
    }

    /// Returns the branch that commits last, if it is open and all others have finished phase one.
    pub(crate) fn ready_to_commit_last(&self) -> Option<BranchId> {
        let (_, last) = self.unfinished_held().find(|(held, _)| held.commits_last)?;
        let mut others = self.unfinished().filter(|branch| branch.id != last.id);
        (last.is_kept_open() && others.all(|branch| branch.status == BranchStatus::Done))
            .then_some(last.id)
    }
}

impl State {
    /// Returns whether this transaction has or had a held branch.
    #[must_use]
    pub fn has_held(&self, xid: Xid) -> bool {
        self.transaction(xid).is_some_and(|t| !t.held.is_empty())
    }

    /// Returns whether a held branch of this transaction has yet to commit or roll back, and can do
    /// so without an operator.
    #[must_use]
    pub fn awaits_held(&self, xid: Xid) -> bool {
        self.transaction(xid).is_some_and(|transaction| {
            let mut held = transaction.unfinished_held();
            held.any(|(_, branch)| branch.status != BranchStatus::Stuck)
        })
    }
}
