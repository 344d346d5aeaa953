//! Formats the message that a transaction delivers, if any.

use accede_proto::v1::MessageSummary;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct MessageView {
    topic: String,
    key: Option<String>,
    /// The subscriptions that have not received the message yet.
    subscriptions: Vec<String>,
    /// The message's id, or an empty string once all its deliveries have finished.
    message_id: String,
}

impl From<MessageSummary> for MessageView {
    fn from(message: MessageSummary) -> Self {
        Self {
            message_id: hex::encode(&message.message_id),
            topic: message.topic,
            key: message.key,
            subscriptions: message.subscriptions,
        }
    }
}

impl MessageView {
    /// Formats the message as in `order.placed, key 17, for stock.reserve`.
    pub(super) fn to_text(&self) -> String {
        let key = self.key.as_ref();
        let key = key.map_or_else(String::new, |key| format!(", key {key}"));
        let subscriptions = match self.subscriptions.as_slice() {
            [] => String::new(),
            names => format!(", for {}", names.join(", ")),
        };
        format!("{}{key}{subscriptions}", self.topic)
    }

    pub(super) fn message_id(&self) -> &str {
        &self.message_id
    }
}
