//! A message as its subscriber gets it.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use accede_proto::{Xid, v1::MessageDelivery};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::MessageId;

/// A message that has arrived.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Received<T> {
    /// What the sender wrote.
    pub body: T,
    /// What the sender added.
    pub headers: BTreeMap<String, String>,
    /// Messages of one key arrive one after the other.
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
    /// Why it cannot be read.
    pub(super) fn read(delivery: MessageDelivery, xid: Option<Xid>) -> Result<Self, String> {
        let headers = match &*delivery.headers {
            "" => BTreeMap::new(),
            headers => serde_json::from_str(headers)
                .map_err(|error| format!("its headers are not a JSON object of texts: {error}"))?,
        };
        // No bytes at all: a message that says nothing but that it came.
        let body = match &delivery.body[..] {
            [] => b"null",
            body => body,
        };
        Ok(Self {
            body: serde_json::from_slice(body)
                .map_err(|error| format!("its body does not have the expected form: {error}"))?,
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
    /// Its name: the same however often it arrives, and for every subscription.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// What it is about.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// When it was written, by the clock of the agent that sent it.
    #[must_use]
    pub fn created(&self) -> SystemTime {
        self.created
    }

    /// The transaction by which the coordinator delivers it: what `accede tx why` takes. `None`: it
    /// came from a broker.
    #[must_use]
    pub fn delivery(&self) -> Option<Xid> {
        self.delivery
    }
}

/// The id in a delivery.
///
/// # Errors
/// Why it is not one.
pub(super) fn id(bytes: &[u8]) -> Result<MessageId, String> {
    let id = Uuid::from_slice(bytes);
    id.map(MessageId)
        .map_err(|error| format!("its id is not a UUID: {error}"))
}
