//! Tests message delivery between agents through the daemon.

use accede_proto::v1::{
    self, ListSubscriptionsRequest, MessageDelivery, OutgoingMessage, Published,
    RemoveSubscriptionRequest, SubscriptionUse, branch_event, branch_finished,
    branch_request::Body as RmBody, message_refused::Code, publish_outcome::Outcome,
    refusal::Code as RefusalCode,
};
use prost::Message as _;

use crate::support::{Daemon, Rm, process};

fn opening(subscriptions: &[(&str, &str)]) -> v1::OpenBranchSession {
    let shown = subscriptions.iter();
    let resources = shown.clone().map(|(_, name)| v1::Resource {
        name: (*name).into(),
        ..Default::default()
    });
    let subscriptions = shown.map(|(topic, name)| v1::Subscription {
        topic: (*topic).into(),
        name: (*name).into(),
    });
    v1::OpenBranchSession {
        agent_name: "agent".into(),
        agent: process(),
        resources: resources.collect(),
        subscriptions: subscriptions.collect(),
        ..Default::default()
    }
}

async fn subscriber(daemon: &Daemon, topic: &str, name: &str) -> Rm {
    let opened = Rm::try_open(daemon, opening(&[(topic, name)])).await;
    opened.unwrap_or_else(|refusal| panic!("refused: {refusal:?}"))
}

fn message(number: u8, key: Option<&str>) -> OutgoingMessage {
    OutgoingMessage {
        message_id: vec![number; 16].into(),
        topic: "order.placed".into(),
        key: key.map(Into::into),
        headers: r#"{"traceparent":"00-1"}"#.into(),
        body: format!("order {number}").into(),
        created_ms: 1_800_000_000_000,
        may_go_unheard: false,
    }
}

async fn publish(rm: &mut Rm, messages: Vec<OutgoingMessage>) -> Vec<Outcome> {
    let body = RmBody::Publish(v1::Publish { messages });
    match rm.call(body).await {
        branch_event::Body::Published(Published { outcomes }) => outcomes
            .into_iter()
            .map(|outcome| outcome.outcome.expect("an outcome"))
            .collect(),
        other => panic!("not published: {other:?}"),
    }
}

async fn accepted(rm: &mut Rm, messages: Vec<OutgoingMessage>) {
    for outcome in publish(rm, messages).await {
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }
}

/// Receives and checks the next delivery. Returns its order and the message's number.
async fn delivery(rm: &mut Rm) -> (v1::Order, u8) {
    let order = rm.order().await;
    assert_eq!(order.mode(), v1::Mode::Message);
    assert_eq!(order.action(), v1::Action::Commit);
    let delivery = MessageDelivery::decode(order.payload.clone()).expect("a delivery");
    let number = delivery.message_id[0];
    let sent = message(number, delivery.key.as_deref());
    assert_eq!(
        (delivery.topic, delivery.headers, delivery.body),
        (sent.topic, sent.headers, sent.body)
    );
    assert_eq!(delivery.created_ms, sent.created_ms);
    (order, number)
}

async fn subscriptions(daemon: &Daemon) -> Vec<SubscriptionUse> {
    let mut operator = daemon.operator().await;
    let listed = operator.list_subscriptions(ListSubscriptionsRequest {});
    listed.await.expect("a list").into_inner().subscriptions
}

async fn remove(daemon: &Daemon, name: &str) -> Result<u64, String> {
    let request = RemoveSubscriptionRequest {
        name: name.into(),
        by: "ann".into(),
        reason: "the service is gone".into(),
    };
    let removed = daemon.operator().await.remove_subscription(request).await;
    removed
        .map(|removed| removed.into_inner().dropped)
        .map_err(|status| status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn published_messages_are_delivered_despite_a_failure_and_a_restart() {
    let daemon = Daemon::start().await;
    let mut stock = subscriber(&daemon, "order.placed", "stock.reserve").await;
    let mut relay = Rm::connect(&daemon, &["shop"]).await;
    accepted(
        &mut relay,
        vec![message(1, Some("17")), message(2, Some("17"))],
    )
    .await;

    let (first, number) = delivery(&mut stock).await;
    assert_eq!(number, 1);
    let failure = v1::PhaseTwoFailure {
        reason: "sold out".into(),
        ..Default::default()
    };
    let failed = branch_finished::Result::Failed(failure);
    stock.finish(&first, failed).await;
    let (again, number) = delivery(&mut stock).await;
    assert_eq!((number, again.attempt), (1, 2), "the later one waits");
    stock.finished(&again).await;
    let (_, number) = delivery(&mut stock).await;
    assert_eq!(number, 2);
    accepted(&mut relay, vec![message(3, Some("17")), message(4, None)]).await;
    drop((stock, relay));

    let daemon = daemon.restart().await;
    let [waits] = subscriptions(&daemon).await.try_into().expect("one");
    assert_eq!((waits.waiting, waits.delivered), (3, 1));
    let mut stock = subscriber(&daemon, "order.placed", "stock.reserve").await;
    let mut arrived = Vec::new();
    for _ in 0..3 {
        let (order, number) = delivery(&mut stock).await;
        stock.finished(&order).await;
        arrived.push(number);
    }
    let of_key: Vec<u8> = arrived.iter().copied().filter(|n| *n != 4).collect();
    assert_eq!((arrived.len(), of_key), (3, vec![2, 3]));
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_returns_an_outcome_per_message_in_request_order() {
    let daemon = Daemon::start().await;
    let _stock = subscriber(&daemon, "order.placed", "stock.reserve").await;
    let mut relay = Rm::connect(&daemon, &["shop"]).await;
    let of = |change: fn(&mut OutgoingMessage)| {
        let mut message = message(1, None);
        change(&mut message);
        message
    };
    let messages = vec![
        of(|m| m.message_id = vec![1; 3].into()),
        message(2, None),
        of(|m| m.topic = "order.lost".into()),
        of(|m| m.body = vec![0; 65_537].into()),
        of(|m| m.topic = String::new()),
        of(|m| m.headers = "x".repeat(16_385)),
        of(|m| (m.topic, m.may_go_unheard) = ("order.lost".into(), true)),
    ];
    let response: Vec<Option<Code>> = publish(&mut relay, messages)
        .await
        .into_iter()
        .map(|outcome| match outcome {
            Outcome::Accepted(_) => None,
            Outcome::Refused(refused) => {
                assert!(!refused.reason.is_empty());
                Some(refused.code())
            }
        })
        .collect();
    let never = Some(Code::NeverPossible);
    let unheard = Some(Code::NobodyListens);
    assert_eq!(response, [never, None, unheard, never, never, never, None]);

    let many = vec![message(1, None); 1_025];
    let body = RmBody::Publish(v1::Publish { messages: many });
    let refusal = crate::support::refusal(relay.call(body).await);
    assert_eq!(refusal.code(), RefusalCode::TooLarge);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_receives_a_backlog_only_up_to_its_limit_of_messages_in_flight() {
    let daemon = Daemon::start().await;
    let mut stock = subscriber(&daemon, "order.placed", "stock.reserve").await;
    let mut relay = Rm::connect(&daemon, &["shop"]).await;
    for _ in 0..2 {
        accepted(&mut relay, vec![message(1, None); 1_000]).await;
    }
    let mut orders = Vec::new();
    for _ in 0..accede_server::limits::DELIVERIES_AT_ONCE {
        orders.push(stock.order().await);
    }
    let more = tokio::time::timeout(std::time::Duration::from_millis(700), stock.order()).await;
    assert!(more.is_err(), "the agent's window is full");
    let metrics = daemon.page("/metrics").await;
    for line in [
        "accede_unattached_orders 0",
        "accede_messages_waiting{subscription=\"stock.reserve\"} 2000",
        "accede_messages_delivered_total{subscription=\"stock.reserve\"} 0",
    ] {
        assert!(metrics.lines().any(|have| have == line), "{line}");
    }
    for order in &orders {
        stock.finished(order).await;
    }
    for _ in orders.len()..2_000 {
        let order = stock.order().await;
        stock.finished(&order).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_can_remove_a_subscription_once_no_agent_serves_it() {
    let daemon = Daemon::start().await;
    let stock = subscriber(&daemon, "order.placed", "stock.reserve").await;
    let mut relay = Rm::connect(&daemon, &["shop"]).await;
    let other = Rm::try_open(&daemon, opening(&[("order.paid", "stock.reserve")])).await;
    let refusal = other.err().expect("it has a topic");
    assert_eq!(refusal.code(), RefusalCode::ResourceMismatch);
    assert_eq!(refusal.resource, "stock.reserve");
    let nameless = v1::OpenBranchSession {
        resources: Vec::new(),
        ..opening(&[("order.paid", "ship")])
    };
    let refusal = Rm::try_open(&daemon, nameless).await.err();
    let refusal = refusal.expect("the subscription is not a resource");
    assert_eq!(refusal.code(), RefusalCode::Invalid);

    accepted(&mut relay, vec![message(1, Some("17"))]).await;
    let response = remove(&daemon, "stock.reserve").await;
    assert!(response.expect_err("it is served").contains("is served by"));
    drop(stock);
    let dropped = loop {
        match remove(&daemon, "stock.reserve").await {
            Ok(dropped) => break dropped,
            Err(response) => assert!(response.contains("is served"), "{response}"),
        }
    };
    assert_eq!(dropped, 1);
    let response = remove(&daemon, "stock.reserve").await;
    assert!(
        response
            .expect_err("it is gone")
            .contains("no subscription")
    );
    assert_eq!(subscriptions(&daemon).await, []);

    let listed = v1::ListTransactionsRequest::default();
    let listed = daemon.operator().await.list_transactions(listed).await;
    let listed = listed.expect("a list").into_inner().transactions;
    let message = listed[0].message.as_ref().expect("a message");
    assert_eq!(message.topic, "order.placed");
    assert_eq!(message.key.as_deref(), Some("17"));
    assert_eq!(message.subscriptions, ["stock.reserve"]);
}
