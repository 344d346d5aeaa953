//! Tests that a first XA branch is kept open, then prepared if another joins or else committed in
//! one phase.

use std::{vec, vec::Vec};

use super::*;

fn open(w: &mut World, xid: Xid) -> (RegisterBranch, Reply) {
    let mut registration = w.action(xid, Mode::Xa, "a");
    registration.can_keep_open = true;
    let reply = w.apply(Command::RegisterBranch(registration.clone()));
    (registration, reply)
}

fn kept(reply: &Reply) -> bool {
    match reply {
        Reply::Registered { keep_open, .. } => *keep_open,
        other => panic!("expected to be registered, got {other:?}"),
    }
}

/// Creates a test coordinator with a transaction whose only branch is kept open.
fn alone() -> (World, Xid, BranchId) {
    let mut w = World::new();
    let xid = w.begin();
    let (_, reply) = open(&mut w, xid);
    assert!(kept(&reply));
    assert_eq!(w.orders(), []);
    (w, xid, BranchId(1))
}

fn delegated() -> (World, Xid, BranchId) {
    let (mut w, xid, branch) = alone();
    assert_eq!(w.commit(xid), Reply::Waiting(Waiter::Commit(xid)));
    assert_eq!(w.orders(), [(xid, 1, Action::CommitOnePhase, 1)]);
    assert_eq!(w.status(xid), Status::Delegated);
    (w, xid, branch)
}

fn status(w: &World, xid: Xid, branch: u32) -> BranchStatus {
    w.branch_of(xid, BranchId(branch)).status()
}

fn failed(branch: u32, why: &str) -> RollBackReason {
    RollBackReason::BranchFailed(BranchId(branch), why.into())
}

#[test]
fn one_phase_commit_decides_the_transaction_and_answers_the_caller() {
    let (mut w, xid, branch) = delegated();
    assert_eq!(w.state.counts().delegated, 1);
    assert_eq!(w.commit(xid), Reply::Waiting(Waiter::Commit(xid)));
    assert_eq!(w.orders(), []);
    w.finish(xid, branch, Outcome::Finished);
    let reply = Reply::Decided(Decision::Commit, None);
    assert_eq!(w.answers(), [(Waiter::Commit(xid), reply.clone())]);
    assert_eq!(w.status(xid), Status::Committed);
    assert!(w.branch_of(xid, branch).was_done());
    assert_eq!(w.commit(xid), reply);
    // A late refusal of the one-phase commit does not change the decision.
    assert_eq!(
        w.finish(xid, branch, Outcome::Refused(problem("late"))),
        Reply::Ok
    );
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn refused_one_phase_commit_rolls_the_transaction_back() {
    let (mut w, xid, branch) = delegated();
    w.finish(xid, branch, Outcome::Refused(problem("a check failed")));
    let reply = Reply::Decided(Decision::RollBack, Some(failed(1, "a check failed")));
    assert_eq!(w.answers(), [(Waiter::Commit(xid), reply)]);
    assert_eq!(w.orders(), []);
    assert_eq!(w.status(xid), Status::RolledBack);
}

#[test]
fn only_its_branch_can_decide_a_delegated_transaction() {
    let (mut w, xid, branch) = delegated();
    w.pass(3_600_000);
    w.expire_now();
    assert_eq!(w.status(xid), Status::Delegated);
    assert_eq!(w.roll_back(xid), Reply::Waiting(Waiter::Commit(xid)));
    let doom = DoomBranch {
        xid,
        branch,
        detail: "its session broke".into(),
    };
    assert_eq!(w.apply(Command::DoomBranch(doom)), Reply::Ok);
    assert_eq!(w.done(xid, branch), Reply::Ok);
    for verb in [RepairVerb::Skip, RepairVerb::Accept, RepairVerb::Apply] {
        let (by, reason) = ("ada".into(), "why".into());
        let repair = Repair {
            xid,
            branch: None,
            verb,
            by,
            reason,
        };
        let refused = w.apply(Command::Repair(repair));
        assert_eq!(refused, Reply::Refused(Rejection::NotStuck), "{verb:?}");
    }
    let (_, late) = open(&mut w, xid);
    assert_eq!(late, Reply::Refused(Rejection::CommitAsked));
    assert_eq!(w.status(xid), Status::Delegated);
    w.finish(xid, branch, Outcome::Finished);
    // The caller that requested the rollback also receives the decision.
    assert_eq!(w.answers().len(), 1);
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn failed_one_phase_commit_is_retried_forever_and_never_stuck() {
    let (mut w, xid, branch) = delegated();
    for attempt in 1..40 {
        let outcome = match attempt % 3 {
            0 => Outcome::Failed(problem("locked")),
            1 => Outcome::Stuck(problem("odd")),
            _ => Outcome::Unavailable(problem("down")),
        };
        w.finish(xid, branch, outcome);
        assert!(w.branch_of(xid, branch).problem().is_some());
        w.expire();
        while w.orders().is_empty() {
            // The timer that just fired was the worker lease's, so advance again to reach the retry
            // timer.
            w.expire();
        }
        let again = (xid, 1, Action::CommitOnePhase, attempt + 1);
        assert_eq!(w.orders(), [again]);
    }
    assert_eq!(w.status(xid), Status::Delegated);
    w.finish(xid, branch, Outcome::Failed(problem("locked")));
    let repair = Repair {
        xid,
        branch: None,
        verb: RepairVerb::Retry,
        by: "ada".into(),
        reason: "it is free".into(),
    };
    assert_eq!(
        w.apply(Command::Repair(repair)),
        Reply::Repaired(vec![branch])
    );
    assert_eq!(w.orders(), [(xid, 1, Action::CommitOnePhase, 41)]);
    w.finish(xid, branch, Outcome::Finished);
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn new_leader_resends_the_one_phase_commit_and_accepts_success_from_the_old_epoch() {
    let (mut w, xid, branch) = delegated();
    let bytes = w.state.to_snapshot();
    w.state = State::from_snapshot(&bytes).expect("a snapshot that was just written decodes");
    w.apply(Command::TakeOffice(TakeOffice::default()));
    let owed: Vec<_> = orders(&w.state.resume());
    assert_eq!(owed, [(xid, 1, Action::CommitOnePhase, 1)]);
    let old = FinishBranch {
        xid,
        branch,
        attempt: Attempt(1),
        epoch: Epoch(0),
        outcome: Outcome::Finished,
    };
    w.apply(Command::FinishBranch(old));
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn withdrawing_the_delegated_branch_rolls_the_transaction_back() {
    let mut w = World::new();
    let xid = w.begin();
    let (registration, _) = open(&mut w, xid);
    w.commit(xid);
    let request = registration.request;
    let withdraw = WithdrawBranch { xid, request };
    assert_eq!(w.apply(Command::WithdrawBranch(withdraw)), Reply::Ok);
    assert_eq!(w.status(xid), Status::RolledBack);
}

#[test]
fn kept_open_branch_withdrawn_before_the_commit_is_ignored() {
    let mut w = World::new();
    let xid = w.begin();
    let (registration, _) = open(&mut w, xid);
    let request = registration.request;
    let withdraw = WithdrawBranch { xid, request };
    assert_eq!(w.apply(Command::WithdrawBranch(withdraw)), Reply::Ok);
    // The next branch can be kept open, because the first one was withdrawn.
    let (_, reply) = open(&mut w, xid);
    assert!(kept(&reply));
    w.commit(xid);
    assert_eq!(w.orders(), [(xid, 2, Action::CommitOnePhase, 1)]);
}

#[test]
fn second_branch_makes_the_first_prepare_and_commit_awaits_its_vote() {
    let (mut w, xid, branch) = alone();
    let (_, reply) = open(&mut w, xid);
    assert!(!kept(&reply), "only the first is kept open");
    assert_eq!(w.orders(), [(xid, 1, Action::Prepare, 1)]);
    assert_eq!(w.done(xid, BranchId(2)), Reply::Ok);
    assert_eq!(w.commit(xid), Reply::Waiting(Waiter::Commit(xid)));
    // A commit request waits longer for an XA branch to prepare than it would for a `BranchDone`
    // report in flight.
    w.pass(limits::DONE_WAIT_MS * 2);
    w.expire_now();
    assert_eq!(w.status(xid), Status::Active);
    w.finish(xid, branch, Outcome::Prepared);
    let reply = Reply::Decided(Decision::Commit, None);
    assert_eq!(w.answers(), [(Waiter::Commit(xid), reply)]);
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::Commit, 2), (xid, 2, Action::Commit, 1)]
    );
    for branch in [1, 2] {
        w.finish(xid, BranchId(branch), Outcome::Finished);
    }
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn branch_of_any_mode_makes_the_kept_open_branch_prepare() {
    for mode in [Mode::At, Mode::Tcc, Mode::Saga, Mode::ThreePhase] {
        let (mut w, xid, _) = alone();
        let place = if mode == Mode::At { "a" } else { "freeze" };
        let mut registration = w.action(xid, mode, place);
        if mode == Mode::At {
            registration.payload = Payload::default();
        }
        assert!(registered(&w.apply(Command::RegisterBranch(registration))));
        assert_eq!(w.orders(), [(xid, 1, Action::Prepare, 1)], "{mode:?}");
    }
    let (mut w, xid, _) = alone();
    let plan = w.plan(xid, vec![super::saga::step("a", &[])], false);
    w.apply(Command::StartSaga(plan));
    assert!(w.orders().contains(&(xid, 1, Action::Prepare, 1)));
    // No branch is kept open in a transaction with a saga, whose step is already another branch.
    let xid = w.begin();
    let plan = w.plan(xid, vec![super::saga::step("a", &[])], false);
    w.apply(Command::StartSaga(plan));
    let (_, reply) = open(&mut w, xid);
    assert!(!kept(&reply));
}

#[test]
fn refused_or_timed_out_prepare_rolls_the_transaction_back() {
    let (mut w, xid, branch) = alone();
    open(&mut w, xid);
    w.done(xid, BranchId(2));
    w.commit(xid);
    w.finish(xid, branch, Outcome::Refused(problem("gone")));
    let reply = Reply::Decided(Decision::RollBack, Some(failed(1, "gone")));
    assert_eq!(w.answers(), [(Waiter::Commit(xid), reply)]);
    assert_eq!(w.orders(), [(xid, 2, Action::RollBack, 1)]);
    assert_eq!(status(&w, xid, 1), BranchStatus::Withdrawn);

    let mut w = World::new();
    let xid = w.next_xid();
    w.begin_reply(xid, 5_000, None);
    open(&mut w, xid);
    open(&mut w, xid);
    w.done(xid, BranchId(2));
    w.commit(xid);
    w.pass(5_000);
    let effects = w.expire_now();
    let reason = w.state.transaction(xid).expect("known").reason().cloned();
    assert_eq!(reason, Some(RollBackReason::TimedOut));
    let undo = [(xid, 2, Action::RollBack, 1), (xid, 1, Action::RollBack, 2)];
    assert_eq!(orders(&effects), undo);
    // A "prepared" response that arrives after the rollback decision is recorded, so that the
    // rollback order says that the branch is prepared.
    w.finish(xid, BranchId(1), Outcome::Prepared);
    assert!(w.branch_of(xid, BranchId(1)).was_done());
    assert_eq!(status(&w, xid, 1), BranchStatus::Finishing);
}

#[test]
fn failed_prepare_is_retried() {
    let (mut w, xid, branch) = alone();
    open(&mut w, xid);
    w.finish(xid, branch, Outcome::Failed(problem("busy")));
    w.expire();
    assert_eq!(w.orders(), [(xid, 1, Action::Prepare, 2)]);
    w.finish(xid, branch, Outcome::Unavailable(problem("down")));
    w.expire();
    assert_eq!(w.orders(), [(xid, 1, Action::Prepare, 3)]);
    // A permanent failure to prepare rolls the transaction back instead of making it stuck.
    w.finish(xid, branch, Outcome::Stuck(problem("odd")));
    assert_eq!(w.status(xid), Status::RollingBack);
    assert!(w.orders().contains(&(xid, 1, Action::RollBack, 4)));
}

#[test]
fn rollback_sends_orders_to_kept_open_and_preparing_branches() {
    let (mut w, xid, branch) = alone();
    w.roll_back(xid);
    assert_eq!(w.orders(), [(xid, 1, Action::RollBack, 1)]);
    w.finish(xid, branch, Outcome::Finished);
    assert_eq!(w.status(xid), Status::RolledBack);

    let (mut w, xid, _) = alone();
    open(&mut w, xid);
    w.finish(xid, BranchId(1), Outcome::Failed(problem("busy")));
    w.roll_back(xid);
    let undo = [(xid, 2, Action::RollBack, 1), (xid, 1, Action::RollBack, 2)];
    assert_eq!(w.orders(), undo);
}

#[test]
fn kept_open_branch_can_report_done_or_failure_without_an_order() {
    let (mut w, xid, branch) = alone();
    assert_eq!(w.done(xid, branch), Reply::Ok);
    assert_eq!(w.commit(xid), Reply::Decided(Decision::Commit, None));
    assert_eq!(w.orders(), [(xid, 1, Action::Commit, 1)]);

    let (mut w, xid, branch) = alone();
    let detail = "it could not be prepared".into();
    let doom = DoomBranch {
        xid,
        branch,
        detail,
    };
    w.apply(Command::DoomBranch(doom));
    let reason = w.state.transaction(xid).expect("known").reason().cloned();
    assert_eq!(reason, Some(failed(1, "it could not be prepared")));
    assert_eq!(w.orders(), [(xid, 1, Action::RollBack, 1)]);
}

#[test]
fn retried_request_for_a_kept_open_branch_gets_the_same_reply() {
    let (mut w, xid, _) = alone();
    let xid_two = w.begin();
    let (registration, first) = open(&mut w, xid_two);
    open(&mut w, xid_two);
    let again = w.apply(Command::RegisterBranch(registration.clone()));
    assert_eq!(again, first);
    assert_eq!(w.orders(), []);
    let other = RegisterBranch {
        can_keep_open: false,
        ..registration
    };
    let refused = w.apply(Command::RegisterBranch(other));
    assert_eq!(refused, Reply::Refused(Rejection::DifferentContent));
    let mut wrong = w.registration(xid, "a", &["1"]);
    wrong.can_keep_open = true;
    let malformed = Rejection::Malformed("only XA branches can be kept open");
    assert_eq!(
        w.apply(Command::RegisterBranch(wrong)),
        Reply::Refused(malformed)
    );
}

#[test]
fn row_locks_are_held_until_the_one_phase_commit_finishes() {
    let mut w = World::new();
    let xid = w.begin();
    let mut registration = w.registration(xid, "a", &["1"]);
    registration.mode = Mode::Xa;
    registration.can_keep_open = true;
    assert!(kept(&w.apply(Command::RegisterBranch(registration))));
    w.commit(xid);
    let other = w.begin();
    let waits = w.queue(other, "a", &["1"]);
    w.finish(xid, BranchId(1), Outcome::Finished);
    assert!(w.answers().iter().any(|(to, _)| *to == waiter(&waits)));
}

#[test]
fn lease_end_does_not_roll_back_a_delegated_transaction() {
    let (mut w, xid, branch) = delegated();
    let worker = w.lease.worker;
    let process = CLIENT;
    assert_eq!(
        w.apply(Command::EndLease(EndLease { process, worker })),
        Reply::Ok
    );
    w.expire_now();
    assert_eq!(w.status(xid), Status::Delegated);
    w.finish(xid, branch, Outcome::Finished);
    assert_eq!(w.status(xid), Status::Committed);
}

#[test]
fn outcome_that_does_not_match_an_order_is_refused() {
    let (mut w, xid, branch) = alone();
    for outcome in [
        Outcome::Prepared,
        Outcome::Finished,
        Outcome::Refused(problem("no")),
    ] {
        let refused = w.finish(xid, branch, outcome);
        assert!(matches!(refused, Reply::Refused(Rejection::BranchState(_))));
    }
    let (mut w, xid, branch) = delegated();
    assert!(matches!(
        w.finish(xid, branch, Outcome::PreCommitted),
        Reply::Refused(Rejection::BranchState(_))
    ));
    assert_eq!(w.finish(xid, branch, Outcome::Prepared), Reply::Ok);
    assert_eq!(w.status(xid), Status::Delegated);
}
