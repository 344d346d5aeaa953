//! Tests the explanation for each transaction status.

use accede_proto::v1::{
    BranchDetail, DatabaseSession, DatabaseWait, DatabaseWaits, Decision, MessageSummary,
    PhaseTwoProblem, RepairRecord, RepairVerb, RollBackReason, Status, TransactionDetail,
    TransactionSummary, WaitingRequest, roll_back_reason::Code,
};

use accede_proto::v1::Mode;

use super::{Why, why};

fn transaction(status: Status, branches: Vec<BranchDetail>) -> TransactionDetail {
    let decision = match status {
        Status::PreCommitted | Status::Committing | Status::Committed => Decision::Commit,
        Status::RollingBack | Status::RolledBack | Status::Stuck => Decision::RollBack,
        _ => Decision::Unspecified,
    };
    TransactionDetail {
        summary: Some(TransactionSummary {
            xid: 0x000c_1f40_a2e0_0001,
            name: "place-order".to_owned(),
            status: status.into(),
            decision: decision.into(),
            reason: (decision == Decision::RollBack).then(|| RollBackReason {
                code: Code::TimedOut.into(),
                detail: String::new(),
            }),
            age_ms: 4_000,
            remaining_ms: if status == Status::Active { 26_000 } else { 0 },
            branches: u32::try_from(branches.len()).expect("the count fits"),
            ..Default::default()
        }),
        branches,
        ..Default::default()
    }
}

fn branch(branch: u32, resource: &str, status: &str) -> BranchDetail {
    BranchDetail {
        branch,
        resource: resource.to_owned(),
        status: status.to_owned(),
        agent: "stock@host-3".to_owned(),
        ..Default::default()
    }
}

/// Asserts that the explanation contains `parts` in the given order.
fn assert_parts(why: &Why, parts: &[&str]) {
    let text = why.to_text();
    let mut rest = text.as_str();
    for part in parts {
        let Some(at) = rest.find(part) else {
            panic!("{part:?} is missing or out of order in:\n{text}");
        };
        rest = &rest[at + part.len()..];
    }
}

#[test]
fn lock_that_an_undo_waits_for_is_named_and_escaped() {
    let waiting = BranchDetail {
        problem: Some(PhaseTwoProblem {
            kind: accede_proto::waits::UNDO_WAITS.to_owned(),
            reason: "its undo is waiting for a row of stock, behind session 7 (\x1b[2J)".to_owned(),
            ..PhaseTwoProblem::default()
        }),
        ..branch(1, "stock-db", "finishing")
    };
    let why = why(&transaction(Status::RollingBack, vec![waiting]));
    assert_parts(
        &why,
        &["Right now, its undo is waiting for a row of stock, behind session 7"],
    );
    assert!(!why.to_text().contains('\x1b'));
}

#[test]
fn client_that_began_a_transaction_is_named_and_escaped() {
    let detail = transaction(Status::Active, Vec::new());
    assert_eq!(why(&detail).begun_by(""), why(&detail));
    let named = why(&detail).begun_by("orders\n at 10.0.0.7");
    assert_parts(&named, &[r"begun by orders\n at 10.0.0.7."]);
}

#[test]
fn active_transaction_waits_for_its_application() {
    let why = why(&transaction(Status::Active, Vec::new()));
    assert_parts(
        &why,
        &[
            "Transaction 000c1f40a2e00001 (place-order) is active and undecided.",
            "It began 4 s ago and will be rolled back in 26 s unless it is decided first.",
            "It is up to the application",
        ],
    );
    assert_eq!(why.actions, []);
}

#[test]
fn active_transaction_names_its_open_branches_and_parent() {
    let mut detail = transaction(
        Status::Active,
        vec![
            branch(1, "stock-db", "registered"),
            branch(2, "order-db", "done"),
        ],
    );
    detail.parent = 0x2a;
    assert_parts(
        &why(&detail),
        &[
            "nested in transaction 000000000000002a",
            "Branch 1 on stock-db has registered but not yet reported",
        ],
    );
    detail.summary.as_mut().expect("set").remaining_ms = 0;
    detail.branches[1].status = "registered".to_owned();
    assert_parts(
        &why(&detail),
        &[
            "has timed out",
            "Branch 1 on stock-db and branch 2 on order-db have registered",
        ],
    );
}

#[test]
fn pre_committed_transaction_shows_which_branches_acknowledged() {
    let mut away = branch(2, "parcel.send", "finishing");
    away.mode = Mode::ThreePhase.into();
    away.waiting_for_agent = true;
    let mut acknowledged = branch(1, "account.pay", "pre-committed");
    acknowledged.mode = Mode::ThreePhase.into();
    assert_parts(
        &why(&transaction(Status::PreCommitted, vec![acknowledged, away])),
        &[
            "is pre-committed: its 3PC branches are being notified of the commit decision",
            "Branch 1 (3PC) on account.pay has acknowledged the commit decision",
            "Branch 2 (3PC) on parcel.send is waiting for an agent",
        ],
    );
}

#[test]
fn delegated_transaction_names_the_deciding_branch() {
    let mut decides = branch(1, "stock-db", "finishing");
    decides.mode = Mode::Xa.into();
    decides.attempt = 3;
    decides.next_attempt_in_ms = 4_000;
    let mut detail = transaction(Status::Delegated, vec![decides]);
    detail.commit_waiting = true;
    let why = why(&detail);
    assert_parts(
        &why,
        &[
            "is delegated: a commit was requested, and its only branch",
            "Branch 1 (XA) on stock-db will be retried in",
            "retry --by",
        ],
    );
}

#[test]
fn commit_waiting_for_a_prepare_names_the_branch() {
    let mut votes = branch(1, "stock-db", "kept open");
    votes.mode = Mode::Xa.into();
    votes.attempt = 1;
    let mut detail = transaction(Status::Active, vec![votes, branch(2, "order-db", "done")]);
    detail.commit_waiting = true;
    assert_parts(
        &why(&detail),
        &[
            "is waiting for the database to prepare branch 1 (XA) on stock-db",
            "is waiting for branch 1 (XA) on stock-db to report a successful prepare",
        ],
    );
}

#[test]
fn a_kept_open_branch_is_named_with_its_missing_agent() {
    for (attempt, is_missing, part) in [
        (0, false, "branch 1 (XA) on stock-db is kept open"),
        (0, true, "The agent that kept branch 1 open is not attached"),
        (
            1,
            false,
            "is being prepared: attempt 1 was sent to stock@host-3",
        ),
        (1, true, "no process that serves stock-db is attached"),
    ] {
        let mut kept = branch(1, "stock-db", "kept open");
        kept.mode = Mode::Xa.into();
        (kept.attempt, kept.waiting_for_agent) = (attempt, is_missing);
        let answer = why(&transaction(Status::Active, vec![kept]));
        assert_parts(&answer, &[part]);
        assert!(!answer.to_text().contains("Nothing is pending"));
    }
}

#[test]
fn row_lock_wait_names_the_blocking_transactions() {
    let mut detail = transaction(Status::Active, Vec::new());
    detail.waiting = vec![WaitingRequest {
        resource: "stock-db".to_owned(),
        row_locks: 2,
        blocked_by: vec![0x2a, 0x2b],
        waiting_for_ms: 1_200,
        gives_up_in_ms: 8_300,
    }];
    let answer = why(&detail);
    assert_parts(
        &answer,
        &[
            "on stock-db has been waiting 1.2 s for 2 row locks",
            "transactions 000000000000002a and 000000000000002b are ahead",
            "will time out in 8.3 s",
            "What you can do:",
            "accede tx why 000000000000002a",
            "accede tx why 000000000000002b",
        ],
    );
    assert!(!answer.to_text().contains("up to the application"));
    // A local transaction has no XID, so no `tx why` command is suggested for it.
    detail.waiting[0].blocked_by.push(0);
    assert!(
        why(&detail)
            .to_text()
            .contains("transactions 000000000000002a and")
    );
    detail.waiting[0].blocked_by = vec![0];
    assert_parts(
        &why(&detail),
        &["a local (non-global) transaction is ahead"],
    );
    assert!(!why(&detail).to_text().contains("accede tx why"));
    detail.waiting[0].blocked_by = vec![0x2a];
    assert_parts(&why(&detail), &["transaction 000000000000002a is ahead"]);
    detail.waiting[0].blocked_by.clear();
    assert_parts(&why(&detail), &["no transaction is ahead of it anymore"]);
}

#[test]
fn pending_commit_names_the_branches_that_have_not_committed_locally() {
    let mut detail = transaction(
        Status::Active,
        vec![
            branch(1, "stock-db", "registered"),
            branch(2, "order-db", "done"),
        ],
    );
    detail.commit_waiting = true;
    assert_parts(
        &why(&detail),
        &[
            "A commit was requested. The coordinator is waiting for branch 1 on stock-db to report",
            "a durable local commit",
        ],
    );
    detail.branches[0].status = "done".to_owned();
    assert_parts(&why(&detail), &["is waiting for the remaining branches"]);
}

#[test]
fn unfinished_action_is_described_as_running_failed_or_awaiting_its_cancel() {
    let action = |status, direction: &str| BranchDetail {
        mode: Mode::Tcc.into(),
        direction: direction.to_owned(),
        next_attempt_in_ms: 5_000,
        ..branch(1, "http://shop/accede/card.charge", status)
    };
    for (status, branch, part) in [
        (
            Status::Active,
            action("registered", "running"),
            "is still running",
        ),
        (
            Status::Active,
            action("registered", "failed"),
            "can only roll back",
        ),
        (
            Status::RollingBack,
            action("finishing", "running"),
            "will be canceled once",
        ),
    ] {
        assert_parts(
            &why(&transaction(status, vec![branch])),
            &["card.charge", part],
        );
    }
}

#[test]
fn a_saga_waits_for_its_step_and_not_for_its_application() {
    let step = BranchDetail {
        direction: "run".to_owned(),
        waiting_for_agent: true,
        ..branch(1, "hotel.book", "registered")
    };
    let text = why(&transaction(Status::Active, vec![step])).to_text();
    assert!(
        text.contains("hotel.book is waiting for an agent"),
        "{text}"
    );
    assert!(
        !text.contains("application") && !text.contains("skip"),
        "{text}"
    );
}

#[test]
fn decided_transaction_reports_a_missing_agent() {
    let mut open = branch(1, "stock-db", "finishing");
    open.waiting_for_agent = true;
    let detail = transaction(
        Status::Committing,
        vec![open, branch(2, "order-db", "finished")],
    );
    assert_parts(
        &why(&detail),
        &[
            "is committing. The decision is to commit. It began 4 s ago and has 1 branch of 2 left to finish.",
            "Branch 1 on stock-db is waiting for an agent: no process that serves stock-db is attached",
            "accede status",
            "Start a service that serves stock-db",
        ],
    );
}

#[test]
fn decided_transaction_reports_retries_and_the_last_error() {
    let mut waits = branch(1, "stock-db", "finishing");
    waits.failures = 3;
    waits.next_attempt_in_ms = 2_500;
    waits.problem = Some(PhaseTwoProblem {
        kind: "unavailable".to_owned(),
        reason: "the database refuses connections".to_owned(),
        ..Default::default()
    });
    let mut out = branch(2, "order-db", "finishing");
    out.attempt = 1;
    out.failures = 1;
    let mut nameless = out.clone();
    nameless.agent.clear();
    let mut queued = branch(3, "order-db", "done");
    queued.attempt = 0;
    let answer = why(&transaction(
        Status::RollingBack,
        vec![waits, out, nameless, queued],
    ));
    assert_parts(
        &answer,
        &[
            "is rolling back. The decision is to roll back because it timed out",
            "Branch 1 on stock-db will be retried in 2.5 s, after 3 failed attempts.",
            "Last error: the database refuses connections.",
            "Branch 2 on order-db is being finished: attempt 1 was sent to stock@host-3, after 1 failed",
            "attempt 1 was sent to an agent",
            "Branch 3 on order-db is waiting for its turn.",
        ],
    );
    assert_eq!(answer.actions, []);
}

#[test]
fn stuck_transaction_shows_the_cause_and_the_repairs() {
    let mut stuck = branch(1, "stock-db", "stuck");
    stuck.failures = 1;
    stuck.problem = Some(PhaseTwoProblem {
        kind: "dirty".to_owned(),
        reason: "a row was changed behind the transaction's back.".to_owned(),
        difference: "stock(product=7)\n  count: 5 → 4".to_owned(),
        repair_statement: "UPDATE stock SET count = 6 WHERE product = 7".to_owned(),
    });
    let mut detail = transaction(
        Status::Stuck,
        vec![stuck, branch(2, "order-db", "finished")],
    );
    let repair = "accede tx repair 000c1f40a2e00001 --branch 1";
    let command = |verb: &str| format!("{repair} {verb} --by \"$USER\" --reason \"…\"");
    assert_parts(
        &why(&detail),
        &[
            "is stuck and needs manual repair. The decision is to roll back",
            "Branch 1 on stock-db is stuck, after 1 failed attempt.",
            "behind the transaction's back.\n",
            "    stock(product=7)\n      count: 5 → 4",
            "    UPDATE stock SET count = 6 WHERE product = 7",
            &command("retry"),
            &command("apply"),
            "Later changes to those rows are lost",
            &command("accept"),
            &command("skip"),
        ],
    );
    // A commit has nothing to undo, so `apply` and `accept` are not offered.
    detail.summary.as_mut().expect("set").decision = Decision::Commit.into();
    let verbs: Vec<bool> = ["retry", "apply", "accept", "skip"]
        .map(|verb| why(&detail).to_text().contains(&command(verb)))
        .into();
    assert_eq!(verbs, [true, false, false, true]);
}

#[test]
fn ended_transaction_shows_its_outcome_and_past_repairs() {
    assert_parts(
        &why(&transaction(Status::Committed, Vec::new())),
        &["has committed. It has ended and is not waiting for anything."],
    );
    let mut detail = transaction(
        Status::RolledBack,
        vec![
            branch(1, "stock-db", "accepted"),
            branch(2, "order-db", "skipped"),
            branch(3, "order-db", "withdrawn"),
        ],
    );
    detail.repairs = vec![RepairRecord {
        branch: 1,
        verb: RepairVerb::Accept.into(),
        by: "ann".to_owned(),
        reason: "the customer was called".to_owned(),
        wall_ms: 1_795_228_853_000,
    }];
    let answer = why(&detail);
    assert_parts(
        &answer,
        &[
            "has rolled back because it timed out before it was decided.",
            "An operator accepted branch 1 on stock-db",
            "An operator skipped branch 2 on order-db",
            "2026-11-21 02:40:53 UTC: ann ran `accept` on branch 1: the customer was called",
        ],
    );
    assert_eq!(answer.actions, []);
}

#[test]
fn unknown_status_reason_or_decision_is_still_explained() {
    assert_parts(
        &why(&TransactionDetail::default()),
        &["Transaction 0000000000000000 has a status that this version"],
    );
    let mut detail = transaction(Status::RollingBack, vec![]);
    detail.summary.as_mut().expect("set").reason = None;
    assert_parts(&why(&detail), &["The decision is to roll back. It began"]);
    detail.summary.as_mut().expect("set").decision = 0;
    assert_parts(&why(&detail), &["The decision is unknown."]);
}

#[test]
fn explanation_serializes_to_json() {
    let json =
        serde_json::to_value(why(&transaction(Status::Active, Vec::new()))).expect("serializable");
    assert_eq!(json["xid"], "000c1f40a2e00001");
    assert_eq!(json["status"], "active");
    assert_eq!(json["actions"], serde_json::json!([]));
    assert_eq!(json["sentences"].as_array().map(Vec::len), Some(2));
}

#[test]
fn stuck_tcc_branch_shows_its_mode_and_is_not_offered_the_apply_repair() {
    let confirm = BranchDetail {
        mode: Mode::Tcc.into(),
        payload_bytes: 27,
        step: String::new(),
        direction: String::new(),
        attempt: 1,
        ..branch(1, "account.freeze", "stuck")
    };
    let mut detail = transaction(Status::Stuck, vec![confirm]);
    let why_rolled_back = why(&detail).to_text();
    assert!(why_rolled_back.contains("The agent stops trying to undo the branch"));
    assert!(!why_rolled_back.contains(" apply "), "{why_rolled_back}");
    if let Some(summary) = &mut detail.summary {
        summary.decision = Decision::Commit.into();
    }
    assert_parts(
        &why(&detail),
        &[
            "Branch 1 (TCC, 27 B of arguments) on account.freeze is stuck",
            "retry",
            "skip",
            "Its agent receives no further orders",
        ],
    );
}

#[test]
fn waiting_message_names_what_blocks_each_delivery() {
    let delivery = |number, subscription, status| BranchDetail {
        mode: Mode::Message.into(),
        ..branch(number, subscription, status)
    };
    let held_back = BranchDetail {
        held_back_by: 0x2a,
        ..delivery(1, "stock.reserve", "done")
    };
    let dropped = delivery(2, "mail.send", "dropped");
    let behind = BranchDetail {
        attempt: 1,
        agent: String::new(),
        ..delivery(3, "goods.pack", "finishing")
    };
    let mut detail = transaction(Status::Committing, vec![held_back, dropped, behind]);
    if let Some(summary) = &mut detail.summary {
        summary.name = "order.placed".to_owned();
        summary.message = Some(MessageSummary {
            key: Some("17".to_owned()),
            ..Default::default()
        });
    }
    assert_parts(
        &why(&detail),
        &[
            "(a message on topic order.placed with key 17) is committing",
            "2 branches of 3 left to finish",
            "is waiting for an earlier message with the same key (000000000000002a)",
            "is waiting for its subscriber to finish earlier messages",
            "An operator removed subscription mail.send",
            "accede tx why 000000000000002a",
        ],
    );
}

#[test]
fn database_waits_name_transactions_and_plain_sessions_and_are_escaped() {
    let mut detail = transaction(Status::Active, vec![branch(1, "stock-db", "kept open")]);
    let session = |xid, pid| DatabaseSession {
        xid,
        pid,
        lock: "a row of stock".to_owned(),
        waiting_for_ms: 2_000,
        ..Default::default()
    };
    let own = session(0x000c_1f40_a2e0_0001, 11);
    let plain = DatabaseSession {
        role: "app".to_owned(),
        application: "cron\n\u{1b}[2J".to_owned(),
        address: "10.0.0.7:5000".to_owned(),
        age_ms: 3_000,
        ..session(0, 12)
    };
    let pairs = [
        (own.clone(), plain.clone()),
        (plain, session(0x2a, 0)),
        (session(0, 13), own),
    ];
    let waits = pairs.map(|(waiter, blocker)| DatabaseWait {
        resource: "stock-db".to_owned(),
        waiter: Some(waiter),
        blocker: Some(blocker),
        ..DatabaseWait::default()
    });
    detail.database_waits = Some(DatabaseWaits {
        waits: waits.into(),
        more: 2,
    });
    let why = why(&detail);
    assert_parts(
        &why,
        &[
            "In stock-db, its session 11 has been waiting 2 s for a row of stock, behind plain \
             session 12 (role app, application cron\\n\\u{1b}[2J, from 10.0.0.7:5000, began 3 s ago).",
            "plain session 12 in turn has been waiting 2 s",
            "behind transaction 000000000000002a (prepared).",
            "it blocks plain session 13, which has been waiting 2 s",
            "2 more lock waits",
            "accede tx why 000000000000002a",
            "accede tx rollback 000c1f40a2e00001",
        ],
    );
    assert!(!why.to_text().contains("up to the application"));
}

#[test]
fn deadlock_victim_is_explained_by_its_cycle() {
    let mut detail = transaction(Status::RolledBack, Vec::new());
    let reason = accede_proto::retryable::deadlock("a waits for b");
    detail.summary.as_mut().expect("a summary").reason = Some(RollBackReason {
        code: Code::BranchFailed.into(),
        detail: format!("branch 1: {reason}"),
    });
    let expected = "because it was the victim of a deadlock, in which a waits for b.";
    assert_parts(&why(&detail), &[expected]);
}

#[test]
fn held_branches_say_who_holds_them_and_how_they_end() {
    let held = |number, commits_last| BranchDetail {
        mode: Mode::Xa.into(),
        held: true,
        commits_last,
        ..branch(number, "stock-db", "kept open")
    };
    let mut detail = transaction(Status::Active, vec![held(1, false), held(2, true)]);
    assert_parts(
        &why(&detail),
        &[
            "Its branch 1 (held) on stock-db is held open by stock@host-3: it keeps",
            "It is prepared when the commit is requested.",
            "It commits last",
            "It is up to the application",
        ],
    );
    (detail.commit_waiting, detail.branches[0].attempt) = (true, 1);
    assert_parts(
        &why(&detail),
        &[
            "Branch 1 (held) on stock-db is being prepared",
            "waiting for branch 1 (held) on stock-db to report a successful prepare",
        ],
    );
    let delegated = transaction(Status::Delegated, vec![held(2, true)]);
    assert_parts(&why(&delegated), &["the branch that commits last"]);
}
