//! Tests servers that respond but are temporarily unable to write.

use accede_proto::v1::{
    Action, branch_event::Body as EventBody, branch_finished::Result as End,
    branch_request::Body as RequestBody,
};
use accede_test_servers::scripted::{Coordinator, soon};
use sqlx::Executor as _;

use super::{Fixture, PhaseTwoError, phase_two::failure, server, xid};
use crate::engine::tests::{
    agent::{order, serve},
    assert_outage,
};

const STOCK: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL);
INSERT INTO stock VALUES (1, 100);";

#[tokio::test]
async fn server_wide_write_errors_count_as_outage() {
    let f = Fixture::new("").await;
    let classify = async |number: u16| {
        let signal = format!(
            "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}, MESSAGE_TEXT = 'as planned'"
        );
        let signal = sqlx::raw_sql(sqlx::AssertSqlSafe(signal));
        failure(&f.pool.plain().execute(signal).await.expect_err("a signal"))
    };
    for number in [1021, 1040, 1047, 1114, 1290, 1792, 1836, 1969] {
        let found = classify(number).await;
        assert!(
            matches!(found, PhaseTwoError::Unavailable { .. }),
            "{number}: {found:?}"
        );
    }
    // A lock timeout, a deadlock and a storage engine error are retried. A foreign key error makes
    // the branch stuck.
    for number in [1205, 1213, 1030] {
        let found = classify(number).await;
        assert!(
            matches!(found, PhaseTwoError::Failed { .. }),
            "{number}: {found:?}"
        );
    }
    let found = classify(1451).await;
    assert!(matches!(found, PhaseTwoError::Stuck { .. }), "{found:?}");
}

#[tokio::test]
async fn refused_login_counts_as_outage() {
    let f = Fixture::new("").await;
    let (_, user) = f.url.rsplit_once('/').expect("a database");
    let url = f.url.replace("root@", &format!("{user}@"));
    for (change, cause) in [
        (format!("CREATE USER {user}"), "to database"),
        (format!("ALTER USER {user} ACCOUNT LOCK"), "is locked"),
        (
            format!("ALTER USER {user} IDENTIFIED BY 'new' ACCOUNT UNLOCK"),
            "using password",
        ),
    ] {
        f.execute(&change).await;
        assert_outage::<sqlx::MySql>(&url, cause).await;
    }
}

/// A server is read-only during a failover. An unavailable database is retried indefinitely,
/// whereas a failure is retried only a limited number of times.
#[tokio::test]
async fn rollback_succeeds_once_server_is_no_longer_read_only() {
    let server = server::start();
    let url = server::database_on(&server.base_url).await;
    let f = Fixture::at(url, STOCK, |builder| builder).await;
    let before = f.dump("stock").await;
    f.branch(xid(1), &["UPDATE stock SET count = 0"])
        .await
        .expect("commits");
    // The agent needs its own user, because root can write to a read-only server.
    let (_, name) = f.url.rsplit_once('/').expect("a database");
    f.execute(&format!(
        "CREATE USER agent@'%'; GRANT ALL ON {name}.* TO agent@'%'"
    ))
    .await;
    let mut coordinator = Coordinator::start().await;
    let url = f.url.replace("root@", "agent@");
    let agent = serve::<sqlx::MySql>(&url, &coordinator).await;
    let mut connection = coordinator.session().await;
    connection.open().await;
    let mut order = order(1, Action::RollBack, 0);
    f.execute("SET GLOBAL read_only = 1").await;
    loop {
        order.attempt += 1;
        if order.attempt == 4 {
            assert_ne!(f.dump("stock").await, before, "not undone yet");
            f.execute("SET GLOBAL read_only = 0").await;
        }
        connection.answer(0, EventBody::Order(order.clone())).await;
        let finished = match soon(connection.next()).await.body {
            Some(RequestBody::Finished(finished)) => finished.result,
            other => panic!("expected the branch's end, got {other:?}"),
        };
        match finished {
            Some(End::Unavailable(problem)) if order.attempt < 4 => {
                assert!(format!("{problem:?}").contains("read-only"), "{problem:?}");
            }
            Some(End::Finished(_)) if order.attempt == 4 => break,
            other => panic!("attempt {}: {other:?}", order.attempt),
        }
    }
    assert_eq!(f.dump("stock").await, before);
    drop(connection);
    agent.shutdown().await;
}
