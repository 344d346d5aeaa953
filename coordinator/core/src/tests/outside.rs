//! Tests lock checks by local transactions outside any global one.

use super::*;

fn check_locks(w: &mut World, check: &CheckLocks) -> Reply {
    w.apply(Command::CheckLocks(check.clone()))
}

fn waiter_of(check: &CheckLocks) -> Waiter {
    Waiter::Request(check.xid, check.request)
}

fn waits(w: &mut World, keys: &[&str]) -> CheckLocks {
    let check = w.check_outside(keys);
    assert_eq!(check_locks(w, &check), Reply::Waiting(waiter_of(&check)));
    check
}

#[test]
fn lock_check_waits_for_the_holders_commit_decision_and_acquires_nothing() {
    let mut w = World::new();
    let t1 = w.begin();
    let branch = w.branch(t1, "a", &["1"]);
    let check = waits(&mut w, &["1", "2"]);
    assert_eq!(
        check_locks(&mut w, &check),
        Reply::Waiting(waiter_of(&check)),
        "a retry waits with the original request"
    );
    assert_eq!(w.state.counts().waiting, 1);
    w.commit(t1);
    assert_eq!(w.answers(), [(waiter_of(&check), Reply::LocksFree)]);
    assert_eq!(
        check_locks(&mut w, &check),
        Reply::LocksFree,
        "a later retry checks the rows again"
    );
    w.finish(t1, branch, Outcome::Finished);
    let counts = w.state.counts();
    assert_eq!((counts.row_locks, counts.waiting), (0, 0));
}

#[test]
fn lock_check_is_refused_when_the_holder_rolls_back() {
    let mut w = World::new();
    let t1 = w.begin();
    w.branch(t1, "a", &["1"]);
    let check = waits(&mut w, &["1"]);
    let refused = Reply::Refused(Rejection::HolderRollingBack { holder: t1 });
    w.roll_back(t1);
    assert_eq!(w.answers(), [(waiter_of(&check), refused.clone())]);
    // Until the undo is durable, a new lock check that holds local locks is refused immediately.
    assert_eq!(check_locks(&mut w, &check), refused);
    let no_local_locks = CheckLocks {
        holds_local_locks: false,
        ..w.check_outside(&["1"])
    };
    assert_eq!(
        check_locks(&mut w, &no_local_locks),
        Reply::Waiting(waiter_of(&no_local_locks))
    );
    w.finish(t1, BranchId(1), Outcome::Finished);
    assert_eq!(
        w.answers(),
        [(waiter_of(&no_local_locks), Reply::LocksFree)]
    );
}

#[test]
fn lock_check_is_refused_when_the_holder_is_blocked_in_the_database() {
    let mut w = World::new();
    let t1 = w.begin();
    w.branch(t1, "a", &["1"]);
    let check = waits(&mut w, &["1"]);
    assert!(w.state.holds_up(t1));
    w.apply(Command::Blocked(Blocked { xid: t1 }));
    let refused = Reply::Refused(Rejection::HolderBlocked { holder: t1 });
    assert_eq!(w.answers(), [(waiter_of(&check), refused)]);
}

#[test]
fn lock_check_times_out_at_its_wait_limit() {
    let mut w = World::new();
    let t1 = w.begin();
    w.branch(t1, "a", &["1"]);
    let refused = Reply::Refused(Rejection::LockWaitTimedOut { holder: t1 });
    let now = CheckLocks {
        wait_limit_ms: 0,
        ..w.check_outside(&["1"])
    };
    assert_eq!(check_locks(&mut w, &now), refused);
    let check = waits(&mut w, &["1"]);
    w.pass(1_000);
    w.expire_now();
    assert_eq!(w.answers(), [(waiter_of(&check), refused)]);
}

#[test]
fn waiting_lock_check_can_be_withdrawn() {
    let mut w = World::new();
    let t1 = w.begin();
    w.branch(t1, "a", &["1"]);
    let check = waits(&mut w, &["1"]);
    let withdraw = |w: &mut World, CheckLocks { xid, request, .. }: &CheckLocks| {
        let (xid, request) = (*xid, *request);
        w.apply(Command::WithdrawBranch(WithdrawBranch { xid, request }))
    };
    let unknown = w.check_outside(&[]);
    assert_eq!(
        withdraw(&mut w, &unknown),
        Reply::Ok,
        "withdrawing an unknown check succeeds"
    );
    assert_eq!(withdraw(&mut w, &check), Reply::Ok);
    let withdrawn = Reply::Refused(Rejection::Withdrawn);
    assert_eq!(w.answers(), [(waiter_of(&check), withdrawn)]);
    assert_eq!(w.state.counts().waiting, 0);
}

#[test]
fn lock_check_with_unknown_resource_or_changed_content_is_refused() {
    let mut w = World::new();
    let t1 = w.begin();
    w.branch(t1, "a", &["1"]);
    let elsewhere = CheckLocks {
        resource: "nowhere".into(),
        ..w.check_outside(&["1"])
    };
    let reply = check_locks(&mut w, &elsewhere);
    assert_eq!(reply, Reply::Refused(Rejection::ResourceUnknown));
    let check = waits(&mut w, &["1"]);
    let other = CheckLocks {
        locks: alloc::vec![LockKey::from(&b"2"[..])],
        ..check
    };
    let reply = check_locks(&mut w, &other);
    assert_eq!(reply, Reply::Refused(Rejection::DifferentContent));
}

#[test]
fn lock_check_keeps_its_queue_position_and_takes_part_in_deadlock_detection() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let check = waits(&mut w, &["1", "2"]);
    // Row 2 is not held, but the local transaction's lock check is ahead in the row's queue.
    let behind = w.queue(t2, "a", &["2"]);
    let closing = w.try_register(t1, "a", &["2"]);
    let cycle = alloc::vec![t1, t2, check.xid];
    assert_eq!(closing, Reply::Refused(Rejection::Deadlock { cycle }));
    let bytes = w.state.to_snapshot();
    w.state = State::from_snapshot(&bytes).expect("a snapshot that was just written decodes");
    w.commit(t1);
    let served: Vec<_> = w.answers().into_iter().map(|(waiter, _)| waiter).collect();
    assert_eq!(served, [waiter_of(&check), waiter(&behind)]);
}
