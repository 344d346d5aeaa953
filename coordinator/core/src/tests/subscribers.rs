//! Tests URL subscriptions and dropping messages that a subscriber cannot handle.

use super::{
    messages::{ONLY, SHOP, message, shop},
    *,
};

impl World {
    pub(super) fn subscribe_url(&mut self, topic: &str, name: &str, url: &str) -> Reply {
        let subscribe = Subscribe {
            topic: topic.into(),
            name: name.into(),
        };
        self.apply(Command::SubscribeUrl(SubscribeUrl {
            subscribe,
            url: url.into(),
        }))
    }
}

#[test]
fn subscription_is_served_by_agents_or_a_url_but_not_both() {
    let mut w = shop();
    for url in ["http://old/", "http://new/"] {
        assert_eq!(w.subscribe_url(SHOP, "partner", url), Reply::Ok);
    }
    for refused in [
        w.subscribe_url(SHOP, "stock.reserve", "http://h/"),
        w.subscribe_url("order.paid", "partner", "http://h/"),
        w.subscribe_url("", "nobody", "http://h/"),
        w.subscribe(SHOP, "partner"),
    ] {
        assert!(matches!(refused, Reply::Refused(_)), "{refused:?}");
    }
    assert_eq!(w.state.url_of("partner"), Some(&"http://new/".into()));
    w.remove_subscription("partner");
    for free in ["partner", "nobody"] {
        assert_eq!(w.subscribe_url("order.paid", free, "http://h/"), Reply::Ok);
    }
}

#[test]
fn dropping_a_message_and_notifying_its_sender_are_atomic() {
    let mut w = shop();
    let xid = w.send(None);
    let drop = Command::DropMessage(DropMessage {
        xid,
        branch: ONLY,
        by: "ada".into(),
        reason: "sold out".into(),
        notice: Some(message("back", None).into()),
    });
    assert_eq!(w.apply(drop.clone()), Reply::Refused(Rejection::NotStuck));
    w.finish(xid, ONLY, Outcome::Stuck(problem("sold out")));
    let unheard = Rejection::NobodyListens {
        topic: "back".into(),
    };
    assert_eq!(w.apply(drop.clone()), Reply::Refused(unheard));
    assert_eq!(w.subscription("stock.reserve"), (1, 0, 0));
    w.subscribe("back", "order.cancel");
    assert_eq!(w.apply(drop.clone()), Reply::Repaired([ONLY].into()));
    assert_eq!(w.apply(drop), Reply::Refused(Rejection::NotStuck));
    assert_eq!(w.subscription("stock.reserve"), (0, 0, 1));
    assert_eq!(w.subscription("order.cancel"), (1, 0, 0));
}
