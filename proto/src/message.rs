//! Message helpers shared by agents and the coordinator.

use std::{collections::BTreeMap, time::Duration};

use uuid::Uuid;

use crate::v1::{ListMessagesRequest, MessageDelivery, OutgoingMessage};

/// The topic prefix for check-backs, which ask a sender whether its half (prepared, but
/// unconfirmed) message should be delivered. A service that answers them for a name subscribes to
/// this prefix followed by that name.
pub const QUESTIONS: &str = "accede.half.";

/// How long a sender may report that the work behind a half (prepared, but unconfirmed) message is
/// still running, before the message is stuck.
pub const HALF_MESSAGE_PATIENCE: Duration = Duration::from_secs(3600);

impl MessageDelivery {
    /// Returns the message's id as a string, or an empty string if it is not a UUID.
    #[must_use]
    pub fn id(&self) -> String {
        let id = Uuid::from_slice(&self.message_id);
        id.map(|id| id.to_string()).unwrap_or_default()
    }

    /// Prepares the message for a listing, which includes the body and headers only if it was
    /// requested by id.
    #[must_use]
    pub fn listed(self, wanted: &ListMessagesRequest) -> Self {
        match wanted.message_id {
            Some(_) => self,
            None => Self {
                headers: String::new(),
                body: Default::default(),
                ..self
            },
        }
    }

    /// Returns the sender's headers.
    #[must_use]
    pub fn header_map(&self) -> BTreeMap<String, String> {
        serde_json::from_str(&self.headers).unwrap_or_default()
    }

    /// Builds the notification that tells the sender that this message was dropped for
    /// `subscription`, or before it was sent if that is empty. The notification's id is
    /// deterministic, so the sender compensates once per subscription.
    #[must_use]
    pub fn undeliverable(self, subscription: &str, reason: &str) -> OutgoingMessage {
        let id = Uuid::from_slice(&self.message_id).unwrap_or_else(|_| Uuid::new_v4());
        let mut headers = self.header_map();
        headers.insert("dropped-id".to_owned(), self.id());
        headers.insert("dropped-for".to_owned(), subscription.to_owned());
        headers.insert("dropped-because".to_owned(), reason.to_owned());
        OutgoingMessage {
            message_id: Uuid::new_v5(&id, subscription.as_bytes())
                .as_bytes()
                .to_vec()
                .into(),
            topic: format!("{}.undeliverable", self.topic),
            key: self.key,
            headers: serde_json::to_string(&headers).unwrap_or_default(),
            body: self.body,
            created_ms: self.created_ms,
            may_go_unheard: false,
        }
    }
}

impl From<OutgoingMessage> for MessageDelivery {
    fn from(message: OutgoingMessage) -> Self {
        Self {
            message_id: message.message_id,
            topic: message.topic,
            key: message.key,
            headers: message.headers,
            body: message.body,
            created_ms: message.created_ms,
        }
    }
}
