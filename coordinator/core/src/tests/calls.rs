//! Tests which attempts of a call a leader lets run.

use super::*;
use crate::calls::{Admission::*, CallAttempt, Calls};

fn attempt(xid: Xid, call: u64, attempt: u64) -> CallAttempt {
    CallAttempt { xid, call, attempt }
}

#[test]
fn call_belongs_to_one_attempt_until_that_releases_it() {
    let (mut w, mut calls) = (World::new(), Calls::default());
    let xid = w.begin();
    let (first, second) = (attempt(xid, 1, 1), attempt(xid, 1, 2));
    for (asking, expected) in [
        (first, Granted),
        (first, Granted),
        (second, Taken),
        (attempt(xid, 2, 2), Granted),
    ] {
        assert_eq!(calls.start(&w.state, asking), expected);
    }
    assert!(!calls.release(second) && calls.release(first));
    assert_eq!(calls.start(&w.state, second), Granted);
    assert!(!calls.release(first));
    w.commit(xid);
    assert_eq!(calls.start(&w.state, second), Ended);
}

#[test]
fn unlogged_begin_is_served_only_by_the_leader_that_received_it_first() {
    let (mut w, mut calls) = (World::new(), Calls::default());
    let logged = w.begin();
    let xid = w.next_xid();
    calls.note_session(xid.worker(), logged.get());
    assert_eq!(calls.start(&w.state, attempt(xid, 1, 1)), NotBegun);
    calls.note_begin(xid);
    // A second session with the same leader changes nothing.
    calls.note_session(xid.worker(), xid.get());
    assert_eq!(calls.start(&w.state, attempt(xid, 1, 1)), Granted);

    w.apply(Command::TakeOffice(TakeOffice::default()));
    w.pass(1);
    let mut calls = Calls::default();
    assert_eq!(calls.start(&w.state, attempt(logged, 1, 1)), Inherited);
    calls.note_session(xid.worker(), xid.get());
    calls.note_begin(xid);
    w.begin_reply(xid, 1_000, None);
    assert_eq!(calls.start(&w.state, attempt(xid, 1, 2)), Inherited);
    let fresh = w.begin();
    assert_eq!(calls.start(&w.state, attempt(fresh, 1, 1)), Granted);
}

#[test]
fn calls_are_limited_and_forgotten_after_the_decision() {
    let (mut w, mut calls) = (World::new(), Calls::default());
    let (full, other) = (w.begin(), w.begin());
    for call in 0..limits::MAX_CALLS as u64 {
        assert_eq!(calls.start(&w.state, attempt(full, call, 1)), Granted);
    }
    assert_eq!(calls.start(&w.state, attempt(full, u64::MAX, 1)), TooMany);
    w.roll_back(full);
    assert_eq!(calls.start(&w.state, attempt(other, 1, 1)), Granted);
    assert!(!calls.release(attempt(full, 0, 1)));
}
