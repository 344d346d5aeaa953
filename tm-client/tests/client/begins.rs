//! Tests that begin requests need no round trip, stay in order, are not lost and can be refused.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_proto::v1::transaction_request::Body as Ask;
use accede_tm_client::{CommitError, Error, Options, RefusalCode, TransactionClient, limits};

use crate::{
    builder, client,
    fake::{Fake, Frame, Script},
    options,
};

fn silent() -> Script {
    Script {
        logs_begins: false,
        ..Script::default()
    }
}

fn is_begin((_, ask): &Frame) -> bool {
    matches!(ask, Ask::Begin(_))
}

#[tokio::test]
async fn begin_and_commit_need_two_messages_and_one_round_trip() {
    // The fake coordinator never confirms begin requests, so `begin` cannot have waited for a
    // response.
    let fake = Fake::start_with(silent()).await;
    let client = client(&fake).await;
    let transaction = client
        .begin(Options::new("place-order").timeout(Duration::from_secs(30)))
        .await
        .unwrap();
    let xid = transaction.xid();
    let committed = transaction.commit().await.unwrap();
    assert_eq!(committed.xid, xid);
    let frames = fake.frames();
    let [
        (1, Ask::Open(open)),
        (1, Ask::Begin(begin)),
        (1, Ask::Commit(commit)),
    ] = &frames[..]
    else {
        panic!("other frames: {frames:#?}");
    };
    assert!(open.client_name.starts_with("test@"), "{open:?}");
    assert!(!open.has_worker && open.client != 0);
    assert_eq!((begin.xid, commit.xid), (xid.as_u64(), xid.as_u64()));
    assert_eq!(
        (begin.name.as_str(), begin.timeout_ms),
        ("place-order", 30_000)
    );
    assert_eq!(begin.parent, 0);
    assert_eq!(xid.parts().worker, 8, "the leased number");
}

#[tokio::test(flavor = "multi_thread")]
async fn begins_of_many_tasks_go_out_in_the_order_of_their_ids() {
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let tasks: Vec<_> = (0..8)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move {
                for _ in 0..50 {
                    client
                        .begin(options())
                        .await
                        .unwrap()
                        .commit()
                        .await
                        .unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let begins = fake.begins();
    assert_eq!(begins.len(), 400);
    assert!(begins.is_sorted_by(|earlier, later| earlier < later));
}

#[tokio::test]
async fn unconfirmed_begin_requests_are_resent_first_and_in_order_after_a_reconnect() {
    let fake = Fake::start_with(silent()).await;
    let client = client(&fake).await;
    let mut open = Vec::new();
    for _ in 0..4 {
        open.push(client.begin(options()).await.unwrap());
    }
    let xids: Vec<u64> = open.iter().map(|open| open.xid().as_u64()).collect();
    fake.until("four begins", |frames| {
        frames.iter().filter(|f| is_begin(f)).count() == 4
    })
    .await;
    // Two begins are logged, but their confirmations are lost with the connection.
    fake.log_quietly(xids[0]);
    fake.log_quietly(xids[1]);
    fake.script(|script| script.logs_begins = true);
    fake.break_connections();
    for transaction in open {
        transaction.commit().await.unwrap();
    }
    let frames = fake.frames();
    let again: Vec<&Ask> = frames
        .iter()
        .filter(|(session, _)| *session == 2)
        .map(|(_, ask)| ask)
        .collect();
    let Ask::Open(reopened) = again[0] else {
        panic!("no opening: {again:#?}");
    };
    assert!(reopened.has_worker && reopened.worker == 8, "{reopened:?}");
    let sent_again: Vec<u64> = again[1..]
        .iter()
        .map_while(|ask| match ask {
            Ask::Begin(begin) => Some(begin.xid),
            _ => None,
        })
        .collect();
    assert_eq!(sent_again, xids[2..]);
}

#[tokio::test]
async fn begins_queued_while_disconnected_are_sent_once() {
    let fake = Fake::start_with(silent()).await;
    let client = client(&fake).await;
    fake.break_connections();
    let mut status = client.status();
    status
        .wait_for(|status| !status.is_connected())
        .await
        .unwrap();
    let first = client.begin(options()).await.unwrap();
    let second = client.begin(options()).await.unwrap();
    fake.script(|script| script.logs_begins = true);
    second.commit().await.unwrap();
    first.commit().await.unwrap();
    let begins = fake.begins();
    assert!(begins.is_sorted_by(|a, b| a < b), "each once: {begins:?}");
    assert_eq!(begins.len(), 2);
}

#[tokio::test]
async fn commit_after_a_refused_begin_fails_with_the_refusals_reason() {
    let fake = Fake::start_with(Script {
        refuses: "unwanted",
        ..Script::default()
    })
    .await;
    let client = client(&fake).await;
    let refused = client.begin(Options::new("unwanted")).await.unwrap();
    let also = client.begin(Options::new("unwanted")).await.unwrap();
    let fine = client.begin(options()).await.unwrap();
    // Once this commit returns, the client has received the refusals of both earlier begin
    // requests.
    fine.commit().await.unwrap();
    let before = fake.frames().len();
    let xid = refused.xid();
    let error = refused.commit().await.unwrap_err();
    let CommitError::NeverBegun { refusal, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!(refusal.code, RefusalCode::LimitReached);
    assert_eq!(error.xid(), xid);
    assert!(!error.is_unknown());
    assert!(
        error.to_string().contains("too many open transactions"),
        "{error}"
    );
    let back = also.rollback("not needed").await.unwrap();
    assert!(back.detail.contains("never begun"), "{back}");
    assert_eq!(fake.frames().len(), before, "nothing was asked");
}

#[tokio::test]
async fn begin_fails_without_a_coordinator_and_succeeds_once_it_is_up() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let client = builder(format!("http://{address}"))
        .begin_patience(Duration::from_millis(300))
        .build()
        .unwrap();
    let error = client.begin(options()).await.unwrap_err();
    assert!(matches!(error, Error::CannotBegin { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("not granted a lease yet"), "{text}");
    assert!(text.contains(&address.to_string()), "{text}");

    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    let fake = Fake::start_on(listener, Script::default());
    client
        .status()
        .wait_for(|status| status.is_connected())
        .await
        .unwrap();
    client
        .begin(options())
        .await
        .unwrap()
        .commit()
        .await
        .unwrap();
    assert_eq!(fake.begins().len(), 1);
}

#[tokio::test]
async fn invalid_address_and_names_are_refused_before_sending() {
    let error = TransactionClient::builder("nonsense://x")
        .build()
        .unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    let error = builder("http://127.0.0.1:7700".into())
        .name("")
        .build()
        .unwrap_err();
    assert!(
        error.to_string().contains("the client's name is empty"),
        "{error}"
    );
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let error = client.begin(Options::new("")).await.unwrap_err();
    assert!(matches!(error, Error::InvalidOption { .. }), "{error}");
    assert_eq!(fake.begins().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn begins_are_not_lost_or_reordered_when_connections_break() {
    const TASKS: usize = 8;
    const BREAKS: u32 = 10;
    let fake = Fake::start().await;
    let client = client(&fake).await;
    let enough = Arc::new(AtomicBool::new(false));
    let tasks: Vec<_> = (0..TASKS)
        .map(|_| {
            let (client, enough) = (client.clone(), Arc::clone(&enough));
            tokio::spawn(async move {
                let mut begun = Vec::new();
                while !enough.load(Relaxed) {
                    let transaction = client.begin(options()).await.unwrap();
                    begun.push(transaction.xid().as_u64());
                    transaction.commit().await.unwrap();
                }
                begun
            })
        })
        .collect();
    for _ in 0..BREAKS {
        // Wait for more begin requests, so that each broken connection interrupts a new session in
        // the middle of its work.
        let wanted = fake.begins().len() + TASKS;
        fake.until("more work", |frames| {
            frames.iter().filter(|frame| is_begin(frame)).count() >= wanted
        })
        .await;
        fake.break_connections();
    }
    enough.store(true, Relaxed);
    let mut begun = BTreeSet::new();
    for task in tasks {
        begun.extend(task.await.unwrap());
    }
    let frames = fake.frames();
    let sessions = frames.iter().map(|(session, _)| *session).max().unwrap();
    assert!(sessions > 3, "only {sessions} sessions");
    for session in 1..=sessions {
        let begins: Vec<u64> = frames
            .iter()
            .filter_map(|(on, ask)| match ask {
                Ask::Begin(begin) if *on == session => Some(begin.xid),
                _ => None,
            })
            .collect();
        assert!(
            begins.is_sorted_by(|a, b| a < b),
            "session {session}: {begins:?}"
        );
    }
    let announced: BTreeSet<u64> = fake.begins().into_iter().collect();
    assert_eq!(announced, begun);
}

#[tokio::test]
async fn begin_fails_when_too_many_begin_requests_are_unconfirmed() {
    let fake = Fake::start_with(silent()).await;
    let client = builder(fake.url())
        .begin_patience(Duration::from_millis(200))
        .build()
        .unwrap();
    client
        .status()
        .wait_for(|status| status.is_connected())
        .await
        .unwrap();
    client.ready().await.unwrap();
    let mut open = Vec::new();
    let error = loop {
        match client.begin(options()).await {
            Ok(transaction) => open.push(transaction),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::TooManyBegins { .. }), "{error}");
    assert_eq!(open.len(), limits::MAX_UNLOGGED_BEGINS);
    // The client can begin transactions again once the coordinator confirms the pending begin
    // requests.
    fake.script(|script| script.logs_begins = true);
    fake.log_quietly(open[9].xid().as_u64());
    fake.break_connections();
    fake.until("a resent begin", |frames| {
        frames.iter().any(|frame| frame.0 == 2 && is_begin(frame))
    })
    .await;
    // The confirmations may still be on their way.
    let has_room = async {
        while let Err(error) = client.begin(options()).await {
            assert!(matches!(error, Error::TooManyBegins { .. }), "{error}");
        }
    };
    tokio::time::timeout(Duration::from_secs(30), has_room)
        .await
        .expect("a begin succeeds");
    client.shutdown().await;
}
