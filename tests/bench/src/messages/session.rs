//! A session with the coordinator that publishes messages and receives them.

use std::sync::Arc;

use accede_proto::v1::{
    self, branch_event, branch_request::Body as RequestBody, branches_client::BranchesClient,
    publish_outcome::Outcome,
};
use anyhow::{Context as _, bail};
use futures_util::{StreamExt as _, stream::ReadyChunks};
use prost::Message as _;
use tonic::{Streaming, transport::Endpoint};

use crate::{
    branches::{branch_message, finished},
    tc::{CONNECTION_WINDOW_BYTES, READ_CHUNK, STREAM_WINDOW_BYTES, outbox::Outbox},
};

pub(super) const TOPIC: &str = "bench.topic";
const SUBSCRIPTION: &str = "bench.subscription";

/// The content of one batch of events from the coordinator.
#[derive(Default)]
pub(super) struct Received {
    /// The delivered messages, which the session has already reported as finished.
    pub(super) messages: Vec<v1::MessageDelivery>,
    /// The number of published messages that the coordinator confirmed as durable.
    pub(super) published: usize,
}

pub(super) struct Session {
    outbox: Arc<Outbox<v1::BranchRequest>>,
    events: ReadyChunks<Streaming<v1::BranchEvent>>,
}

impl Session {
    /// Opens a session that subscribes to the topic.
    ///
    /// # Errors
    /// Fails if the coordinator refuses the session.
    pub(super) async fn subscriber(address: &str) -> anyhow::Result<Self> {
        let resource = v1::Resource {
            name: SUBSCRIPTION.to_owned(),
            ..Default::default()
        };
        let subscription = v1::Subscription {
            topic: TOPIC.to_owned(),
            name: SUBSCRIPTION.to_owned(),
        };
        Self::open(address, vec![resource], vec![subscription]).await
    }

    /// Opens a session that only publishes.
    ///
    /// # Errors
    /// Fails if the coordinator refuses the session.
    pub(super) async fn sender(address: &str) -> anyhow::Result<Self> {
        Self::open(address, Vec::new(), Vec::new()).await
    }

    async fn open(
        address: &str,
        resources: Vec<v1::Resource>,
        subscriptions: Vec<v1::Subscription>,
    ) -> anyhow::Result<Self> {
        let outbox = Outbox::new();
        let open = v1::OpenBranchSession {
            agent_name: "bench".to_owned(),
            agent: rand::random(),
            resources,
            subscriptions,
            ..Default::default()
        };
        outbox.push(branch_message(1, RequestBody::Open(open)));
        let endpoint = Endpoint::from_shared(address.to_owned())?
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let mut client = BranchesClient::new(endpoint.connect().await?);
        let mut events = client.session(outbox.drain()).await?.into_inner();
        match events.message().await?.and_then(|event| event.body) {
            Some(branch_event::Body::Attached(_)) => {}
            other => bail!("the session was not opened: {other:?}"),
        }
        Ok(Self {
            outbox,
            events: events.ready_chunks(READ_CHUNK),
        })
    }

    /// Publishes messages in one request.
    pub(super) fn publish(&self, messages: Vec<v1::OutgoingMessage>) {
        self.outbox.push(branch_message(
            2,
            RequestBody::Publish(v1::Publish { messages }),
        ));
    }

    /// Waits for the next batch of events.
    ///
    /// # Errors
    /// Fails if a message was refused or the session has ended.
    pub(super) async fn next(&mut self) -> anyhow::Result<Received> {
        let chunk = self.events.next().await.context("the session has ended")?;
        let mut arrived = Received::default();
        for event in chunk {
            match event?.body {
                Some(branch_event::Body::Published(published)) => {
                    let accepted = |outcome: &v1::PublishOutcome| {
                        matches!(outcome.outcome, Some(Outcome::Accepted(_)))
                    };
                    if let Some(refused) = published.outcomes.iter().find(|o| !accepted(o)) {
                        bail!("a message was refused: {refused:?}");
                    }
                    arrived.published += published.outcomes.len();
                }
                Some(branch_event::Body::Order(order)) => {
                    let delivery = v1::MessageDelivery::decode(order.payload.clone())?;
                    arrived.messages.push(delivery);
                    self.outbox.push(branch_message(0, finished(order)));
                }
                other => bail!("unexpected event on the session: {other:?}"),
            }
        }
        Ok(arrived)
    }

    /// Closes the session.
    pub(super) fn close(self) {
        self.outbox.close();
    }
}
