//! Tests that a subscriber that is down is distinguished from a single message that the subscriber
//! cannot handle.

use std::vec;

use super::{
    messages::{ONLY, SHOP, message, shop},
    *,
};

impl World {
    pub(super) fn configure(&mut self, concurrency: u32, timeout_ms: u32, attempts: u32) -> Reply {
        self.apply(Command::ConfigureSubscription(ConfigureSubscription {
            name: "stock.reserve".into(),
            settings: DeliverySettings {
                concurrency,
                timeout_ms,
                attempts,
            },
        }))
    }

    /// Fails the current delivery attempt, and advances time until the next one is ordered.
    pub(super) fn fail(&mut self, xid: Xid) {
        self.finish(xid, ONLY, Outcome::Failed(problem("500")));
        self.pass(limits::BACKOFF_CAP_MS);
        self.expire_now();
    }

    fn deliver_another(&mut self) {
        let xid = self.send(None);
        self.finish(xid, ONLY, Outcome::Finished);
    }
}

#[test]
fn no_message_gets_stuck_while_all_deliveries_fail() {
    let mut w = shop();
    w.deliver_another();
    let all = [w.send(None), w.send(Some("a")), w.send(Some("b"))];
    for _ in 0..3 * limits::RETRY_BUDGET {
        all.into_iter().for_each(|xid| w.fail(xid));
    }
    for xid in all {
        assert_eq!(w.branch_of(xid, ONLY).failures(), 1);
        w.finish(xid, ONLY, Outcome::Finished);
    }
    assert_eq!(w.subscription("stock.reserve"), (0, 4, 0));
}

#[test]
fn failing_message_uses_up_its_attempts_while_others_succeed() {
    for (attempts, budget) in [(0, limits::RETRY_BUDGET), (2, 2), (40, 40)] {
        let mut w = shop();
        assert_eq!(w.configure(0, 0, attempts), Reply::Ok);
        let poison = w.send(None);
        w.fail(poison);
        w.deliver_another();
        for _ in 1..budget {
            assert_eq!(w.status(poison), Status::Committing);
            w.fail(poison);
        }
        assert_eq!(w.status(poison), Status::Stuck(Decision::Commit));
    }
}

#[test]
fn failures_of_an_already_failing_message_stop_counting_when_the_subscriber_goes_down() {
    let mut w = shop();
    let early = w.send(None);
    w.fail(early);
    w.deliver_another();
    w.fail(early);
    let late = w.send(None);
    w.fail(late);
    (0..2 * limits::RETRY_BUDGET).for_each(|_| w.fail(early));
    assert_eq!(w.branch_of(early, ONLY).failures(), 2);
}

#[test]
fn subscriber_outage_uses_up_attempts_at_format_level_6() {
    let mut w = World::at_level_5();
    w.apply(Command::RaiseLevel(6));
    w.subscribe(SHOP, "stock.reserve");
    let xid = w.send(None);
    (0..limits::RETRY_BUDGET).for_each(|_| w.fail(xid));
    assert_eq!(w.status(xid), Status::Stuck(Decision::Commit));
}

#[test]
fn failing_message_can_be_dropped_with_a_notice_to_its_sender_only_between_attempts() {
    let mut w = shop();
    w.subscribe("back", "order.cancel");
    let drop = |xid, compensates: bool| {
        Command::DropMessage(DropMessage {
            xid,
            branch: ONLY,
            by: "ada".into(),
            reason: "malformed".into(),
            notice: compensates.then(|| message("back", None).into()),
        })
    };
    let (first, second) = (w.send(None), w.send(None));
    assert_eq!(
        w.apply(drop(first, false)),
        Reply::Refused(Rejection::NotStuck)
    );
    w.fail(first);
    assert_eq!(
        w.apply(drop(first, true)),
        Reply::Refused(Rejection::NotStuck)
    );
    assert_eq!(w.apply(drop(first, false)), Reply::Repaired(vec![ONLY]));
    w.finish(second, ONLY, Outcome::Failed(problem("500")));
    assert_eq!(w.apply(drop(second, true)), Reply::Repaired(vec![ONLY]));
    assert_eq!(w.subscription("stock.reserve"), (0, 0, 2));
}

#[test]
fn full_subscription_blocks_its_topic_only_after_a_grace_period() {
    let mut w = shop();
    let publish = |w: &mut World, count| {
        let messages = vec![message(SHOP, None); count];
        w.apply_unchecked(Command::Publish(Publish { messages }))
    };
    publish(&mut w, limits::MAX_WAITING_MESSAGES);
    w.apply_unchecked(Command::Subscribe(Subscribe {
        topic: SHOP.into(),
        name: "ship".into(),
    }));
    w.pass(limits::OVERFILL_MS - 1);
    assert_eq!(publish(&mut w, 1), Reply::Published(vec![Ok(())]));
    w.pass(1);
    let subscription = "stock.reserve".into();
    let full = Err(Rejection::SubscriptionFull { subscription });
    assert_eq!(publish(&mut w, 1), Reply::Published(vec![full]));
}

#[test]
fn invalid_delivery_settings_are_refused() {
    let mut w = shop();
    for (concurrency, timeout_ms, attempts) in [(1_025, 0, 0), (0, u32::MAX, 0), (0, 0, 1)] {
        let reply = w.configure(concurrency, timeout_ms, attempts);
        assert!(matches!(reply, Reply::Refused(_)), "{reply:?}");
    }
    w.remove_subscription("stock.reserve");
    assert_eq!(
        w.configure(1, 0, 0),
        Reply::Refused(Rejection::SubscriptionUnknown)
    );
}

#[test]
fn database_that_sent_messages_is_expected_to_have_a_relay_until_its_name_is_freed() {
    let mut w = shop();
    let unknown = w.apply(Command::ExpectRelay("freeze".into()));
    assert_eq!(unknown, Reply::Refused(Rejection::ResourceUnknown));
    assert_eq!(w.apply(Command::ExpectRelay("a".into())), Reply::Ok);
    assert!(w.state.relayed().contains("a"));
    w.apply(Command::ForgetResource(ForgetResource {
        resource: "a".into(),
        by: "ada".into(),
        reason: "retired".into(),
    }));
    assert!(w.state.relayed().is_empty());
}
