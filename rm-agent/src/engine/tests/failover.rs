//! Tests failover to a replica that reuses the ids of rows it never received for other messages.

use accede_proto::v1::MessageDelivery;
use uuid::Uuid;

use super::{Fixture, TestDatabase, messages::give_up};
use crate::{
    engine::tables::messages::{
        outbox::{Disposition, Outbox as _},
        parked::{ParkReason, Parked as _},
    },
    message::{self, Message, Publish as _, Repair},
};

impl<DB: TestDatabase> Fixture<DB> {
    /// Simulates a failover by giving the row with this id to another message.
    async fn reuse_id(&self, table: &str, id: i64) {
        let other = Uuid::new_v4();
        self.execute(&format!(
            "UPDATE {table} SET message_id = '{other}' WHERE id = {id}"
        ))
        .await;
    }
}

pub(super) async fn relay_ignores_outbox_rows_whose_id_was_reused<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let mut tx = f.pool.begin_plain().await.expect("begins");
    for body in ["1", "2", "3"] {
        tx.publish(Message::new("letter", body))
            .await
            .expect("written");
    }
    tx.commit().await.expect("commits");
    let (read, listed) = (
        f.pool.read(9, &[]).await.expect("readable"),
        f.waiting(None).await,
    );
    let end = read[0].newest.clone().expect("a first page");
    let rows: Vec<_> = read.into_iter().map(|waiting| waiting.row).collect();
    let rest = async || {
        f.pool
            .read_on(rows[0].id, &end, 9, &[])
            .await
            .expect("readable")
            .len()
    };
    assert_eq!(rest().await, 2);

    for row in &rows[1..] {
        f.reuse_id("accede_outbox", row.id).await;
    }
    assert_eq!(rest().await, 0, "a reused id restarts the pass");
    let unsent = f.pool.read_fast(9, &[], &rows).await.expect("readable");
    assert_eq!(unsent.len(), 2);
    for repair in [Repair::Retry, give_up()] {
        let refused = message::repair(&f.url, &listed[1], &repair)
            .await
            .expect_err("gone");
        assert!(
            refused.to_string().contains("no longer in accede_outbox"),
            "{refused}"
        );
    }
    f.pool.set_aside(&rows[2], "too large").await.expect("runs");
    f.pool.delete(&rows).await.expect("runs");
    assert_eq!(
        f.outbox().await,
        ["2", "3"].map(|body| (body.to_owned(), Disposition::Send))
    );
}

pub(super) async fn broker_reader_ignores_parked_rows_whose_id_was_reused<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let message = MessageDelivery::from(Message::new("letter", "1").into_wire());
    f.pool
        .park("mail", &message, &ParkReason::BEHIND)
        .await
        .expect("parked");
    let due = async || f.pool.due("mail", None).await.expect("readable").pop();
    let former = due().await.expect("it is due").row;
    f.reuse_id("accede_parked", former.id).await;
    let stuck = ParkReason {
        pause: None,
        ..ParkReason::BEHIND
    };
    f.pool.park_again(&former, &stuck).await.expect("runs");
    f.pool.unpark(former).await.expect("runs");
    let newer = due().await.expect("it is still due").row;
    f.pool.unpark(newer).await.expect("runs");
    assert!(due().await.is_none());
}
