//! Tests that the library relies on nothing that the synchronous standby lacks.

use std::time::Duration;

use accede_test_servers::{
    launch::Kind,
    node::{Node, query},
};
use sqlx::Postgres;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::{
    Error,
    engine::{
        tables::{
            fence::Fences as _,
            messages::{inbox::Inbox as _, outbox::Outbox as _},
        },
        tests::{Fixture, own, registrar::Event, xid},
    },
    message::{Message, Publish as _},
};

const SOON: Duration = Duration::from_secs(60);
const WAITERS: &str = "SELECT min(pid)::int8 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// A primary whose synchronous standby is cut off. Plain commits on it do not wait, so they are
/// visible like those whose wait was canceled.
async fn cut_off() -> (Fixture<Postgres>, Node, Node) {
    let primary = Node::primary(Kind::Postgres).await.expect("starts");
    let tables = "CREATE TABLE stock (product int PRIMARY KEY)";
    let f = Fixture::at(primary.url(), tables, |builder| builder).await;
    let standby = primary.replica().await.expect("starts");
    primary.set_synchronous(true).await.expect("is set");
    found(
        &f,
        "SELECT pid::int8 FROM pg_stat_replication WHERE sync_state = 'sync'",
    )
    .await;
    standby.stop_replicating();
    (f, primary, standby)
}

/// Waits until a query returns a number.
async fn found(f: &Fixture<Postgres>, sql: &str) -> i64 {
    let poll = async {
        loop {
            match query(&f.url, sql).await.expect("runs") {
                Some(number) => return number,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(SOON, poll).await.expect(sql)
}

#[tokio::test(flavor = "multi_thread")]
async fn branch_whose_wait_is_canceled_is_not_done() {
    let (f, mut primary, mut standby) = cut_off().await;
    let commit = f.branch(xid(1), &["INSERT INTO stock VALUES (1)"]);
    let mut commit = std::pin::pin!(commit);
    let cancel = async {
        let slow = format!("{WAITERS} AND query_start < now() - interval '1.5 s'");
        let pid = found(&f, &slow).await;
        found(&f, &format!("SELECT pg_cancel_backend({pid})::int::int8")).await;
        found(&f, "SELECT product::int8 FROM stock").await;
        found(&f, WAITERS).await;
    };
    tokio::select! {
        committed = &mut commit => panic!("it has not waited for the standby: {committed:?}"),
        () = cancel => primary.crash(),
    }
    let error = commit.await.expect_err("the primary is gone");
    assert!(
        matches!(own(&error), Error::CommitUnknown { .. }),
        "{error}"
    );
    assert_eq!(f.registrar.events().pop(), Some(Event::Doomed(xid(1), 1)));
    standby.promote().await.expect("is promoted");
    let rows = query(&standby.url(), "SELECT count(*) FROM stock").await;
    assert_eq!(rows.expect("runs"), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_their_duplicates_wait_for_the_standby() {
    let (f, primary, _standby) = cut_off().await;
    let id = Uuid::new_v4();
    let mut tx = f.pool.begin_plain().await.expect("begins");
    tx.publish(Message::new("letter", "1"))
        .await
        .expect("written");
    tx.commit().await.expect("commits");
    assert!(
        crate::local(f.pool.note_in_branch(id, "mail"))
            .await
            .expect("is new")
    );

    let mut tx = f.pool.begin_step(SOON).await.expect("begins");
    let release = async {
        let all = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' HAVING count(*) = 3";
        found(&f, all).await;
        primary.set_synchronous(false).await.expect("is set");
    };
    let (read, is_new, is_new_in_branch, ()) = tokio::join!(
        f.pool.read(9, &[]),
        f.pool.receive(&mut tx, id, "mail"),
        crate::local(f.pool.note_in_branch(id, "mail")),
        release
    );
    assert_eq!(read.expect("is read").len(), 1);
    assert!(!is_new.expect("is looked up") && !is_new_in_branch.expect("is looked up"));
}
