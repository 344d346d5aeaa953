//! Tests the agent against a database and a scripted coordinator.

use std::time::Duration;

use accede_proto::v1::{
    Action, Empty, Mode, Order, Registered, branch_event::Body as EventBody,
    branch_finished::Result as End, branch_request::Body as RequestBody,
};
use accede_test_servers::scripted::{Connection, Coordinator, soon};

use super::{Fixture, STOCK, TestDatabase, run, xid};
use crate::{AgentLimits, ResourceState, RmAgent};

pub(crate) const RESOURCE: &str = "stock-db";

/// Starts an agent for the database at `url`.
pub(crate) async fn serve<DB: TestDatabase>(url: &str, coordinator: &Coordinator) -> RmAgent {
    let agent = RmAgent::builder("stock").coordinator(coordinator.url());
    let agent = DB::serve(agent, RESOURCE, url).limits(AgentLimits {
        // Do not wait at startup: the scripted coordinator responds only when the test makes it.
        first_answer: Duration::ZERO,
        ..AgentLimits::default()
    });
    agent.start().await.expect("starts")
}

/// Returns the agent's next request. Skips reports of blocked branches and the sweeper's questions,
/// because on a busy machine any statement may be slow.
async fn next(connection: &mut Connection) -> (u64, RequestBody) {
    loop {
        let request = connection.next().await;
        match request.body.expect("the request has a body") {
            RequestBody::Blocked(_) | RequestBody::AskEnded(_) => {}
            request_body => return (request.tag, request_body),
        }
    }
}

/// The order to end the only branch of this transaction.
pub(crate) fn order(number: u64, action: Action, attempt: u32) -> Order {
    Order {
        xid: xid(number).as_u64(),
        branch: 1,
        resource: RESOURCE.into(),
        mode: Mode::At.into(),
        action: action.into(),
        attempt,
        epoch: 5,
        was_done: true,
        ..Order::default()
    }
}

pub(super) async fn agent_registers_branches_and_executes_commit_and_rollback_orders<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let mut coordinator = Coordinator::start().await;
    let agent = serve::<DB>(&f.url, &coordinator).await;
    let mut connection = coordinator.session().await;
    let open = connection.open().await;
    assert_eq!(open.resources[0].name, RESOURCE);
    soon(async {
        while agent.status().resources[0].state != ResourceState::Attached {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    let pool = DB::pool_of(&agent, RESOURCE).expect("known");

    // Transaction N changes product N.
    for (number, action) in [(1, Action::RollBack), (2, Action::Commit)] {
        let pool = pool.clone();
        let working = tokio::spawn(async move {
            let mut tx = pool.begin_in(xid(number)).await.expect("begins");
            let update = format!("UPDATE stock SET count = 0 WHERE product = {number}");
            run(&mut tx, &update).await.expect("updates");
            tx.commit().await.expect("commits");
        });
        let (tag, request_body) = next(&mut connection).await;
        assert!(
            matches!(request_body, RequestBody::Register(_)),
            "{request_body:?}"
        );
        let granted = Registered {
            branch: 1,
            give_up_ms: 20_000,
            keep_open: false,
        };
        connection.answer(tag, EventBody::Registered(granted)).await;
        let (tag, request_body) = next(&mut connection).await;
        assert!(
            matches!(request_body, RequestBody::Done(_)),
            "{request_body:?}"
        );
        connection.answer(tag, EventBody::Accepted(Empty {})).await;
        soon(working).await.expect("ran");
        let order = EventBody::Order(order(number, action, 1));
        connection.answer(0, order).await;
        match next(&mut connection).await {
            (_, RequestBody::Finished(finished)) => {
                let is_finished = matches!(finished.result, Some(End::Finished(_)));
                assert!(is_finished, "{finished:?}");
            }
            other => panic!("expected a finished branch, got {other:?}"),
        }
    }
    assert_eq!(f.stock().await, ["1,10,a", "2,0,b", "3,30,"]);
    let status = agent.status().resources.remove(0);
    assert_eq!((status.committed, status.rolled_back), (1, 1));
    drop(connection);
    agent.shutdown().await;
}
