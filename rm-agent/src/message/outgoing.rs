//! A message before it is sent.

use std::{collections::BTreeMap, fmt, str::FromStr};

use accede_link::trace;
use accede_proto::{TRACEPARENT, v1::OutgoingMessage};
use serde::Serialize;
use uuid::Uuid;

use crate::{clock, error::Error, limits};

/// Names a message for good: every copy of it, and every attempt to deliver it.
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
            Error::Configuration(format!("{text:?} is not the id of a message: {error}"))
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
    /// A message with these bytes. If it is made inside a trace, it carries that in its header
    /// `traceparent`.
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

    /// A message with this body as JSON.
    ///
    /// # Errors
    /// [`Error::Configuration`] when the body cannot be written as JSON.
    pub fn json<T: Serialize + ?Sized>(topic: impl Into<String>, body: &T) -> Result<Self, Error> {
        let topic = topic.into();
        let body = serde_json::to_vec(body).map_err(|error| {
            Error::Configuration(format!(
                "the body of a message to {topic:?} cannot be written as JSON: {error}"
            ))
        })?;
        Ok(Self::new(topic, body).header("content-type", "application/json"))
    }

    /// Messages of one key arrive in the order in which their transactions committed, if each was
    /// published after its transaction had changed a row that all of them change, the order's for
    /// example. Without a key, messages arrive in any order.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "a number or a text is written without a &"
    )]
    pub fn key(mut self, key: impl ToString) -> Self {
        self.key = Some(key.to_string());
        self
    }

    /// Adds a header, which arrives with the message.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Drops the message if nobody has subscribed to its topic. Otherwise it waits until somebody does.
    pub fn may_go_unheard(mut self) -> Self {
        self.may_go_unheard = true;
        self
    }

    /// Its name, which the subscribers see.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// What it is about.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The headers as they are stored; `None`: there are none.
    pub(crate) fn headers_json(&self) -> Option<String> {
        let headers = (!self.headers.is_empty()).then_some(&self.headers)?;
        Some(serde_json::to_string(headers).expect("texts can be written as JSON"))
    }

    /// Refuses what could never be delivered.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let headers = self.headers_json().unwrap_or_default();
        check(&self.topic, self.key.as_deref(), &headers, &self.body)
    }

    /// As it is sent at this moment.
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

/// Refuses a message of these parts if it could never be delivered.
pub(crate) fn check(
    topic: &str,
    key: Option<&str>,
    headers: &str,
    body: &[u8],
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
        ("body", body.len(), limits::MAX_MESSAGE_BYTES),
    ] {
        if found > limit {
            let what = format!("the {what} of a message to {topic:?} with {found} bytes");
            return Err(Error::TooLarge { what, limit });
        }
    }
    Ok(())
}
