//! Tests binding and reusing resource names.

use super::*;

fn forget(w: &mut World, name: &str) -> Reply {
    w.apply(Command::ForgetResource(ForgetResource {
        resource: name.into(),
        by: "ada".into(),
        reason: "the database was thrown away".into(),
    }))
}

fn bind(w: &mut World, name: &str, id: u8) -> Reply {
    w.apply(Command::BindResource(BindResource {
        resource: name.into(),
        database: [id; 16],
    }))
}

/// Builds the expected refusal to free a resource name that the transaction `by` still needs.
fn needed(by: Xid) -> Reply {
    Reply::Refused(Rejection::ResourceNeeded { by })
}

#[test]
fn unused_resource_name_can_be_freed_and_reused() {
    let mut w = World::new();
    assert!(matches!(
        bind(&mut w, "a", 9),
        Reply::Refused(Rejection::ResourceMismatch { .. })
    ));
    assert_eq!(forget(&mut w, "a"), Reply::Ok);
    assert!(w.effects.is_empty());
    assert_eq!(w.name_action("a"), Reply::Ok);
    assert_eq!(forget(&mut w, "a"), Reply::Ok);
    assert_eq!(bind(&mut w, "a", 9), Reply::Ok);
    // An action's name can be reused too, here for the database that was formerly named "a".
    assert_eq!(forget(&mut w, "freeze"), Reply::Ok);
    assert_eq!(bind(&mut w, "freeze", 1), Reply::Ok);
}

#[test]
fn resource_name_cannot_be_freed_while_it_has_unfinished_branches() {
    let mut w = World::new();
    let xid = w.begin();
    let registration = w.registration(xid, "a", &["1"]);
    w.apply(Command::RegisterBranch(registration));
    assert_eq!(forget(&mut w, "a"), needed(xid), "registered");
    w.apply(Command::BranchDone(BranchDone {
        xid,
        branch: BranchId(1),
    }));
    assert_eq!(forget(&mut w, "a"), needed(xid), "done");
    w.roll_back(xid);
    assert_eq!(forget(&mut w, "a"), needed(xid), "an order is owed");
    w.finish(xid, BranchId(1), Outcome::Stuck(problem("changed")));
    assert_eq!(forget(&mut w, "a"), needed(xid), "stuck, with its row lock");
    assert_eq!(
        forget(&mut w, "b"),
        Reply::Ok,
        "the transaction has no branch on b"
    );
    w.finish(xid, BranchId(1), Outcome::Finished);
    assert_eq!(forget(&mut w, "a"), Reply::Ok);
}

#[test]
fn withdrawn_branch_does_not_prevent_freeing_its_resource_name() {
    let mut w = World::new();
    let xid = w.begin();
    let registration = w.registration(xid, "a", &["1"]);
    let request = registration.request;
    w.apply(Command::RegisterBranch(registration));
    w.apply(Command::WithdrawBranch(WithdrawBranch { xid, request }));
    assert_eq!(forget(&mut w, "a"), Reply::Ok);
    let late = w.registration(xid, "a", &["1"]);
    let late = w.apply(Command::RegisterBranch(late));
    assert_eq!(late, Reply::Refused(Rejection::ResourceUnknown));
}

#[test]
fn request_waiting_for_its_begin_prevents_freeing_its_resource_name() {
    let mut w = World::new();
    let early = w.next_xid();
    let registration = w.registration(early, "a", &["1"]);
    w.apply(Command::RegisterBranch(registration));
    assert_eq!(forget(&mut w, "a"), needed(early));
    w.expire();
    assert_eq!(forget(&mut w, "a"), Reply::Ok, "the begin never came");
}

#[test]
fn unstarted_saga_step_prevents_freeing_its_action_name() {
    let mut w = World::new();
    let xid = w.begin();
    let step = |name: &str, place: &str, after: &[u16]| StepPlan {
        name: name.into(),
        resource: place.into(),
        callback: false,
        input: Payload::default(),
        after: after.to_vec(),
        attempt_timeout_ms: 1_000,
        on_trouble: OnTrouble::Backward { attempts: 1 },
    };
    let request = w.request();
    let started = w.apply(Command::StartSaga(StartSaga {
        xid,
        request,
        steps: alloc::vec![step("one", "freeze", &[]), step("two", "ship", &[0])],
        commit_when_done: true,
    }));
    assert!(matches!(started, Reply::Waiting(_)), "{started:?}");
    assert_eq!(forget(&mut w, "ship"), needed(xid));
    w.roll_back(xid);
    assert_eq!(forget(&mut w, "ship"), Reply::Ok, "it never starts");
    assert_eq!(forget(&mut w, "freeze"), needed(xid), "it is compensated");
}

#[test]
fn freeing_a_resource_name_requires_a_known_name_an_operator_and_a_reason() {
    let mut w = World::new();
    let unknown = forget(&mut w, "unheard-of");
    assert_eq!(unknown, Reply::Refused(Rejection::ResourceUnknown));
    for (by, reason) in [(" ", "x"), ("ada", "")] {
        let forget = w.apply(Command::ForgetResource(ForgetResource {
            resource: "a".into(),
            by: by.into(),
            reason: reason.into(),
        }));
        assert!(matches!(forget, Reply::Refused(Rejection::Malformed(_))));
    }
}
