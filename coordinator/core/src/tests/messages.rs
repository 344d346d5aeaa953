//! Tests message routing, ordering and undeliverable messages.

use std::vec;

use super::*;

pub(super) const SHOP: &str = "order.placed";

impl World {
    pub(super) fn subscribe(&mut self, topic: &str, name: &str) -> Reply {
        self.name_action(name);
        self.apply(Command::Subscribe(Subscribe {
            topic: topic.into(),
            name: name.into(),
        }))
    }

    pub(super) fn publish(&mut self, messages: Vec<Message>) -> Vec<Result<(), Rejection>> {
        match self.apply(Command::Publish(Publish { messages })) {
            Reply::Published(outcomes) => outcomes,
            other => panic!("{other:?} does not answer a publish"),
        }
    }

    /// Publishes one message and returns its XID.
    pub(super) fn send(&mut self, key: Option<&str>) -> Xid {
        assert_eq!(self.publish(vec![message(SHOP, key)]), [Ok(())]);
        let last = self.state.transactions_after(None).last();
        last.expect("it waits").xid()
    }

    pub(super) fn remove_subscription(&mut self, name: &str) -> Reply {
        self.apply(Command::RemoveSubscription(RemoveSubscription {
            name: name.into(),
            by: "ada".into(),
            reason: "the service is gone".into(),
        }))
    }

    pub(super) fn subscription(&self, name: &str) -> (usize, u64, u64) {
        let mut all = self.state.subscriptions();
        let (_, _, found) = all.find(|(_, known, _)| ***known == *name).expect("known");
        (found.waiting(), found.delivered(), found.dropped())
    }

    fn ordered(&self) -> Vec<(Xid, u32)> {
        let orders = self.orders().into_iter();
        orders.map(|(xid, branch, ..)| (xid, branch)).collect()
    }
}

pub(super) fn message(topic: &str, key: Option<&str>) -> Message {
    Message {
        topic: topic.into(),
        key: key.map(Into::into),
        payload: Payload::from(&b"{}"[..]),
        may_go_unheard: false,
    }
}

pub(super) fn shop() -> World {
    let mut w = World::new();
    assert_eq!(w.subscribe(SHOP, "stock.reserve"), Reply::Ok);
    w
}

pub(super) const ONLY: BranchId = BranchId(1);

#[test]
fn every_subscription_of_the_topic_gets_a_message() {
    let mut w = shop();
    w.subscribe(SHOP, "mail.send");
    w.subscribe("order.paid", "ship");
    assert_eq!(w.publish(vec![message(SHOP, None)]), [Ok(())]);
    let orders: Vec<_> = w
        .effects
        .iter()
        .map(|effect| match effect {
            Effect::Order(order) => (&*order.resource, order.mode, order.action, &*order.payload),
            other => panic!("{other:?} is no delivery"),
        })
        .collect();
    let delivery = |name| (name, Mode::Message, Action::Commit, &b"{}"[..]);
    assert_eq!(orders, [delivery("mail.send"), delivery("stock.reserve")]);
    assert_eq!(w.subscription("ship"), (0, 0, 0));
}

#[test]
fn delivered_message_is_forgotten_immediately() {
    let mut w = shop();
    let first = w.send(None);
    assert_eq!(w.status(first), Status::Committing);
    w.finish(first, ONLY, Outcome::Finished);
    assert_eq!(w.state.whereabouts(first), Whereabouts::Forgotten);
    assert_eq!(w.subscription("stock.reserve"), (0, 1, 0));
    assert_eq!(w.state.counts().committing, 0);
    let second = w.send(None);
    assert!(second > first);
    let next = Xid::new(second.get() + (1 << 13)).expect("the XID is in range");
    assert_eq!(w.state.whereabouts(next), Whereabouts::NotBegun);
    // A late outcome for the forgotten first message is not an error.
    let late = Command::FinishBranch(FinishBranch {
        xid: first,
        branch: ONLY,
        attempt: Attempt(1),
        epoch: w.state.epoch(),
        outcome: Outcome::Finished,
    });
    assert_eq!(w.apply(late), Reply::Ok);
}

#[test]
fn refused_message_does_not_affect_the_rest_of_its_batch() {
    let mut w = shop();
    let unheard = Message {
        may_go_unheard: true,
        ..message("order.lost", None)
    };
    let large = Message {
        payload: Payload::from(&vec![0; limits::MAX_MESSAGE_BYTES + 1][..]),
        ..message(SHOP, None)
    };
    let long = "k".repeat(limits::MAX_MESSAGE_KEY_BYTES + 1);
    let outcomes = w.publish(vec![
        message("order.lost", None),
        unheard,
        large,
        message("", None),
        message(SHOP, Some(&long)),
        message(SHOP, None),
    ]);
    let topic = "order.lost".into();
    assert_eq!(outcomes[0], Err(Rejection::NobodyListens { topic }));
    assert_eq!(outcomes[1], Ok(()));
    assert!(matches!(outcomes[2], Err(Rejection::TooLarge { .. })));
    assert!(matches!(outcomes[3], Err(Rejection::Malformed(_))));
    assert!(matches!(outcomes[4], Err(Rejection::TooLarge { .. })));
    assert_eq!(outcomes[5], Ok(()));
    assert_eq!(w.subscription("stock.reserve"), (1, 0, 0));
}

#[test]
fn refused_message_holds_back_later_messages_with_its_key() {
    let mut w = shop();
    let large = |key| Message {
        payload: Payload::from(&vec![0; limits::MAX_MESSAGE_BYTES + 1][..]),
        ..message(SHOP, Some(key))
    };
    let outcomes = w.publish(vec![
        message(SHOP, Some("a")),
        large("a"),
        message(SHOP, Some("a")),
        message(SHOP, Some("b")),
    ]);
    assert_eq!(outcomes[0], Ok(()));
    assert!(matches!(outcomes[1], Err(Rejection::TooLarge { .. })));
    assert_eq!(outcomes[2..], [Err(Rejection::BehindRefused), Ok(())]);
    // A refused message blocks later ones with its key only within the same request, because the
    // sender may have since dropped the oversized message.
    assert_eq!(w.publish(vec![message(SHOP, Some("a"))]), [Ok(())]);
}

#[test]
fn messages_with_the_same_key_are_delivered_one_at_a_time() {
    let mut w = shop();
    w.subscribe(SHOP, "mail.send");
    let (mail, stock) = (BranchId(1), BranchId(2));
    let first = w.send(Some("17"));
    assert_eq!(w.ordered(), [(first, 1), (first, 2)]);
    let second = w.send(Some("17"));
    assert_eq!(w.ordered(), []);
    let third = w.send(Some("17"));
    let other_key = w.send(Some("18"));
    assert_eq!(w.ordered().len(), 2, "of {other_key}");
    w.send(None);
    assert_eq!(w.ordered().len(), 2, "without a key there is no order");

    let held = w.state.transaction(third).expect("it waits");
    assert_eq!(w.state.held_back_by(held, &held.branches[1]), Some(first));
    w.finish(first, stock, Outcome::Finished);
    assert_eq!(w.ordered(), [(second, 2)], "mail.send still has the first");
    w.finish(second, stock, Outcome::Failed(problem("sold out")));
    assert_eq!(w.ordered(), []);
    w.expire();
    assert_eq!(w.ordered(), [(second, 2)]);
    w.finish(second, stock, Outcome::Stuck(problem("no such goods")));
    assert_eq!(
        w.ordered(),
        [],
        "a stuck message holds back later ones with its key"
    );
    w.finish(first, mail, Outcome::Finished);
    assert_eq!(w.ordered(), [(second, 1)], "for its subscription only");
    let skip = Command::Repair(Repair {
        xid: second,
        branch: None,
        verb: RepairVerb::Skip,
        by: "ada".into(),
        reason: "the goods are gone".into(),
    });
    assert_eq!(w.apply(skip), Reply::Repaired(vec![stock]));
    assert_eq!(w.ordered(), [(third, 2)]);
    assert_eq!(w.subscription("stock.reserve"), (3, 1, 1));
    w.finish(second, mail, Outcome::Finished);
    assert_eq!(
        w.status(second),
        Status::Committed,
        "a repaired message is retained"
    );
}

#[test]
fn new_leader_resends_only_deliveries_in_flight() {
    let mut w = shop();
    let first = w.send(Some("17"));
    w.send(Some("17"));
    w.apply(Command::TakeOffice(TakeOffice::default()));
    w.state = State::from_snapshot(&w.state.to_snapshot())
        .expect("a snapshot that was just written decodes");
    let owed = orders(&w.state.resume());
    assert_eq!(owed, [(first, 1, Action::Commit, 1)]);
}

#[test]
fn subscription_name_cannot_be_used_for_a_second_topic() {
    let mut w = shop();
    assert_eq!(w.subscribe(SHOP, "stock.reserve"), Reply::Ok);
    let topic = SHOP.into();
    assert_eq!(
        w.subscribe("order.paid", "stock.reserve"),
        Reply::Refused(Rejection::SubscribedToOther { topic })
    );
    assert!(matches!(
        w.subscribe("", "ship"),
        Reply::Refused(Rejection::Malformed(_))
    ));
    assert_eq!(
        w.subscribe(SHOP, "a"),
        Reply::Refused(Rejection::ResourceIsDatabase)
    );
    let unnamed = Command::Subscribe(Subscribe {
        topic: SHOP.into(),
        name: "never-named".into(),
    });
    assert_eq!(w.apply(unnamed), Reply::Refused(Rejection::ResourceUnknown));
    let forget = Command::ForgetResource(ForgetResource {
        resource: "stock.reserve".into(),
        by: "ada".into(),
        reason: "a mistake".into(),
    });
    assert_eq!(
        w.apply(forget.clone()),
        Reply::Refused(Rejection::ResourceIsSubscription)
    );
    w.remove_subscription("stock.reserve");
    assert_eq!(w.apply(forget), Reply::Ok);
}

#[test]
fn removing_a_subscription_drops_its_pending_messages() {
    let mut w = shop();
    w.subscribe(SHOP, "mail.send");
    let (first, second) = (w.send(Some("17")), w.send(Some("17")));
    w.finish(first, BranchId(1), Outcome::Finished);
    let removed = w.remove_subscription("stock.reserve");
    assert_eq!(removed, Reply::SubscriptionRemoved { dropped: 2 });
    assert_eq!(w.ordered(), [], "no further delivery is ordered");
    let dropped = w.branch_of(first, BranchId(2));
    assert_eq!(dropped.status(), BranchStatus::Dropped);
    assert_eq!(w.status(first), Status::Committed);
    assert_eq!(
        w.state.transaction(first).expect("listed").repairs().len(),
        1
    );
    assert_eq!(w.status(second), Status::Committing, "mail.send gets it");
    assert_eq!(
        w.remove_subscription("stock.reserve"),
        Reply::Refused(Rejection::SubscriptionUnknown)
    );
    w.finish(second, BranchId(1), Outcome::Finished);
    assert_eq!(w.subscription("mail.send"), (0, 2, 0));
    let nameless = Command::RemoveSubscription(RemoveSubscription {
        name: "mail.send".into(),
        by: " ".into(),
        reason: "gone".into(),
    });
    assert!(matches!(
        w.apply(nameless),
        Reply::Refused(Rejection::Malformed(_))
    ));
}

#[test]
fn removing_a_subscription_retains_a_bounded_number_of_dropped_messages() {
    let mut w = shop();
    let more = limits::MAX_DROPPED_KNOWN + 10;
    let messages = vec![message(SHOP, None); more];
    w.apply_unchecked(Command::Publish(Publish { messages }));
    let removed = w.remove_subscription("stock.reserve");
    let dropped = more as u64;
    assert_eq!(removed, Reply::SubscriptionRemoved { dropped });
    let known = w.state.counts().committed;
    assert_eq!(known, limits::MAX_DROPPED_KNOWN as u64);
}

#[test]
fn full_subscription_refuses_messages_until_one_is_delivered() {
    let mut w = shop();
    let messages = vec![message(SHOP, None); limits::MAX_WAITING_MESSAGES];
    w.apply_unchecked(Command::Publish(Publish { messages }));
    let full = Err(Rejection::SubscriptionFull {
        subscription: "stock.reserve".into(),
    });
    let publish = |w: &mut World, message| {
        let messages = vec![message];
        w.apply_unchecked(Command::Publish(Publish { messages }))
    };
    let reply = publish(&mut w, message(SHOP, None));
    assert_eq!(reply, Reply::Published(vec![full]));
    let first = w.state.transactions_after(None).next().expect("one").xid();
    w.apply_unchecked(Command::FinishBranch(FinishBranch {
        xid: first,
        branch: ONLY,
        attempt: Attempt(1),
        epoch: w.state.epoch(),
        outcome: Outcome::Finished,
    }));
    let reply = publish(&mut w, message(SHOP, None));
    assert_eq!(reply, Reply::Published(vec![Ok(())]));
}

#[test]
fn subscription_backlog_is_limited_in_bytes() {
    let mut w = shop();
    let large = Message {
        payload: Payload::from(&vec![0; limits::MAX_MESSAGE_BYTES][..]),
        ..message(SHOP, None)
    };
    let fits = limits::MAX_WAITING_BYTES as usize / limits::MAX_MESSAGE_BYTES;
    let messages = vec![large; fits + 1];
    let reply = w.apply_unchecked(Command::Publish(Publish { messages }));
    let Reply::Published(outcomes) = reply else {
        panic!("{reply:?} does not answer a publish");
    };
    assert!(outcomes[..fits].iter().all(Result::is_ok));
    assert!(matches!(
        outcomes[fits],
        Err(Rejection::SubscriptionFull { .. })
    ));
}

#[test]
fn worker_id_reserved_for_messages_is_never_leased() {
    let mut w = shop();
    let message = w.send(None).worker();
    for client in 0..u64::from(WorkerId::MAX.0) + 10 {
        let lease = Command::LeaseWorker(LeaseWorker {
            process: ProcessId(1_000 + client),
            name: "front".into(),
            worker: None,
        });
        match w.apply_unchecked(lease) {
            Reply::Leased(lease) => assert_ne!(lease.worker, message),
            reply => assert_eq!(reply, Reply::Refused(Rejection::NoWorkerLeft)),
        }
    }
    check_invariants(&w.state);
}

#[test]
fn first_subscription_is_refused_until_a_worker_id_is_free() {
    let mut w = World::new();
    for client in 0..u64::from(WorkerId::MAX.0) {
        let lease = Command::LeaseWorker(LeaseWorker {
            process: ProcessId(1_000 + client),
            name: "front".into(),
            worker: None,
        });
        assert!(matches!(w.apply_unchecked(lease), Reply::Leased(_)));
    }
    let refused = w.subscribe(SHOP, "ship");
    assert_eq!(refused, Reply::Refused(Rejection::NoWorkerLeft));
    // Let a client begin a transaction far ahead of the clock, then free its worker id.
    let (process, worker) = (ProcessId(1_000), WorkerId(1));
    let ceiling = w.state.workers[&worker].ceiling_ms;
    let bits = (ceiling - 1) << 22 | u64::from(worker.0);
    let last = Xid::new(bits).expect("it is above zero");
    w.apply(Command::Begin(Begin {
        process,
        xid: last,
        name: "order".into(),
        timeout_ms: 1_000,
        parent: None,
    }));
    w.roll_back(last);
    w.apply(Command::EndLease(EndLease { process, worker }));
    w.pass(limits::MIN_LEASE_RANGE_MS);
    assert_eq!(w.subscribe(SHOP, "ship"), Reply::Ok);
    let first = w.send(None);
    assert_eq!(first.worker(), worker);
    assert!(first > last, "its XIDs go on growing");
}

#[test]
fn message_xids_increase_when_the_clock_is_set_back() {
    let mut w = shop();
    w.pass(100_000);
    let mut last = w.send(None);
    for set_back in [0, 0, 90_000, 50_000, 0] {
        w.clock_set_back = set_back;
        let next = w.send(None);
        assert!(next > last);
        last = next;
    }
    let messages = vec![message(SHOP, None); 2_000];
    w.publish(messages);
    let all = w.state.transactions_after(None).count();
    assert_eq!(all, 2_006, "XIDs carry over into the next millisecond");
}

#[test]
fn full_message_backlog_does_not_block_new_transactions() {
    let mut w = World::new();
    for at in 0..6 {
        w.subscribe(SHOP, &alloc::format!("stock.{at}"));
    }
    let messages = vec![message(SHOP, None); limits::MAX_WAITING_MESSAGES];
    let reply = w.apply_unchecked(Command::Publish(Publish { messages }));
    let Reply::Published(outcomes) = reply else {
        panic!("{reply:?} does not answer a publish");
    };
    assert_eq!(outcomes.last(), Some(&Err(Rejection::MessagesFull)));
    let xid = w.next_xid();
    let begin = Command::Begin(Begin {
        process: CLIENT,
        xid,
        name: "order".into(),
        timeout_ms: 1_000,
        parent: None,
    });
    assert_eq!(w.apply_unchecked(begin), Reply::Ok);
}
