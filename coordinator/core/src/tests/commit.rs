//! Tests the path from begin through registration to commit.

use super::*;

#[test]
fn commit_sends_an_order_to_every_branch_and_releases_row_locks() {
    let mut w = World::new();
    let xid = w.begin();
    let a = w.branch(xid, "a", &["1"]);
    let b = w.branch(xid, "b", &["1"]);
    assert_eq!(w.commit(xid), Reply::Decided(Decision::Commit, None));
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::Commit, 1), (xid, 2, Action::Commit, 1)]
    );
    assert_eq!(
        w.state.counts().row_locks,
        0,
        "a commit frees its locks at the decision"
    );
    assert_eq!(w.status(xid), Status::Committing);
    w.finish(xid, b, Outcome::Finished);
    assert_eq!(w.status(xid), Status::Committing);
    w.finish(xid, a, Outcome::Finished);
    assert_eq!(w.status(xid), Status::Committed);
    let ended = Effect::Ended {
        xid,
        decision: Decision::Commit,
    };
    assert!(w.effects.contains(&ended));
}

#[test]
fn a_transaction_without_branches_ends_with_its_decision() {
    let mut w = World::new();
    let xid = w.begin();
    assert_eq!(w.commit(xid), Reply::Decided(Decision::Commit, None));
    assert_eq!(w.status(xid), Status::Committed);
    assert_eq!(
        w.commit(xid),
        Reply::Decided(Decision::Commit, None),
        "a retry gets the same reply"
    );
    assert_eq!(
        w.roll_back(xid),
        Reply::Decided(Decision::Commit, None),
        "never reverts"
    );
}

#[test]
fn commit_waits_until_a_registered_branch_reports_its_local_commit() {
    let mut w = World::new();
    let xid = w.begin();
    let branch = w.register(xid, "a", &["1"]);
    let waiting = Reply::Waiting(Waiter::Commit(xid));
    assert_eq!(w.commit(xid), waiting);
    assert_eq!(
        w.commit(xid),
        waiting,
        "a retry waits with the original request"
    );
    assert_eq!(
        w.try_register(xid, "b", &["1"]),
        Reply::Refused(Rejection::CommitAsked),
        "nothing joins once commit was asked"
    );
    assert_eq!(w.done(xid, branch), Reply::Ok);
    let decided = Reply::Decided(Decision::Commit, None);
    assert_eq!(w.answers(), [(Waiter::Commit(xid), decided)]);
    assert_eq!(w.orders(), [(xid, 1, Action::Commit, 1)]);
}

#[test]
fn commit_request_ends_in_rollback_if_a_branch_never_reports_its_local_commit() {
    let mut w = World::new();
    let xid = w.begin();
    w.branch(xid, "a", &["1"]);
    let silent = w.register(xid, "b", &["1"]);
    w.commit(xid);
    w.expire();
    let reason = RollBackReason::BranchUnfinished(silent);
    let decided = Reply::Decided(Decision::RollBack, Some(reason));
    assert_eq!(w.answers(), [(Waiter::Commit(xid), decided.clone())]);
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::RollBack, 1), (xid, 2, Action::RollBack, 1)]
            .into_iter()
            .rev()
            .collect::<Vec<_>>()
    );
    assert_eq!(w.commit(xid), decided);
}

#[test]
fn commit_ignores_a_withdrawn_branch() {
    let mut w = World::new();
    let xid = w.begin();
    w.branch(xid, "a", &["1"]);
    let registration = w.registration(xid, "b", &["1"]);
    assert!(registered(
        &w.apply(Command::RegisterBranch(registration.clone()))
    ));
    w.commit(xid);
    let withdraw = Command::WithdrawBranch(WithdrawBranch {
        xid,
        request: registration.request,
    });
    assert_eq!(w.apply(withdraw.clone()), Reply::Ok);
    assert_eq!(w.status(xid), Status::Committing);
    assert_eq!(
        w.orders(),
        [(xid, 1, Action::Commit, 1)],
        "only the branch that is done"
    );
    assert_eq!(w.apply(withdraw), Reply::Ok, "a repeat is fine");
}

#[test]
fn request_withdrawn_before_the_begin_is_refused_on_arrival() {
    let mut w = World::new();
    let xid = w.next_xid();
    let registration = w.registration(xid, "a", &["1"]);
    let withdraw = WithdrawBranch {
        xid,
        request: registration.request,
    };
    assert_eq!(w.apply(Command::WithdrawBranch(withdraw)), Reply::Ok);
    let reply = w.apply(Command::RegisterBranch(registration.clone()));
    assert_eq!(reply, Reply::Waiting(waiter(&registration)));
    assert_eq!(w.begin_reply(xid, 1_000, None), Reply::Ok);
    let refused = Reply::Refused(Rejection::Withdrawn);
    assert_eq!(w.answers(), [(waiter(&registration), refused)]);
}

#[test]
fn retry_gets_the_same_reply_and_different_content_is_refused() {
    let mut w = World::new();
    let xid = w.begin();
    let registration = w.registration(xid, "a", &["1"]);
    let first = w.apply(Command::RegisterBranch(registration.clone()));
    // The retry's reply repeats the original time limit for the local commit (`give_up_ms`),
    // because the agent counts that limit from its first request.
    w.pass(700);
    assert_eq!(
        w.apply(Command::RegisterBranch(registration.clone())),
        first
    );
    assert_eq!(
        w.state.transaction(xid).map(|t| t.branches().len()),
        Some(1)
    );
    let other = RegisterBranch {
        locks: alloc::vec![LockKey::from(&b"2"[..]).into()],
        ..registration.clone()
    };
    let reply = w.apply(Command::RegisterBranch(other));
    assert_eq!(reply, Reply::Refused(Rejection::DifferentContent));
    let check = CheckLocks {
        xid,
        request: registration.request,
        resource: registration.resource,
        locks: registration
            .locks
            .into_iter()
            .map(|lock| lock.key)
            .collect(),
        shared: false,
        wait_limit_ms: 0,
        holds_local_locks: true,
    };
    assert_eq!(
        w.apply(Command::CheckLocks(check)),
        Reply::Refused(Rejection::DifferentContent)
    );
    assert_eq!(
        w.begin_reply(xid, 60_000, None),
        Reply::Ok,
        "a begin sent again"
    );
}

#[test]
fn decided_transaction_refuses_new_branches() {
    let mut w = World::new();
    let xid = w.begin();
    w.branch(xid, "a", &["1"]);
    w.commit(xid);
    let reply = w.try_register(xid, "a", &["2"]);
    assert_eq!(
        reply,
        Reply::Refused(Rejection::AlreadyDecided(Decision::Commit))
    );
}

#[test]
fn xids_not_yet_begun_and_no_longer_retained_get_different_refusals() {
    let mut w = World::new();
    let never = w.next_xid();
    assert_eq!(w.commit(never), Reply::Refused(Rejection::NotBegun));
    let xid = w.begin();
    w.commit(xid);
    assert_eq!(
        w.commit(never),
        Reply::Refused(Rejection::Forgotten),
        "an XID below the highest begun one counts as forgotten"
    );
    w.pass(limits::RETENTION_MS);
    w.expire_now();
    assert_eq!(w.state.transaction(xid), None);
    assert_eq!(w.commit(xid), Reply::Refused(Rejection::Forgotten));
    assert_eq!(w.roll_back(xid), Reply::Refused(Rejection::Forgotten));
    assert_eq!(
        w.try_register(xid, "a", &["1"]),
        Reply::Refused(Rejection::Forgotten)
    );
    assert_eq!(
        w.done(xid, BranchId(1)),
        Reply::Ok,
        "a late report for a forgotten transaction is accepted"
    );
}

#[test]
fn oldest_ended_transaction_is_forgotten_at_the_retention_limit() {
    let mut w = World::new();
    // Bypass `World::apply`: checking the invariants after so many entries would take minutes.
    let mut effects = Effects::new();
    let mut apply = |state: &mut State, index: usize, command| {
        let at = state.now();
        let wall = WallTime(WallTime::XID_EPOCH.0 + at.0);
        let entry = Entry {
            index: 100 + index as u64,
            at,
            wall,
            command,
        };
        effects.clear();
        state.apply(entry, &mut effects)
    };
    let first = w.begin();
    w.commit(first);
    let mut last = first;
    for i in 0..limits::RETENTION_TRANSACTIONS as usize {
        last = Xid::new(last.get() + (1 << 13)).expect("the XID is in range");
        let begin = Begin {
            process: CLIENT,
            xid: last,
            name: "".into(),
            timeout_ms: 1,
            parent: None,
        };
        assert_eq!(apply(&mut w.state, i, Command::Begin(begin)), Reply::Ok);
        apply(&mut w.state, i, Command::Commit(Commit { xid: last }));
    }
    assert_eq!(w.state.counts().committed, limits::RETENTION_TRANSACTIONS);
    assert_eq!(
        w.state.whereabouts(first),
        Whereabouts::Forgotten,
        "the oldest transaction is forgotten"
    );
    assert_eq!(w.state.whereabouts(last), Whereabouts::Known);
}

#[test]
fn requests_that_arrive_before_the_begin_wait_for_it() {
    let mut w = World::new();
    let xid = w.next_xid();
    let early = w.queue(xid, "a", &["1"]);
    let gone = w.queue(xid, "a", &["2"]);
    let withdraw = WithdrawBranch {
        xid,
        request: gone.request,
    };
    assert_eq!(w.apply(Command::WithdrawBranch(withdraw)), Reply::Ok);
    assert_eq!(w.begin_reply(xid, 60_000, None), Reply::Ok);
    let answers: BTreeMap<_, _> = w.answers().into_iter().collect();
    assert!(registered(&answers[&waiter(&early)]));
    let branches = w.state.transaction(xid).expect("begun").branches();
    let statuses: Vec<_> = branches.iter().map(Branch::status).collect();
    assert_eq!(
        statuses,
        [BranchStatus::Registered, BranchStatus::Withdrawn]
    );
}

#[test]
fn request_waiting_for_a_begin_that_never_arrives_is_refused() {
    let mut w = World::new();
    let xid = w.next_xid();
    let early = w.queue(xid, "a", &["1"]);
    let shorter_wait = RegisterBranch {
        wait_limit_ms: early.wait_limit_ms / 2,
        ..early.clone()
    };
    let repeated = w.apply(Command::RegisterBranch(shorter_wait));
    assert_eq!(
        repeated,
        Reply::Waiting(waiter(&early)),
        "a retry is not parked twice"
    );
    w.pass(limits::PARK_MS);
    w.expire_now();
    assert_eq!(
        w.answers(),
        [(waiter(&early), Reply::Refused(Rejection::NotBegun))]
    );
}

#[test]
fn oversized_or_malformed_requests_are_refused() {
    let mut w = World::new();
    let xid = w.begin();
    let long = "x".repeat(limits::MAX_LOCK_KEY_BYTES + 1);
    let too_large = |reply| matches!(reply, Reply::Refused(Rejection::TooLarge { .. }));
    assert!(too_large(w.try_register(xid, "a", &[&long])));
    let many: Vec<String> = (0..=limits::MAX_LOCKS_PER_BRANCH)
        .map(|i| std::format!("{i:08}"))
        .collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert!(too_large(w.try_register(xid, "a", &many)));
    assert!(too_large(w.try_register(
        xid,
        &"r".repeat(limits::MAX_NAME_BYTES + 1),
        &[]
    )));
    let unsorted = w.try_register(xid, "a", &["2", "1"]);
    assert!(matches!(unsorted, Reply::Refused(Rejection::Malformed(_))));
    let twice = w.try_register(xid, "a", &["1", "1"]);
    assert!(matches!(twice, Reply::Refused(Rejection::Malformed(_))));
    assert_eq!(
        w.try_register(xid, "c", &["1"]),
        Reply::Refused(Rejection::ResourceUnknown)
    );
    let next = w.next_xid();
    assert!(matches!(
        w.begin_reply(next, 0, None),
        Reply::Refused(Rejection::Malformed(_))
    ));
    assert!(too_large(w.begin_reply(
        next,
        limits::MAX_TIMEOUT_MS + 1,
        None
    )));
}

#[test]
fn registration_beyond_the_branch_limit_is_refused() {
    let mut w = World::new();
    let xid = w.begin();
    for i in 0..limits::MAX_BRANCHES {
        let mut registration = w.registration(xid, "a", &[]);
        registration.request.sequence = i as u64;
        let entry = Entry {
            index: 50 + i as u64,
            at: w.state.now(),
            wall: WallTime(0),
            command: Command::RegisterBranch(registration),
        };
        assert!(registered(&w.state.apply(entry, &mut Vec::new())));
    }
    let limit = limits::MAX_BRANCHES as u64;
    let mut registration = w.registration(xid, "a", &[]);
    registration.request.process = ProcessId(99);
    let reply = w.apply(Command::RegisterBranch(registration));
    assert_eq!(reply, Reply::Refused(Rejection::TooManyBranches { limit }));
}

#[test]
fn resource_names_bind_to_databases_one_to_one() {
    let mut w = World::new();
    let mut bind = |resource: &str, id: u8| {
        w.apply(Command::BindResource(BindResource {
            resource: resource.into(),
            database: [id; 16],
        }))
    };
    assert_eq!(bind("a", 1), Reply::Ok, "a repeat");
    for (name, id) in [("a", 3), ("c", 1)] {
        let mismatch = Rejection::ResourceMismatch {
            resource: "a".into(),
            database: [1; 16],
        };
        assert_eq!(bind(name, id), Reply::Refused(mismatch));
    }
}
