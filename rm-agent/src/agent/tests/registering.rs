//! Tests that no phase-one report to the coordinator is lost.

use accede_proto::v1::{
    BranchDoomed, BranchWithdrawn, Empty, LocksFree, RegisterBranch, Registered, refusal::Code,
};
use tokio::task::JoinHandle;

use accede_test_servers::scripted::refusal;

use super::*;
use crate::registrar::{RefusalCode, Refused, Registrar as _, Registration, RowCheck};

pub(super) fn registration(number: u64, wait_limit: Duration) -> Registration {
    Registration {
        xid: xid(number),
        resource: "stock-db".into(),
        row_locks: vec![Arc::from(&b"row 1"[..]), Arc::from(&b"row 2"[..])],
        mode: Mode::At,
        escrow_locks: Vec::new(),
        payload: Default::default(),
        wait_limit,
        can_keep_open: false,
    }
}

fn row_check(number: Option<u64>) -> RowCheck {
    RowCheck {
        xid: number.map(xid),
        resource: "stock-db".into(),
        row_locks: registration(1, SOON).row_locks,
        wait_limit: SOON,
    }
}

type Registering = JoinHandle<Result<crate::Registered, Refused>>;

fn register(agent: &Agent, number: u64, wait_limit: Duration) -> Registering {
    let registrar = Arc::clone(&agent.registrar);
    tokio::spawn(async move { registrar.register(registration(number, wait_limit)).await })
}

async fn asked(connection: &mut Connection) -> (u64, RegisterBranch) {
    let request = connection.next().await;
    match request.body {
        Some(RequestBody::Register(register)) => (request.tag, register),
        other => panic!("expected a registration, got {other:?}"),
    }
}

async fn withdrawn(connection: &mut Connection) -> (u64, BranchWithdrawn) {
    let request = connection.next().await;
    match request.body {
        Some(RequestBody::Withdrawn(withdrawn)) => (request.tag, withdrawn),
        other => panic!("expected a withdrawal, got {other:?}"),
    }
}

async fn grant(connection: &Connection, tag: u64, branch: u32) {
    let granted = Registered {
        branch,
        give_up_ms: 9000,
        keep_open: false,
    };
    connection.answer(tag, EventBody::Registered(granted)).await;
}

async fn accept(connection: &Connection, tag: u64) {
    connection.answer(tag, EventBody::Accepted(Empty {})).await;
}

/// Registers a branch, grants the registration, and returns the request.
async fn registered(agent: &Agent, connection: &mut Connection, number: u64) -> RegisterBranch {
    let registering = register(agent, number, SOON);
    let (tag, asked) = asked(connection).await;
    grant(connection, tag, 1).await;
    let granted = soon(registering).await.expect("ran").expect("granted");
    assert_eq!(granted.branch, 1);
    assert_eq!(granted.give_up, Duration::from_secs(9));
    asked
}

#[tokio::test]
async fn phase_one_done_report_is_resent_until_acknowledged() {
    let (mut agent, mut connection, _) = attached(quick(), session_limits()).await;
    let asked = registered(&agent, &mut connection, 5).await;
    assert_eq!(asked.xid, 5);
    assert_eq!(asked.resource, "stock-db");
    assert_eq!(asked.row_locks, ["row 1", "row 2"]);
    assert!(asked.holds_local_locks);
    let wait_limit = Duration::from_millis(asked.wait_limit_ms.into());
    assert!(
        wait_limit <= SOON && wait_limit > SOON / 2,
        "{wait_limit:?}"
    );
    assert_eq!(agent.running.status().open_branches, 1);

    agent.registrar.done(xid(5), 1);
    assert_eq!(agent.running.status().open_branches, 0);
    let first = connection.next().await;
    assert!(
        matches!(&first.body, Some(RequestBody::Done(done)) if done.xid == 5 && done.branch == 1)
    );
    connection.fail("cut").await;

    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    let again = connection.next().await;
    assert_eq!(again, first);
    accept(&connection, again.tag).await;
    // This round trip ensures that the agent has processed the acknowledgement.
    registered(&agent, &mut connection, 6).await;
    connection.fail("cut again").await;

    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    agent.registrar.withdrawn(xid(6), 1);
    withdrawn(&mut connection).await;
}

#[tokio::test]
async fn canceled_registration_is_withdrawn_and_the_withdrawal_is_resent_after_reconnect() {
    let (mut agent, mut connection, _) = attached(quick(), session_limits()).await;
    let registering = register(&agent, 5, SOON);
    let (_, request) = asked(&mut connection).await;
    registering.abort();
    let (_, first) = withdrawn(&mut connection).await;
    assert_eq!(first.request, request.request);
    assert_eq!((first.xid, first.resource.as_str()), (5, "stock-db"));
    connection.fail("cut").await;
    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    let (_, again) = withdrawn(&mut connection).await;
    assert_eq!(again, first);
}

#[tokio::test]
async fn a_registration_that_times_out_is_withdrawn() {
    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    let registering = register(&agent, 5, Duration::ZERO);
    let (tag, request) = asked(&mut connection).await;
    let refused = soon(registering)
        .await
        .expect("ran")
        .expect_err("no answer");
    assert_eq!(refused.code, RefusalCode::UnknownOutcome);
    let (_, withdrawal) = withdrawn(&mut connection).await;
    assert_eq!(withdrawal.request, request.request);
    // A late response is ignored.
    grant(&connection, tag, 1).await;
    registered(&agent, &mut connection, 6).await;
    assert_eq!(agent.running.status().open_branches, 1);
}

#[tokio::test]
async fn a_refused_registration_needs_no_withdrawal() {
    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    let registering = register(&agent, 5, SOON);
    let (tag, first) = asked(&mut connection).await;
    connection
        .answer(tag, refusal(Code::HolderRollingBack, "busy"))
        .await;
    let refused = soon(registering).await.expect("ran").expect_err("refused");
    assert_eq!(refused.code, RefusalCode::HolderRollingBack);
    // No withdrawal is sent: the agent's next message is the second registration, with a new
    // request id.
    let second = registered(&agent, &mut connection, 5).await;
    assert_ne!(second.request, first.request);
}

#[tokio::test]
async fn registration_is_resent_with_the_same_id_after_reconnect() {
    let (mut agent, mut connection, _) = attached(quick(), session_limits()).await;
    let registering = register(&agent, 5, SOON);
    let (_, first) = asked(&mut connection).await;
    connection.fail("cut").await;
    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    let (tag, again) = asked(&mut connection).await;
    assert_eq!(again, first);
    grant(&connection, tag, 3).await;
    let granted = soon(registering).await.expect("ran").expect("granted");
    assert_eq!(granted.branch, 3);
}

#[tokio::test]
async fn reports_of_a_local_rollback_or_unknown_commit_identify_the_branch() {
    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    let request = registered(&agent, &mut connection, 5).await;
    agent.registrar.withdrawn(xid(5), 1);
    let (_, withdrawal) = withdrawn(&mut connection).await;
    assert_eq!(withdrawal.request, request.request);

    registered(&agent, &mut connection, 6).await;
    agent.registrar.doomed(xid(6), 1, "é".repeat(5000));
    let request = connection.next().await;
    let Some(RequestBody::Doomed(BranchDoomed { xid, detail, .. })) = request.body else {
        panic!("expected a doomed branch, got {request:?}");
    };
    assert_eq!(xid, 6);
    assert_eq!(detail.len(), 1024);
    // Ending a branch twice is a bug in the caller, and sends nothing.
    agent.registrar.done(super::xid(6), 1);
    registered(&agent, &mut connection, 7).await;
}

#[tokio::test]
async fn registrations_wait_while_too_many_branches_are_open() {
    let session = SessionLimits {
        open_deliveries: 1,
        ..session_limits()
    };
    let (agent, mut connection, _) = attached(quick(), session).await;
    registered(&agent, &mut connection, 5).await;
    let refused = soon(register(&agent, 6, Duration::ZERO))
        .await
        .expect("ran")
        .expect_err("no free slot");
    assert_eq!(refused.code, RefusalCode::Overloaded);
    // The first branch counts towards the limit until the coordinator acknowledges its done report.
    agent.registrar.done(xid(5), 1);
    let done = connection.next().await;
    let waiting = register(&agent, 7, SOON);
    accept(&connection, done.tag).await;
    let (tag, _) = asked(&mut connection).await;
    grant(&connection, tag, 1).await;
    soon(waiting).await.expect("ran").expect("granted");
}

#[tokio::test]
async fn registration_without_a_coordinator_or_database_is_refused_with_the_reason() {
    let down = Fake::new(1);
    down.set_up(false);
    let agent = start(&[("stock-db", &down)], quick(), session_limits())
        .await
        .expect("starts although the database is down");
    agent
        .until_state(0, |state| {
            matches!(state, ResourceState::Unavailable { problem: Some(_) })
        })
        .await;
    let refused = soon(register(&agent, 5, Duration::ZERO))
        .await
        .expect("ran")
        .expect_err("no database");
    assert_eq!(refused.code, RefusalCode::Unreachable);
    assert!(refused.message.contains("connection refused"), "{refused}");

    let elsewhere = Registration {
        resource: "other-db".into(),
        ..registration(5, SOON)
    };
    let refused = soon(agent.registrar.register(elsewhere))
        .await
        .expect_err("unknown");
    assert_eq!(refused.code, RefusalCode::ResourceUnknown);

    // The database is up, but the coordinator never accepts the session.
    let up = Fake::new(2);
    let mut agent = start(&[("stock-db", &up)], quick(), session_limits())
        .await
        .expect("starts");
    let mut connection = agent.coordinator.session().await;
    connection
        .refuse(Code::ResourceMismatch, "stock-db is another database")
        .await;
    soon(async {
        loop {
            let refused = register(&agent, 5, Duration::ZERO)
                .await
                .expect("ran")
                .expect_err("not attached");
            assert_eq!(refused.code, RefusalCode::Unreachable);
            if refused.message.contains("stock-db is another database") {
                break;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn lock_checks_are_sent_and_withdrawn_like_registrations() {
    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    let check = |number: Option<u64>| {
        let registrar = Arc::clone(&agent.registrar);
        tokio::spawn(async move { registrar.check_locks(row_check(number)).await })
    };
    let checking = check(Some(5));
    let request = connection.next().await;
    assert!(
        matches!(&request.body, Some(RequestBody::CheckLocks(check)) if check.row_locks.len() == 2)
    );
    connection
        .answer(request.tag, EventBody::LocksFree(LocksFree {}))
        .await;
    soon(checking).await.expect("ran").expect("free");

    let checking = check(None);
    let request = connection.next().await;
    checking.abort();
    let (_, withdrawal) = withdrawn(&mut connection).await;
    let Some(RequestBody::CheckLocks(asked)) = request.body else {
        panic!("expected a check, got {request:?}");
    };
    assert_eq!(withdrawal.request, asked.request);
    // A lock check outside any global transaction sends XID 0.
    assert_eq!((withdrawal.xid, asked.xid), (0, 0));

    // A response of the wrong type does not count as "the locks are free".
    let checking = check(Some(7));
    let request = connection.next().await;
    grant(&connection, request.tag, 1).await;
    soon(checking)
        .await
        .expect("ran")
        .expect_err("no permission");
}

#[tokio::test]
async fn a_shutdown_waits_for_open_branches_and_acknowledgements() {
    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    registered(&agent, &mut connection, 5).await;
    let agent = Arc::new(agent);
    let closing = {
        let agent = Arc::clone(&agent);
        tokio::spawn(async move { agent.running.shutdown().await })
    };
    tokio::task::yield_now().await;
    agent.registrar.done(xid(5), 1);
    let request = connection.next().await;
    assert!(!closing.is_finished());
    accept(&connection, request.tag).await;
    let rest = soon(connection.requests.message())
        .await
        .expect("a clean end");
    assert_eq!(rest, None);
    drop(connection);
    soon(closing).await.expect("ran");
    let refused = soon(register(&agent, 6, SOON))
        .await
        .expect("ran")
        .expect_err("closed");
    assert_eq!(refused.code, RefusalCode::ShuttingDown);
}

#[tokio::test]
async fn dropped_agent_refuses_registrations_immediately() {
    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    let Agent {
        running, registrar, ..
    } = agent;
    drop(running);
    let end = soon(connection.requests.message()).await;
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
    let refused = soon(registrar.register(registration(5, SOON)))
        .await
        .expect_err("gone");
    assert_eq!(refused.code, RefusalCode::ShuttingDown);
}

#[tokio::test]
async fn report_of_a_blocked_transaction_is_dropped_while_disconnected() {
    let (mut agent, mut connection, _) = attached(quick(), session_limits()).await;
    agent.registrar.blocked(xid(5));
    let request = connection.next().await;
    assert_eq!(request.tag, 0, "no response is expected");
    match request.body {
        Some(RequestBody::Blocked(blocked)) => assert_eq!(blocked.xid, 5),
        other => panic!("expected a blocked report, got {other:?}"),
    }
    connection.fail("cut").await;
    agent.until_disconnected().await;
    agent.registrar.blocked(xid(6));
    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    // The report made while disconnected was dropped, so the next frame is a registration.
    registered(&agent, &mut connection, 7).await;
}

#[tokio::test]
async fn saga_step_cannot_register_a_branch_of_its_own_saga() {
    use accede_link::context::{TransactionContext, scope};

    let (agent, mut connection, _) = attached(quick(), session_limits()).await;
    let step = Some(TransactionContext::of_step(xid(7)));
    let joined = scope(step, agent.registrar.register(registration(7, SOON))).await;
    let refused = joined.expect_err("a step cannot add a branch to its saga");
    assert_eq!(refused.code, RefusalCode::Invalid);
    let text = refused.to_string();
    assert!(text.contains("make it a step of its own"), "{text}");
    // A step may still register branches of a different transaction.
    let registrar = Arc::clone(&agent.registrar);
    let registering = tokio::spawn(scope(step, async move {
        registrar.register(registration(8, SOON)).await
    }));
    let (tag, asked) = asked(&mut connection).await;
    assert_eq!(asked.xid, xid(8).as_u64());
    grant(&connection, tag, 1).await;
    soon(registering).await.expect("ran").expect("granted");
}
