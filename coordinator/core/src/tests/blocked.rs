//! Tests which waiters are refused when a transaction is blocked in a database.

use super::*;

fn blocked(w: &mut World, xid: Xid) -> Vec<(Waiter, Reply)> {
    let blocking = w.state.holds_up(xid);
    assert_eq!(w.apply(Command::Blocked(Blocked { xid })), Reply::Ok);
    assert!(
        !w.state.holds_up(xid),
        "no request with local locks is still blocked"
    );
    let answers = w.answers();
    assert_eq!(
        blocking,
        !answers.is_empty(),
        "holds_up predicts the refusals"
    );
    answers
}

fn refused(registration: &RegisterBranch, holder: Xid) -> (Waiter, Reply) {
    let reply = Reply::Refused(Rejection::HolderBlocked { holder });
    (waiter(registration), reply)
}

#[test]
fn waiter_with_local_locks_is_refused_when_the_holder_is_blocked_in_its_database() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let waits = w.queue(t2, "a", &["1", "2"]);
    let elsewhere = w.queue(t3, "a", &["2"]);
    let answers = blocked(&mut w, t1);
    assert_eq!(answers[0], refused(&waits, t1));
    // The third transaction's request was blocked only by the refused one, so it is now granted.
    assert_eq!(answers[1].0, waiter(&elsewhere));
    assert!(registered(&answers[1].1));
    assert_eq!(w.apply(Command::RegisterBranch(waits)), answers[0].1);
    assert_eq!(blocked(&mut w, t1), [], "a repeat changes nothing");
}

#[test]
fn request_queued_behind_a_transaction_blocked_in_its_database_is_refused() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.queue(t2, "a", &["1"]);
    let behind = w.queue(t3, "a", &["1"]);
    // Another branch of t2 is blocked in its database. The request behind t2 is refused, and t2's
    // own request stays queued.
    assert_eq!(blocked(&mut w, t2), [refused(&behind, t2)]);
    assert_eq!(w.state.waiting(t2).len(), 1);
}

#[test]
fn lock_check_is_refused_when_the_holder_is_blocked_in_its_database() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let request = w.request();
    let check = CheckLocks {
        xid: t2,
        request,
        resource: "a".into(),
        locks: alloc::vec![LockKey::from(&b"1"[..])],
        shared: false,
        wait_limit_ms: 1_000,
        holds_local_locks: true,
    };
    w.apply(Command::CheckLocks(check));
    let reply = Reply::Refused(Rejection::HolderBlocked { holder: t1 });
    assert_eq!(blocked(&mut w, t1), [(Waiter::Request(t2, request), reply)]);
}

#[test]
fn writer_is_refused_when_one_shared_holder_is_blocked_in_its_database() {
    let mut w = World::new();
    let (reader, second, writer) = (w.begin(), w.begin(), w.begin());
    let shared = |registration: &mut RegisterBranch| {
        for lock in &mut registration.locks {
            lock.mode = LockMode::Shared;
        }
    };
    for xid in [reader, second] {
        let mut reads = w.registration(xid, "a", &["1"]);
        shared(&mut reads);
        assert!(registered(&w.apply(Command::RegisterBranch(reads))));
    }
    let waits = w.queue(writer, "a", &["1"]);
    assert_eq!(blocked(&mut w, second), [refused(&waits, second)]);
}

#[test]
fn waiter_without_local_locks_stays_queued_when_the_holder_is_blocked() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let mut waits = w.registration(t2, "a", &["1"]);
    waits.holds_local_locks = false;
    w.apply(Command::RegisterBranch(waits));
    assert_eq!(blocked(&mut w, t1), []);
    assert_eq!(w.state.waiting(t2).len(), 1);
}

#[test]
fn waiter_stays_queued_when_an_unrelated_transaction_is_blocked() {
    let mut w = World::new();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    w.branch(t2, "b", &["1"]);
    w.queue(t3, "a", &["1"]);
    assert_eq!(blocked(&mut w, t2), []);
    assert_eq!(blocked(&mut w, t3), [], "not its own request");
    assert_eq!(w.state.waiting(t3).len(), 1);
}

#[test]
fn waiter_for_the_parent_of_a_blocked_transaction_is_refused() {
    let mut w = World::new();
    let (parent, waiting) = (w.begin(), w.begin());
    w.branch(parent, "a", &["1"]);
    let nested = w.next_xid();
    assert_eq!(w.begin_reply(nested, 60_000, Some(parent)), Reply::Ok);
    let waits = w.queue(waiting, "a", &["1"]);
    // The parent's code waits for the nested transaction, so the parent's waiters are blocked too.
    assert_eq!(blocked(&mut w, nested), [refused(&waits, parent)]);
}

#[test]
fn blocked_report_does_not_propagate_through_a_decided_parent() {
    let mut w = World::new();
    let (outer, waiting) = (w.begin(), w.begin());
    w.branch(outer, "a", &["1"]);
    let (middle, inner) = (w.next_xid(), w.next_xid());
    assert_eq!(w.begin_reply(middle, 60_000, Some(outer)), Reply::Ok);
    assert_eq!(w.begin_reply(inner, 60_000, Some(middle)), Reply::Ok);
    w.roll_back(middle);
    w.answers();
    w.queue(waiting, "a", &["1"]);
    assert_eq!(blocked(&mut w, inner), []);
}

#[test]
fn waiter_for_two_blocked_transactions_is_refused_after_one_leaves_the_queue() {
    let mut w = World::new();
    let (outer, other, waiting) = (w.begin(), w.begin(), w.begin());
    let (middle, inner) = (w.next_xid(), w.next_xid());
    assert_eq!(w.begin_reply(middle, 60_000, Some(outer)), Reply::Ok);
    assert_eq!(w.begin_reply(inner, 60_000, Some(middle)), Reply::Ok);
    w.branch(inner, "a", &["1"]);
    w.branch(other, "a", &["2"]);
    w.branch(outer, "a", &["3"]);
    let first = w.queue(middle, "a", &["1", "2"]);
    // This request is queued behind `first` on row 2, and waits for `outer` on row 3.
    let second = w.queue(waiting, "a", &["2", "3"]);
    let answers = blocked(&mut w, inner);
    assert_eq!(answers, [refused(&first, inner), refused(&second, outer)]);
}

#[test]
fn cyclic_parent_chain_does_not_loop_forever() {
    let mut w = World::new();
    let (first, second) = (w.next_xid(), w.next_xid());
    assert_eq!(w.begin_reply(first, 60_000, Some(second)), Reply::Ok);
    assert_eq!(w.begin_reply(second, 60_000, Some(first)), Reply::Ok);
    assert_eq!(blocked(&mut w, first), []);
}

#[test]
fn blocked_report_for_an_unknown_or_decided_transaction_is_ignored() {
    let mut w = World::new();
    let (t1, t2) = (w.begin(), w.begin());
    w.branch(t1, "a", &["1"]);
    let never = w.next_xid();
    assert_eq!(blocked(&mut w, never), []);
    w.roll_back(t1);
    let mut waits = w.registration(t2, "a", &["1"]);
    waits.holds_local_locks = false;
    w.apply(Command::RegisterBranch(waits));
    assert_eq!(blocked(&mut w, t1), [], "it is decided");
    w.finish(t1, BranchId(1), Outcome::Finished);
    w.done(t2, BranchId(1));
    w.commit(t2);
    w.finish(t2, BranchId(1), Outcome::Finished);
    w.pass(limits::RETENTION_MS);
    w.expire_now();
    assert_eq!(w.state.whereabouts(t1), Whereabouts::Forgotten);
    assert_eq!(blocked(&mut w, t1), []);
}
