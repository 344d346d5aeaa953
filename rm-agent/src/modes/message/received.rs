//! A message as its subscriber receives it.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use accede_proto::{Xid, v1::MessageDelivery};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::engine::tables::messages::outgoing::MessageId;

/// A received message.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Received<T> {
    /// The message body.
    pub body: T,
    /// The headers that the sender added.
    pub headers: BTreeMap<String, String>,
    /// The ordering key. Messages with the same key are delivered one at a time.
    pub key: Option<String>,
    id: MessageId,
    topic: String,
    created: SystemTime,
    delivery: Option<Xid>,
}

impl<T: DeserializeOwned> Received<T> {
    /// Reads a delivery.
    ///
    /// # Errors
    /// The reason why the delivery cannot be decoded.
    pub(crate) fn read(delivery: MessageDelivery, xid: Option<Xid>) -> Result<Self, String> {
        let headers = match &*delivery.headers {
            "" => BTreeMap::new(),
            headers => serde_json::from_str(headers).map_err(|error| {
                format!("its headers are not a JSON object of strings: {error}")
            })?,
        };
        // An empty body is read as JSON `null`: the message carries no data.
        let body = match &delivery.body[..] {
            [] => b"null",
            body => body,
        };
        Ok(Self {
            body: serde_json::from_slice(body)
                .map_err(|error| format!("its body does not have the expected format: {error}"))?,
            headers,
            key: delivery.key,
            id: id(&delivery.message_id)?,
            topic: delivery.topic,
            created: SystemTime::UNIX_EPOCH + Duration::from_millis(delivery.created_ms),
            delivery: xid,
        })
    }
}

impl<T> Received<T> {
    /// The message ID, which is the same for every delivery and every subscription.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// The message's topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// When the message was written, by the sending agent's clock.
    #[must_use]
    pub fn created(&self) -> SystemTime {
        self.created
    }

    /// The XID of the transaction in which the coordinator delivers the message, for use with
    /// `accede tx why`. `None` if the message came from a broker.
    #[must_use]
    pub fn delivery(&self) -> Option<Xid> {
        self.delivery
    }
}

/// Parses the message ID of a delivery.
///
/// # Errors
/// The reason why the bytes are not a valid ID.
pub(crate) fn id(bytes: &[u8]) -> Result<MessageId, String> {
    let id = Uuid::from_slice(bytes);
    id.map(MessageId)
        .map_err(|error| format!("its id is not a UUID: {error}"))
}
