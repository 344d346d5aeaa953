//! Tests transactions that their callers identify by a key, as DTM clients do, and whose branches
//! the leader calls by URL.

use alloc::vec;

use super::*;

pub(crate) fn called(name: &str) -> CalledBranch {
    CalledBranch {
        resource: name.into(),
        mode: Mode::Tcc,
        payload: name.as_bytes().into(),
    }
}

/// Builds the begin of a transaction with the caller's `key`. Its two callback branches commit one
/// after the other once a status check (branch 3) has succeeded.
pub(crate) fn sample_begin(xid: Xid, process: ProcessId, key: &str) -> BeginKeyed {
    let status_check = StepPlan {
        name: "q".into(),
        resource: "u".into(),
        callback: true,
        input: Payload::default(),
        after: vec![],
        attempt_timeout_ms: 1_000,
        on_trouble: OnTrouble::Forward,
    };
    BeginKeyed {
        process,
        xid,
        name: "n".into(),
        timeout_ms: limits::NO_TIMEOUT_MS,
        keyed: Keyed {
            key: key.into(),
            content: 7,
            options: b"o"[..].into(),
            in_turn: true,
        },
        branches: vec![called("a"), called("b")],
        plan: Some(vec![status_check]),
    }
}

impl World {
    pub(super) fn begin_keyed(&mut self, key: &str, change: impl FnOnce(&mut BeginKeyed)) -> Reply {
        let mut begin = sample_begin(self.next_xid(), CLIENT, key);
        change(&mut begin);
        self.apply(Command::BeginKeyed(begin.into()))
    }

    pub(super) fn prepared(&mut self, key: &str) -> Xid {
        assert_eq!(self.begin_keyed(key, |_| ()), Reply::Ok);
        self.state
            .transaction_by_key(key)
            .expect("it is known")
            .xid()
    }
}

#[test]
fn transaction_with_callbacks_outlives_its_lease_and_commits_branches_in_order() {
    let mut w = World::new();
    let xid = w.prepared("k");
    w.pass(400 * u64::from(limits::MAX_TIMEOUT_MS));
    w.expire_now();
    assert_eq!(
        (w.status(xid), w.state.counts().workers),
        (Status::Active, 0)
    );
    w.finish(xid, BranchId(3), Outcome::Ran(Payload::default()));
    assert_eq!(w.orders(), [(xid, 1, Action::Commit, 1)]);
    assert_eq!(orders(&w.state.resume()), w.orders());
    assert_eq!(w.roll_back(xid), Reply::Decided(Decision::Commit, None));
    w.finish(xid, BranchId(1), Outcome::Finished);
    assert_eq!(w.orders(), [(xid, 2, Action::Commit, 1)]);
    w.finish(xid, BranchId(2), Outcome::Finished);
    assert_eq!(
        (w.status(xid), w.state.counts().payload_bytes),
        (Status::Committed, 0)
    );
}

#[test]
fn callers_key_identifies_one_transaction_until_its_retention_ends() {
    let mut w = World::new();
    w.begin_keyed("k", |begin| {
        (begin.branches, begin.plan) = (vec![], Some(vec![]))
    });
    let xid = w.prepared("k");
    assert_eq!((w.status(xid), w.orders()), (Status::Committed, vec![]));
    w.pass(limits::RETENTION_MS + limits::GRACE_MS);
    w.expire();
    // The worker's lease has expired by now as well, so acquire a new one.
    w.lease.ceiling_ms = 0;
    w.renew();
    assert_ne!(w.prepared("k"), xid);
}

#[test]
fn begin_with_a_key_creates_nothing_if_any_part_of_it_is_invalid() {
    let changes: [fn(&mut BeginKeyed); 4] = [
        |begin| begin.branches[1].mode = Mode::Message,
        |begin| begin.branches[1].payload = vec![0; limits::MAX_PAYLOAD_BYTES + 1][..].into(),
        |begin| {
            begin
                .plan
                .iter_mut()
                .flatten()
                .for_each(|step| step.after = vec![0])
        },
        |begin| begin.process = ProcessId(0),
    ];
    for change in changes {
        let mut w = World::new();
        let before = w.state.clone();
        assert!(matches!(w.begin_keyed("k", change), Reply::Refused(_)));
        assert_eq!(w.state, before);
    }
}

#[test]
fn callback_branch_is_added_once_and_only_before_the_decision() {
    let mut w = World::new();
    let (xid, request) = (w.prepared("k"), w.request());
    let add = |name| {
        Command::AddBranch(AddBranch {
            xid,
            request,
            branch: called(name),
        })
    };
    assert_eq!(
        [w.apply(add("c")), w.apply(add("c"))],
        [Reply::Ok, Reply::Ok]
    );
    assert_eq!(
        w.apply(add("d")),
        Reply::Refused(Rejection::DifferentContent)
    );
    w.roll_back(xid);
    assert_eq!(
        w.orders().len(),
        2,
        "the status check and the newest TCC branch are ordered"
    );
    assert_eq!(
        w.apply(add("c")),
        Reply::Refused(Rejection::AlreadyDecided(Decision::RollBack))
    );
}

#[test]
fn callback_options_can_change_until_the_end_but_commit_order_only_until_the_decision() {
    let mut w = World::new();
    let xid = w.prepared("k");
    let amend = |w: &mut World, options: &[u8], in_turn| {
        let options = options.into();
        let reply = w.apply(Command::AmendKeyed(AmendKeyed {
            xid,
            options,
            in_turn,
        }));
        assert_eq!(reply, Reply::Ok);
        let keyed = w.state.transaction(xid).and_then(Transaction::keyed);
        keyed.map(|keyed| (keyed.options.len(), keyed.in_turn))
    };
    assert_eq!(amend(&mut w, b"two", false), Some((3, false)));
    w.finish(xid, BranchId(3), Outcome::Ran(Payload::default()));
    assert_eq!(amend(&mut w, b"three", true), Some((5, false)));
    for id in [2, 1] {
        w.finish(xid, BranchId(id), Outcome::Finished);
    }
    assert_eq!(amend(&mut w, b"late", true), Some((0, false)));
    assert_eq!(w.state.counts().payload_bytes, 0);
}
