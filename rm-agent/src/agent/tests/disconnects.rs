//! Tests many concurrent branches over a connection that keeps breaking.

use std::collections::{BTreeMap, BTreeSet};

use accede_proto::v1::{Empty, Registered};

use super::*;
use crate::registrar::{Registrar as _, Registration};

const BRANCHES: u64 = 300;

/// The requests that the coordinator has received, over all connections.
#[derive(Default)]
struct Received {
    /// XIDs by request id. A retried request counts as the same registration.
    registered: BTreeMap<u64, u64>,
    done: BTreeSet<u64>,
    withdrawn: BTreeSet<u64>,
}

impl Received {
    /// Records a request and returns the response to it.
    fn record(&mut self, request: &BranchRequest) -> Option<EventBody> {
        match request.body.as_ref()? {
            RequestBody::Register(register) => {
                let id = register.request.as_ref()?.sequence;
                let before = self.registered.insert(id, register.xid);
                assert!(
                    before.is_none_or(|xid| xid == register.xid),
                    "same id, other content"
                );
                Some(EventBody::Registered(Registered {
                    branch: 1,
                    give_up_ms: 1000,
                    keep_open: false,
                }))
            }
            RequestBody::Done(done) => {
                self.done.insert(done.xid);
                Some(EventBody::Accepted(Empty {}))
            }
            RequestBody::Withdrawn(withdrawn) => {
                self.withdrawn.insert(withdrawn.xid);
                Some(EventBody::Accepted(Empty {}))
            }
            other => panic!("unexpected {other:?}"),
        }
    }
}

/// Registers one branch. Depending on `number`, it then abandons the registration, withdraws the
/// branch, or reports phase one as done.
async fn branch(registrar: Arc<SessionRegistrar>, number: u64) {
    let registration = Registration {
        xid: xid(number),
        resource: "stock-db".into(),
        row_locks: vec![Arc::from(&b"row"[..])],
        mode: Mode::At,
        escrow_locks: Vec::new(),
        payload: Default::default(),
        wait_limit: SOON,
        can_keep_open: false,
    };
    let registering = registrar.register(registration);
    if number.is_multiple_of(5) {
        // Drop the registration at an arbitrary point of its progress.
        drop(
            tokio::time::timeout(Duration::from_micros(number), registering)
                .await
                .map(|granted| {
                    if granted.is_ok() {
                        registrar.withdrawn(xid(number), 1);
                    }
                }),
        );
        return;
    }
    registering.await.expect("granted");
    if number.is_multiple_of(7) {
        registrar.withdrawn(xid(number), 1);
    } else {
        registrar.done(xid(number), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_branch_reports_its_outcome_despite_disconnects() {
    let session = SessionLimits {
        open_deliveries: 40,
        ..session_limits()
    };
    let (mut agent, mut connection, _) = attached(quick(), session).await;
    let branches: Vec<_> = (1..=BRANCHES)
        .map(|number| tokio::spawn(branch(Arc::clone(&agent.registrar), number)))
        .collect();
    let all_reported = |received: &Received| {
        (1..=BRANCHES).all(|number| match number {
            // The registration may have been dropped before anything was sent.
            dropped if dropped % 5 == 0 => {
                received.withdrawn.contains(&dropped)
                    || !received.registered.values().any(|xid| *xid == dropped)
            }
            undone if undone % 7 == 0 => received.withdrawn.contains(&undone),
            done => received.done.contains(&done),
        })
    };
    let mut received = Received::default();
    let mut requests = 0_u64;
    while !(all_reported(&received) && branches.iter().all(|branch| branch.is_finished())) {
        // Use a timeout, because the last branch may finish without sending another request.
        let next = tokio::time::timeout(Duration::from_millis(50), connection.requests.message());
        let Ok(request) = next.await else { continue };
        let request = request.expect("a sound stream").expect("one more request");
        let answer = received.record(&request).expect("wants an answer");
        requests += 1;
        if requests.is_multiple_of(61) {
            // The coordinator has received the request, but its response is lost.
            connection.fail("cut").await;
            connection = agent.coordinator.session().await;
            connection.open().await;
        } else {
            connection.answer(request.tag, answer).await;
        }
    }
    for branch in branches {
        soon(branch).await.expect("ran");
    }
    assert_eq!(agent.running.status().open_branches, 0);
    assert!(
        received.done.is_disjoint(&received.withdrawn),
        "each branch has one outcome"
    );
}
