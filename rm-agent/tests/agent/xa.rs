//! Tests XA through the agent: orders, database and agent crashes, and orphaned prepared
//! transactions.

use std::{collections::HashMap, time::Duration};

use accede_proto::v1::{
    Action, Empty, Ended, Mode, Order, Registered, branch_event::Body as EventBody,
    branch_finished::Result as End, branch_request::Body as RequestBody, ended::State,
};
use accede_rm_agent::{AgentLimits, Error, ResourceState, RmAgent};
use accede_test_servers::scripted::{Connection, Coordinator, soon};
use accede_test_servers::{mariadb::MariaDb, postgres::Postgres};
use bytes::Bytes;
use tokio::task::JoinHandle;

use super::{RESOURCE, finished, limits, servers::Server, until};

pub(crate) async fn attached<S: Server>(
    url: &str,
    limits: AgentLimits,
) -> (Coordinator, RmAgent, Connection) {
    let mut coordinator = Coordinator::start().await;
    let agent = RmAgent::builder("stock").coordinator(coordinator.url());
    let agent = S::serve(agent, RESOURCE, url).limits(limits).start().await;
    let agent = agent.expect("starts");
    let mut connection = coordinator.session().await;
    connection.open().await;
    until(&agent, |state| *state == ResourceState::Attached).await;
    (coordinator, agent, connection)
}

fn no_writers() -> EventBody {
    EventBody::Writers(accede_proto::v1::Writers::default())
}

fn granted() -> EventBody {
    EventBody::Registered(Registered {
        branch: 1,
        give_up_ms: 20_000,
        keep_open: false,
    })
}

/// The payload with which each transaction's branch was registered.
#[derive(Default)]
struct Payloads(HashMap<u64, Bytes>);

impl Payloads {
    /// Prepares a branch that decrements the stock of product `number`, and stores its payload.
    async fn taken<S: Server>(
        &mut self,
        agent: &RmAgent,
        connection: &mut Connection,
        number: u64,
    ) {
        let taking = tokio::spawn(S::take_one(S::pool(agent, RESOURCE), number));
        let (mut is_done, mut is_reported) = (false, false);
        while !(is_done && is_reported) {
            let request = connection.next_but_searches().await;
            match request.body {
                Some(RequestBody::Register(register)) => {
                    self.0.insert(number, register.payload);
                    connection.answer(request.tag, granted()).await;
                }
                Some(RequestBody::AskWriters(_)) => {
                    connection.answer(request.tag, no_writers()).await
                }
                Some(body @ (RequestBody::Done(_) | RequestBody::RowsHidden(_))) => {
                    let accepted = EventBody::Accepted(Empty {});
                    connection.answer(request.tag, accepted).await;
                    is_done |= matches!(body, RequestBody::Done(_));
                    is_reported |= matches!(body, RequestBody::RowsHidden(_));
                }
                Some(RequestBody::Blocked(_)) => {}
                other => panic!("unexpected {other:?}"),
            }
        }
        soon(taking).await.expect("ran").expect("prepared");
    }

    /// Sends one phase-two order for a branch.
    async fn send_order(&self, connection: &Connection, number: u64, action: Action, attempt: u32) {
        let payload = self.0.get(&number).cloned();
        let order = Order {
            xid: number,
            branch: 1,
            resource: RESOURCE.into(),
            mode: Mode::Xa.into(),
            action: action.into(),
            attempt,
            epoch: 5,
            was_done: true,
            payload: payload.unwrap_or_else(|| Bytes::from_static(&[0; 8])),
            ..Order::default()
        };
        connection.answer(0, EventBody::Order(order)).await;
    }

    /// Repeats an order until the database is reachable and no other session holds the branch.
    async fn order(&self, connection: &mut Connection, number: u64, action: Action) -> End {
        for attempt in 1..=40 {
            self.send_order(connection, number, action, attempt).await;
            match finished(connection.next_but_searches().await).result {
                Some(End::Unavailable(_) | End::Failed(_)) => {}
                result => return result.expect("a result"),
            }
        }
        panic!("the database does not come back")
    }
}

fn is_finished(end: &End) -> bool {
    matches!(end, End::Finished(_))
}

async fn prepared_branches_survive_crashes_and_any_agent_finishes_them<S: Server>() {
    let mut server = S::start().await;
    let url = server.stock().await;
    let (coordinator, agent, mut connection) = attached::<S>(&url, limits()).await;
    let mut payloads = Payloads::default();
    for number in [1, 2, 3, 4] {
        payloads.taken::<S>(&agent, &mut connection, number).await;
    }
    let end = payloads.order(&mut connection, 4, Action::Commit).await;
    assert!(is_finished(&end), "{end:?}");
    server.stop();
    payloads.send_order(&connection, 1, Action::Commit, 1).await;
    let answer = finished(connection.next_but_searches().await);
    assert!(
        matches!(answer.result, Some(End::Unavailable(_))),
        "{answer:?}"
    );
    server.start_again().await;
    assert_eq!(S::prepared(&url).await, 3, "on disk");
    // The last order is a duplicate for a branch that was committed before the crash.
    for number in [1, 1, 4] {
        let end = payloads.order(&mut connection, number, Action::Commit);
        let end = end.await;
        assert!(is_finished(&end), "{end:?}");
    }
    // Prepare one more branch, whose connection is still open when the agent stops. A second agent
    // then finishes all remaining branches.
    payloads.taken::<S>(&agent, &mut connection, 5).await;
    drop(connection);
    agent.shutdown().await;
    drop((agent, coordinator));
    let (_coordinator, agent, mut connection) = attached::<S>(&url, limits()).await;
    for (number, action) in [
        (2, Action::Commit),
        (3, Action::RollBack),
        (3, Action::RollBack),
        (5, Action::Commit),
    ] {
        let end = payloads.order(&mut connection, number, action).await;
        assert!(is_finished(&end), "{number}: {end:?}");
    }
    let lost = payloads.order(&mut connection, 9, Action::Commit).await;
    assert!(
        matches!(&lost, End::Stuck(why) if why.reason.contains("skip")),
        "{lost:?}"
    );
    assert_eq!(S::prepared(&url).await, 0);
    assert_eq!(S::taken(&url).await, 4, "1, 2, 4 and 5 were committed");
    let status = agent.status().resources.remove(0);
    assert_eq!(
        (status.committed, status.rolled_back, status.stuck),
        (2, 2, 1)
    );
    drop(connection);
    agent.shutdown().await;
}

async fn orphaned_prepared_transactions_are_counted_and_left_alone<S: Server>() {
    let mut server = S::start().await;
    let url = server.stock().await;
    let limits = AgentLimits {
        sweep_interval: Duration::from_millis(5),
        leftover_age: Duration::ZERO,
        ..limits()
    };
    let (_coordinator, agent, mut connection) = attached::<S>(&url, limits).await;
    let take = |number| tokio::spawn(S::take_one(S::pool(&agent, RESOURCE), number));
    let taking: Vec<JoinHandle<_>> = [11, 12, 13].map(take).into();
    // Act as the coordinator while the branches run and the agent's cleanup asks about their
    // transactions: 11 is open, 12 has ended, 13 was never begun.
    soon(async {
        loop {
            let status = agent.status().resources.remove(0);
            let all = taking.iter().all(JoinHandle::is_finished);
            if all && (status.prepared, status.orphan_prepared) == (3, 2) {
                break;
            }
            let request = connection.next().await;
            let answer = match request.body {
                Some(RequestBody::Register(_)) => granted(),
                Some(RequestBody::AskWriters(_)) => no_writers(),
                Some(RequestBody::Done(_) | RequestBody::RowsHidden(_)) => {
                    EventBody::Accepted(Empty {})
                }
                Some(RequestBody::AskEnded(asked)) => {
                    assert_eq!(asked.resource, RESOURCE);
                    let state = |xid: &u64| match xid {
                        12 => State::Ended.into(),
                        13 => State::NeverBegun.into(),
                        _ => State::Open.into(),
                    };
                    let states = asked.xids.iter().map(state).collect();
                    EventBody::Ended(Ended { states })
                }
                Some(RequestBody::Blocked(_)) => continue,
                other => panic!("unexpected {other:?}"),
            };
            connection.answer(request.tag, answer).await;
        }
    })
    .await;
    for taking in taking {
        soon(taking).await.expect("ran").expect("prepared");
    }
    let status = agent.status().resources.remove(0);
    assert_eq!((status.prepared, status.orphan_prepared), (3, 2));
    assert!(status.prepared_oldest > Duration::ZERO);
    assert_eq!(S::prepared(&url).await, 3, "nothing was touched");
    drop(connection);
    agent.shutdown().await;
}

macro_rules! on {
    ($database:ident, $server:ty) => {
        mod $database {
            use super::*;

            #[tokio::test]
            async fn prepared_branches_survive_crashes_and_any_agent_finishes_them() {
                super::prepared_branches_survive_crashes_and_any_agent_finishes_them::<$server>()
                    .await;
            }

            #[tokio::test]
            async fn orphaned_prepared_transactions_are_counted_and_left_alone() {
                super::orphaned_prepared_transactions_are_counted_and_left_alone::<$server>().await;
            }
        }
    };
}

on!(postgres, Postgres);
on!(mariadb, MariaDb);

#[tokio::test]
async fn disabled_or_exhausted_prepared_transactions_give_specific_errors() {
    let mut postgres = Postgres::start();
    let url = postgres.stock().await;
    let (_coordinator, agent, mut connection) = attached::<Postgres>(&url, limits()).await;
    let pool = agent.postgres_pool(RESOURCE).expect("known");
    let refused = pool.xa().begin_in(super::xid(1)).await;
    let refused = refused.expect_err("switched off");
    assert!(
        matches!(Error::from_sqlx(&refused), Some(Error::PreparedOff { .. })),
        "{refused}"
    );
    for part in [
        "max_prepared_transactions = 0",
        "restart the server",
        RESOURCE,
    ] {
        assert!(refused.to_string().contains(part), "{refused}");
    }
    // Work outside global transactions does not need prepared transactions.
    let plain = pool.xa().begin().await.expect("a plain one");
    plain.rollback().await.expect("ends");

    // Enable prepared transactions, with a limit of one.
    postgres.down();
    postgres.up_with("-c max_prepared_transactions=1");
    let mut attempt = 0;
    while let Err(error) = pool.xa().check().await {
        attempt += 1;
        assert!(attempt < 20, "{error}");
    }
    let mut payloads = Payloads::default();
    payloads.taken::<Postgres>(&agent, &mut connection, 1).await;
    let taking = tokio::spawn(Postgres::take_one(pool.clone(), 2));
    let withdrawn = soon(async {
        loop {
            let request = connection.next_but_searches().await;
            match request.body {
                Some(RequestBody::Register(_)) => connection.answer(request.tag, granted()).await,
                Some(RequestBody::AskWriters(_)) => {
                    connection.answer(request.tag, no_writers()).await
                }
                Some(RequestBody::Withdrawn(withdrawn)) => break withdrawn,
                Some(RequestBody::Blocked(_)) => {}
                other => panic!("unexpected {other:?}"),
            }
        }
    })
    .await;
    assert_eq!(withdrawn.xid, 2);
    let full = soon(taking).await.expect("ran").expect_err("no room");
    assert!(
        matches!(Error::from_sqlx(&full), Some(Error::PreparedFull { .. })),
        "{full}"
    );
    assert!(accede_rm_agent::is_retryable(&full));
    let end = payloads.order(&mut connection, 1, Action::RollBack).await;
    assert!(is_finished(&end), "{end:?}");

    // Disable prepared transactions again without the pool noticing. The checkpoint is needed
    // because the restarted server could not replay a prepared transaction during recovery.
    let plain = sqlx::PgPool::connect(&url).await.expect("connects");
    let checkpoint = sqlx::raw_sql("CHECKPOINT").execute(&plain).await;
    checkpoint.expect("a checkpoint");
    plain.close().await;
    postgres.down();
    postgres.up();
    let mut tries = 0;
    let off = loop {
        let mut taking = tokio::spawn(Postgres::take_one(pool.clone(), 3));
        let served = async {
            loop {
                tokio::select! {
                    taken = &mut taking => break taken.expect("ran").expect_err("no room"),
                    request = connection.next_but_searches() => {
                        let answer = match request.body {
                            Some(RequestBody::Register(_)) => granted(),
                            Some(RequestBody::AskWriters(_)) => no_writers(),
                            Some(RequestBody::Blocked(_)) => continue,
                            _ => EventBody::Accepted(Empty {}),
                        };
                        connection.answer(request.tag, answer).await;
                    }
                }
            }
        };
        let error = soon(served).await;
        tries += 1;
        // Connections from before the restart may fail first.
        if matches!(Error::from_sqlx(&error), Some(Error::PreparedOff { .. })) || tries > 5 {
            break error;
        }
    };
    assert!(
        matches!(Error::from_sqlx(&off), Some(Error::PreparedOff { .. })),
        "{off}"
    );
    drop(connection);
    agent.shutdown().await;
}
