//! Outgoing messages and their IDs.

use std::{collections::BTreeMap, fmt, str::FromStr};

use accede_link::trace;
use accede_proto::{TRACEPARENT, v1::OutgoingMessage};
use serde::Serialize;
use uuid::Uuid;

use crate::{clock, error::Error, limits};

/// A message's permanent ID, shared by every copy and every delivery attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub(crate) Uuid);

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for MessageId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let id = Uuid::parse_str(text);
        id.map(Self).map_err(|error| {
            Error::Configuration(format!("{text:?} is not a valid message id: {error}"))
        })
    }
}

/// A message to be published.
///
/// ```
/// use accede_rm_agent::message::Message;
///
/// # fn main() -> Result<(), accede_rm_agent::Error> {
/// #[derive(serde::Serialize)]
/// struct Placed {
///     order: i64,
/// }
///
/// let message = Message::json("order.placed", &Placed { order: 17 })?.key(17);
/// assert_eq!(message.topic(), "order.placed");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a message is sent only if it is published"]
pub struct Message {
    pub(crate) id: MessageId,
    pub(crate) topic: String,
    pub(crate) key: Option<String>,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
    pub(crate) may_go_unheard: bool,
}

impl Message {
    /// Creates a message with a raw body. Inside a trace, the message carries the trace context in
    /// its `traceparent` header.
    pub fn new(topic: impl Into<String>, body: impl Into<Vec<u8>>) -> Self {
        Self {
            id: MessageId(Uuid::new_v4()),
            topic: topic.into(),
            key: None,
            headers: trace::current()
                .map(|span| (TRACEPARENT.to_owned(), span.to_string()))
                .into_iter()
                .collect(),
            body: body.into(),
            may_go_unheard: false,
        }
    }

    /// Creates a message with a JSON body.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the body cannot be serialized as JSON.
    pub fn json<T: Serialize + ?Sized>(topic: impl Into<String>, body: &T) -> Result<Self, Error> {
        let topic = topic.into();
        let body = serde_json::to_vec(body).map_err(|error| {
            Error::Configuration(format!(
                "cannot serialize the body of a message to {topic:?} as JSON: {error}"
            ))
        })?;
        Ok(Self::new(topic, body).header("content-type", "application/json"))
    }

    /// Sets the ordering key. Without a key, messages arrive in any order.
    ///
    /// Messages with the same key arrive in commit order. On MariaDB and MySQL, publish each after
    /// its transaction has changed a row that all of them change, such as the order's row.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers can pass a number or a string without `&`"
    )]
    pub fn key(mut self, key: impl ToString) -> Self {
        self.key = Some(key.to_string());
        self
    }

    /// Adds a header, which is delivered with the message.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Drops the message if its topic has no subscribers. By default the message waits until the
    /// topic has one.
    pub fn may_go_unheard(mut self) -> Self {
        self.may_go_unheard = true;
        self
    }

    /// The message ID, which subscribers also see.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// The message's topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The headers as JSON, as they are stored, or `None` if there are none.
    pub(crate) fn headers_json(&self) -> Option<String> {
        let headers = (!self.headers.is_empty()).then_some(&self.headers)?;
        Some(serde_json::to_string(headers).expect("texts can be written as JSON"))
    }

    /// Rejects a message that could never be delivered.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let headers = self.headers_json().unwrap_or_default();
        check(&self.topic, self.key.as_deref(), &headers, self.body.len())
    }

    /// Converts the message to its wire form, with the current time as its creation time.
    pub(crate) fn into_wire(self) -> OutgoingMessage {
        OutgoingMessage {
            message_id: Vec::from(self.id.0).into(),
            headers: self.headers_json().unwrap_or_default(),
            topic: self.topic,
            key: self.key,
            body: self.body.into(),
            created_ms: clock::wall_ms(),
            may_go_unheard: self.may_go_unheard,
        }
    }
}

/// Fails if a message with this topic, key, headers and body could never be delivered.
pub(crate) fn check(
    topic: &str,
    key: Option<&str>,
    headers: &str,
    body_bytes: usize,
) -> Result<(), Error> {
    if topic.is_empty() {
        return Err(Error::Configuration(
            "a message needs a topic, for example \"order.placed\"".to_owned(),
        ));
    }
    for (what, found, limit) in [
        ("topic", topic.len(), limits::MAX_TOPIC_BYTES),
        (
            "key",
            key.map_or(0, str::len),
            limits::MAX_MESSAGE_KEY_BYTES,
        ),
        ("headers", headers.len(), limits::MAX_MESSAGE_HEADER_BYTES),
        ("body", body_bytes, limits::MAX_MESSAGE_BYTES),
    ] {
        if found > limit {
            let what = format!("the {what} of a message to {topic:?} ({found} bytes)");
            return Err(Error::TooLarge { what, limit });
        }
    }
    Ok(())
}
