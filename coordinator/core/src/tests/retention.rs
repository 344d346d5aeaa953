//! Tests the retention of ended transactions and its configuration.

use super::*;

fn ended(w: &mut World, count: usize) -> Vec<Xid> {
    let begun: Vec<Xid> = (0..count).map(|_| w.begin()).collect();
    for xid in &begun {
        assert_eq!(w.commit(*xid), Reply::Decided(Decision::Commit, None));
    }
    begun
}

fn elect_leader(w: &mut World, ms: u64, transactions: u64) {
    let retention = Retention { ms, transactions };
    let reply = w.apply(Command::TakeOffice(TakeOffice { retention }));
    assert!(matches!(reply, Reply::InOffice(_)));
    w.pass(limits::GRACE_MS);
}

#[test]
fn new_leaders_retention_applies_from_its_first_entry() {
    let mut w = World::new();
    assert_eq!(w.state.retention(), Retention::default());
    let first = ended(&mut w, 1)[0];
    elect_leader(&mut w, 20_000, 1_000);
    w.renew();
    w.expire_now();
    assert_eq!(w.state.whereabouts(first), Whereabouts::Known);
    w.pass(20_000 - limits::GRACE_MS);
    w.expire_now();
    assert_eq!(w.state.whereabouts(first), Whereabouts::Forgotten);
}

#[test]
fn longer_retention_applies_to_already_ended_transactions() {
    let mut w = World::new();
    let first = ended(&mut w, 1)[0];
    elect_leader(&mut w, 2 * limits::RETENTION_MS, 1_000);
    w.pass(limits::RETENTION_MS);
    w.expire_now();
    assert_eq!(w.state.whereabouts(first), Whereabouts::Known);
    w.pass(limits::RETENTION_MS);
    w.expire_now();
    assert_eq!(w.state.whereabouts(first), Whereabouts::Forgotten);
}

#[test]
fn lower_retention_limit_forgets_the_oldest_transactions_in_batches() {
    let mut w = World::new();
    let more = limits::EXPIRE_BATCH + 10;
    let known = limits::MIN_RETENTION_TRANSACTIONS as usize;
    // Use `apply_unchecked`: checking the invariants after so many entries would be slow.
    let mut last = w.begin();
    w.commit(last);
    let mut all = alloc::vec![last];
    for _ in 1..known + more {
        last = Xid::new(last.get() + (1 << 13)).expect("the XID is in range");
        let commands = [
            Command::Begin(Begin {
                process: CLIENT,
                xid: last,
                name: "".into(),
                timeout_ms: 1,
                parent: None,
            }),
            Command::Commit(Commit { xid: last }),
        ];
        for command in commands {
            w.apply_unchecked(command);
        }
        all.push(last);
    }
    elect_leader(&mut w, limits::RETENTION_MS, known as u64);
    assert_eq!(w.state.counts().committed as usize, known + more);
    assert_eq!(
        w.state.next_deadline(),
        Some(w.state.now().plus(limits::GRACE_MS))
    );
    assert_eq!(w.apply(Command::Expire), Reply::MoreIsDue);
    assert_eq!(w.state.counts().committed as usize, known + 10);
    w.expire_now();
    assert_eq!(w.state.counts().committed as usize, known);
    assert_eq!(w.state.whereabouts(all[more - 1]), Whereabouts::Forgotten);
    assert_eq!(w.state.whereabouts(all[more]), Whereabouts::Known);
    // At the retention limit, each transaction that ends evicts the oldest ended one.
    let next = Xid::new(last.get() + (1 << 13)).expect("the XID is in range");
    assert_eq!(w.begin_reply(next, 60_000, None), Reply::Ok);
    w.commit(next);
    assert_eq!(w.state.counts().committed as usize, known);
    assert_eq!(w.state.whereabouts(all[more]), Whereabouts::Forgotten);
}

#[test]
fn out_of_range_retention_is_clamped() {
    let mut w = World::new();
    elect_leader(&mut w, 0, 0);
    let least = Retention {
        ms: limits::MIN_RETENTION_MS,
        transactions: limits::MIN_RETENTION_TRANSACTIONS,
    };
    assert_eq!(w.state.retention(), least);
    elect_leader(&mut w, u64::MAX, u64::MAX);
    let most = Retention {
        ms: limits::MAX_RETENTION_MS,
        transactions: limits::MAX_RETENTION_TRANSACTIONS,
    };
    assert_eq!(w.state.retention(), most);
}

#[test]
fn entry_without_retention_settings_decodes_to_the_legacy_values() {
    let batch = codec::decode_batch(&[1, 0, 0, 1, 1]).expect("an old entry");
    let retention = Retention {
        ms: 600_000,
        transactions: 100_000,
    };
    let first = Command::TakeOffice(TakeOffice { retention });
    assert_eq!(batch.commands, [first]);

    let mut w = World::new();
    elect_leader(&mut w, 30_000, 2_000);
    let back = State::from_snapshot(&w.state.to_snapshot())
        .expect("a snapshot that was just written decodes");
    assert_eq!(back.retention(), w.state.retention());
}

/// Builds the state from which the golden snapshots of versions 1 and 2 were taken.
fn as_in_version_2() -> World {
    let mut w = World::without_actions();
    let (t1, t2, t3) = (w.begin(), w.begin(), w.begin());
    w.branch(t1, "a", &["1", "2"]);
    w.branch(t3, "b", &["1"]);
    w.queue(t2, "a", &["2", "3"]);
    let early = w.next_xid();
    w.queue(early, "a", &["4"]);
    w.roll_back(t3);
    w
}

/// Extends the version 2 state with an action and a payload, which version 3 added.
fn as_in_version_3() -> World {
    let mut w = as_in_version_2();
    assert_eq!(w.name_action("freeze"), Reply::Ok);
    let xid = w.begin();
    let freeze = w.action(xid, Mode::Tcc, "freeze");
    assert!(registered(&w.apply(Command::RegisterBranch(freeze))));
    w
}

#[test]
fn a_snapshot_of_version_2_is_read() {
    let old = include_bytes!("../../tests/golden/snapshot-v2.bin");
    assert_eq!(old[0], 2);
    assert_eq!(
        State::from_snapshot(old),
        Ok(without_times(as_in_version_2()))
    );
}

#[test]
fn a_snapshot_of_version_3_is_read() {
    let old = include_bytes!("../../tests/golden/snapshot-v3.bin");
    assert_eq!(old[0], 3);
    assert_eq!(
        State::from_snapshot(old),
        Ok(without_times(as_in_version_3()))
    );
}

/// Extends the version 3 state with a pre-committed 3PC branch, which version 4 added.
fn as_in_version_4() -> World {
    let mut w = as_in_version_3();
    let xid = w.begin();
    let freeze = w.action(xid, Mode::ThreePhase, "freeze");
    assert!(registered(&w.apply(Command::RegisterBranch(freeze))));
    w.done(xid, BranchId(1));
    w.commit(xid);
    w
}

#[test]
fn a_snapshot_of_version_4_is_read() {
    let old = include_bytes!("../../tests/golden/snapshot-v4.bin");
    assert_eq!(old[0], 4);
    assert_eq!(
        State::from_snapshot(old),
        Ok(without_times(as_in_version_4()))
    );
}

/// Extends the version 4 state with subscriptions and messages, which version 5 added.
fn as_in_version_5() -> World {
    let mut w = as_in_version_4();
    for name in ["ship", "mail.send"] {
        assert_eq!(w.subscribe("order.placed", name), Reply::Ok);
    }
    let keyed = super::messages::message("order.placed", Some("17"));
    w.publish(alloc::vec![keyed.clone(), keyed]);
    w.remove_subscription("ship");
    w
}

#[test]
fn a_snapshot_of_version_5_is_read() {
    let old = include_bytes!("../../tests/golden/snapshot-v5.bin");
    assert_eq!(old[0], 5);
    assert_eq!(
        State::from_snapshot(old),
        Ok(without_times(as_in_version_5()))
    );
}

fn as_in_version_6() -> World {
    let mut w = as_in_version_5();
    assert_eq!(
        w.subscribe_url("order.paid", "partner", "http://h/"),
        Reply::Ok
    );
    w.prepare_message("order.placed");
    w
}

/// Clears the timelines, which snapshots before version 7 did not contain.
fn without_times(mut w: World) -> State {
    for xid in w
        .state
        .transactions_after(None)
        .map(Transaction::xid)
        .collect::<Vec<_>>()
    {
        let transaction = w.state.transactions.get_mut(xid).expect("it was listed");
        transaction.decided = None;
        for branch in &mut transaction.branches {
            branch.times = BranchTimes::default();
        }
    }
    w.state
}

#[test]
fn a_snapshot_of_version_6_is_read() {
    let old = include_bytes!("../../tests/golden/snapshot-v6.bin");
    assert_eq!(old[0], 6);
    assert_eq!(
        State::from_snapshot(old),
        Ok(without_times(as_in_version_6()))
    );
}

#[test]
fn a_snapshot_of_version_7_is_read() {
    let mut w = as_in_version_6();
    super::timeline::run_traced_transaction(&mut w);
    let old = include_bytes!("../../tests/golden/snapshot-v7.bin");
    assert_eq!(old[0], 7);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_8_is_read() {
    let mut w = as_in_version_6();
    w.prepared("order-17");
    let old = include_bytes!("../../tests/golden/snapshot-v8.bin");
    assert_eq!(old[0], 8);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_9_is_read() {
    let mut w = as_in_version_6();
    let (lock, _) = w.lock("job", Sharing::Permits(1), 5_000, None);
    w.lock("job", Sharing::Shared, 0, None);
    let (work, _) = w.begin_named("work", Some(lock));
    w.claim(work, "k", 7);
    w.commit_with(work, b"result");
    w.begin_named("open", Some(lock));
    w.begin_named("without a lock", Some(work));
    w.numbers("invoice", 10, 0);
    let old = include_bytes!("../../tests/golden/snapshot-v9.bin");
    assert_eq!(old[0], 9);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_10_is_read() {
    let mut w = as_in_version_6();
    w.apply(Command::RaiseLevel(6));
    let (begun, early) = (w.begin(), w.next_xid());
    // The first request is granted, the second waits for its row, and the third waits for its
    // transaction's begin.
    for (xid, row) in [(begun, "9"), (begun, "1"), (early, "8")] {
        let register = w.registration(xid, "a", &[row]);
        w.owned(register);
    }
    let old = include_bytes!("../../tests/golden/snapshot-v10.bin");
    assert_eq!(old[0], 10);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_11_is_read() {
    let mut w = World::at_level_5();
    w.apply(Command::RaiseLevel(7));
    assert_eq!(w.subscribe(messages::SHOP, "stock.reserve"), Reply::Ok);
    w.configure(4, 1_000, 3);
    w.apply(Command::ExpectRelay("a".into()));
    let failing = w.send(None);
    w.fail(failing);
    let old = include_bytes!("../../tests/golden/snapshot-v11.bin");
    assert_eq!(old[0], 11);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_12_is_read() {
    let mut w = as_in_version_6();
    let wall = WallTime(WallTime::XID_EPOCH.0 + 100_000);
    w.state.skip_lost_xids(wall);
    let old = include_bytes!("../../tests/golden/snapshot-v12.bin");
    assert_eq!(old[0], 12);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_13_is_read() {
    let mut w = World::at_level_5();
    w.apply(Command::RaiseLevel(10));
    let (open, delegated) = (w.begin(), w.begin());
    for xid in [open, delegated] {
        w.hold(xid, "a", false);
        w.hold(xid, "b", true);
    }
    w.hold(open, "a", false);
    w.commit(delegated);
    w.finish(delegated, BranchId(1), Outcome::Prepared);
    let parked = w.next_xid();
    w.hold(parked, "a", false);
    let old = include_bytes!("../../tests/golden/snapshot-v13.bin");
    assert_eq!(old[0], 13);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_14_is_read() {
    let mut w = World::at_level_5();
    w.apply(Command::RaiseLevel(12));
    let xid = w.begin();
    w.apply(Command::NameClient(xid, "orders at 10.0.0.7".into()));
    let place = crate::Place {
        addresses: ["db:5432/shop".into()].into(),
        instance: "a".into(),
        origin: "b".into(),
        server: "c".into(),
        copies: ["d".into()].into(),
    };
    w.apply(Command::PlaceDatabase([7; 16], place.into()));
    w.apply(Command::NoteRewind(w.state.epoch()));
    assert!(w.state.is_rewound());
    let old = include_bytes!("../../tests/golden/snapshot-v14.bin");
    assert_eq!(old[0], 14);
    assert_eq!(State::from_snapshot(old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_15_is_read() {
    let mut w = World::at_level_5();
    w.apply(Command::RaiseLevel(13));
    let older = w.begin();
    w.apply(Command::SetProofKey([7; 32]));
    w.apply(Command::SetProofKey([8; 32]));
    let (usual, waived) = (w.begin(), w.begin());
    w.apply(Command::WaiveProof(waived));
    assert_eq!(w.state.proof_key(), Some([7; 32]));
    let needs_proof = |xid| w.state.transaction(xid).map(Transaction::needs_proof);
    assert_eq!(
        [older, usual, waived].map(needs_proof),
        [false, true, false].map(Some)
    );
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/snapshot-v15.bin");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, w.state.to_snapshot()).expect("it can be written");
    }
    let old = std::fs::read(path).expect("it is there");
    assert_eq!(old[0], 15);
    assert_eq!(State::from_snapshot(&old), Ok(w.state));
}

#[test]
fn a_snapshot_of_version_1_is_read() {
    let old = include_bytes!("../../tests/golden/snapshot-v1.bin");
    assert_eq!(old[0], 1);
    assert_eq!(
        State::from_snapshot(old),
        Ok(without_times(as_in_version_2()))
    );
}
