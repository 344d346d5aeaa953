//! Tests the agent with a real PostgreSQL or MariaDB server and a scripted coordinator.

mod fences;
mod floors;
mod held;
mod retryable;
mod servers;
mod xa;

use std::{collections::BTreeSet, time::Duration};

use accede_proto::{
    Xid,
    v1::{
        Action, BranchFinished, BranchRequest, Empty, Mode, Order, Registered,
        branch_event::Body as EventBody, branch_finished::Result as End,
        branch_request::Body as RequestBody,
    },
};
use accede_rm_agent::{AgentLimits, AtPool, ResourceState, RmAgent, schema};
use accede_test_servers::postgres::Postgres;
use accede_test_servers::scripted::{Connection, Coordinator, soon, soon_true};

const RESOURCE: &str = "stock-db";

fn limits() -> AgentLimits {
    AgentLimits {
        database_backoff_first: Duration::from_millis(20),
        database_backoff_longest: Duration::from_millis(100),
        database_check: Duration::from_secs(2),
        // Do not wait at startup: the scripted coordinator responds only when the test tells it to.
        first_answer: Duration::ZERO,
        ..AgentLimits::default()
    }
}

/// Starts an agent. `acquire_timeout` is how long a transaction waits for a connection.
async fn start(coordinator: &Coordinator, url: &str, acquire_timeout: Duration) -> RmAgent {
    let pool = AtPool::builder(url).acquire_timeout(acquire_timeout);
    RmAgent::builder("stock")
        .coordinator(coordinator.url())
        .postgres_pool(RESOURCE, pool)
        .limits(limits())
        .start()
        .await
        .expect("starts")
}

async fn until(agent: &RmAgent, wanted: impl Fn(&ResourceState) -> bool) {
    soon_true(|| wanted(&agent.status().resources[0].state)).await;
}

async fn prepare(url: &str) {
    schema::create(url).await.expect("creates its tables");
    let pool = sqlx::PgPool::connect(url).await.expect("connects");
    sqlx::query("CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL)")
        .execute(&pool)
        .await
        .expect("creates");
    sqlx::query("INSERT INTO stock SELECT n, 100 FROM generate_series(1, 300) n")
        .execute(&pool)
        .await
        .expect("fills");
    pool.close().await;
}

fn xid(number: u64) -> Xid {
    Xid::from_u64(number).expect("not zero")
}

/// Decrements the stock of product `number` in a branch of the transaction with that number.
async fn take_one(pool: AtPool, number: u64) {
    let mut tx = pool.begin_in(xid(number)).await.expect("begins");
    sqlx::query("UPDATE stock SET count = count - 1 WHERE product = $1")
        .bind(number as i64)
        .execute(&mut tx)
        .await
        .expect("updates");
    tx.commit().await.expect("commits");
}

/// Acts as the coordinator: accepts the registrations of `count` branches, and acknowledges their
/// reports that phase one is done.
async fn serve_phase_one(connection: &mut Connection, count: usize) {
    let mut done = 0;
    while done < count {
        let request = connection.next_but_searches().await;
        match request.body {
            Some(RequestBody::Register(_)) => {
                let granted = Registered {
                    branch: 1,
                    give_up_ms: 20_000,
                    keep_open: false,
                };
                connection
                    .answer(request.tag, EventBody::Registered(granted))
                    .await;
            }
            Some(RequestBody::Done(_)) => {
                done += 1;
                connection
                    .answer(request.tag, EventBody::Accepted(Empty {}))
                    .await;
            }
            // Some branches report that they are waiting for a pooled connection.
            Some(RequestBody::Blocked(_)) => {}
            other => panic!("unexpected {other:?}"),
        }
    }
}

async fn send_order(connection: &Connection, number: u64, action: Action, attempt: u32) {
    let order = Order {
        xid: number,
        branch: 1,
        resource: RESOURCE.into(),
        mode: Mode::At.into(),
        action: action.into(),
        attempt,
        epoch: 5,
        was_done: true,
        ..Order::default()
    };
    connection.answer(0, EventBody::Order(order)).await;
}

fn finished(request: BranchRequest) -> BranchFinished {
    match request.body {
        Some(RequestBody::Finished(finished)) => finished,
        other => panic!("expected a finished branch, got {other:?}"),
    }
}

async fn number(url: &str, sql: &'static str) -> i64 {
    let pool = sqlx::PgPool::connect(url).await.expect("connects");
    let number = sqlx::query_scalar(sql)
        .fetch_one(&pool)
        .await
        .expect("reads");
    pool.close().await;
    number
}

#[tokio::test]
async fn rollback_restores_the_row_and_many_commits_share_few_deletes() {
    let postgres = Postgres::start();
    let url = postgres.url("postgres");
    let error = RmAgent::builder("stock")
        .coordinator("127.0.0.1:1")
        .postgres(RESOURCE, &url)
        .start()
        .await
        .expect_err("not prepared yet");
    assert!(
        error.to_string().contains("accede schema create"),
        "{error}"
    );

    prepare(&url).await;
    let mut coordinator = Coordinator::start().await;
    let agent = start(&coordinator, &url, Duration::from_secs(20)).await;
    let mut connection = coordinator.session().await;
    let open = connection.open().await;
    assert_eq!(open.resources[0].name, RESOURCE);
    until(&agent, |state| *state == ResourceState::Attached).await;
    assert_eq!(
        number(&url, "SELECT count(cluster_id) FROM accede_meta").await,
        1,
        "bound to the cluster"
    );

    // A rollback restores the row.
    let pool = agent.postgres_pool(RESOURCE).expect("known");
    let taking = tokio::spawn(take_one(pool.clone(), 300));
    serve_phase_one(&mut connection, 1).await;
    soon(taking).await.expect("ran");
    let count = "SELECT count FROM stock WHERE product = 300";
    assert_eq!(number(&url, count).await, 99);
    send_order(&connection, 300, Action::RollBack, 1).await;
    let answer = finished(connection.next_but_searches().await);
    assert!(
        matches!(answer.result, Some(End::Finished(_))),
        "{answer:?}"
    );
    assert_eq!(number(&url, count).await, 100);

    // Many commits share few DELETEs, and each gets one response.
    let many = 200;
    let taking: Vec<_> = (1..=many)
        .map(|number| tokio::spawn(take_one(pool.clone(), number)))
        .collect();
    serve_phase_one(&mut connection, taking.len()).await;
    for task in taking {
        soon(task).await.expect("ran");
    }
    let undo = "SELECT count(*) FROM undo_log WHERE log_status = 0";
    assert_eq!(number(&url, undo).await, many as i64);
    for number in 1..=many {
        send_order(&connection, number, Action::Commit, 1).await;
    }
    let mut answered = BTreeSet::new();
    for _ in 1..=many {
        let answer = finished(connection.next_but_searches().await);
        assert!(
            matches!(answer.result, Some(End::Finished(_))),
            "{answer:?}"
        );
        assert!(answered.insert(answer.xid), "each order gets one response");
    }
    assert_eq!(number(&url, undo).await, 0);
    let status = agent.status().resources.remove(0);
    assert_eq!((status.committed, status.rolled_back), (many, 1));
    assert!(status.deletes <= many / 4, "{} DELETEs", status.deletes);
    drop(connection);
    agent.shutdown().await;
}

#[tokio::test]
async fn agent_recovers_when_its_database_comes_back() {
    let postgres = Postgres::start();
    let url = postgres.url("postgres");
    prepare(&url).await;
    postgres.down();

    // If the database is down at startup, the agent starts anyway and reports the problem.
    let mut coordinator = Coordinator::start().await;
    let agent = start(&coordinator, &url, Duration::from_secs(3)).await;
    until(&agent, |state| {
        matches!(state, ResourceState::Unavailable { problem: Some(problem) }
            if problem.contains("Connection refused"))
    })
    .await;
    let pool = agent.postgres_pool(RESOURCE).expect("known");
    assert!(pool.begin().await.is_err());
    postgres.up();
    let mut connection = coordinator.session().await;
    connection.open().await;
    until(&agent, |state| *state == ResourceState::Attached).await;

    // If the database goes down between the phases, orders get "unavailable" until it is back.
    let taking = tokio::spawn(take_one(pool, 7));
    serve_phase_one(&mut connection, 1).await;
    soon(taking).await.expect("ran");
    postgres.down();
    send_order(&connection, 7, Action::RollBack, 1).await;
    send_order(&connection, 8, Action::Commit, 1).await;
    for _ in 0..2 {
        let answer = finished(connection.next_but_searches().await);
        assert!(
            matches!(answer.result, Some(End::Unavailable(_))),
            "{answer:?}"
        );
    }
    postgres.up();
    // The pool may notice a dead connection only by using it, so repeat the order a few times.
    let mut attempt = 2;
    let answer = loop {
        send_order(&connection, 7, Action::RollBack, attempt).await;
        let answer = finished(connection.next_but_searches().await);
        assert_eq!(answer.attempt, attempt);
        if !matches!(answer.result, Some(End::Unavailable(_))) || attempt > 10 {
            break answer;
        }
        attempt += 1;
    };
    assert!(
        matches!(answer.result, Some(End::Finished(_))),
        "{answer:?}"
    );
    let count = "SELECT count FROM stock WHERE product = 7";
    assert_eq!(number(&url, count).await, 100);
    drop(connection);
    agent.shutdown().await;
}

#[tokio::test]
async fn read_only_server_counts_as_unavailable() {
    let postgres = Postgres::start();
    let url = postgres.url("postgres");
    prepare(&url).await;
    let mut coordinator = Coordinator::start().await;
    let agent = start(&coordinator, &url, Duration::from_secs(20)).await;
    let mut connection = coordinator.session().await;
    connection.open().await;
    until(&agent, |state| *state == ResourceState::Attached).await;
    let taking = tokio::spawn(take_one(agent.postgres_pool(RESOURCE).expect("known"), 7));
    serve_phase_one(&mut connection, 1).await;
    soon(taking).await.expect("ran");

    // The server comes back read-only, as after a switchover.
    postgres.down();
    postgres.up_with("-c default_transaction_read_only=on");
    let mut attempt = 0;
    let mut read_only_errors = 0;
    while read_only_errors < 20 {
        attempt += 1;
        send_order(&connection, 7, Action::RollBack, attempt).await;
        let answer = finished(connection.next_but_searches().await);
        assert!(
            matches!(answer.result, Some(End::Unavailable(_))),
            "{answer:?}"
        );
        read_only_errors += u32::from(format!("{answer:?}").contains("read-only transaction"));
    }
    postgres.down();
    postgres.up();
    let answer = loop {
        attempt += 1;
        send_order(&connection, 7, Action::RollBack, attempt).await;
        let answer = finished(connection.next_but_searches().await);
        if !matches!(answer.result, Some(End::Unavailable(_))) {
            break answer;
        }
    };
    assert!(
        matches!(answer.result, Some(End::Finished(_))),
        "{answer:?}"
    );
    let count = "SELECT count FROM stock WHERE product = 7";
    assert_eq!(number(&url, count).await, 100);
    drop(connection);
    agent.shutdown().await;
}
