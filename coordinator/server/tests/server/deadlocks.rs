//! Tests reports of lock waits in databases, and the rollbacks after which a retry may succeed.

use accede_proto::{
    retryable,
    v1::{
        self, Action, DatabaseSession, Decision, Mode, PhaseTwoFailure,
        branch_event::Body as Event, branch_finished::Result as End,
        branch_request::Body as RmBody, refusal::Code,
    },
};

use crate::support::{Daemon, Rm, Tm, refusal, soon};

/// Begins a transaction with an open branch.
async fn open(tm: &mut Tm, rm: &mut Rm) -> u64 {
    let xid = tm.begun(60_000).await;
    let registration = v1::RegisterBranch {
        mode: Mode::Xa.into(),
        can_keep_open: true,
        ..rm.registration(xid, "stock", &[])
    };
    let answer = rm.call(RmBody::Register(registration)).await;
    assert!(matches!(answer, Event::Registered(_)), "{answer:?}");
    xid
}

fn waits(resource: &str, waiter: u64, blocker: u64) -> v1::LockWaitsSeen {
    let session = |xid, blocked_by| DatabaseSession {
        id: xid,
        xid,
        pid: 7,
        application: "<script>".into(),
        blocked_by,
        ..DatabaseSession::default()
    };
    v1::LockWaitsSeen {
        resource: resource.into(),
        sessions: vec![session(waiter, vec![blocker]), session(blocker, Vec::new())],
        follows_response: true,
    }
}

async fn report(rm: &mut Rm, seen: v1::LockWaitsSeen) -> Vec<v1::Victim> {
    match rm.call(RmBody::LockWaitsSeen(seen)).await {
        Event::Victims(found) => found.victims,
        other => panic!("not accepted: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deadlock_victim_learns_why_from_its_report_its_order_and_after_a_restart() {
    let daemon = Daemon::start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock", "orders"]).await;
    let (old, young) = (open(&mut tm, &mut rm).await, open(&mut tm, &mut rm).await);
    let victim = soon(async {
        loop {
            assert_eq!(report(&mut rm, waits("stock", old, young)).await, []);
            if let Some(victim) = report(&mut rm, waits("orders", young, old)).await.pop() {
                return victim;
            }
        }
    })
    .await;
    let cycle = format!(
        "{young:016x} waits for {old:016x} in orders, {old:016x} waits for {young:016x} in stock"
    );
    assert_eq!((victim.xid, victim.cycle), (young, cycle));
    let order = rm.order().await;
    assert_eq!((order.xid, order.action()), (young, Action::RollBack));
    assert!(order.is_deadlock);
    assert!(tm.commit(young).await.retryable);
    assert_eq!(tm.outcome(old).await.decision(), Decision::Unspecified);
    let page = daemon.page("/metrics").await;
    assert!(page.contains("accede_deadlocks_total 1\n"), "{page}");

    drop((tm, rm));
    let daemon = daemon.restart().await;
    let mut rm = Rm::connect(&daemon, &["stock"]).await;
    assert!(rm.order().await.is_deadlock);
    assert!(Tm::connect(&daemon).await.outcome(young).await.retryable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcome_is_retryable_only_if_the_failed_branch_says_so() {
    let daemon = Daemon::start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock"]).await;
    for is_retryable in [false, true] {
        let reason = retryable::reason("could not serialize".into(), is_retryable);
        let xid = open(&mut tm, &mut rm).await;
        let doomed = v1::BranchDoomed {
            xid,
            branch: 1,
            detail: reason.clone(),
        };
        rm.call(RmBody::Doomed(doomed)).await;
        let order = rm.order().await;
        assert!(!order.is_deadlock);
        rm.finished(&order).await;
        assert_eq!(tm.outcome(xid).await.retryable, is_retryable);

        let xid = open(&mut tm, &mut rm).await;
        let refuses = async {
            let no = PhaseTwoFailure {
                reason,
                ..PhaseTwoFailure::default()
            };
            let order = rm.order().await;
            rm.finish(&order, End::Refused(no)).await;
        };
        let (outcome, ()) = tokio::join!(tm.commit(xid), refuses);
        assert_eq!(outcome.retryable, is_retryable);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_waiter_is_shown_to_operators_until_the_next_report() {
    let daemon = Daemon::start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock"]).await;
    let xid = open(&mut tm, &mut rm).await;
    let (mut operator, mut seen) = (daemon.operator().await, waits("stock", 0, xid));
    for count in [1, 0] {
        report(&mut rm, seen.clone()).await;
        let detail = operator.get_transaction(v1::GetTransactionRequest { xid });
        let shown = detail.await.expect("known").into_inner().database_waits;
        assert_eq!(shown.expect("a list").waits.len(), count);
        let page = daemon.page("/metrics").await;
        let line = format!("accede_database_waits{{kind=\"plain_for_global\"}} {count}\n");
        assert!(page.contains(&line), "{page}");
        seen.sessions.clear();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn report_about_another_database_or_too_many_sessions_is_refused() {
    let daemon = Daemon::start().await;
    let mut rm = Rm::connect(&daemon, &["stock"]).await;
    let foreign = rm.call(RmBody::LockWaitsSeen(waits("orders", 1, 2))).await;
    assert_eq!(refusal(foreign).code(), Code::Invalid);
    let mut seen = waits("stock", 1, 2);
    let too_many = accede_server::limits::REPORTED_SESSIONS + 1;
    seen.sessions.resize(too_many, DatabaseSession::default());
    let huge = rm.call(RmBody::LockWaitsSeen(seen)).await;
    assert_eq!(refusal(huge).code(), Code::TooLarge);
    // Transactions that never began are no reason to fail.
    assert_eq!(report(&mut rm, waits("stock", 1, 1)).await, []);
}
