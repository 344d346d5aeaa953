//! Tests row lock holders, queues and refusals.

use super::*;
use LockMode::{Exclusive, Shared};

#[test]
fn row_lock_is_granted_to_waiters_in_arrival_order() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let second = w.queue(t2, "a", &["1"]);
    let third = w.queue(t3, "a", &["1"]);
    assert_eq!(
        w.apply(Command::RegisterBranch(third.clone())),
        Reply::Waiting(waiter(&third))
    );
    w.commit(t1);
    let served: Vec<_> = w.answers().into_iter().map(|(waiter, _)| waiter).collect();
    assert_eq!(served, [waiter(&second)], "one row, one holder");
    w.done(t2, BranchId(1));
    w.commit(t2);
    assert_eq!(w.answers()[0].0, waiter(&third));
}

#[test]
fn later_request_does_not_overtake_a_waiter_on_a_free_row() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.queue(t2, "a", &["1", "2"]);
    // Row 2 is not held, but t2 is already queued for it, so t3 must wait.
    let third = w.queue(t3, "a", &["2"]);
    assert_eq!(w.state.waiting(t3)[0].blocked_by, [t2]);
    w.commit(t1);
    assert_eq!(w.answers().len(), 1);
    w.done(t2, BranchId(1));
    w.commit(t2);
    assert_eq!(w.answers()[0].0, waiter(&third));
}

#[test]
fn same_key_in_different_resources_does_not_conflict() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.branch(t2, "b", &["1"]);
}

#[test]
fn holder_locks_its_row_again_ahead_of_waiters() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.queue(t2, "a", &["1"]);
    let again = w.register(t1, "a", &["1"]);
    assert_eq!(again, BranchId(2));
}

#[test]
fn each_row_is_listed_once_with_its_waiters() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.branch(t1, "a", &["1"]);
    w.pass(5);
    w.queue(t2, "a", &["1", "2"]);
    w.pass(5);
    w.queue(t3, "a", &["2"]);
    let listed = |w: &World, xid| {
        let rows = w.state.row_locks_of(xid).into_iter();
        let rows = rows.map(|row| {
            let waiting: Vec<Xid> = row.waiting.iter().map(|waiter| waiter.xid).collect();
            (
                row.key.to_vec(),
                row.holders.first().map(|h| h.xid),
                waiting,
            )
        });
        rows.collect::<Vec<_>>()
    };
    assert_eq!(listed(&w, t1), [(b"1".to_vec(), Some(t1), alloc::vec![t2])]);
    // Row 2 is not held, so it is listed under t2, its first waiter.
    assert_eq!(listed(&w, t2), [(b"2".to_vec(), None, alloc::vec![t2, t3])]);
    assert_eq!(listed(&w, t3), []);
    let waiter = w.state.row_locks_of(t1)[0].waiting[0].clone();
    assert!(waiter.holds_local_locks);
    assert_eq!(waiter.until, waiter.since.plus(1_000));
    w.commit(t1);
    assert_eq!(listed(&w, t1), []);
    assert_eq!(listed(&w, t2).len(), 2);
}

#[test]
fn refused_request_acquires_none_of_its_rows() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["2"]);
    let mut greedy = w.registration(t2, "a", &["1", "2"]);
    greedy.wait_limit_ms = 0;
    let refused = w.apply(Command::RegisterBranch(greedy));
    assert_eq!(
        refused,
        Reply::Refused(Rejection::LockWaitTimedOut { holder: t1 })
    );
    w.branch(t3, "a", &["1"]);
}

/// Sets up t1 holding row 1, and also queued for it behind t2, which transitively waits for t1.
/// This is not a deadlock as long as t1 holds row 1, because it then bypasses t2.
fn cycle_avoided_by_one_hold(w: &mut World) -> (RegisterBranch, RegisterBranch, [Xid; 4]) {
    let (t1, t2, t3, t4) = (w.begin(), w.begin(), w.begin(), w.begin());
    let hold = w.registration(t1, "a", &["1"]);
    assert!(registered(&w.apply(Command::RegisterBranch(hold.clone()))));
    w.branch(t1, "a", &["3"]);
    w.branch(t3, "a", &["2"]);
    w.branch(t4, "a", &["4"]);
    w.queue(t2, "a", &["1", "2"]);
    w.queue(t3, "a", &["3"]);
    let again = w.queue(t1, "a", &["1", "4"]);
    (hold, again, [t1, t2, t3, t4])
}

#[test]
fn deadlock_caused_by_withdrawing_a_lock_holding_branch_is_refused() {
    let mut w = World::new();
    let (hold, again, [t1, t2, t3, _]) = cycle_avoided_by_one_hold(&mut w);
    w.apply(Command::WithdrawBranch(WithdrawBranch {
        xid: t1,
        request: hold.request,
    }));
    let cycle = alloc::vec![t1, t2, t3];
    let refused = Reply::Refused(Rejection::Deadlock { cycle });
    assert_eq!(w.answers(), [(waiter(&again), refused)]);
}

#[test]
fn deadlock_caused_by_withdrawing_a_queued_request_is_refused() {
    let mut w = World::new();
    let (t1, t2, t3, t4) = (w.begin(), w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["3"]);
    w.branch(t3, "a", &["2"]);
    w.branch(t4, "a", &["1"]);
    let first = w.queue(t1, "a", &["1"]);
    w.queue(t2, "a", &["1", "2"]);
    w.queue(t3, "a", &["3"]);
    let second = w.queue(t1, "a", &["1"]);
    w.apply(Command::WithdrawBranch(WithdrawBranch {
        xid: t1,
        request: first.request,
    }));
    let cycle = alloc::vec![t1, t2, t3];
    let refused = Reply::Refused(Rejection::Deadlock { cycle });
    assert_eq!(w.answers()[1], (waiter(&second), refused));
}

#[test]
fn lock_wait_times_out_at_its_limit() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let waiting = w.queue(t2, "a", &["1", "2"]);
    let behind = w.queue(t3, "a", &["2"]);
    w.pass(999);
    assert!(w.expire_now().is_empty());
    w.pass(1);
    w.expire_now();
    let refused = Reply::Refused(Rejection::LockWaitTimedOut { holder: t1 });
    let answers: BTreeMap<_, _> = w.answers().into_iter().collect();
    assert_eq!(answers[&waiter(&waiting)], refused);
    assert!(
        registered(&answers[&waiter(&behind)]),
        "row 2 was free, so only the queue blocked the request"
    );
    assert_eq!(
        w.apply(Command::RegisterBranch(waiting)),
        refused,
        "a retry gets the same reply"
    );
}

#[test]
fn a_withdrawn_request_leaves_the_queue() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let gone = w.queue(t2, "a", &["1"]);
    let next = w.queue(t3, "a", &["1"]);
    let withdraw = WithdrawBranch {
        xid: t2,
        request: gone.request,
    };
    assert_eq!(w.apply(Command::WithdrawBranch(withdraw)), Reply::Ok);
    assert_eq!(
        w.answers(),
        [(waiter(&gone), Reply::Refused(Rejection::Withdrawn))]
    );
    w.commit(t1);
    assert_eq!(w.answers()[0].0, waiter(&next));
}

#[test]
fn request_that_arrives_after_its_withdrawal_is_refused() {
    let mut w = World::new();
    let xid = w.begin();
    let registration = w.registration(xid, "a", &["1"]);
    let withdraw = WithdrawBranch {
        xid,
        request: registration.request,
    };
    assert_eq!(w.apply(Command::WithdrawBranch(withdraw)), Reply::Ok);
    let late = w.apply(Command::RegisterBranch(registration));
    assert_eq!(late, Reply::Refused(Rejection::Withdrawn));
    assert_eq!(w.commit(xid), Reply::Decided(Decision::Commit, None));
}

#[test]
fn rollback_refuses_waiters_that_hold_local_locks() {
    let mut w = World::new();
    let (t1, t2, t3, t4) = (w.begin(), w.begin(), w.begin(), w.begin());
    let branch = w.branch(t1, "a", &["1"]);
    let with_locks = w.queue(t2, "a", &["1"]);
    let mut without = w.registration(t3, "a", &["1"]);
    without.holds_local_locks = false;
    w.apply(Command::RegisterBranch(without.clone()));
    w.roll_back(t1);
    let refused = Reply::Refused(Rejection::HolderRollingBack { holder: t1 });
    assert_eq!(w.answers(), [(waiter(&with_locks), refused.clone())]);
    assert_eq!(w.try_register(t4, "a", &["1"]), refused, "new requests too");
    w.finish(t1, branch, Outcome::Finished);
    assert_eq!(
        w.answers()[0].0,
        waiter(&without),
        "the undo is durable: the row is free"
    );
}

#[test]
fn lock_request_that_would_close_a_deadlock_cycle_is_refused() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    for (xid, key) in [(t1, "1"), (t2, "2"), (t3, "3")] {
        w.branch(xid, "a", &[key]);
    }
    w.queue(t1, "a", &["2"]);
    w.queue(t2, "a", &["3"]);
    let cycle = alloc::vec![t3, t1, t2];
    assert_eq!(
        w.try_register(t3, "a", &["1"]),
        Reply::Refused(Rejection::Deadlock { cycle })
    );
    w.roll_back(t3);
    assert_eq!(w.status(t2), Status::Active);
}

#[test]
fn deadlock_through_a_queue_position_is_detected() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.branch(t3, "a", &["3"]);
    // t2 holds no lock, but is ahead of t3 in the queue of row 2.
    w.queue(t2, "a", &["1", "2"]);
    w.queue(t3, "a", &["2"]);
    let reply = w.try_register(t1, "a", &["3"]);
    assert!(
        matches!(reply, Reply::Refused(Rejection::Deadlock { .. })),
        "{reply:?}"
    );
}

#[test]
fn deadlock_through_a_request_queued_ahead_of_a_holder_is_detected() {
    let mut w = World::new();
    let (t1, t2, t3, t4) = (w.begin(), w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.branch(t2, "a", &["2"]);
    w.branch(t3, "a", &["3"]);
    w.queue(t4, "a", &["1", "2"]);
    // t1 already holds row 1, so it waits only for row 3, although it is queued behind t4.
    w.queue(t1, "a", &["1", "3"]);
    let cycle = alloc::vec![t2, t4];
    assert_eq!(
        w.try_register(t2, "a", &["1"]),
        Reply::Refused(Rejection::Deadlock { cycle })
    );
}

#[test]
fn nested_transaction_waiting_for_its_parent_is_a_deadlock() {
    let mut w = World::new();
    let parent = w.begin();
    w.branch(parent, "a", &["1"]);
    let nested = w.next_xid();
    w.begin_reply(nested, 60_000, Some(parent));
    let cycle = alloc::vec![nested, parent];
    assert_eq!(
        w.try_register(nested, "a", &["1"]),
        Reply::Refused(Rejection::Deadlock { cycle })
    );
}

#[test]
fn lock_check_waits_but_acquires_nothing() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let check = CheckLocks {
        xid: t2,
        request: w.request(),
        resource: "a".into(),
        locks: alloc::vec![LockKey::from(&b"1"[..])],
        shared: false,
        wait_limit_ms: 1_000,
        holds_local_locks: true,
    };
    let waiting = Waiter::Request(t2, check.request);
    assert_eq!(
        w.apply(Command::CheckLocks(check.clone())),
        Reply::Waiting(waiting)
    );
    let behind = w.queue(t3, "a", &["1"]);
    w.commit(t1);
    let answers = w.answers();
    assert_eq!(answers[0], (waiting, Reply::LocksFree));
    assert_eq!(answers[1].0, waiter(&behind), "a check takes nothing");
    assert_eq!(
        w.apply(Command::CheckLocks(check)),
        Reply::LocksFree,
        "a retry gets the same reply"
    );
}

#[test]
fn transaction_granted_a_row_gets_its_second_request_for_it_ahead_of_the_queue() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    let t3 = w.begin();
    w.branch(t1, "a", &["1"]);
    let first = w.queue(t2, "a", &["1"]);
    let stranger = w.queue(t3, "a", &["1"]);
    let again = w.queue(t2, "a", &["1"]);
    w.commit(t1);
    let served: Vec<_> = w.answers().into_iter().map(|(waiter, _)| waiter).collect();
    assert_eq!(served, [waiter(&first), waiter(&again)]);
    assert_eq!(w.state.waiting(t3).len(), 1);
    let _ = stranger;
}

fn take(w: &mut World, xid: Xid, key: &str, mode: &LockMode) {
    let registration = w.in_mode(xid, key, mode);
    let reply = w.apply(Command::RegisterBranch(registration));
    assert!(registered(&reply), "{reply:?}");
}

fn wait(w: &mut World, xid: Xid, key: &str, mode: &LockMode) -> Waiter {
    let registration = w.in_mode(xid, key, mode);
    let waits = waiter(&registration);
    let reply = w.apply(Command::RegisterBranch(registration));
    assert_eq!(reply, Reply::Waiting(waits));
    waits
}

/// Commits a transaction with one branch, and returns the waiters that were granted as a result.
fn end(w: &mut World, xid: Xid) -> Vec<Waiter> {
    w.done(xid, BranchId(1));
    w.commit(xid);
    let granted = w.answers().into_iter();
    let granted = granted.filter(|(_, reply)| registered(reply));
    granted.map(|(waiter, _)| waiter).collect()
}

#[test]
fn only_shared_pairs_and_escrow_pairs_are_compatible() {
    let escrow = escrow(1, 5);
    for (held, wanted, together) in [
        (&Exclusive, &Exclusive, false),
        (&Exclusive, &Shared, false),
        (&Exclusive, &escrow, false),
        (&Shared, &Exclusive, false),
        (&Shared, &Shared, true),
        (&Shared, &escrow, false),
        (&escrow, &Exclusive, false),
        (&escrow, &Shared, false),
        (&escrow, &escrow, true),
    ] {
        let mut w = World::new();
        let (t1, t2) = (w.begin(), w.begin());
        take(&mut w, t1, "1", held);
        take(&mut w, t1, "2", wanted);
        if together {
            take(&mut w, t2, "1", wanted);
            assert_eq!(w.state.counts().row_locks, 2, "rows, not holders");
        } else {
            let waits = wait(&mut w, t2, "1", wanted);
            w.done(t1, BranchId(2));
            assert_eq!(end(&mut w, t1), [waits]);
        }
    }
}

#[test]
fn shared_requests_do_not_overtake_a_queued_writer() {
    let mut w = World::new();
    let [t1, t2, t3, t4] = [w.begin(), w.begin(), w.begin(), w.begin()];
    take(&mut w, t1, "1", &Shared);
    let writer = wait(&mut w, t2, "1", &Exclusive);
    let readers = [
        wait(&mut w, t3, "1", &Shared),
        wait(&mut w, t4, "1", &Shared),
    ];
    assert_eq!(
        end(&mut w, t1),
        [writer],
        "readers do not starve the writer"
    );
    assert_eq!(end(&mut w, t2), readers, "all at once");
}

#[test]
fn lock_upgrade_waits_only_for_other_readers() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    take(&mut w, t1, "1", &Shared);
    take(&mut w, t2, "1", &Shared);
    wait(&mut w, t3, "1", &Exclusive);
    let more = wait(&mut w, t1, "1", &Exclusive);
    assert_eq!(end(&mut w, t2), [more], "it overtakes the third");
    w.done(t1, BranchId(2));
    assert_eq!(end(&mut w, t1).len(), 1);
}

#[test]
fn two_concurrent_lock_upgrades_deadlock() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    take(&mut w, t1, "1", &Shared);
    take(&mut w, t2, "1", &Shared);
    wait(&mut w, t1, "1", &Exclusive);
    let cycle = alloc::vec![t2, t1];
    let second = w.in_mode(t2, "1", &Exclusive);
    let reply = w.apply(Command::RegisterBranch(second));
    assert_eq!(reply, Reply::Refused(Rejection::Deadlock { cycle }));
}

#[test]
fn escrow_request_waits_for_holders_whose_rollback_would_break_a_bound() {
    let mut w = World::new();
    let [t1, t2, t3, t4] = [w.begin(), w.begin(), w.begin(), w.begin()];
    take(&mut w, t1, "1", &escrow(5, 5));
    // The column holds 5, but t1's rollback could take all of it away.
    let taker = wait(&mut w, t2, "1", &escrow(-1, 4));
    let behind = wait(&mut w, t3, "1", &escrow(1, 5));
    let other_row = w.in_mode(t4, "2", &escrow(1, 5));
    assert!(registered(&w.apply(Command::RegisterBranch(other_row))));
    assert_eq!(w.state.waiting(t2)[0].blocked_by, [t1]);
    assert_eq!(end(&mut w, t1), [taker, behind], "in order");
}

#[test]
fn a_rolled_back_escrow_holds_its_row_until_it_is_undone() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    take(&mut w, t1, "1", &escrow(5, 5));
    w.done(t1, BranchId(1));
    w.roll_back(t1);
    // A compatible escrow lock is granted even during the rollback: the requester does not wait, so
    // its local lock cannot block the undo for long.
    take(&mut w, t2, "1", &escrow(1, 6));
    let third = w.begin();
    let mut request = w.in_mode(third, "1", &Exclusive);
    let refused = Reply::Refused(Rejection::HolderRollingBack { holder: t1 });
    assert_eq!(w.apply(Command::RegisterBranch(request.clone())), refused);
    request = w.in_mode(third, "1", &Exclusive);
    request.holds_local_locks = false;
    let waits = waiter(&request);
    assert_eq!(
        w.apply(Command::RegisterBranch(request)),
        Reply::Waiting(waits)
    );
    w.finish(t1, BranchId(1), Outcome::Finished);
    assert_eq!(end(&mut w, t2), [waits]);
}

#[test]
fn at_format_level_5_a_writer_waits_for_a_reader_that_rolls_back() {
    let mut w = World::at_level_5();
    let (t1, t2) = (w.begin(), w.begin());
    take(&mut w, t1, "1", &Shared);
    w.done(t1, BranchId(1));
    w.roll_back(t1);
    let writer = wait(&mut w, t2, "1", &Exclusive);
    w.finish(t1, BranchId(1), Outcome::Finished);
    assert_eq!(w.answers()[0].0, writer);
}

#[test]
fn requests_with_local_locks_are_refused_when_a_reader_rolls_back() {
    let mut w = World::new();
    let [t1, t2, t3, t4, t5] = [(); 5].map(|()| w.begin());
    take(&mut w, t1, "1", &Shared);
    let writer = wait(&mut w, t2, "1", &Exclusive);
    let mut no_local_locks = w.in_mode(t3, "1", &Exclusive);
    no_local_locks.holds_local_locks = false;
    w.apply(Command::RegisterBranch(no_local_locks));
    let queued_reader = wait(&mut w, t4, "1", &Shared);
    w.roll_back(t1);
    let refused = Reply::Refused(Rejection::HolderRollingBack { holder: t1 });
    assert_eq!(
        w.answers(),
        [writer, queued_reader].map(|waiter| (waiter, refused.clone()))
    );
    for mode in [Exclusive, escrow(1, 5), Shared] {
        let late = w.in_mode(t5, "1", &mode);
        assert_eq!(w.apply(Command::RegisterBranch(late)), refused, "{mode:?}");
    }
}

#[test]
fn reader_rollback_does_not_refuse_requests_waiting_for_others() {
    let mut w = World::new();
    let [t1, t2, t3, t4] = [(); 4].map(|()| w.begin());
    take(&mut w, t1, "1", &Shared);
    take(&mut w, t2, "2", &Exclusive);
    let sibling = |w: &mut World, xid| {
        let mut both = w.registration(xid, "a", &["1", "2"]);
        both.locks[0].mode = Shared;
        w.apply(Command::RegisterBranch(both))
    };
    sibling(&mut w, t3);
    w.roll_back(t1);
    assert_eq!(w.answers(), []);
    assert!(matches!(sibling(&mut w, t4), Reply::Waiting(_)));
}

#[test]
fn shared_lock_check_does_not_conflict_with_shared_holders() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    take(&mut w, t1, "1", &Shared);
    take(&mut w, t2, "2", &escrow(1, 5));
    for (key, shared, free) in [("1", true, true), ("1", false, false), ("2", true, false)] {
        let check = CheckLocks {
            xid: t3,
            request: w.request(),
            resource: "a".into(),
            locks: alloc::vec![LockKey::from(key.as_bytes())],
            shared,
            wait_limit_ms: 0,
            holds_local_locks: true,
        };
        let reply = w.apply(Command::CheckLocks(check));
        assert_eq!(reply == Reply::LocksFree, free, "{key} {shared}: {reply:?}");
    }
}

#[test]
fn invalid_escrow_lock_is_refused() {
    let mut w = World::new();
    let xid = w.begin();
    let column = |name: &str, delta, value| ColumnDelta {
        column: name.into(),
        delta,
        value,
        lower: 0,
        upper: 10,
    };
    let sides = "an escrow column must be within its bounds before and after the change";
    for (deltas, why) in [
        (alloc::vec![], "an escrow lock must name a column"),
        (
            alloc::vec![column("b", 1, 5), column("a", 1, 5)],
            "escrow columns must be sorted and unique",
        ),
        (alloc::vec![column("a", 1, 11)], sides),
        (alloc::vec![column("a", 3, 2)], sides),
        (alloc::vec![column("a", i64::MIN, 5)], sides),
    ] {
        let request = w.in_mode(xid, "1", &LockMode::Escrow(Arc::new(deltas)));
        let reply = w.apply(Command::RegisterBranch(request));
        assert_eq!(reply, Reply::Refused(Rejection::Malformed(why)));
    }
    let many = (0..17).map(|i| column(&alloc::format!("c{i:02}"), 1, 5));
    let request = w.in_mode(xid, "1", &LockMode::Escrow(Arc::new(many.collect())));
    let reply = w.apply(Command::RegisterBranch(request));
    assert_eq!(
        reply,
        Reply::Refused(Rejection::TooLarge {
            what: "an escrow",
            found: 17,
            limit: 16
        })
    );
}

#[test]
fn deadlock_caused_by_granting_a_reader_during_an_upgrade_is_refused() {
    let mut w = World::new();
    let [t1, t2, t3, t4] = [w.begin(), w.begin(), w.begin(), w.begin()];
    take(&mut w, t1, "1", &Shared);
    take(&mut w, t2, "1", &Shared);
    take(&mut w, t1, "2", &Exclusive);
    // t1 queues an upgrade below, which can be granted once t2 releases its shared lock.
    let third = w.queue(t3, "a", &["1"]);
    let reader = wait(&mut w, t4, "1", &Shared);
    let writer = wait(&mut w, t1, "1", &Exclusive);
    wait(&mut w, t4, "2", &Exclusive);
    w.apply(Command::WithdrawBranch(WithdrawBranch {
        xid: t3,
        request: third.request,
    }));
    let answers = w.answers();
    assert_eq!(answers[1].0, reader);
    assert!(registered(&answers[1].1));
    let cycle = alloc::vec![t1, t4];
    assert_eq!(
        answers[2],
        (writer, Reply::Refused(Rejection::Deadlock { cycle }))
    );
}

#[test]
fn deadlock_caused_by_a_granted_upgrade_is_refused() {
    let mut w = World::new();
    let [t1, t2, t3] = [w.begin(), w.begin(), w.begin()];
    take(&mut w, t1, "1", &Shared);
    take(&mut w, t2, "2", &Exclusive);
    take(&mut w, t3, "3", &Exclusive);
    // t2's shared lock on row 1 is compatible with t1's, so t2 waits only for t3.
    let mut both = w.registration(t2, "a", &["1", "3"]);
    both.locks[0].mode = Shared;
    let waits = waiter(&both);
    w.apply(Command::RegisterBranch(both));
    assert_eq!(w.state.waiting(t2)[0].blocked_by, [t3]);
    wait(&mut w, t1, "2", &Exclusive);
    take(&mut w, t1, "1", &Exclusive);
    let cycle = alloc::vec![t2, t1];
    let refused = Reply::Refused(Rejection::Deadlock { cycle });
    assert_eq!(w.answers(), [(waits, refused)]);
}

/// Returns a transaction that holds row 3 and one that holds nothing. Other transactions hold rows
/// 1 and 2.
fn holder_and_newcomer(w: &mut World) -> (Xid, Xid) {
    let [t1, t2, t3, t4] = [w.begin(), w.begin(), w.begin(), w.begin()];
    take(w, t3, "1", &Exclusive);
    take(w, t4, "2", &Exclusive);
    take(w, t1, "3", &Exclusive);
    (t1, t2)
}

/// Returns a transaction that holds row 3 and is queued for row 1 (shared) and row 2, and a
/// transaction that holds nothing.
fn queued_reader_and_newcomer(w: &mut World) -> (Xid, Xid) {
    let (t1, t2) = holder_and_newcomer(w);
    let mut both = w.registration(t1, "a", &["1", "2"]);
    both.locks[0].mode = Shared;
    w.apply(Command::RegisterBranch(both));
    (t1, t2)
}

#[test]
fn deadlock_between_a_queued_upgrade_and_a_later_reader_is_detected() {
    let mut w = World::new();
    let (t1, t2) = queued_reader_and_newcomer(&mut w);
    wait(&mut w, t2, "1", &Shared);
    wait(&mut w, t1, "1", &Exclusive);
    let cycle = alloc::vec![t2, t1];
    assert_eq!(
        w.try_register(t2, "a", &["3"]),
        Reply::Refused(Rejection::Deadlock { cycle })
    );
}

#[test]
fn deadlock_between_a_queued_upgrade_and_an_earlier_reader_is_detected() {
    let mut w = World::new();
    let (t1, t2) = holder_and_newcomer(&mut w);
    wait(&mut w, t2, "1", &Shared);
    wait(&mut w, t1, "1", &Shared);
    wait(&mut w, t1, "1", &Exclusive);
    let cycle = alloc::vec![t2, t1];
    assert_eq!(
        w.try_register(t2, "a", &["3"]),
        Reply::Refused(Rejection::Deadlock { cycle })
    );
}

#[test]
fn deadlock_caused_by_a_writer_leaving_between_readers_is_refused() {
    let mut w = World::new();
    let (t1, t2) = queued_reader_and_newcomer(&mut w);
    let t5 = w.begin();
    let between = w.queue(t5, "a", &["1"]);
    wait(&mut w, t2, "1", &Shared);
    let writer = wait(&mut w, t1, "1", &Exclusive);
    // No deadlock yet: t2 is queued behind t5 on row 1, so it comes after t1 in any case.
    wait(&mut w, t2, "3", &Exclusive);
    w.apply(Command::WithdrawBranch(WithdrawBranch {
        xid: t5,
        request: between.request,
    }));
    let cycle = alloc::vec![t1, t2];
    let refused = Reply::Refused(Rejection::Deadlock { cycle });
    assert_eq!(w.answers()[1..], [(writer, refused)]);
}
