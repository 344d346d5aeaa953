//! Tests that 3PC branches are pre-committed before they are ordered to commit.

use std::vec;

use super::*;

fn prepared_branch(w: &mut World, xid: Xid) -> BranchId {
    let registration = w.action(xid, Mode::ThreePhase, "freeze");
    let Reply::Registered { branch, .. } = w.apply(Command::RegisterBranch(registration)) else {
        panic!("it is registered");
    };
    assert_eq!(w.done(xid, branch), Reply::Ok);
    branch
}

fn statuses(w: &World, xid: Xid) -> Vec<BranchStatus> {
    let branches = w.state.transaction(xid).expect("it is known").branches();
    branches.iter().map(Branch::status).collect()
}

/// Creates a transaction with two 3PC branches that is decided to commit. Neither branch has
/// acknowledged the pre-commit yet.
fn decided() -> (World, Xid) {
    let mut w = World::new();
    let xid = w.begin();
    prepared_branch(&mut w, xid);
    prepared_branch(&mut w, xid);
    assert_eq!(w.commit(xid), Reply::Decided(Decision::Commit, None));
    assert_eq!(w.status(xid), Status::PreCommitted);
    (w, xid)
}

#[test]
fn all_branches_pre_commit_before_any_commits() {
    let (mut w, xid) = decided();
    let early = [
        (xid, 1, Action::PreCommit, 1),
        (xid, 2, Action::PreCommit, 1),
    ];
    assert_eq!(w.orders(), early);
    assert_eq!(w.state.counts().pre_committed, 1);
    assert_eq!(
        w.state.transaction(xid).and_then(Transaction::decision),
        Some(Decision::Commit)
    );
    w.finish(xid, BranchId(2), Outcome::PreCommitted);
    assert_eq!(w.orders(), []);
    assert_eq!(
        statuses(&w, xid),
        [BranchStatus::Finishing, BranchStatus::PreCommitted]
    );
    w.finish(xid, BranchId(1), Outcome::PreCommitted);
    assert_eq!(w.status(xid), Status::Committing);
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::Commit, 2), (xid, 2, Action::Commit, 2)]
    );
    for branch in [1, 2] {
        w.finish(xid, BranchId(branch), Outcome::Finished);
    }
    assert_eq!(w.status(xid), Status::Committed);
    let nothing_is_due = w.state.deadlines.next().is_none_or(|at| at > w.state.now());
    assert!(nothing_is_due);
}

#[test]
fn unreachable_branch_delays_the_others_only_until_the_timeout() {
    let (mut w, xid) = decided();
    w.finish(xid, BranchId(1), Outcome::PreCommitted);
    w.pass(limits::PRE_COMMIT_WAIT_MS - 1);
    assert_eq!(orders(&w.expire_now()), []);
    w.pass(1);
    let owed = orders(&w.expire_now());
    assert_eq!(
        owed,
        [(xid, 1, Action::Commit, 2), (xid, 2, Action::Commit, 2)]
    );
    // A late pre-commit acknowledgment changes nothing, and does not count as a commit.
    let finish = FinishBranch {
        xid,
        branch: BranchId(2),
        attempt: Attempt(1),
        epoch: w.state.epoch(),
        outcome: Outcome::PreCommitted,
    };
    assert_eq!(w.apply(Command::FinishBranch(finish)), Reply::Ok);
    assert_eq!(w.orders(), []);
    assert_eq!(statuses(&w, xid), [BranchStatus::Finishing; 2]);
}

#[test]
fn branch_that_committed_on_its_own_needs_no_pre_commit() {
    let (mut w, xid) = decided();
    w.finish(xid, BranchId(1), Outcome::Finished);
    w.finish(xid, BranchId(2), Outcome::PreCommitted);
    assert_eq!(w.orders(), [(xid, 2, Action::Commit, 2)]);
    w.finish(xid, BranchId(2), Outcome::Finished);
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn other_modes_commit_and_release_rows_during_pre_commit() {
    let mut w = World::new();
    let xid = w.begin();
    let at = w.branch(xid, "a", &["1"]);
    w.done(xid, at);
    prepared_branch(&mut w, xid);
    w.commit(xid);
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::Commit, 1), (xid, 2, Action::PreCommit, 1)]
    );
    assert_eq!(w.state.counts().row_locks, 0);
    w.finish(xid, at, Outcome::Finished);
    assert_eq!(w.status(xid), Status::PreCommitted);
    assert_eq!(
        w.roll_back(xid),
        Reply::Decided(Decision::Commit, None),
        "it is irrevocable"
    );
}

#[test]
fn only_3pc_branches_that_voted_yes_are_pre_committed() {
    let mut w = World::new();
    let xid = w.begin();
    prepared_branch(&mut w, xid);
    let withdrawn = w.action(xid, Mode::ThreePhase, "ship");
    let request = withdrawn.request;
    w.apply(Command::RegisterBranch(withdrawn));
    w.apply(Command::WithdrawBranch(WithdrawBranch { xid, request }));
    w.commit(xid);
    assert_eq!(w.orders(), [(xid, 1, Action::PreCommit, 1)]);
    let other = w.begin();
    let at = w.branch(other, "a", &["1"]);
    w.done(other, at);
    w.commit(other);
    assert_eq!(w.status(other), Status::Committing);
}

#[test]
fn new_leader_resends_unacknowledged_pre_commits() {
    let (mut w, xid) = decided();
    w.finish(xid, BranchId(1), Outcome::PreCommitted);
    w.apply(Command::TakeOffice(TakeOffice::default()));
    assert_eq!(orders(&w.state.resume()), [(xid, 2, Action::PreCommit, 1)]);
    // The pre-commit timeout survives a snapshot unchanged.
    let state = State::from_snapshot(&w.state.to_snapshot())
        .expect("a snapshot that was just written decodes");
    assert_eq!(state.next_deadline(), w.state.next_deadline());
}

#[test]
fn failed_pre_commit_is_retried_and_its_failure_count_is_reset_for_the_commit() {
    let (mut w, xid) = decided();
    w.finish(xid, BranchId(1), Outcome::Failed(problem("busy")));
    let branch = w.branch_of(xid, BranchId(1));
    assert_eq!(
        (branch.failures(), branch.next_attempt_at().is_some()),
        (1, true)
    );
    assert_eq!(orders(&w.expire()), [(xid, 1, Action::PreCommit, 2)]);
    w.finish(xid, BranchId(1), Outcome::Failed(problem("busy")));
    w.pass(limits::PRE_COMMIT_WAIT_MS);
    let mut owed = orders(&w.expire_now());
    owed.retain(|(_, _, action, _)| *action == Action::Commit);
    assert_eq!(owed.len(), 2);
    assert_eq!(w.branch_of(xid, BranchId(1)).failures(), 0);
}

#[test]
fn operator_can_retry_a_failed_pre_commit_immediately() {
    let (mut w, xid) = decided();
    w.finish(xid, BranchId(1), Outcome::Failed(problem("busy")));
    let (by, reason) = ("ada".into(), "it is idle".into());
    let verb = RepairVerb::Retry;
    let repair = Repair {
        xid,
        branch: None,
        verb,
        by,
        reason,
    };
    assert_eq!(
        w.apply(Command::Repair(repair)),
        Reply::Repaired(vec![BranchId(1)])
    );
    assert_eq!(w.orders(), [(xid, 1, Action::PreCommit, 2)]);
}

#[test]
fn branch_that_cannot_pre_commit_is_ordered_to_commit() {
    let (mut w, xid) = decided();
    w.finish(xid, BranchId(1), Outcome::Stuck(problem("gone")));
    assert_eq!(w.status(xid), Status::Committing);
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::Commit, 2), (xid, 2, Action::Commit, 2)]
    );
    w.finish(xid, BranchId(1), Outcome::Stuck(problem("gone")));
    assert_eq!(w.status(xid), Status::Stuck(Decision::Commit));
}

#[test]
fn stuck_branch_of_another_mode_lets_3pc_branches_commit() {
    let mut w = World::new();
    let xid = w.begin();
    let at = w.branch(xid, "a", &["1"]);
    w.done(xid, at);
    let prepared = prepared_branch(&mut w, xid);
    w.commit(xid);
    w.finish(xid, at, Outcome::Stuck(problem("no record")));
    assert_eq!(w.status(xid), Status::Stuck(Decision::Commit));
    assert_eq!(w.orders(), [(xid, prepared.0, Action::Commit, 2)]);
    let (by, reason) = ("ada".into(), "it is gone".into());
    let verb = RepairVerb::Skip;
    w.apply(Command::Repair(Repair {
        xid,
        branch: None,
        verb,
        by,
        reason,
    }));
    assert_eq!(w.status(xid), Status::Committing);
    w.finish(xid, prepared, Outcome::Finished);
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn rollback_has_no_pre_commit_phase() {
    let mut w = World::new();
    let xid = w.begin();
    prepared_branch(&mut w, xid);
    w.roll_back(xid);
    assert_eq!(w.orders(), [(xid, 1, Action::RollBack, 1)]);
    // A pre-commit acknowledgment that was never ordered is ignored.
    w.finish(xid, BranchId(1), Outcome::PreCommitted);
    assert_eq!(statuses(&w, xid), [BranchStatus::Finishing]);
}
