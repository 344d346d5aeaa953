use accede_proto::Xid;

use super::plan::{
    Guard::{self, BlockAndSavepoint, Savepoint},
    Next::{self, Probe, Run},
    Situation,
    WaitPlace::{self, Inside, Outside},
};
use crate::postgres::held::{
    Access, Isolation, Modes,
    connection::{
        Place,
        local::{Local, Status},
    },
};

/// Runs a check on the situation that some words describe. Without any, the read is the first
/// statement of a batch on the client's own session.
fn situation<T>(words: &str, check: impl FnOnce(Situation<'_>) -> T) -> T {
    let xid = Xid::from_u64(1).unwrap();
    let mut local = Local::default();
    let mut modes = Modes::default();
    let mut held_level = None;
    for word in words.split_whitespace() {
        match word {
            "held" => {
                local.place = Some(Place::Held(xid));
                held_level = Some(Isolation::ReadCommitted);
            }
            "peer" => local.place = Some(Place::Peer(xid)),
            "block" => local.status = Status::Open,
            "failed" => local.status = Status::Failed,
            "wrapped" => local.is_wrapped = true,
            "read" => local.access = Access::Read,
            "called" => local.access = Access::Call,
            "written" => local.access = Access::Write,
            "set" => local.settings.is_changed = true,
            "now()" => local.effects.reads_start_time = true,
            "read-only" => modes.is_read_only = Some(true),
            "repeatable" => modes.isolation = Some(Isolation::RepeatableRead),
            "--isolation" => held_level = Some(Isolation::RepeatableRead),
            "aside" | "portal" => {}
            _ => panic!("unknown word {word}"),
        }
    }
    check(Situation {
        local: &local,
        modes,
        server: local.place.unwrap_or(Place::Own),
        held_level,
        is_aside: words.contains("aside"),
        has_portals: words.contains("portal"),
    })
}

#[test]
fn read_is_probed_only_if_it_could_see_the_new_row() {
    let cases: [(_, Next); _] = [
        ("", Probe),
        ("held block written", Probe),
        ("block read-only", Probe),
        ("block repeatable", Run),
        ("held block --isolation", Run),
        ("held failed", Run),
    ];
    for (words, expected) in cases {
        assert_eq!(situation(words, |it| it.next()), expected, "{words}");
    }
}

#[test]
fn probe_never_ends_or_fails_the_statements_before_it() {
    for (words, expected) in [
        ("", Guard::None),
        ("aside block read", Guard::None),
        ("held", Savepoint),
        ("block", Savepoint),
        ("wrapped written", Savepoint),
        ("written", BlockAndSavepoint),
        ("set", BlockAndSavepoint),
        ("portal", BlockAndSavepoint),
    ] {
        assert_eq!(situation(words, |it| it.guard()), expected, "{words}");
    }
}

#[test]
fn read_waits_outside_its_transaction_if_that_can_continue_unchanged() {
    let cases: [(_, WaitPlace); _] = [
        ("held", Inside),
        ("aside block", Inside),
        ("held block read", Outside),
        ("held block called set now()", Outside),
        ("held block written", Inside),
        ("block read", Outside),
        ("block read set", Inside),
        ("block read now()", Inside),
        ("block called", Inside),
        ("block called read-only", Outside),
    ];
    for (words, expected) in cases {
        assert_eq!(situation(words, |it| it.wait_place()), expected, "{words}");
    }
}

#[test]
fn evidence_never_splits_an_implicit_transaction() {
    for (words, ends_batch, expected) in [
        ("", true, true),
        ("", false, false),
        ("written", true, false),
        ("block written", false, true),
        ("held written", false, true),
        ("held failed", true, false),
        ("peer", true, false),
    ] {
        let allows = situation(words, |it| it.allows_evidence(ends_batch));
        assert_eq!(allows, expected, "{words}, {ends_batch}");
    }
}
