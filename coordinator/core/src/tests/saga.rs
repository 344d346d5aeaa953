//! Tests that saga steps run in order and are compensated in reverse.

use std::{format, vec};

use super::*;

/// Builds a step for the action "ship" with three attempts.
pub(super) fn step(name: &str, after: &[u16]) -> StepPlan {
    StepPlan {
        name: name.into(),
        resource: "ship".into(),
        callback: false,
        input: Payload::from(name.as_bytes()),
        after: after.to_vec(),
        attempt_timeout_ms: 2_000,
        on_trouble: OnTrouble::Backward { attempts: 3 },
    }
}

/// Builds a plan that runs the steps `a`, `b` and `c` in sequence.
fn chain() -> Vec<StepPlan> {
    vec![step("a", &[]), step("b", &[0]), step("c", &[1])]
}

impl World {
    pub(super) fn plan(&mut self, xid: Xid, steps: Vec<StepPlan>, commit: bool) -> StartSaga {
        StartSaga {
            xid,
            request: self.request(),
            steps,
            commit_when_done: commit,
        }
    }

    fn start(&mut self, xid: Xid, steps: Vec<StepPlan>, commit: bool) -> StartSaga {
        let plan = self.plan(xid, steps, commit);
        let reply = self.apply(Command::StartSaga(plan.clone()));
        assert_eq!(reply, Reply::Waiting(awaited(&plan)));
        plan
    }

    fn again(&mut self, plan: &StartSaga) -> Reply {
        self.apply(Command::StartSaga(plan.clone()))
    }

    fn ran(&mut self, xid: Xid, branch: u32, result: &str) -> Reply {
        let result = Payload::from(result.as_bytes());
        self.finish(xid, BranchId(branch), Outcome::Ran(result))
    }

    /// Returns the saga steps for which the last command sent orders, each with the order's action
    /// and attempt number.
    fn ordered_steps(&self) -> Vec<(String, Action, u32)> {
        let orders = self.effects.iter().filter_map(|effect| match effect {
            Effect::Order(o) => Some((o.step.as_ref()?.name.to_string(), o.action, o.attempt.0)),
            _ => None,
        });
        orders.collect()
    }

    fn order_of(&self, name: &str) -> Order {
        let order = self.effects.iter().find_map(|effect| match effect {
            Effect::Order(o) if o.step.as_ref().is_some_and(|s| *s.name == *name) => Some(o),
            _ => None,
        });
        order.expect("it is ordered").clone()
    }
}

fn awaited(plan: &StartSaga) -> Waiter {
    Waiter::Request(plan.xid, plan.request)
}

fn runs(names: &[&str]) -> Vec<(String, Action, u32)> {
    let run = |name: &&str| (String::from(*name), Action::Run, 1);
    names.iter().map(run).collect()
}

fn results(of: &[(&str, &str)]) -> Vec<StepResult> {
    let result = |(step, result): &(&str, &str)| StepResult {
        step: (*step).into(),
        result: Payload::from(result.as_bytes()),
    };
    of.iter().map(result).collect()
}

#[test]
fn steps_run_in_sequence_and_the_saga_commits_automatically() {
    let mut w = World::new();
    let xid = w.begin();
    let plan = w.start(xid, chain(), true);
    assert_eq!(w.ordered_steps(), runs(&["a"]));
    let order = w.order_of("a");
    assert_eq!((order.mode, order.agent), (Mode::Saga, ProcessId(0)));
    assert_eq!((&*order.payload, order.was_done), (&b"a"[..], false));
    assert_eq!(w.state.counts().payload_bytes, 3);
    w.ran(xid, 1, "one");
    assert_eq!(w.ordered_steps(), runs(&["b"]));
    assert_eq!(w.again(&plan), Reply::Waiting(awaited(&plan)));
    w.ran(xid, 2, "");
    let order = w.order_of("c");
    let step = order.step.expect("it is a step");
    // The step's order also carries the results of the steps that it depends on indirectly.
    assert_eq!(step.results, results(&[("a", "one"), ("b", "")]));
    assert_eq!((step.attempt_timeout_ms, step.result), (2_000, None));
    w.ran(xid, 3, "three");
    let done = Reply::SagaDone(
        results(&[("a", "one"), ("b", ""), ("c", "three")]),
        Some(Decision::Commit),
    );
    assert_eq!(w.answers(), [(awaited(&plan), done.clone())]);
    assert_eq!(w.orders(), [], "a commit leaves steps nothing to do");
    assert_eq!(w.status(xid), Status::Committed);
    assert_eq!(w.again(&plan), done, "a retry gets the same reply");
    assert_eq!(w.state.counts().payload_bytes, 8, "the results are kept");
}

#[test]
fn independent_steps_run_concurrently() {
    let mut w = World::new();
    let xid = w.begin();
    let steps = vec![
        step("a", &[]),
        step("b", &[]),
        step("c", &[0]),
        step("d", &[0, 1]),
        step("e", &[2]),
    ];
    w.start(xid, steps, true);
    assert_eq!(w.ordered_steps(), runs(&["a", "b"]));
    w.ran(xid, 1, "A");
    assert_eq!(w.ordered_steps(), runs(&["c"]));
    w.ran(xid, 3, "C");
    assert_eq!(w.ordered_steps(), runs(&["e"]));
    let step = w.order_of("e").step.expect("it is a step");
    assert_eq!(step.results, results(&[("a", "A"), ("c", "C")]));
    w.ran(xid, 2, "B");
    assert_eq!(w.ordered_steps(), runs(&["d"]));
    // Steps are compensated in the reverse of their start order: d, e, c, b, a.
    w.finish(xid, BranchId(5), Outcome::Refused(problem("sold out")));
    let mut compensated = vec![];
    while let [(_, branch, action, _)] = w.orders()[..] {
        assert_eq!(action, Action::RollBack);
        compensated.push(branch);
        w.finish(xid, BranchId(branch), Outcome::Finished);
    }
    assert_eq!(compensated, [5, 4, 3, 2, 1]);
    assert_eq!(w.status(xid), Status::RolledBack);
}

#[test]
fn refused_step_causes_the_completed_steps_to_be_compensated() {
    let mut w = World::new();
    let xid = w.begin();
    let plan = w.start(xid, chain(), true);
    w.ran(xid, 1, "one");
    w.finish(xid, BranchId(2), Outcome::Refused(problem("sold out")));
    let why = RollBackReason::StepFailed(BranchId(2), "b: sold out".into());
    let decided = Reply::Decided(Decision::RollBack, Some(why));
    assert_eq!(w.answers(), [(awaited(&plan), decided.clone())]);
    let order = w.order_of("b");
    assert_eq!(
        (order.action, order.attempt),
        (Action::RollBack, Attempt(2))
    );
    assert!(!order.was_done);
    w.finish(xid, BranchId(2), Outcome::Finished);
    let order = w.order_of("a");
    assert_eq!((&*order.payload, order.was_done), (&b"a"[..], true));
    let step = order.step.expect("it is a step");
    assert_eq!(step.result.as_deref(), Some(&b"one"[..]));
    w.finish(xid, BranchId(1), Outcome::Finished);
    assert_eq!(w.status(xid), Status::RolledBack);
    assert_eq!(w.again(&plan), decided);
    assert_eq!(
        w.state.counts().payload_bytes,
        3,
        "only the step's result is retained"
    );
}

#[test]
fn backward_recovery_limits_attempts_and_forward_recovery_retries_until_the_deadline() {
    let mut w = World::new();
    let [backward, forward] = [w.begin(), w.begin()];
    w.start(backward, chain(), true);
    let mut retries_forever = step("a", &[]);
    retries_forever.on_trouble = OnTrouble::Forward;
    w.start(forward, vec![retries_forever], true);
    for attempt in 1..=3 {
        assert_eq!(
            w.branch_of(backward, BranchId(1)).attempt(),
            Attempt(attempt)
        );
        w.finish(backward, BranchId(1), Outcome::Failed(problem("busy")));
        w.finish(forward, BranchId(1), Outcome::Failed(problem("busy")));
        if attempt < 3 {
            w.pass(1_000);
            let orders = w.expire_now();
            assert_eq!(orders_of(&orders, Action::Run), 2);
        }
    }
    let why = RollBackReason::StepFailed(BranchId(1), "a: busy".into());
    assert_eq!(
        w.state.transaction(backward).and_then(Transaction::reason),
        Some(&why)
    );
    for _ in 0..30 {
        w.pass(limits::BACKOFF_CAP_MS / 20);
        w.expire_now();
        w.finish(forward, BranchId(1), Outcome::Failed(problem("busy")));
    }
    assert_eq!(w.status(forward), Status::Active);
    w.pass(60_000);
    w.expire_now();
    let reason = w.state.transaction(forward).and_then(Transaction::reason);
    assert_eq!(reason, Some(&RollBackReason::TimedOut));
}

fn orders_of(effects: &Effects, action: Action) -> usize {
    orders(effects).iter().filter(|o| o.2 == action).count()
}

#[test]
fn unreachable_participant_uses_up_no_attempt_and_a_participant_can_delay_the_retry() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, chain(), true);
    for _ in 0..9 {
        w.finish(xid, BranchId(1), Outcome::Unavailable(problem("down")));
        w.expire();
    }
    assert_eq!(w.branch_of(xid, BranchId(1)).failures(), 0);
    let later = Outcome::Later(problem("come back"), 7_000);
    w.finish(xid, BranchId(1), later);
    let at = w.branch_of(xid, BranchId(1)).next_attempt_at();
    assert_eq!(at, Some(w.state.now().plus(7_000)));
    w.expire();
    w.finish(
        xid,
        BranchId(1),
        Outcome::Later(problem("much later"), u32::MAX),
    );
    let at = w.branch_of(xid, BranchId(1)).next_attempt_at();
    let most = u64::from(limits::MAX_RETRY_AFTER_MS);
    assert_eq!(at, Some(w.state.now().plus(most)));
}

#[test]
fn timed_out_attempt_fails_but_its_late_success_is_accepted() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, chain(), true);
    let epoch = w.state.epoch();
    let effects = w.expire();
    let (branch, how) = (BranchId(1), StepOver::TimedOut);
    assert!(effects.contains(&Effect::StepOver { xid, branch, how }));
    assert!(effects.contains(&Effect::DropOrder { xid, branch }));
    let reason = w.branch_of(xid, branch).problem().map(|p| p.reason.clone());
    assert_eq!(reason.as_deref(), Some("no answer within 2000 ms"));
    w.expire();
    assert_eq!(w.ordered_steps(), [("a".into(), Action::Run, 2)]);
    let first = |outcome| {
        Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt: Attempt(1),
            epoch,
            outcome,
        })
    };
    for late in [Outcome::Failed(problem("")), Outcome::Refused(problem(""))] {
        assert_eq!(w.apply(first(late)), Reply::Ok);
        assert_eq!(w.branch_of(xid, branch).failures(), 1, "it is too late");
    }
    w.apply(first(Outcome::Ran(Payload::default())));
    assert_eq!(w.ordered_steps(), runs(&["b"]));
}

#[test]
fn late_success_of_a_step_does_not_end_its_compensation() {
    let mut w = World::new();
    let xid = w.begin();
    let steps = vec![step("a", &[]), step("b", &[])];
    w.start(xid, steps, false);
    w.roll_back(xid);
    assert_eq!(w.ordered_steps(), [("b".into(), Action::RollBack, 2)]);
    // A step's late success ends neither the compensation in flight (branch 2) nor the one that is
    // still waiting for its order (branch 1).
    for branch in [2, 1] {
        let late = FinishBranch {
            xid,
            branch: BranchId(branch),
            attempt: Attempt(1),
            epoch: w.state.epoch(),
            outcome: Outcome::Ran(Payload::from(&b"late"[..])),
        };
        assert_eq!(w.apply(Command::FinishBranch(late)), Reply::Ok);
        assert!(w.branch_of(xid, BranchId(branch)).was_done());
    }
    assert_eq!(
        w.branch_of(xid, BranchId(2)).status(),
        BranchStatus::Finishing
    );
    w.finish(xid, BranchId(2), Outcome::Finished);
    let order = w.order_of("a");
    assert!(order.was_done);
    let result = order.step.and_then(|step| step.result);
    assert_eq!(result.as_deref(), Some(&b"late"[..]));
}

#[test]
fn new_leader_resends_only_unfinished_steps() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, vec![step("a", &[]), step("b", &[])], false);
    w.ran(xid, 1, "one");
    w.apply(Command::TakeOffice(TakeOffice::default()));
    w.effects = w.state.resume();
    assert_eq!(w.ordered_steps(), runs(&["b"]));
    assert_eq!(w.order_of("b").epoch, w.state.epoch());
    w.roll_back(xid);
    w.effects = w.state.resume();
    assert_eq!(w.ordered_steps(), [("b".into(), Action::RollBack, 2)]);
}

#[test]
fn only_an_auto_committing_saga_survives_the_end_of_its_lease() {
    let mut w = World::new();
    let [alone, led, planless] = [w.begin(), w.begin(), w.begin()];
    w.start(alone, chain(), true);
    w.start(led, chain(), false);
    w.pass(u64::from(limits::LEASE_TTL_MS));
    w.expire_now();
    for (xid, expected) in [
        (alone, Status::Active),
        (led, Status::RollingBack),
        (planless, Status::RolledBack),
    ] {
        assert_eq!(w.status(xid), expected);
    }
    for branch in 1..=3 {
        w.ran(alone, branch, "");
    }
    assert_eq!(w.status(alone), Status::Committed);
}

#[test]
fn commit_waits_for_steps_until_the_deadline() {
    let mut w = World::new();
    let [xid, late] = [w.begin(), w.begin()];
    for xid in [xid, late] {
        let mut retries_forever = step("a", &[]);
        retries_forever.on_trouble = OnTrouble::Forward;
        w.start(xid, vec![retries_forever], false);
        assert_eq!(w.commit(xid), Reply::Waiting(Waiter::Commit(xid)));
    }
    w.ran(xid, 1, "one");
    let answers = w.answers();
    let answered: Vec<Waiter> = answers.iter().map(|(waiter, _)| *waiter).collect();
    assert!(matches!(
        answered[..],
        [Waiter::Request(..), Waiter::Commit(_)]
    ));
    assert_eq!(w.status(xid), Status::Committed);
    w.finish(late, BranchId(1), Outcome::Unavailable(problem("down")));
    for _ in 0..6 {
        w.pass(10_000);
        w.renew();
        w.expire_now();
    }
    let reason = w.state.transaction(late).and_then(Transaction::reason);
    assert_eq!(reason, Some(&RollBackReason::TimedOut));
}

#[test]
fn saga_commits_only_after_the_other_branches_are_done() {
    let mut w = World::new();
    let xid = w.begin();
    let plan = w.start(xid, vec![step("a", &[])], true);
    let row = w.register(xid, "a", &["1"]);
    w.ran(xid, 1, "");
    assert_eq!(w.status(xid), Status::Active, "a branch is not done");
    assert_eq!(w.answers(), []);
    w.done(xid, row);
    assert_eq!(w.status(xid), Status::Committing);
    assert_eq!(
        w.answers(),
        [(
            awaited(&plan),
            Reply::SagaDone(results(&[("a", "")]), Some(Decision::Commit))
        )]
    );
    assert_eq!(w.orders(), [(xid, 2, Action::Commit, 1)]);
}

#[test]
fn step_with_an_oversized_result_is_compensated() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, chain(), true);
    let large = "x".repeat(limits::MAX_STEP_RESULT_BYTES + 1);
    w.ran(xid, 1, &large);
    let order = w.order_of("a");
    assert_eq!((order.action, order.was_done), (Action::RollBack, true));
    let why = "a: it returned 16385 bytes, of 16384 that are allowed".into();
    let expected = RollBackReason::StepFailed(BranchId(1), why);
    assert_eq!(
        w.state.transaction(xid).and_then(Transaction::reason),
        Some(&expected)
    );
}

#[test]
fn operator_can_retry_a_failed_step_immediately() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, chain(), true);
    w.finish(xid, BranchId(1), Outcome::Failed(problem("busy")));
    let retry = Repair {
        xid,
        branch: None,
        verb: RepairVerb::Retry,
        by: "ada".into(),
        reason: "it is back".into(),
    };
    assert_eq!(
        w.apply(Command::Repair(retry)),
        Reply::Repaired(vec![BranchId(1)])
    );
    assert_eq!(w.ordered_steps(), [("a".into(), Action::Run, 2)]);
}

#[test]
fn outcome_of_the_wrong_kind_for_a_branch_is_refused() {
    let mut w = World::new();
    let xid = w.begin();
    let row = w.branch(xid, "a", &["1"]);
    w.start(xid, chain(), false);
    let mut refused = |branch, outcome| match w.finish(xid, branch, outcome) {
        Reply::Refused(Rejection::BranchState(why)) => why,
        other => panic!("{other:?} is no refusal"),
    };
    let ran = Outcome::Ran(Payload::default());
    assert_eq!(refused(row, ran), "it is not a saga step");
    let why = "it is a running saga step, which must finish with a result";
    assert_eq!(refused(BranchId(2), Outcome::Finished), why);
    let why = "it is a saga step, which reports its result in response to its order";
    let refusal = Reply::Refused(Rejection::BranchState(why));
    assert_eq!(w.done(xid, BranchId(2)), refusal);
}

#[test]
fn invalid_plans_are_refused_with_a_specific_reason() {
    let mut w = World::new();
    let xid = w.begin();
    let refused = |w: &mut World, plan: StartSaga| match w.apply(Command::StartSaga(plan)) {
        Reply::Refused(rejection) => rejection,
        other => panic!("{other:?} is no refusal"),
    };
    let too_large = |rejection| match rejection {
        Rejection::TooLarge { what, .. } => what,
        other => panic!("{other:?} is another refusal"),
    };
    let change = |change: &dyn Fn(&mut StepPlan)| {
        let mut steps = chain();
        change(&mut steps[1]);
        steps
    };
    let long = "x".repeat(limits::MAX_URL_BYTES + 1);
    let cases: [(Vec<StepPlan>, &str); 7] = [
        (
            (0..65).map(|i| step(&format!("{i}"), &[])).collect(),
            "the number of saga steps",
        ),
        (change(&|s| s.name = long.as_str().into()), "a step's name"),
        (
            change(&|s| s.resource = long.as_str().into()),
            "an action's name",
        ),
        (
            change(&|s| {
                s.callback = true;
                s.resource = long.as_str().into();
            }),
            "a callback's URL",
        ),
        (
            change(&|s| s.input = Payload::from(&[7; limits::MAX_PAYLOAD_BYTES + 1][..])),
            "a step's input",
        ),
        (
            change(&|s| s.attempt_timeout_ms = limits::MAX_TIMEOUT_MS + 1),
            "a step's attempt timeout in milliseconds",
        ),
        (
            change(&|s| s.on_trouble = OnTrouble::Backward { attempts: 1_001 }),
            "the number of attempts for a step",
        ),
    ];
    for (steps, what) in cases {
        let plan = w.plan(xid, steps, true);
        assert_eq!(too_large(refused(&mut w, plan)), what);
    }
    let full = Payload::from(&[7; limits::MAX_PAYLOAD_BYTES][..]);
    let heavy = |i: u16| StepPlan {
        input: full.clone(),
        ..step(&format!("{i}"), &[])
    };
    let plan = w.plan(xid, (0..17).map(heavy).collect(), true);
    assert_eq!(
        too_large(refused(&mut w, plan)),
        "the total size of a saga's inputs"
    );

    let malformed: [(Vec<StepPlan>, &str); 7] = [
        (vec![], "a saga must have at least one step"),
        (
            change(&|s| s.name = "".into()),
            "a step must have a name and either an action or a callback URL",
        ),
        (
            change(&|s| s.attempt_timeout_ms = 0),
            "a step's attempt timeout must be at least one millisecond",
        ),
        (
            change(&|s| s.on_trouble = OnTrouble::Backward { attempts: 0 }),
            "a step must have at least one attempt",
        ),
        (
            change(&|s| s.after = vec![1]),
            "a step can only depend on earlier steps in the plan",
        ),
        (
            change(&|s| s.after = vec![0, 0]),
            "a step's dependencies must be sorted and unique",
        ),
        (
            change(&|s| s.name = "a".into()),
            "step names must be unique within a saga",
        ),
    ];
    for (steps, why) in malformed {
        let plan = w.plan(xid, steps, true);
        assert_eq!(refused(&mut w, plan), Rejection::Malformed(why));
    }
    for action in ["unheard-of", "a"] {
        let plan = w.plan(xid, change(&|s| s.resource = action.into()), true);
        let action = action.into();
        assert_eq!(refused(&mut w, plan), Rejection::ActionUnknown { action });
    }
    let url = w.plan(xid, change(&|s| s.callback = true), true);
    let other_request = w.try_register(xid, "a", &["1"]);
    assert!(registered(&other_request));
    let taken = RequestId {
        process: AGENT,
        sequence: url.request.sequence + 1,
    };
    let plan = StartSaga {
        request: taken,
        ..url.clone()
    };
    assert_eq!(refused(&mut w, plan), Rejection::DifferentContent);
    assert_eq!(w.again(&url), Reply::Waiting(awaited(&url)));
    let plan = w.plan(xid, chain(), true);
    assert_eq!(refused(&mut w, plan), Rejection::OtherSaga);
    let plan = StartSaga {
        commit_when_done: false,
        ..url.clone()
    };
    assert_eq!(refused(&mut w, plan), Rejection::DifferentContent);
    let registration = RegisterBranch {
        request: url.request,
        ..w.registration(xid, "a", &["2"])
    };
    let reply = w.apply(Command::RegisterBranch(registration));
    assert_eq!(reply, Reply::Refused(Rejection::DifferentContent));
    let decided = w.begin();
    w.roll_back(decided);
    let plan = w.plan(decided, chain(), true);
    let before = Rejection::AlreadyDecided(Decision::RollBack);
    assert_eq!(refused(&mut w, plan), before);
    let asked = w.begin();
    w.register(asked, "a", &["9"]);
    w.commit(asked);
    let plan = w.plan(asked, chain(), true);
    assert_eq!(refused(&mut w, plan), Rejection::CommitAsked);
}

#[test]
fn second_plan_is_refused_and_the_first_is_unaffected() {
    let mut w = World::new();
    let xid = w.begin();
    let first = w.start(xid, chain(), false);
    // A second plan is refused both while the first runs and after it is done, whether or not it
    // has the same steps.
    for round in 0..2 {
        for steps in [chain(), vec![step("d", &[])]] {
            let second = w.plan(xid, steps, false);
            assert_eq!(w.again(&second), Reply::Refused(Rejection::OtherSaga));
            assert_eq!(w.ordered_steps(), [], "no step of the second plan runs");
        }
        if round == 0 {
            assert_eq!(w.again(&first), Reply::Waiting(awaited(&first)));
            for branch in 1..=3 {
                w.ran(xid, branch, "");
            }
        }
    }
    let done = Reply::SagaDone(results(&[("a", ""), ("b", ""), ("c", "")]), None);
    assert_eq!(w.again(&first), done);
}

#[test]
fn plan_counts_against_the_branch_and_payload_limits() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, chain(), false);
    for _ in 0..limits::MAX_BRANCHES - 3 {
        let registration = w.registration(xid, "a", &[]);
        let reply = w.apply_unchecked(Command::RegisterBranch(registration));
        assert!(registered(&reply));
    }
    let limit = limits::MAX_BRANCHES as u64;
    let refused = Reply::Refused(Rejection::TooManyBranches { limit });
    assert_eq!(w.try_register(xid, "a", &[]), refused);
    for branch in [1, limits::MAX_BRANCHES as u32 - 1] {
        w.ran(xid, branch, "");
    }
    assert_eq!(w.ordered_steps(), runs(&["c"]));
    let other = w.begin();
    w.state.payload_bytes = limits::MAX_PAYLOAD_BYTES_IN_ALL;
    let plan = w.plan(other, chain(), true);
    let limit = limits::MAX_PAYLOAD_BYTES_IN_ALL;
    let full = Reply::Refused(Rejection::PayloadsFull { limit });
    assert_eq!(w.apply_unchecked(Command::StartSaga(plan)), full);
}

#[test]
fn saga_plan_that_arrives_before_the_begin_waits_for_it() {
    let mut w = World::new();
    let [comes, never] = [w.next_xid(), w.next_xid()];
    let plans = [comes, never].map(|xid| {
        let plan = w.plan(xid, chain(), true);
        assert_eq!(w.again(&plan), Reply::Waiting(awaited(&plan)));
        assert_eq!(w.again(&plan), Reply::Waiting(awaited(&plan)));
        plan
    });
    assert_eq!(w.state.counts().payload_bytes, 6);
    w.begin_reply(comes, 60_000, None);
    assert_eq!(w.ordered_steps(), runs(&["a"]));
    w.expire();
    let refused = Reply::Refused(Rejection::NotBegun);
    assert!(w.answers().contains(&(awaited(&plans[1]), refused)));
    assert_eq!(w.state.counts().payload_bytes, 3);
}

#[test]
fn step_results_are_freed_when_their_transactions_retention_ends() {
    let mut w = World::new();
    let xid = w.begin();
    w.start(xid, vec![step("a", &[])], true);
    w.ran(xid, 1, "one");
    assert_eq!(w.state.counts().payload_bytes, 3);
    w.pass(limits::RETENTION_MS);
    w.expire_now();
    assert_eq!(w.state.counts().payload_bytes, 0);
}
