//! Tests named locks and the transactions under them.

use super::*;
use crate::limits::{EXPIRE_BATCH, LEASE_TTL_MS, MAX_LOCK_DEPTH};

const LOST: Reply = Reply::Decided(Decision::RollBack, Some(RollBackReason::LockLost));
const COMMITTED: Reply = Reply::Decided(Decision::Commit, None);

impl World {
    pub(super) fn begin_named(&mut self, name: &str, under: Option<Xid>) -> (Xid, Reply) {
        let xid = self.next_xid();
        let begin = Begin {
            process: CLIENT,
            xid,
            name: name.into(),
            timeout_ms: 60_000,
            parent: None,
        };
        let reply = self.apply(match under {
            Some(lock) => Command::BeginUnderLock(BeginUnderLock { begin, lock }),
            None => Command::Begin(begin),
        });
        (xid, reply)
    }

    pub(super) fn lock(
        &mut self,
        name: &str,
        sharing: Sharing,
        term_ms: u32,
        under: Option<Xid>,
    ) -> (Xid, Reply) {
        let (xid, _) = self.begin_named(name, under);
        let reply = self.apply(Command::TakeLock(TakeLock {
            xid,
            sharing,
            wait_ms: 30_000,
            term_ms,
        }));
        (xid, reply)
    }

    fn held(&mut self, name: &str, sharing: Sharing) -> Xid {
        let (xid, reply) = self.lock(name, sharing, 0, None);
        assert!(matches!(reply, Reply::LockHeld { .. }), "{reply:?}");
        xid
    }

    fn queued(&mut self, name: &str, sharing: Sharing) -> Xid {
        let (xid, reply) = self.lock(name, sharing, 0, None);
        assert_eq!(
            reply,
            Reply::Waiting(Waiter::Request(xid, TakeLock::REQUEST))
        );
        xid
    }

    fn under(&mut self, lock: Xid) -> Xid {
        self.begin_named("work", Some(lock)).0
    }

    fn token(&self, lock: Xid) -> Option<u64> {
        self.state.transaction(lock)?.token()
    }
}

#[test]
fn lock_is_granted_in_order_with_increasing_tokens_despite_clock_changes() {
    let mut w = World::new();
    let first = w.held("job", Sharing::Exclusive);
    let [second, third] = [(); 2].map(|()| w.queued("job", Sharing::Exclusive));
    w.held("other", Sharing::Exclusive);
    let before = w.token(first);
    w.clock_set_back = 3_000;
    assert_eq!(w.commit(first), COMMITTED);
    let token = w
        .token(second)
        .expect("the first waiter is granted the lock");
    assert_eq!(
        w.answers(),
        [(
            Waiter::Request(second, TakeLock::REQUEST),
            Reply::LockHeld { token }
        )]
    );
    assert!(Some(token) > before && w.token(third).is_none());
    assert_eq!(
        w.state.whereabouts(first),
        Whereabouts::Forgotten,
        "a released lock is not retained"
    );
    let again = TakeLock {
        xid: second,
        sharing: Sharing::Exclusive,
        wait_ms: 0,
        term_ms: 0,
    };
    assert_eq!(w.apply(Command::TakeLock(again)), Reply::LockHeld { token });
}

#[test]
fn readers_share_a_lock_and_the_lowest_permit_count_applies() {
    let mut w = World::new();
    let readers = [(); 2].map(|()| w.held("book", Sharing::Shared));
    let (writer, late_reader) = (
        w.queued("book", Sharing::Exclusive),
        w.queued("book", Sharing::Shared),
    );
    for reader in readers {
        assert_eq!(w.token(writer), None);
        w.commit(reader);
    }
    assert!(w.token(writer).is_some() && w.token(late_reader).is_none());

    let narrow = w.held("pool", Sharing::Permits(2));
    w.held("pool", Sharing::Permits(3));
    let waiting = [(); 3].map(|()| w.queued("pool", Sharing::Permits(3)));
    w.commit(narrow);
    assert_eq!(
        waiting.map(|xid| w.token(xid).is_some()),
        [true, true, false]
    );
}

#[test]
fn lost_lock_is_handed_over_only_after_the_transactions_under_it_are_undone() {
    let mut w = World::new();
    let (lock, _) = w.lock("job", Sharing::Exclusive, 1_000, None);
    let (work, next) = (w.under(lock), w.queued("job", Sharing::Exclusive));
    let branch = w.branch(work, "a", &["7"]);
    w.pass(900);
    assert!(matches!(
        w.apply(Command::RenewLock(RenewLock { xid: lock })),
        Reply::LockHeld { .. }
    ));
    w.pass(900);
    w.expire_now();
    assert_eq!(w.status(lock), Status::Active);
    w.expire();
    assert_eq!((w.commit(work), w.token(next)), (LOST, None));
    assert_eq!(
        w.apply(Command::RenewLock(RenewLock { xid: lock })),
        Reply::Refused(Rejection::AlreadyDecided(Decision::RollBack))
    );
    w.finish(work, branch, Outcome::Finished);
    assert!(w.token(next).is_some());
    assert_eq!(w.status(lock), Status::RolledBack);
}

#[test]
fn transaction_under_a_lock_cannot_commit_once_the_holders_lease_has_ended() {
    let mut w = World::new();
    let lock = w.held("job", Sharing::Exclusive);
    let work: Vec<Xid> = (0..EXPIRE_BATCH + 2).map(|_| w.under(lock)).collect();
    w.pass(LEASE_TTL_MS.into());
    assert_eq!(w.apply(Command::Expire), Reply::MoreIsDue);
    let last = work[EXPIRE_BATCH + 1];
    assert_eq!((w.status(last), w.commit(last)), (Status::Active, LOST));
}

#[test]
fn transaction_cannot_commit_after_its_named_lock_is_released() {
    let mut w = World::new();
    let lock = w.held("job", Sharing::Exclusive);
    let (plain, alone, nested) = (w.under(lock), w.under(lock), w.next_xid());
    w.begin_reply(nested, 60_000, Some(plain));
    let kept_open = RegisterBranch {
        mode: Mode::Xa,
        can_keep_open: true,
        ..w.registration(alone, "a", &[])
    };
    w.apply(Command::RegisterBranch(kept_open));
    w.commit(lock);
    for work in [plain, alone, nested] {
        assert_eq!(w.commit(work), LOST);
    }
    w.finish(alone, BranchId(1), Outcome::Finished);
    assert_eq!(w.state.whereabouts(lock), Whereabouts::Forgotten);
    let late = w.under(lock);
    assert_eq!(w.commit(late), LOST);
}

#[test]
fn lock_is_reentrant_and_deadlocks_are_refused() {
    let mut w = World::new();
    let (a, b) = (
        w.held("a", Sharing::Exclusive),
        w.held("b", Sharing::Shared),
    );
    let waits = w.queued("a", Sharing::Exclusive);
    let (again, reply) = w.lock("a", Sharing::Shared, 0, Some(a));
    assert_eq!(
        Some(reply),
        w.token(a).map(|token| Reply::LockHeld { token })
    );
    let work = w.under(again);
    assert_eq!(
        (w.commit(work), w.commit(again), w.token(waits)),
        (COMMITTED, COMMITTED, None)
    );
    let is_deadlock = |(_, reply)| matches!(reply, Reply::Refused(Rejection::Deadlock { .. }));
    assert!(
        is_deadlock(w.lock("b", Sharing::Exclusive, 0, Some(b))),
        "a reader cannot become the writer"
    );
    assert!(!is_deadlock(w.lock("b", Sharing::Exclusive, 0, Some(a))));
    assert!(is_deadlock(w.lock("a", Sharing::Exclusive, 0, Some(b))));
}

#[test]
fn invalid_lock_requests_are_refused() {
    let mut w = World::new();
    let is_refused = |reply| {
        matches!(
            reply,
            Reply::Refused(Rejection::Malformed(_) | Rejection::TooLarge { .. })
        )
    };
    for (name, sharing, term_ms) in [
        ("", Sharing::Exclusive, 0),
        ("job", Sharing::Permits(0), 0),
        ("job", Sharing::Permits(u32::MAX), 0),
        ("job", Sharing::Exclusive, u32::MAX),
    ] {
        assert!(
            is_refused(w.lock(name, sharing, term_ms, None).1),
            "{name:?} {sharing:?} {term_ms}"
        );
    }
    let mut lock = w.held("job", Sharing::Exclusive);
    assert!(is_refused(w.try_register(lock, "a", &["7"])));
    for _ in 0..MAX_LOCK_DEPTH {
        lock = w.lock("job", Sharing::Exclusive, 0, Some(lock)).0;
    }
    assert!(is_refused(w.begin_named("work", Some(lock)).1));
}
