//! Tests that the library relies on nothing that the semi-synchronous replica lacks.

use std::{pin::pin, time::Duration};

use accede_test_servers::{
    launch::Kind,
    node::{Node, query},
};
use sqlx::MySql;
use tokio::time::{sleep, timeout};

use crate::{
    Error,
    engine::{
        phase_two::ledger,
        tables::{
            fence::{Fences as _, Status},
            messages::outbox::Outbox as _,
        },
        tests::{Fixture, key, own, run, xid},
    },
    message::{Message, Publish as _},
};

const SOON: Duration = Duration::from_secs(60);
const INSERT: &str = "INSERT INTO stock VALUES (1)";
const WAITER: &str = "SELECT CAST(min(id) AS SIGNED) FROM information_schema.processlist \
    WHERE state LIKE 'Waiting for semi-sync ACK%' AND time_ms > 200";

/// A primary whose commits wait for a replica only after [`kill_its_wait`] has begun.
async fn primary() -> (Fixture<MySql>, Node) {
    let primary = Node::primary(Kind::MariaDb).await.expect("starts");
    let settings = "SET GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC";
    query(&primary.url(), settings).await.expect("is set");
    let tables = "CREATE TABLE stock (product int PRIMARY KEY)";
    let f = Fixture::at(primary.url(), tables, |builder| builder).await;
    (f, primary)
}

/// Waits until a query returns a number.
async fn found(node: &Node, sql: &str) -> i64 {
    let poll = async {
        loop {
            match query(&node.url(), sql).await.expect("runs") {
                Some(number) => return number,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(SOON, poll).await.expect(sql)
}

/// Returns once the agent waits for the replica with a commit of its own.
async fn confirmation(primary: &Node, other_than: i64) {
    found(primary, &format!("{WAITER} AND query_id > {other_than}")).await;
}

/// Kills the first wait for the replica, and returns once a later commit waits.
async fn kill_its_wait(primary: &Node) {
    let id = found(primary, WAITER).await;
    let statement = format!("SELECT query_id FROM information_schema.processlist WHERE id = {id}");
    let statement = found(primary, &statement).await;
    let kill = query(&primary.url(), &format!("KILL QUERY {id}")).await;
    kill.expect("kills");
    confirmation(primary, statement).await;
}

/// Asserts that `work` is still waiting when `meanwhile` ends, and returns its result once commits
/// no longer need the replica.
async fn held_up<T>(
    primary: &Node,
    work: impl Future<Output = T>,
    meanwhile: impl Future<Output = ()>,
) -> T {
    primary.set_synchronous(true).await.expect("is set");
    // Until then, the agent remembers that there is no replica.
    sleep(crate::limits::NO_STANDBY_KEPT).await;
    let mut work = pin!(work);
    tokio::select! {
        _ = &mut work => panic!("it has not waited for the replica"),
        () = meanwhile => primary.set_synchronous(false).await.expect("is set"),
    }
    work.await
}

#[tokio::test(flavor = "multi_thread")]
async fn branch_whose_wait_is_killed_is_not_done() {
    let (f, mut primary) = primary().await;
    let mut replica = primary.replica().await.expect("starts");
    primary.set_synchronous(true).await.expect("is set");
    let insert = query(&primary.url(), "INSERT INTO stock VALUES (0)").await;
    insert.expect("the replica acknowledges it");
    let has_table = "SELECT count(*) FROM information_schema.tables \
        WHERE table_name = 'undo_log' HAVING count(*) > 0";
    let server = replica.url().rsplit_once('/').expect("a path").0.to_owned();
    while query(&format!("{server}/mysql"), has_table)
        .await
        .expect("runs")
        .is_none()
    {
        sleep(Duration::from_millis(20)).await;
    }
    replica.stop_replicating();
    let mut commit = pin!(f.branch(xid(1), &[INSERT]));
    tokio::select! {
        committed = &mut commit => panic!("it has not waited for the replica: {committed:?}"),
        () = kill_its_wait(&primary) => {}
    }
    primary.crash();
    let error = commit.await.expect_err("the primary is gone");
    let is_unknown = matches!(own(&error), Error::CommitUnknown { .. });
    assert!(is_unknown, "{error}");
    replica.promote().await.expect("is promoted");
    let rows = query(
        &replica.url(),
        "SELECT count(*) FROM stock WHERE product = 1",
    )
    .await;
    assert_eq!(rows.expect("runs"), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn undos_fences_messages_and_their_repeats_wait_for_the_replica() {
    let (f, primary) = primary().await;
    let (killed, found_done) = (|| kill_its_wait(&primary), || confirmation(&primary, 0));
    f.branch(xid(1), &[INSERT]).await.expect("commits");
    let undone = held_up(&primary, f.roll_back(xid(1), 1), killed()).await;
    undone.expect("is undone");
    let repeated = held_up(&primary, f.roll_back(xid(1), 1), found_done()).await;
    repeated.expect("was undone");

    let close = async |status| {
        let (mut tx, _) = f.pool.open(key(2), "pay").await?;
        f.pool.close_fence(&mut tx, key(2), status, None).await
    };
    let closed = held_up(&primary, close(Some(Status::Cancelled)), killed()).await;
    closed.expect("is closed");
    let repeated = held_up(&primary, close(None), found_done()).await;
    repeated.expect("was closed");

    let mut tx = f.pool.begin_plain().await.expect("begins");
    let published = tx.publish(Message::new("letter", "1")).await;
    published.expect("is written");
    tx.commit().await.expect("commits");
    let read = held_up(&primary, f.pool.read(9, &[]), found_done()).await;
    assert_eq!(read.expect("is read").len(), 1);
    assert_eq!(
        f.numbers("SELECT count(*) FROM undo_log WHERE xid = 0")
            .await,
        [0]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn prepare_whose_wait_is_killed_waits_for_the_replica() {
    let (f, primary) = primary().await;
    let bound = ledger::claim_cluster(f.pool.phase_two(), [1; 16]).await;
    bound.expect("is bound");
    let prepare = async {
        let mut tx = f.pool.xa().begin_in(xid(1)).await?;
        run(&mut tx, INSERT).await?;
        tx.commit().await
    };
    let prepared = held_up(&primary, prepare, kill_its_wait(&primary)).await;
    prepared.expect("is prepared");
}
