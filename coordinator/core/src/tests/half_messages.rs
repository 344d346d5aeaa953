//! Tests that a half message never expires: it is kept until its sender reports whether the local
//! transaction committed.

use super::{
    messages::{ONLY, SHOP, message, shop},
    *,
};

impl World {
    pub(super) fn prepare_message(&mut self, topic: &str) -> Xid {
        let Message { topic, payload, .. } = message(topic, None);
        match self.apply(Command::PrepareMessage(PrepareMessage {
            topic,
            payload,
            ask_after_ms: 8_000,
        })) {
            Reply::MessagePrepared(xid) => xid,
            other => panic!("{other:?} does not answer a half message"),
        }
    }
}

#[test]
fn half_message_finished_in_time_gets_no_status_check() {
    let mut w = shop();
    let xid = w.prepare_message(SHOP);
    assert_eq!((w.orders(), w.state.resume()), (Vec::new(), Vec::new()));
    assert_eq!(w.finish(xid, ONLY, Outcome::Finished), Reply::Ok);
    w.pass(8_000);
    assert_eq!(orders(&w.expire_now()), []);
    assert_eq!(w.subscription("stock.reserve"), (0, 1, 0));
}

#[test]
fn half_message_whose_checks_fail_becomes_stuck_and_is_kept() {
    let mut w = shop();
    let xid = w.prepare_message(SHOP);
    w.pass(7_000);
    assert_eq!(orders(&w.expire_now()), []);
    for attempt in 1..=limits::RETRY_BUDGET {
        w.pass(limits::BACKOFF_CAP_MS);
        assert_eq!(orders(&w.expire_now()), [(xid, 1, Action::Commit, attempt)]);
        w.finish(xid, ONLY, Outcome::Failed(problem("the store is silent")));
        let confirmed = w.prepare_message(SHOP);
        w.finish(confirmed, ONLY, Outcome::Finished);
    }
    w.pass(365 * 24 * 3_600_000);
    w.expire_now();
    assert_eq!(w.status(xid), Status::Stuck(Decision::Commit));
    assert_eq!(w.branch_of(xid, ONLY).payload(), b"{}");
}
