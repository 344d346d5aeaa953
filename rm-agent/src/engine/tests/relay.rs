//! Tests that an agent sends its outbox messages in order for each key.

use std::time::Duration;

use accede_proto::v1::{
    MessageAccepted, MessageRefused, Publish as PublishRequest, PublishOutcome, Published,
    branch_event::Body as EventBody, branch_request::Body as RequestBody, message_refused::Code,
    publish_outcome::Outcome, waiting_message::For,
};
use accede_test_servers::scripted::{Connection, Coordinator};

use super::{
    Fixture, TestDatabase,
    agent::serve,
    xa::{SOON, Server},
};
use crate::{
    engine::tables::messages::lease::{LeaseCandidate, Leases as _},
    message::{self, Message, Publish as _, Repair},
};

/// Waits for the agent's next publish request.
async fn published(connection: &mut Connection) -> (u64, PublishRequest) {
    loop {
        let request = connection.next().await;
        if let Some(RequestBody::Publish(publish)) = request.body {
            return (request.tag, publish);
        }
    }
}

fn bodies(publish: &PublishRequest) -> Vec<&str> {
    let bodies = publish.messages.iter().map(|message| &message.body[..]);
    bodies
        .map(|body| std::str::from_utf8(body).expect("a text"))
        .collect()
}

async fn answer(connection: &Connection, tag: u64, outcomes: Vec<Option<Code>>) {
    let outcome = |code: Option<Code>| PublishOutcome {
        outcome: Some(match code {
            None => Outcome::Accepted(MessageAccepted {}),
            Some(code) => Outcome::Refused(MessageRefused {
                code: code.into(),
                reason: "as planned".to_owned(),
                retry_after_ms: 10,
            }),
        }),
    };
    let published = Published {
        outcomes: outcomes.into_iter().map(outcome).collect(),
    };
    connection
        .answer(tag, EventBody::Published(published))
        .await;
}

/// A temporarily refused message is resent, followed by the later messages of its key. A
/// permanently refused message holds back the later messages of its key.
pub(super) async fn relay_sends_in_key_order_and_handles_refusals<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let mut tx = f.pool.begin_plain().await.expect("begins");
    for (topic, body) in [
        ("letter", "a1"),
        ("letter", "a2"),
        ("parcel", "b1"),
        ("parcel", "b2"),
        ("letter", "c1"),
        ("letter", "c2"),
    ] {
        let message = Message::new(topic, body).key(&body[..1]);
        tx.publish(message).await.expect("written");
    }
    tx.publish(Message::new("letter", "free").key("f"))
        .await
        .expect("written");
    tx.commit().await.expect("commits");
    let mut coordinator = Coordinator::start().await;
    let agent = serve::<DB>(&f.url, &coordinator).await;
    let mut connection = coordinator.session().await;
    connection.open().await;
    let (tag, publish) = published(&mut connection).await;
    let all = ["a1", "a2", "b1", "b2", "c1", "c2", "free"];
    assert_eq!(bodies(&publish), all);
    let (later, never) = (Some(Code::TooMuchWaiting), Some(Code::NeverPossible));
    let behind = Some(Code::BehindAnother);
    let outcomes = vec![None, None, later, behind, never, behind, None];
    answer(&connection, tag, outcomes).await;
    let (tag, publish) = published(&mut connection).await;
    assert_eq!(bodies(&publish), ["b1", "b2"]);
    answer(&connection, tag, vec![None, None]).await;
    let left = async {
        let left = "SELECT COUNT(*) FROM accede_outbox";
        while f.number(left).await > 2 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(SOON, left).await.expect("deleted");
    let left = f.waiting(None).await;
    let problems = left.iter().map(|left| (left.waits_for(), &*left.problem));
    assert!(
        problems.eq([(For::Person, "as planned"), (For::EarlierOfKey, "")]),
        "{left:?}"
    );
    message::repair(&f.url, &left[0], &Repair::Retry)
        .await
        .expect("reachable");
    let (_, publish) = published(&mut connection).await;
    assert_eq!(bodies(&publish), ["c1", "c2"], "resent after the repair");
    drop(connection);
    agent.shutdown().await;
    let next = f
        .pool
        .try_acquire_lease(&LeaseCandidate::new("the next agent", None), SOON)
        .await;
    assert!(next.expect("the table is there"), "handed over");
}

/// The first message of a key commits after the relay has read past its id, and the second is in a
/// batch of outbox rows that the relay has yet to read.
pub(super) async fn relay_keeps_key_order_when_a_message_commits_late<DB: Server>() {
    let f = Fixture::<DB>::new("").await;
    let write = async |body| {
        let mut tx = f.pool.begin_plain().await.expect("begins");
        tx.publish(Message::new("letter", body).key("k"))
            .await
            .expect("written");
        tx
    };
    let late = write("first").await;
    let others = vec!["('letter', '')"; 1_200].join(", ");
    f.execute(&format!(
        "INSERT INTO accede_outbox (topic, body) VALUES {others}"
    ))
    .await;
    let mut coordinator = Coordinator::start().await;
    let _agent = serve::<DB>(&f.url, &coordinator).await;
    let mut connection = coordinator.session().await;
    connection.open().await;
    let (mut tag, mut publish) = published(&mut connection).await;
    late.commit().await.expect("commits");
    write("second").await.commit().await.expect("commits");
    while bodies(&publish).concat().is_empty() {
        answer(&connection, tag, vec![None; publish.messages.len()]).await;
        (tag, publish) = published(&mut connection).await;
    }
    assert_eq!(bodies(&publish).concat(), "firstsecond");
}
