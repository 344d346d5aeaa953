//! Tests that orders are batched, run concurrently, reported once and never lost.

use super::{
    super::{database::*, limits::XA_MAX_BACKLOG},
    fake::Operation,
    *,
};
use crate::registrar::Registrar as _;

fn key(number: u64) -> BranchKey {
    BranchKey {
        xid: xid(number),
        branch: 1,
    }
}

#[tokio::test]
async fn commit_orders_share_undo_log_deletes_and_each_gets_a_response() {
    let (agent, mut connection, fake) = attached(quick(), session_limits()).await;
    fake.hold();
    send_order(&connection, order(1, Action::Commit, 3)).await;
    soon(fake.until_begun(1)).await;
    for number in 2..=400 {
        send_order(&connection, order(number, Action::Commit, 3)).await;
    }
    agent.until_in_flight(400).await;
    fake.release();
    let mut answered = std::collections::BTreeSet::new();
    for _ in 1..=400 {
        let finished = finished(connection.next().await);
        assert!(matches!(end(&finished), End::Finished(_)));
        assert_eq!(
            (finished.branch, finished.attempt, finished.epoch),
            (1, 3, 77)
        );
        assert_eq!(finished.resource, "stock-db");
        assert!(
            answered.insert(finished.xid),
            "each order gets one response"
        );
    }
    let status = agent.running.status().resources.remove(0);
    assert_eq!(status.committed, 400);
    assert!(status.deletes <= 2, "{} DELETEs", status.deletes);
    assert_eq!(status.orders_in_hand, 0);
}

#[tokio::test]
async fn first_commit_runs_immediately_and_later_ones_share_a_delete() {
    let limits = AgentLimits {
        commit_batch: 3,
        commit_gather: Duration::from_secs(3600),
        ..quick()
    };
    let (agent, mut connection, fake) = attached(limits, session_limits()).await;
    send_order(&connection, order(1, Action::Commit, 1)).await;
    finished(connection.next().await);
    for (number, in_flight) in [(2, 1), (3, 2)] {
        send_order(&connection, order(number, Action::Commit, 1)).await;
        agent.until_in_flight(in_flight).await;
    }
    send_order(&connection, order(4, Action::Commit, 1)).await;
    finished(connection.next().await);
    let deleted = [vec![key(1)], vec![key(2), key(3), key(4)]];
    assert_eq!(*fake.done.lock(), deleted.map(Operation::Deleted));
}

#[tokio::test]
async fn commit_batch_size_is_limited() {
    let limits = AgentLimits {
        commit_batch: 10,
        ..quick()
    };
    let (_agent, mut connection, fake) = attached(limits, session_limits()).await;
    for number in 1..=35 {
        send_order(&connection, order(number, Action::Commit, 1)).await;
    }
    for _ in 1..=35 {
        finished(connection.next().await);
    }
    for done in fake.done.lock().iter() {
        assert!(
            matches!(done, Operation::Deleted(keys) if keys.len() <= 10),
            "{done:?}"
        );
    }
}

#[tokio::test]
async fn duplicate_order_is_answered_in_progress_and_final_response_has_its_attempt_number() {
    let (_agent, mut connection, fake) = attached(quick(), session_limits()).await;
    fake.hold();
    send_order(&connection, order(1, Action::RollBack, 1)).await;
    soon(fake.until_begun(1)).await;
    send_order(&connection, order(1, Action::RollBack, 2)).await;
    let repeat = finished(connection.next().await);
    assert!(matches!(end(&repeat), End::InProgress(_)), "{repeat:?}");
    assert_eq!(repeat.attempt, 2);
    fake.release();
    let last = finished(connection.next().await);
    assert!(matches!(end(&last), End::Finished(_)), "{last:?}");
    assert_eq!(last.attempt, 2);
    assert_eq!(fake.done.lock().len(), 1, "done once");

    // A duplicate that arrives after the order has finished runs again, which is harmless.
    send_order(&connection, order(1, Action::RollBack, 3)).await;
    let late = finished(connection.next().await);
    assert_eq!(late.attempt, 3);
    assert!(matches!(end(&late), End::Finished(_)), "{late:?}");
}

#[tokio::test]
async fn newer_order_for_the_same_branch_runs_after_the_current_one_fails() {
    let (_agent, mut connection, fake) = attached(quick(), session_limits()).await;
    fake.hold();
    *fake.result.lock() = Err(PhaseTwoError::Stuck {
        reason: "changed behind its back".into(),
        difference: "count: 3, 2, 7".into(),
        repair_statement: "UPDATE".into(),
    });
    send_order(&connection, order(1, Action::RollBack, 1)).await;
    soon(fake.until_begun(1)).await;
    send_order(&connection, order(1, Action::RollBackForced, 2)).await;
    let repeat = finished(connection.next().await);
    assert!(matches!(end(&repeat), End::InProgress(_)), "{repeat:?}");
    fake.release();
    let last = finished(connection.next().await);
    assert_eq!(
        last.attempt, 2,
        "the first order's failure is not reported for the second"
    );
    let End::Stuck(stuck) = end(&last) else {
        panic!("expected stuck, got {last:?}");
    };
    assert_eq!(stuck.difference, "count: 3, 2, 7");
    assert_eq!(stuck.repair_statement, "UPDATE");
    assert_eq!(
        *fake.done.lock(),
        [
            Operation::RolledBack(key(1), true, UndoPolicy::Check),
            Operation::RolledBack(key(1), true, UndoPolicy::Forced)
        ]
    );
}

#[tokio::test]
async fn each_kind_of_failure_gets_its_own_response() {
    let (agent, mut connection, fake) = attached(quick(), session_limits()).await;
    *fake.result.lock() = Err(PhaseTwoError::Failed {
        reason: "locked".into(),
    });
    send_order(&connection, order(1, Action::Commit, 1)).await;
    let answer = finished(connection.next().await);
    assert!(matches!(end(&answer), End::Failed(why) if why.reason == "locked"));

    *fake.result.lock() = Err(PhaseTwoError::Unavailable {
        reason: "gone".into(),
    });
    send_order(&connection, order(2, Action::Accept, 1)).await;
    let answer = finished(connection.next().await);
    assert!(matches!(end(&answer), End::Unavailable(why) if why.reason == "gone"));
    let status = agent.running.status().resources.remove(0);
    assert_eq!((status.failed, status.unavailable), (1, 1));

    for (wrong, why) in [
        (
            Order {
                mode: 0,
                ..order(3, Action::Commit, 1)
            },
            "another mode",
        ),
        (
            Order {
                mode: Mode::Xa.into(),
                ..order(3, Action::RollBack, 1)
            },
            "does not support XA for this kind of database",
        ),
        (
            order(3, Action::Unspecified, 1),
            "an action that this agent does not support",
        ),
        (
            Order {
                action: 99,
                ..order(3, Action::Commit, 1)
            },
            "an action that this agent does not support",
        ),
        (order(0, Action::Commit, 1), "XID"),
    ] {
        send_order(&connection, wrong).await;
        let answer = finished(connection.next().await);
        assert!(
            matches!(end(&answer), End::Failed(failure) if failure.reason.contains(why)),
            "{answer:?}"
        );
    }
    // An order for a resource that this agent does not have gets no response.
    *fake.result.lock() = Ok(());
    let elsewhere = Order {
        resource: "other-db".into(),
        ..order(4, Action::Commit, 1)
    };
    send_order(&connection, elsewhere).await;
    send_order(&connection, order(5, Action::Commit, 1)).await;
    assert_eq!(finished(connection.next().await).xid, 5);
}

#[tokio::test]
async fn hanging_database_is_reported_unavailable_and_does_not_delay_other_databases() {
    let limits = AgentLimits {
        // The fast database must answer within this, even on a busy machine.
        phase_two: Duration::from_secs(2),
        ..quick()
    };
    let (slow, fast) = (Fake::new(1), Fake::new(2));
    let mut agent = start(
        &[("stock-db", &slow), ("fast-db", &fast)],
        limits,
        session_limits(),
    )
    .await
    .expect("starts");
    let mut connection = agent.coordinator.session().await;
    // The first session may announce only the database that was ready first, so wait for a session
    // that announces both.
    let mut announced = connection.open().await.resources.len();
    while announced < 2 {
        connection = agent.coordinator.session().await;
        announced = connection.open().await.resources.len();
    }
    agent.until_attached(0).await;
    agent.until_attached(1).await;
    slow.hold();
    send_order(&connection, order(1, Action::RollBack, 1)).await;
    send_order(&connection, order(2, Action::Commit, 1)).await;
    for number in 3..=5 {
        let order = Order {
            resource: "fast-db".into(),
            ..order(number, Action::Commit, 1)
        };
        send_order(&connection, order).await;
    }
    for _ in 3..=5 {
        let answer = finished(connection.next().await);
        assert_eq!(answer.resource, "fast-db");
        assert!(matches!(end(&answer), End::Finished(_)));
    }
    for _ in 1..=2 {
        let answer = finished(connection.next().await);
        assert!(
            matches!(end(&answer), End::Unavailable(why) if why.reason.contains("did not respond")),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn rollbacks_run_concurrently_up_to_the_limit() {
    let limits = AgentLimits {
        rollbacks: 2,
        ..quick()
    };
    let (_agent, mut connection, fake) = attached(limits, session_limits()).await;
    fake.hold();
    for number in 1..=3 {
        send_order(&connection, order(number, Action::RollBack, 1)).await;
    }
    soon(fake.until_begun(2)).await;
    // A commit does not wait for the blocked rollbacks.
    send_order(&connection, order(4, Action::Commit, 1)).await;
    soon(fake.until_begun(3)).await;
    fake.release();
    for _ in 1..=4 {
        finished(connection.next().await);
    }
}

#[tokio::test]
async fn queued_rollbacks_are_batched_but_forced_or_skipped_ones_run_individually() {
    let limits = AgentLimits {
        rollback_batch: 10,
        ..quick()
    };
    let (agent, mut connection, fake) = attached(limits, session_limits()).await;
    *fake.batch_undo_except.lock() = Some(vec![key(5)]);
    fake.hold();
    send_order(&connection, order(1, Action::RollBack, 1)).await;
    soon(fake.until_begun(1)).await;
    // A forced rollback is never batched.
    send_order(&connection, order(2, Action::RollBackForced, 1)).await;
    soon(fake.until_begun(2)).await;
    for number in 3..=14 {
        send_order(&connection, order(number, Action::RollBack, 1)).await;
    }
    agent.until_in_flight(14).await;
    fake.release();
    let mut answered = std::collections::BTreeSet::new();
    for _ in 1..=14 {
        let finished = finished(connection.next().await);
        assert!(matches!(end(&finished), End::Finished(_)));
        assert!(
            answered.insert(finished.xid),
            "each order gets one response"
        );
    }
    let done = fake.done.lock().clone();
    let mut together: Vec<_> = done
        .iter()
        .filter_map(|done| match done {
            Operation::RolledBackTogether(branches) => Some(branches.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(together.remove(0), [key(1)]);
    assert!(together.iter().all(|branches| branches.len() <= 10));
    let shared: Vec<_> = together.concat();
    assert_eq!(shared, (3..=14).map(key).collect::<Vec<_>>());
    let alone = |number, policy| Operation::RolledBack(key(number), true, policy);
    assert!(done.contains(&alone(2, UndoPolicy::Forced)));
    assert!(done.contains(&alone(5, UndoPolicy::Check)));
    assert_eq!(done.len(), together.len() + 3);
    assert_eq!(agent.running.status().resources[0].rolled_back, 14);
}

/// The agent does not report the error of a failed batch. It rolls the branch back individually,
/// and reports the error of that attempt.
#[tokio::test]
async fn failed_rollback_batch_is_retried_per_branch() {
    let (_agent, mut connection, fake) = attached(quick(), session_limits()).await;
    *fake.batch_undo_except.lock() = Some(Vec::new());
    *fake.result.lock() = Err(PhaseTwoError::stuck("changed behind its back"));
    send_order(&connection, order(1, Action::RollBack, 1)).await;
    let answer = finished(connection.next().await);
    assert!(matches!(end(&answer), End::Stuck(_)), "{answer:?}");
    assert_eq!(
        *fake.done.lock(),
        [
            Operation::RolledBackTogether(vec![key(1)]),
            Operation::RolledBack(key(1), true, UndoPolicy::Check)
        ]
    );
}

#[tokio::test]
async fn too_many_orders_are_answered_with_unavailable() {
    let limits = AgentLimits {
        orders: 2,
        ..quick()
    };
    let (_agent, mut connection, fake) = attached(limits, session_limits()).await;
    fake.hold();
    for number in 1..=3 {
        send_order(&connection, order(number, Action::Commit, 1)).await;
    }
    let answer = finished(connection.next().await);
    assert_eq!(answer.xid, 3);
    assert!(matches!(end(&answer), End::Unavailable(_)), "{answer:?}");
    fake.release();
    for _ in 1..=2 {
        finished(connection.next().await);
    }
}

#[tokio::test]
async fn order_keeps_running_across_reconnect_and_its_duplicate_is_answered_in_progress() {
    let (mut agent, mut connection, fake) = attached(quick(), session_limits()).await;
    fake.hold();
    send_order(&connection, order(1, Action::Commit, 1)).await;
    soon(fake.until_begun(1)).await;
    connection.fail("cut").await;
    agent.until_disconnected().await;
    connection = agent.coordinator.session().await;
    connection.open().await;
    let mut repeat = order(1, Action::Commit, 1);
    repeat.epoch = 78;
    send_order(&connection, repeat).await;
    let answer = finished(connection.next().await);
    assert!(matches!(end(&answer), End::InProgress(_)), "{answer:?}");
    fake.release();
    let answer = finished(connection.next().await);
    assert!(matches!(end(&answer), End::Finished(_)), "{answer:?}");
    assert_eq!(answer.epoch, 78);
}

#[tokio::test]
async fn new_xa_branch_waits_while_too_many_prepared_transactions_are_unfinished() {
    let (agent, mut connection, fake) = attached(quick(), session_limits()).await;
    let caught_up = || agent.registrar.caught_up("stock-db");
    caught_up().await;
    let of_xa = |number| Order {
        mode: Mode::Xa.into(),
        ..order(number, Action::Commit, 1)
    };
    let in_flight = XA_MAX_BACKLOG as u64;
    fake.hold();
    // A branch that is still to be prepared does not count towards the limit of unfinished prepared
    // transactions.
    let prepare = Action::Prepare;
    for next_order in (1..in_flight).map(of_xa).chain([Order {
        action: prepare.into(),
        ..of_xa(in_flight)
    }]) {
        send_order(&connection, next_order).await;
    }
    agent.until_in_flight(XA_MAX_BACKLOG).await;
    caught_up().await;
    send_order(&connection, of_xa(in_flight + 1)).await;
    agent.until_in_flight(XA_MAX_BACKLOG + 1).await;
    let mut waiting = caught_up();
    assert!(futures_util::poll!(&mut waiting).is_pending());
    fake.release();
    soon(waiting).await;
    for _ in 0..=in_flight {
        finished(connection.next().await);
    }
}
