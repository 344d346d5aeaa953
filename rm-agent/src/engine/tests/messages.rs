//! Tests that messages are written in local transactions, sent after the decision and received
//! once.

use std::time::Duration;

use accede_proto::v1::{
    ListMessagesRequest, MessageDelivery, WaitingMessage, waiting_message::For,
};
use futures_util::FutureExt as _;

use super::{
    Fixture, STOCK, TestDatabase, key, own,
    registrar::Event,
    run,
    xa::{SOON, Server, XaFixture},
    xid,
};
use crate::{
    engine::{
        phase_two::{finish::Ledger, ledger},
        tables::{
            fence::{Fences, Status, Tried},
            messages::{
                MessageTables as _,
                lease::{LeaseCandidate, Leases as _},
                outbox::{Disposition, Outbox},
            },
        },
    },
    limits,
    message::{self, Message, Publish as _, Repair},
};

fn placed(order: u64) -> Message {
    Message::new("order.placed", order.to_string()).key(order)
}

pub(super) fn give_up() -> Repair {
    Repair::Drop {
        by: "O'Neil".to_owned(),
        reason: "sold out".to_owned(),
        compensate: true,
    }
}

impl<DB: TestDatabase> Fixture<DB> {
    /// The body of each message in the outbox, and whether the relay would send it, keep it or drop
    /// it.
    pub(super) async fn outbox(&self) -> Vec<(String, Disposition)> {
        let found = self.pool.read(100, &[]).await.expect("readable");
        let shown = found.into_iter().map(|message| {
            let body = String::from_utf8(message.message.body.into()).expect("a text");
            (body, message.disposition)
        });
        shown.collect()
    }

    /// The waiting messages, as listed for an operator.
    pub(super) async fn waiting(&self, message_id: Option<String>) -> Vec<WaitingMessage> {
        let wanted = ListMessagesRequest {
            message_id,
            limit: 10,
            ..Default::default()
        };
        message::waiting(&self.url, &wanted)
            .await
            .expect("readable")
            .messages
    }
}

pub(super) async fn a_message_of_a_branch_waits_for_the_global_decision<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    for number in [1, 2] {
        let mut tx = f.pool.begin_in(xid(number)).await.expect("begins");
        let take = format!("UPDATE stock SET count = 0 WHERE product = {number}");
        run(&mut tx, &take).await.expect("updates");
        tx.publish(placed(number)).await.expect("written");
        tx.commit().await.expect("commits");
    }
    let waiting = [
        ("1".to_owned(), Disposition::Wait),
        ("2".to_owned(), Disposition::Wait),
    ];
    assert_eq!(f.outbox().await, waiting);
    ledger::delete_undo(&f.pool, &[key(1)], None)
        .await
        .expect("committed");
    f.roll_back(xid(2), 1).await.expect("undone");
    let decided = [
        ("1".to_owned(), Disposition::Send),
        ("2".to_owned(), Disposition::Drop),
    ];
    assert_eq!(f.outbox().await, decided);
    assert_eq!(f.stock().await, ["1,0,a", "2,20,b", "3,30,"]);
}

pub(super) async fn fast_read_skips_only_sent_rows_and_holds_back_branch_messages<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new("").await;
    for number in 1..=6 {
        let mut tx = match number {
            6 => f.pool.begin_in(xid(1)).await.expect("begins"),
            _ => f.pool.begin_plain().await.expect("begins"),
        };
        tx.publish(placed(number)).await.expect("written");
        tx.commit().await.expect("commits");
    }
    f.roll_back(xid(1), 1).await.expect("undone");
    let all = f.pool.read_fast(10, &[], &[]).await.expect("readable");
    let sent = [4, 0, 1, 3].map(|at| all[at].row.clone());
    let left = f.pool.read_fast(10, &[], &sent).await.expect("readable");
    let left: Vec<_> = left
        .iter()
        .map(|row| (row.row.id, row.disposition))
        .collect();
    assert_eq!(
        left,
        [
            (all[2].row.id, Disposition::Send),
            (all[5].row.id, Disposition::Wait)
        ]
    );
}

/// The undo record determines whether the message is sent, so the branch writes one although it
/// changed no row.
pub(super) async fn transaction_that_only_publishes_registers_as_a_branch<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    let message = placed(7).header("from", "Köln's \"shop\"");
    let id = message.id();
    assert_eq!(tx.publish(message).await.expect("written"), id);
    tx.commit().await.expect("commits");
    let told = Outbox::written(&f.pool).now_or_never();
    assert!(told.is_some(), "the relay is woken");
    let told = [Event::Registered(xid(1), 1, 0), Event::Done(xid(1), 1)];
    assert_eq!(f.registrar.take_events(), told);
    let found = f.pool.read(10, &[]).await.expect("readable");
    let told = (&found[0].message.message_id[..], found[0].disposition);
    assert_eq!(told, (&id.0.as_bytes()[..], Disposition::Wait));
    let headers = r#"{"from":"Köln's \"shop\""}"#;
    assert_eq!(found[0].message.headers, headers);
    assert_eq!(found[0].message.key.as_deref(), Some("7"));
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.outbox().await, [("7".to_owned(), Disposition::Drop)]);
}

pub(super) async fn operator_can_list_and_drop_messages<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    for branch in [None, Some(xid(1))] {
        let mut tx = match branch {
            Some(xid) => f.pool.begin_in(xid).await.expect("begins"),
            None => f.pool.begin_plain().await.expect("begins"),
        };
        tx.publish(placed(1)).await.expect("written");
        tx.commit().await.expect("commits");
    }
    f.execute("UPDATE accede_outbox SET problem = 'too large' WHERE xid IS NULL")
        .await;
    let left = f.waiting(None).await;
    let told: Vec<_> = left
        .iter()
        .map(|m| (m.waits_for(), m.xid, &*m.problem))
        .collect();
    assert_eq!(
        told,
        [
            (For::Person, 0, "too large"),
            (For::Decision, xid(1).as_u64(), "")
        ]
    );
    let found = f
        .waiting(left[0].message.as_ref().map(MessageDelivery::id))
        .await;
    message::repair(&f.url, &found[0], &give_up())
        .await
        .expect("dropped");
    assert_eq!(
        f.outbox().await,
        [
            ("1".to_owned(), Disposition::Wait),
            ("1".to_owned(), Disposition::Send)
        ]
    );
    let notices = "SELECT COUNT(*) FROM accede_outbox WHERE topic = 'order.placed.undeliverable'";
    let records = "SELECT COUNT(*) FROM accede_dropped WHERE dropped_by = 'O''Neil'";
    assert_eq!((f.number(notices).await, f.number(records).await), (1, 1));
    let backlog = async |age| {
        f.pool
            .backlog("accede_outbox", age)
            .await
            .expect("readable")
            .0
    };
    assert_eq!(
        (backlog(Duration::ZERO).await, backlog(SOON * 10).await),
        (2, 0)
    );
    f.execute("DROP TABLE accede_outbox").await;
    let error = message::waiting(&f.url, &Default::default())
        .await
        .expect_err("no table");
    assert!(
        error.to_string().contains("accede schema create"),
        "{error}"
    );
}

pub(super) async fn messages_roll_back_with_their_transaction_or_savepoint<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    for is_branch in [false, true] {
        let begin = async || {
            if is_branch {
                f.pool.begin_in(xid(1)).await.expect("begins")
            } else {
                f.pool.begin_plain().await.expect("begins")
            }
        };
        let mut tx = begin().await;
        tx.publish(placed(1)).await.expect("written");
        tx.rollback().await.expect("rolls back");
        let mut tx = begin().await;
        let mut part = tx.begin().await.expect("a savepoint");
        part.publish(placed(2)).await.expect("written");
        part.rollback().await.expect("rolls back");
        run(&mut tx, "UPDATE stock SET count = count + 1")
            .await
            .expect("updates");
        tx.publish(placed(3)).await.expect("written");
        tx.commit().await.expect("commits");
        let disposition = if is_branch {
            Disposition::Wait
        } else {
            Disposition::Send
        };
        assert_eq!(f.outbox().await, [("3".to_owned(), disposition)]);
        f.execute("DELETE FROM accede_outbox").await;
    }
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.stock().await[0], "1,11,a");
}

pub(super) async fn a_message_of_a_try_waits_for_its_confirm<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    for number in [1, 2] {
        let begun = Fences::begin(&f.pool, limits::LOCK_WAIT).await;
        let mut tx = begun.expect("begins");
        <crate::any::AtPool<DB> as Fences>::join(&mut tx, key(number));
        tx.publish(placed(number)).await.expect("written");
        let tried = Tried {
            key: key(number),
            resource: "order.place",
            sent: crate::clock::now(),
            give_up: limits::COMMIT_WITHIN,
            payload: None,
        };
        let committed = f.pool.commit_tried(&mut tx, tried).await;
        committed.map_err(|not| not.error).expect("tried");
    }
    let dispositions = async || {
        let outbox = f.outbox().await;
        outbox
            .into_iter()
            .map(|(_, disposition)| disposition)
            .collect::<Vec<_>>()
    };
    assert_eq!(dispositions().await, [Disposition::Wait, Disposition::Wait]);
    f.execute("UPDATE accede_fence SET status = branch_id WHERE xid <> 0")
        .await;
    assert_eq!(
        dispositions().await,
        [Disposition::Send, Disposition::Send],
        "confirmed"
    );
    f.execute("UPDATE accede_fence SET status = 2").await;
    assert_eq!(
        dispositions().await,
        [Disposition::Drop, Disposition::Drop],
        "cancelled"
    );
}

/// A saga step's effects are visible immediately, and its compensation can send another message.
pub(super) async fn saga_step_message_is_sent_without_waiting_for_the_decision<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let begun = f.pool.begin_step(limits::LOCK_WAIT).await;
    let mut tx = begun.expect("begins");
    let status = f.pool.claim(&mut tx, key(1), "order.place").await;
    assert_eq!(status.expect("its row"), Status::Running);
    tx.publish(placed(1)).await.expect("written");
    let done = Some(Status::Confirmed);
    let closed = f.pool.close_fence(&mut tx, key(1), done, None).await;
    closed.expect("commits");
    f.execute("UPDATE accede_fence SET status = 2").await;
    assert_eq!(f.outbox().await, [("1".to_owned(), Disposition::Send)]);
}

/// The marker that records a branch's rollback is purged after a while, and without it the message
/// would look committed.
pub(super) async fn rolled_back_message_is_purged_with_its_marker<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    for number in 1..=2 {
        let mut tx = f.pool.begin_in(xid(number)).await.expect("begins");
        tx.publish(placed(number)).await.expect("written");
        tx.commit().await.expect("commits");
    }
    f.roll_back(xid(1), 1).await.expect("undone");
    let keys = [key(1), key(2)];
    // Retry the purge, because a rollback's marker row stays while an older local transaction is
    // open, such as another test's.
    while f.undo_rows().await != 1 {
        let purged = ledger::purge_markers(&f.pool, Ledger::UNDO, &keys).await;
        purged.expect("purged");
    }
    assert_eq!(f.outbox().await, [("2".to_owned(), Disposition::Wait)]);
    // On MariaDB and MySQL, a role that sends no messages may not see the outbox.
    f.execute("DROP TABLE accede_outbox").await;
    assert!(!f.pool.has("accede_outbox").await.expect("no failure"));
    let purged = ledger::purge_markers(&f.pool, Ledger::UNDO, &keys).await;
    purged.expect("purged");
}

pub(super) async fn a_message_can_be_written_by_plain_sql<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let body = DB::bytes(b"{\"order\": 17}");
    let insert = "INSERT INTO accede_outbox (topic, ordering_key, body)";
    let insert = format!("{insert} VALUES ('order.placed', '17', {body})");
    f.execute(&insert).await;
    f.execute(&insert).await;
    let found = f.pool.read(10, &[]).await.expect("readable");
    assert_eq!(found.len(), 2);
    assert_ne!(found[0].message.message_id, found[1].message.message_id);
    assert!(
        found[0].row.id < found[1].row.id
            && crate::clock::wall_ms() - found[1].message.created_ms < 60_000
    );
    // The same INSERT is refused in a branch, because the message would be sent before the
    // decision.
    let error = f.branch(xid(1), &[&insert]).await.expect_err("refused");
    let text = own(&error).to_string();
    assert!(text.contains("send messages with `publish`"), "{text}");
    f.execute("DROP TABLE accede_outbox").await;
    for number in [None, Some(xid(2))] {
        let mut tx = match number {
            Some(xid) => f.pool.begin_in(xid).await.expect("begins"),
            None => f.pool.begin_plain().await.expect("begins"),
        };
        let error = tx.publish(placed(1)).await.expect_err("no table");
        let text = own(&error).to_string();
        assert!(text.contains("accede schema create"), "{text}");
    }
}

pub(super) async fn publish_rejects_invalid_and_oversized_messages<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    let long = "x".repeat(limits::MAX_MESSAGE_BYTES + 1);
    for (message, part) in [
        (Message::new("", "1"), "needs a topic"),
        (
            Message::new("a", long.clone()),
            "the body of a message to \"a\"",
        ),
        (Message::new("a", "1").key(&long), "the key of a message"),
        (Message::new("a", "1").header("h", &long), "the headers"),
    ] {
        let error = tx.publish(message).await.expect_err(part);
        assert!(own(&error).to_string().contains(part), "{error}");
    }
    tx.publish(Message::new("a", &long[1..]))
        .await
        .expect("fits");
    tx.commit().await.expect("commits");
    assert_eq!(f.outbox().await.len(), 1);
}

pub(super) async fn relay_lease_has_one_holder_at_a_time<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let (one, two) = (
        &LeaseCandidate::new("it's me", None),
        &LeaseCandidate::new("another", None),
    );
    let lease = async |owner, term| {
        let lease = f.pool.try_acquire_lease(owner, term).await;
        lease.expect("the table is there")
    };
    assert!(lease(one, SOON).await);
    assert!(!lease(two, SOON).await);
    // The holder gives up the lease by renewing it with a zero term.
    lease(one, Duration::ZERO).await;
    while !lease(two, SOON).await {
        tokio::task::yield_now().await;
    }
    assert!(!lease(one, SOON).await);
}

pub(super) async fn xa_message_is_invisible_until_the_branch_commits<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    for (number, commits) in [(1, true), (2, false)] {
        let mut tx = g.xa.begin_in(xid(number)).await.expect("begins");
        tx.publish(placed(number)).await.expect("written");
        tx.commit().await.expect("prepared");
        assert!(g.f.outbox().await.iter().all(|(body, _)| body == "1"));
        let ended = if commits {
            g.commit(number).await
        } else {
            g.roll_back(number).await
        };
        ended.expect("ended");
    }
    assert_eq!(g.f.outbox().await, [("1".to_owned(), Disposition::Send)]);
}

pub(super) async fn early_message_comes_after_those_that_commit_before_it<DB: Server>() {
    let g = XaFixture::<DB>::new().await;
    let message = |body: &str| Message::new("order.changed", body.to_owned()).key(1);
    // Publishes, is overtaken by another transaction, and then runs another statement.
    macro_rules! overtake {
        ($transaction:ident) => {
            $transaction.publish(message("paid")).await.expect("written");
            g.f.execute("INSERT INTO accede_outbox (topic, ordering_key, body) VALUES ('order.changed', '1', 'held')")
                .await;
            let later = sqlx::raw_sql("SELECT 1").execute(&mut $transaction);
            later.await.expect("runs");
        };
    }
    let mut branch = g.f.pool.begin_in(xid(1)).await.expect("begins");
    overtake!(branch);
    branch.commit().await.expect("commits");

    let mut prepared = g.xa.begin_in(xid(2)).await.expect("begins");
    overtake!(prepared);
    prepared.commit().await.expect("prepared");
    g.commit(2).await.expect("commits");

    let pool = &g.f.pool;
    let mut step = pool.begin_step(limits::LOCK_WAIT).await.expect("begins");
    pool.claim(&mut step, key(3), "pay").await.expect("its row");
    overtake!(step);
    let closed = pool.close_fence(&mut step, key(3), Some(Status::Confirmed), None);
    closed.await.expect("commits");

    let bodies = Vec::from_iter(g.f.outbox().await.into_iter().map(|(body, _)| body));
    assert_eq!(bodies, ["held", "paid"].repeat(3));
}

/// An open transaction that has published a message does not block the relay's reads and deletes,
/// and the relay does not block publishers.
pub(super) async fn relay_and_publishers_do_not_block_each_other<DB: Server>() {
    let f = Fixture::<DB>::new("").await;
    let write = async |number| {
        let mut tx = f.pool.begin_plain().await.expect("begins");
        tx.publish(placed(number)).await.expect("written");
        tx
    };
    for number in 1..=3 {
        write(number).await.commit().await.expect("commits");
    }
    let open = write(4).await;
    let found = f.pool.read(10, &[]).await.expect("readable");
    let ids: Vec<_> = found.into_iter().map(|message| message.row).collect();
    assert_eq!(ids.len(), 3);
    let deleted = tokio::time::timeout(Duration::from_secs(5), f.pool.delete(&ids)).await;
    deleted.expect("it does not wait").expect("deleted");
    open.commit().await.expect("commits");
    assert_eq!(f.outbox().await, [("4".to_owned(), Disposition::Send)]);
}
