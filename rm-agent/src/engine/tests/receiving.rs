//! Tests that messages take effect once, and that failing broker messages are parked.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use accede_link::context::{TransactionContext, scope};
use accede_proto::v1::{
    MessageDelivery, Publish as PublishRequest, WaitingMessage, waiting_message::For,
};
use prost::Message as _;
use sqlx::Connection as _;
use uuid::Uuid;

use super::{Fixture, STOCK, TestDatabase, key, messages::give_up, run, stuck, xa::SOON, xid};
use crate::{
    engine::{
        FencedTransaction,
        phase_two::{finish::PhaseTwoError, ledger},
        tables::{
            fence::Fences,
            messages::{
                inbox::Inbox as _,
                lease::{LeaseCandidate, Leases as _},
                outbox::{Disposition, Outbox},
                parked::{ParkReason, Parked as _, key_id},
                unsettled::Unsettled as _,
            },
        },
    },
    message::{
        self, Envelope, EnvelopeHandlers, HandlerError, Message, MessageHandler, Publish as _,
        Received, Subscriber,
    },
    modes::{pools::Pools, served::Receive},
};

/// A message handler that counts its calls, and fails a set number of times.
struct Counting<DB> {
    calls: Arc<AtomicUsize>,
    failures: AtomicUsize,
    database: std::marker::PhantomData<fn() -> DB>,
}

impl<DB: TestDatabase> MessageHandler for Counting<DB> {
    type Transaction = FencedTransaction<DB>;
    type Body = i64;

    fn topic(&self) -> &str {
        "order.placed"
    }

    fn name(&self) -> &str {
        "stock.reserve"
    }

    async fn handle(
        &self,
        tx: &mut FencedTransaction<DB>,
        message: Received<i64>,
    ) -> Result<(), HandlerError> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let take = format!(
            "UPDATE stock SET count = count - 1 WHERE product = {}",
            message.body
        );
        run(&mut *tx, &take).await?;
        // A message that a handler publishes commits or rolls back with the handler's work.
        tx.publish(Message::new("stock.reserved", "1")).await?;
        if message.body == 2 {
            let _ignored = run(&mut *tx, "SELECT * FROM nowhere").await;
        }
        let fails = |left: usize| left.checked_sub(1);
        match self
            .failures
            .try_update(Ordering::SeqCst, Ordering::SeqCst, fails)
        {
            Ok(_) => Err(HandlerError::retry("come back")),
            Err(_) => Ok(()),
        }
    }
}

fn subscribe<DB: TestDatabase>(
    f: &Fixture<DB>,
    failures: usize,
) -> (Arc<dyn Receive>, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let subscriber = Subscriber::new(Counting::<DB> {
        calls: Arc::clone(&calls),
        failures: AtomicUsize::new(failures),
        database: std::marker::PhantomData,
    });
    let mut pools = Pools::default();
    pools.insert("db", f.pool.clone());
    let bound = subscriber.unbound().bind(&pools, "db");
    (bound.expect("it has the database"), calls)
}

fn delivery(id: Uuid, body: &str) -> Vec<u8> {
    let delivery = MessageDelivery {
        message_id: id.as_bytes().to_vec().into(),
        topic: "order.placed".to_owned(),
        key: None,
        headers: String::new(),
        body: body.as_bytes().to_vec().into(),
        created_ms: 1,
    };
    delivery.encode_to_vec()
}

pub(super) async fn a_message_takes_effect_once<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let (subscriber, calls) = subscribe(&f, 1);
    let payload = delivery(Uuid::new_v4(), "1");
    let failed = subscriber.receive(Some(xid(1)), &payload).await;
    assert!(
        matches!(&failed, Err(PhaseTwoError::Failed { reason }) if reason.contains("come back")),
        "{failed:?}"
    );
    assert_eq!(
        (f.stock().await[0].as_str(), f.outbox().await.len()),
        ("1,10,a", 0)
    );
    // Repeat the same delivery, then deliver the same message under another XID.
    for delivery in [1, 1, 2] {
        let received = subscriber.receive(Some(xid(delivery)), &payload).await;
        received.expect("done, or done before");
        assert_eq!(f.stock().await[0], "1,9,a");
        assert_eq!(f.outbox().await, [("1".to_owned(), Disposition::Send)]);
    }
    assert_eq!(calls.load(Ordering::SeqCst), 2);
    // Of two concurrent deliveries, one waits for the other or fails with a retryable error.
    let payload = delivery(Uuid::new_v4(), "1");
    let (one, two) = tokio::join!(
        subscriber.receive(Some(xid(3)), &payload),
        subscriber.receive(Some(xid(4)), &payload)
    );
    assert!(one.is_ok() || two.is_ok(), "{one:?} {two:?}");
    assert_eq!(f.stock().await[0], "1,8,a");
}

/// Covers each kind of handler transaction: a TCC try, a saga step or message, and phase two.
pub(super) async fn a_nested_transaction_of_a_handler_commits_nothing<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let take = |count| format!("UPDATE stock SET count = count - {count} WHERE product = 1");
    for kind in ["try", "try", "step", "step", "finish", "finish"] {
        let mut tx = match kind {
            "try" => Fences::begin(&f.pool, SOON).await.expect(kind),
            "step" => f.pool.begin_step(SOON).await.expect(kind),
            _ => f.pool.open(key(1), "stock").await.expect(kind).0,
        };
        run(&mut tx, &take(1)).await.expect(kind);
        let mut nested = tx.begin().await.expect(kind);
        DB::send(&mut nested, take(2)).await.expect(kind);
        nested.commit().await.expect(kind);
        let mut dropped = tx.begin().await.expect(kind);
        DB::send(&mut dropped, take(4)).await.expect(kind);
        drop(dropped);
        let seen = run(&mut tx, "DELETE FROM stock WHERE count = 7").await;
        assert_eq!(seen.expect(kind), 1, "{kind}");
        <crate::any::AtPool<DB> as Fences>::roll_back(&mut tx).await;
        drop(tx);
        assert_eq!(f.stock().await[0], "1,10,a", "{kind}");
    }
    // sqlx no longer sees a transaction on these connections, so the application's `begin` sends a
    // real BEGIN.
    let mut all = Vec::new();
    for _ in 0..f.pool.plain().options().get_max_connections() {
        all.push(f.pool.plain().acquire().await.expect("a connection"));
    }
    assert!(!all.iter().any(|one| one.is_in_transaction()));
}

/// A subscriber that reduces the stock for each message, each time in a new global transaction.
struct Taking<DB: TestDatabase> {
    pool: crate::any::AtPool<DB>,
    transactions: AtomicU64,
}

impl<DB: TestDatabase> Taking<DB> {
    async fn take(&self, envelope: Envelope<i64>) -> Result<(), HandlerError> {
        let number = self.transactions.fetch_add(1, Ordering::SeqCst);
        // The first call deliberately runs without a global transaction.
        let context = (number > 0).then(|| TransactionContext::new(xid(number)));
        let Some(message) = scope(context, envelope.open()).await? else {
            return Ok(());
        };
        let mut tx = self.pool.begin_in(xid(number)).await?;
        let take = format!(
            "UPDATE stock SET count = count - 1 WHERE product = {}",
            message.body
        );
        run(&mut tx, &take).await?;
        Ok(tx.commit().await?)
    }
}

/// The inbox row that records the message as handled is written in a branch, so an undo removes it.
pub(super) async fn message_is_handled_again_after_its_global_transaction_rolls_back<
    DB: TestDatabase,
>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let handlers = EnvelopeHandlers {
        topic: "order.placed",
        name: "stock.take",
        handle: |service: &Taking<DB>, envelope| Box::pin(service.take(envelope)),
    };
    let subscriber = Subscriber::of_envelopes(
        &Arc::new(Taking {
            pool: f.pool.clone(),
            transactions: AtomicU64::new(0),
        }),
        handlers,
    );
    let mut pools = Pools::default();
    pools.insert("db", f.pool.clone());
    let subscriber = subscriber.unbound().bind(&pools, "db").expect("bound");
    let payload = delivery(Uuid::new_v4(), "1");
    let receive = async || {
        let received = subscriber.receive(Some(xid(99)), &payload).await;
        received.expect("done, or done before");
        f.stock().await[0].clone()
    };
    let outside = subscriber
        .receive(None, &payload)
        .await
        .expect_err("refused");
    assert!(
        outside
            .to_string()
            .contains("requires a global transaction"),
        "{outside}"
    );
    assert_eq!(receive().await, "1,9,a");
    for branch in [2, 1] {
        f.roll_back(xid(1), branch).await.expect("undone");
    }
    f.registrar.release();
    assert_eq!(f.stock().await[0], "1,10,a");
    assert_eq!(receive().await, "1,9,a");
    let undecided = subscriber.receive(None, &payload).await;
    undecided.expect_err("a repeat is not acknowledged while the first may still roll back");
    f.registrar.release();
    ledger::delete_undo(&f.pool, &[key(2)], None)
        .await
        .expect("committed");
    assert_eq!(receive().await, "1,9,a");
}

pub(super) async fn undecodable_message_is_stuck<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let (subscriber, calls) = subscribe(&f, 0);
    for (payload, part) in [
        (b"odd".to_vec(), "cannot read"),
        (
            delivery(Uuid::new_v4(), "one"),
            "does not have the expected format",
        ),
    ] {
        let (reason, ..) = stuck(subscriber.receive(Some(xid(1)), &payload).await);
        assert!(reason.contains(part), "{reason}");
    }
    assert_eq!(calls.load(Ordering::SeqCst), 0);
    assert_eq!(f.number("SELECT COUNT(*) FROM accede_inbox").await, 0);
}

/// After the ignored error, PostgreSQL has rolled back the handler's work; other databases continue
/// without that statement.
pub(super) async fn handler_that_ignores_an_sql_error_loses_no_message<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let received = subscribe(&f, 0)
        .0
        .receive(None, &delivery(Uuid::new_v4(), "2"))
        .await;
    assert_eq!(
        received.is_ok(),
        f.stock().await[1] == "2,19,b",
        "{received:?}"
    );
}

pub(super) async fn only_expired_inbox_and_unsettled_rows_are_deleted<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let received = subscribe(&f, 0)
        .0
        .receive(None, &delivery(Uuid::new_v4(), "1"))
        .await;
    received.expect("done");
    f.pool
        .keep_unsettled(&PublishRequest::default())
        .await
        .expect("kept");
    for (age, left) in [(Duration::from_secs(600), 1), (Duration::ZERO, 0)] {
        f.pool.forget_received(age).await.expect("deleted");
        f.pool.settle(age).await.expect("deleted");
        assert_eq!(f.number("SELECT COUNT(*) FROM accede_inbox").await, left);
        assert_eq!(
            f.pool.unsettled(0).await.expect("readable").len() as i64,
            left
        );
    }
}

pub(super) async fn unsettled_messages_return_to_the_front_of_the_outbox<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let [first, second, accepted, mut third] =
        ["1", "2", "", ""].map(|body| Message::new("order.placed", body).key("ä'\\").into_wire());
    (third.key, third.may_go_unheard) = (None, true);
    third.headers = r#"{"from":"Köln"}"#.to_owned();
    // The first message was sent twice.
    for sent in [[&first, &second], [&accepted, &first], [&third, &accepted]] {
        let messages = sent.map(Clone::clone).into();
        f.pool
            .keep_unsettled(&PublishRequest { messages })
            .await
            .expect("kept");
    }
    let refused = [first, second, third];
    let ids = refused.each_ref().map(|one| one.message_id.clone());
    for (row, _) in f.pool.unsettled(0).await.expect("readable").iter().rev() {
        f.pool.return_to_outbox(*row, &ids).await.expect("moved");
    }
    let outbox = Outbox::read(&f.pool, 9, &[]).await.expect("readable");
    assert_eq!(outbox.len(), refused.len());
    for (waiting, mut message) in outbox.into_iter().zip(refused) {
        assert!(
            waiting.row.id < 0 && waiting.defect.is_none(),
            "{waiting:?}"
        );
        message.created_ms = waiting.message.created_ms;
        assert_eq!(waiting.message, message);
        Outbox::delete(&f.pool, &[waiting.row])
            .await
            .expect("deleted");
    }
    let left = f.pool.unsettled(0).await.expect("readable");
    let left = Vec::from_iter(left.iter().flat_map(|(_, sent)| &sent.messages));
    assert_eq!(left, [&accepted; 2]);
}

pub(super) async fn parked_messages_wait_for_the_first_of_their_key<DB: TestDatabase>() {
    const NAME: &str = "stock.reserve";
    let f = Fixture::<DB>::new(STOCK).await;
    let [first, second, other] = ["ä'\\", "ä'\\", "\0"]
        .map(|key| MessageDelivery::from(Message::new("order.placed", "1").key(key).into_wire()));
    for message in [&first, &second, &first, &other] {
        f.pool
            .park(NAME, message, &ParkReason::BEHIND)
            .await
            .expect("kept, once");
    }
    let keys = [&*key_id(&first), &Uuid::nil().to_string()];
    assert_eq!(
        f.pool.parked_keys(NAME, &keys).await,
        Ok([key_id(&first)].into())
    );
    assert_eq!(f.pool.parked_keys("mail", &keys).await, Ok([].into()));
    let due = async |key| f.pool.due(NAME, key).await.expect("readable");
    assert_eq!(due(None).await.len(), 2);
    let stuck = ParkReason {
        failures: 1,
        problem: "it says \0".repeat(10_000),
        pause: None,
    };
    f.pool
        .park_again(&due(Some(keys[0])).await[0].row, &stuck)
        .await
        .expect("noted");
    assert!(due(Some(keys[0])).await.is_empty());
    for (name, is_free) in [(NAME, true), (NAME, false), ("mail", true)] {
        assert_eq!(
            f.pool
                .try_acquire_lease(&LeaseCandidate::new("me", Some(name)), SOON)
                .await,
            Ok(is_free)
        );
    }
    let told: Vec<_> = f
        .waiting(None)
        .await
        .iter()
        .map(WaitingMessage::waits_for)
        .collect();
    assert_eq!(told, [For::Person, For::EarlierOfKey, For::Handler]);
    message::repair(&f.url, &f.waiting(Some(first.id())).await[0], &give_up())
        .await
        .expect("dropped");
    assert_eq!(due(Some(keys[0])).await[0].message, second);
    // The sender compensates for the dropped message, so a redelivery must have no effect.
    let (subscriber, calls) = subscribe(&f, 0);
    subscriber
        .receive(None, &first.encode_to_vec())
        .await
        .expect("known");
    assert_eq!(
        (calls.load(Ordering::SeqCst), f.outbox().await.len()),
        (0, 1)
    );
}

pub(super) async fn a_position_is_stored_for_each_subscription<DB: TestDatabase>() {
    use crate::engine::tables::messages::position::Positions as _;
    let f = Fixture::<DB>::new("").await;
    for (subscription, position) in [
        ("mail", "c/t 0:1:2"),
        ("it's", "c/u"),
        ("mail", "c/t 0:3:4"),
    ] {
        f.pool
            .store_position(subscription, position)
            .await
            .expect("stored");
    }
    assert_eq!(
        f.pool.position("mail").await,
        Ok(Some("c/t 0:3:4".to_owned()))
    );
    assert_eq!(f.pool.position("Mail").await, Ok(None));
}
