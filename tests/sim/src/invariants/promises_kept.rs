//! A promise (a 3PC vote, a TCC try or a prepared XA transaction) is committed or rolled back once,
//! and only as the log has decided. In 3PC, no branch is notified of a commit before it is logged.
//! All branches are notified before the first is ordered to commit, unless one timed out, and no
//! transaction waits for a branch that is down.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{
    Action, BranchId, BranchStatus, Command, Decision, Effect, Mode, Outcome, Reply, Status,
    Timestamp, Transaction, Xid,
    alone::Phase,
    limits::{GRACE_MS, PRE_COMMIT_WAIT_MS},
};

use super::Invariant;
use crate::oracle::{Facts, Observation, Step};

#[derive(Default)]
pub(super) struct PromisesKept {
    /// The pre-committed transactions, whose 3PC branches must be notified, with the time of each
    /// decision.
    pre_committed_at: BTreeMap<Xid, Timestamp>,
    notified: BTreeSet<(Xid, BranchId)>,
    /// Transactions that an earlier command moved on from pre-committed to sending commit orders.
    ordered: BTreeSet<Xid>,
    /// The outcome of each branch that has ended in its database.
    ended: BTreeMap<(Xid, BranchId), Decision>,
    /// The held branches that only read. Fencing one off, before or afterward, changes nothing.
    read_only: BTreeSet<(Xid, BranchId)>,
}

impl Invariant for PromisesKept {
    fn name(&self) -> &'static str {
        "promises_kept"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::ReadOnly { xid, branch } => {
                self.read_only.insert((*xid, *branch));
                self.ended.remove(&(*xid, *branch));
                Ok(())
            }
            Observation::Promise {
                xid,
                branch,
                to: Phase::Aborted,
                ..
            } if self.read_only.contains(&(*xid, *branch)) => Ok(()),
            Observation::Promise {
                xid,
                branch,
                from,
                to,
            } => {
                self.ends_one_way(*xid, *branch, *to)?;
                check_transition(facts, *xid, *branch, (*from, *to))
            }
            Observation::Contradiction {
                xid,
                branch,
                phase,
                knows,
            } => Err(format!(
                "{xid}: branch {} is {phase:?} and receives {knows:?}",
                branch.0
            )),
            Observation::Ordered(order) if order.action == Action::PreCommit => {
                must_be_decided(facts, order.xid, order.branch, Decision::Commit)
            }
            Observation::Applied(step) => self.applied(facts, step),
            _ => Ok(()),
        }
    }
}

/// Whether an XA branch that was kept open may end before the decision. It may if the decision is
/// delegated to it. It may also abort if its database session was gone when it had to prepare, or
/// if its registration was withdrawn.
fn decides_itself(facts: &Facts, xid: Xid, branch: BranchId, to: Phase) -> bool {
    let Some(transaction) = facts.witness.transaction(xid) else {
        return false;
    };
    let of_branch = transaction.branches().iter().find(|b| b.id() == branch);
    let fenced_off = of_branch.is_some_and(|b| {
        let kept_or_withdrawn = [BranchStatus::KeptOpen, BranchStatus::Withdrawn];
        b.mode() == Mode::Xa && kept_or_withdrawn.contains(&b.status())
    });
    let is_delegate = of_branch.is_some_and(|b| b.action() == Action::CommitOnePhase);
    (transaction.status() == Status::Delegated && is_delegate)
        || (fenced_off && to == Phase::Aborted)
}

fn check_transition(
    facts: &Facts,
    xid: Xid,
    branch: BranchId,
    (from, to): (Phase, Phase),
) -> Result<(), String> {
    match to {
        Phase::Working | Phase::Prepared => return Ok(()),
        Phase::Committed | Phase::Aborted if decides_itself(facts, xid, branch, to) => {}
        Phase::PreCommitted => must_be_decided(facts, xid, branch, Decision::Commit)?,
        Phase::Committed => {
            must_be_decided(facts, xid, branch, Decision::Commit)?;
            let is_notifying = |t: &&Transaction| {
                let of_branch = t.branches().iter().find(|b| b.id() == branch);
                t.status() == Status::PreCommitted
                    && of_branch.is_some_and(|b| b.mode() == Mode::ThreePhase)
            };
            let transaction = facts.witness.transaction(xid);
            if from == Phase::Prepared && transaction.filter(is_notifying).is_some() {
                let branch = branch.0;
                return Err(format!(
                    "{xid}: branch {branch} commits before all branches are notified"
                ));
            }
        }
        Phase::Aborted => must_be_decided(facts, xid, branch, Decision::RollBack)?,
    }
    match from {
        Phase::Committed | Phase::Aborted => Err(format!(
            "{xid}: branch {} goes from {from:?} to {to:?}",
            branch.0
        )),
        Phase::Working | Phase::Prepared | Phase::PreCommitted => Ok(()),
    }
}

fn must_be_decided(
    facts: &Facts,
    xid: Xid,
    branch: BranchId,
    decision: Decision,
) -> Result<(), String> {
    match facts.decisions.get(&xid) {
        Some(decided) if *decided == decision => Ok(()),
        decided => Err(format!(
            "{xid}: branch {} acts on {decision:?}, but the decision is {decided:?}",
            branch.0
        )),
    }
}

impl PromisesKept {
    fn ends_one_way(&mut self, xid: Xid, branch: BranchId, to: Phase) -> Result<(), String> {
        let end = match to {
            Phase::Committed => Decision::Commit,
            Phase::Aborted => Decision::RollBack,
            Phase::Working | Phase::Prepared | Phase::PreCommitted => return Ok(()),
        };
        match *self.ended.entry((xid, branch)).or_insert(end) {
            first if first == end => Ok(()),
            first => Err(format!(
                "{xid}: branch {} ended with {first:?}, and now with {end:?}",
                branch.0
            )),
        }
    }

    /// Checks that a decision agrees with every branch that ended before it.
    fn check_ended_branches(
        &self,
        facts: &Facts,
        xid: Xid,
        decision: Decision,
    ) -> Result<(), String> {
        let transaction = facts.witness.transaction(xid);
        let branches = transaction.into_iter().flat_map(|t| t.branches());
        for branch in branches.filter(|b| b.status() != BranchStatus::Withdrawn) {
            if let Some(end) = self
                .ended
                .get(&(xid, branch.id()))
                .filter(|e| **e != decision)
            {
                return Err(format!(
                    "{xid}: the decision is {decision:?}, but branch {} ended with {end:?}",
                    branch.id().0
                ));
            }
        }
        Ok(())
    }

    fn applied(&mut self, facts: &Facts, step: &Step<'_>) -> Result<(), String> {
        let state = &facts.witness;
        if let Command::FinishBranch(finish) = step.command
            && matches!(finish.outcome, Outcome::PreCommitted | Outcome::Finished)
        {
            self.notified.insert((finish.xid, finish.branch));
        }
        for effect in step.effects {
            if let Effect::Decided { xid, decision } = effect {
                self.check_ended_branches(facts, *xid, *decision)?;
            }
            match effect {
                Effect::Decided {
                    xid,
                    decision: Decision::Commit,
                } => {
                    let has_three_phase = state.transaction(*xid).is_some_and(|t| {
                        let mut branches = t.branches().iter();
                        branches.any(|b| {
                            b.mode() == Mode::ThreePhase && b.status() != BranchStatus::Withdrawn
                        })
                    });
                    if has_three_phase {
                        self.pre_committed_at.insert(*xid, state.now());
                    }
                }
                Effect::Order(order)
                    if order.mode == Mode::ThreePhase && order.action == Action::Commit =>
                {
                    self.may_be_ordered(facts, step, order.xid)?;
                }
                _ => {}
            }
        }
        let gone = |xid: &Xid| {
            let status = state.transaction(*xid).map(|t| t.status());
            status != Some(Status::PreCommitted)
        };
        let pre_committed_at = self.pre_committed_at.keys().copied();
        self.ordered.extend(pre_committed_at.filter(gone));
        self.check_pre_commit_timeout(facts, step)
    }

    /// Checks that commit orders are sent only once every 3PC branch has been notified of the
    /// commit, has timed out, or can never be notified.
    fn may_be_ordered(&self, facts: &Facts, step: &Step<'_>, xid: Xid) -> Result<(), String> {
        let known = self.pre_committed_at.get(&xid);
        let Some(since) = known.filter(|_| !self.ordered.contains(&xid)) else {
            return Ok(());
        };
        let stuck = |c: &Command| match c {
            Command::FinishBranch(c) => {
                c.xid == xid && !matches!(c.outcome, Outcome::PreCommitted | Outcome::Finished)
            }
            Command::Repair(c) => c.xid == xid,
            _ => false,
        };
        let had_time = facts.witness.now().since(*since) >= PRE_COMMIT_WAIT_MS;
        let transaction = facts.witness.transaction(xid);
        let mut branches = transaction.into_iter().flat_map(|t| t.branches());
        let unnotified = branches.find(|b| {
            b.mode() == Mode::ThreePhase
                && b.status() != BranchStatus::Withdrawn
                && !self.notified.contains(&(xid, b.id()))
        });
        match unnotified {
            Some(branch) if !had_time && !stuck(step.command) => Err(format!(
                "{xid}: commit orders are sent, but branch {} was not notified of the commit",
                branch.id().0
            )),
            _ => Ok(()),
        }
    }

    fn check_pre_commit_timeout(&self, facts: &Facts, step: &Step<'_>) -> Result<(), String> {
        let expired = *step.command == Command::Expire && *step.reply == Reply::Ok;
        if !expired {
            return Ok(());
        }
        let state = &facts.witness;
        for (xid, since) in &self.pre_committed_at {
            let waits = state.transaction(*xid).map(|t| t.status()) == Some(Status::PreCommitted);
            // A new leader's grace period delays expiry by at most `GRACE_MS`.
            if waits && state.now().since(*since) > PRE_COMMIT_WAIT_MS + GRACE_MS {
                return Err(format!(
                    "{xid}: is still waiting for a branch that was not notified of the commit"
                ));
            }
        }
        Ok(())
    }
}
