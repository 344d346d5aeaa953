//! The agent's message broker clients, each behind a feature: `nats`, `rabbitmq`, `kafka`, `redis`.
//!
//! A broker only stores messages and delivers them in order. The agent deals with duplicates,
//! failed handlers and per-key ordering after a failure, so these work the same with every broker.

#[cfg(feature = "kafka")]
mod kafka;
pub mod limits;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(feature = "redis")]
mod redis;
#[doc(hidden)]
pub mod tls;

use std::{fmt, time::Duration};

use accede_proto::v1::MessageDelivery;
use async_trait::async_trait;
use url::Url;

/// Why a broker cannot be used. Discard a [`Sender`] or [`Receiver`] that has returned an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The broker is unreachable, did not respond in time, or dropped the connection. No
    /// transaction is affected, and unsent messages stay in the outbox.
    ///
    /// Remedy: None if the outage is transient, because the agent reconnects automatically. If it
    /// persists, check the broker and the address in its URL.
    #[error("the broker is unavailable: {0}")]
    Unavailable(String),
    /// The broker's URL or configuration does not work or would lose messages. The agent does not
    /// use the broker, and unsent messages stay in the outbox.
    ///
    /// Remedy: Change the URL, the permission or the broker setting that the message names.
    #[error("{0}")]
    Unfit(String),
}

fn unavailable(error: impl fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}

/// Why a broker refused a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The refusal is permanent: the message is too large, or its topic is not a valid name.
    Never(String),
    /// The topic has no subscribers.
    NobodyListens(String),
    /// The topic is full or misconfigured.
    ForNow(String),
}

/// A connection for sending messages.
#[async_trait]
pub trait Sender: Send {
    /// Sends messages concurrently and returns, for each, whether the broker confirmed it. The
    /// caller passes at most one message per key.
    async fn send(
        &mut self,
        messages: &[MessageDelivery],
    ) -> Result<Vec<Result<(), Refused>>, Error>;

    /// How long a confirmed message can still be lost if the broker's machine fails. If this is not
    /// zero, the sender never reconnects by itself, so a broker restart surfaces as an error.
    fn settles_after(&self) -> Duration {
        Duration::ZERO
    }

    /// Fails if the broker may have lost messages that had not settled.
    async fn is_unbroken(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

/// A connection for receiving the messages of a subscription.
///
/// It delivers every unacknowledged message, in order per key and without gaps, including those
/// that an earlier receiver was still processing.
#[async_trait]
pub trait Receiver: Send {
    /// Returns the next messages, or none if none arrive within [`limits::RECEIVE_WAIT`].
    async fn next(&mut self) -> Result<Vec<MessageDelivery>, Error>;

    /// Acknowledges all messages received so far.
    async fn acknowledge(&mut self) -> Result<(), Error>;

    /// Whether the broker can lose a subscription's position. If so, the caller should store each
    /// [`position`](Self::position) before it acknowledges, and [`resume`](Self::resume) from it.
    fn forgets_position(&self) -> bool {
        false
    }

    /// Skips the messages up to a stored position, and logs any that the broker has deleted since.
    /// Call it before receiving the first message.
    async fn resume(&mut self, _position: Option<&str>) -> Result<(), Error> {
        Ok(())
    }

    /// The position after the messages received so far. Available once the receiver has resumed.
    fn position(&self) -> Option<String> {
        None
    }
}

/// One kind of broker.
#[async_trait]
trait Kind: Sync {
    async fn sender(&self, address: &Address) -> Result<Box<dyn Sender>, Error>;
    async fn receiver(
        &self,
        address: &Address,
        topic: &str,
        name: &str,
    ) -> Result<Box<dyn Receiver>, Error>;
}

/// A broker's URL, and the option in it that is not meant for the broker's client.
#[derive(Clone)]
struct Address {
    url: Url,
    /// The operator vouches that what the broker has acknowledged survives its crash, so its settings
    /// for that are not checked. Hosted brokers hide or ignore them.
    #[cfg_attr(
        not(any(feature = "kafka", feature = "nats", feature = "redis")),
        expect(dead_code)
    )]
    is_durable: bool,
}

impl Address {
    fn new(mut url: Url) -> Result<Self, Error> {
        // Only web forms mean a space by it, whereas many Base64 secrets have one.
        let query = url.query().map(|query| query.replace('+', "%2B"));
        url.set_query(query.as_deref());
        let (own, others): (Vec<_>, Vec<_>) = url
            .query_pairs()
            .into_owned()
            .partition(|(name, _)| name == "durable");
        if own.iter().any(|(_, value)| value != "true") {
            let text =
                "the option durable in the broker's URL can only be true; otherwise, omit it";
            return Err(Error::Unfit(text.to_owned()));
        }
        if !own.is_empty() {
            url.set_query(None);
            if !others.is_empty() {
                url.query_pairs_mut().extend_pairs(others);
            }
        }
        Ok(Self {
            url,
            is_durable: !own.is_empty(),
        })
    }
}

/// The schemes of URLs, and the brokers of this build.
const KINDS: &[(&[&str], &dyn Kind)] = &[
    #[cfg(feature = "nats")]
    (&["nats"], &nats::Nats),
    #[cfg(feature = "rabbitmq")]
    (&["amqp", "amqps"], &rabbitmq::RabbitMq),
    #[cfg(feature = "kafka")]
    (&["kafka"], &kafka::Kafka),
    #[cfg(feature = "redis")]
    (&["redis", "rediss"], &redis::Redis),
];

/// A broker's address. Its `Debug` output omits the password.
#[derive(Clone)]
pub struct Broker {
    address: Address,
    kind: &'static dyn Kind,
}

impl Broker {
    /// Parses `nats://host:4222/STREAM`, `amqp://user:password@host:5672`, `kafka://host:9092` or
    /// `redis://host:6379`. Does not connect.
    ///
    /// With the option `durable=true`, the settings that make the broker survive a crash are not checked.
    ///
    /// # Errors
    /// [`Error::Unfit`] if the URL has none of these forms, or the broker's feature is not enabled.
    pub fn new(url: &str) -> Result<Self, Error> {
        let wrong = |why: String| {
            Error::Unfit(format!(
                "{why}; use nats://host:port/STREAM, amqp://…, kafka://… or redis://…, in a build with \
                 the feature nats, rabbitmq, kafka or redis"
            ))
        };
        let url = Url::parse(url)
            .map_err(|error| wrong(format!("the broker address is not a URL: {error}")))?;
        let known = KINDS
            .iter()
            .find(|(schemes, _)| schemes.contains(&url.scheme()));
        match known {
            Some((_, kind)) if url.has_host() => Ok(Self {
                address: Address::new(url)?,
                kind: *kind,
            }),
            Some(_) => Err(wrong("the broker address has no host".to_owned())),
            None => Err(wrong(format!(
                "this build has no broker for the scheme {:?}",
                url.scheme()
            ))),
        }
    }

    /// The URL schemes of the brokers in this build.
    pub fn schemes() -> impl Iterator<Item = &'static str> {
        KINDS
            .iter()
            .flat_map(|(schemes, _)| schemes.iter().copied())
    }

    /// Opens a connection for sending.
    ///
    /// # Errors
    /// If the broker is unreachable or would lose messages.
    pub async fn sender(&self) -> Result<Box<dyn Sender>, Error> {
        in_time(self.kind.sender(&self.address)).await
    }

    /// Opens a connection for receiving, and creates the subscription if it does not exist.
    ///
    /// # Errors
    /// If the broker is unreachable, does not store the topic, or would lose messages.
    pub async fn receiver(&self, topic: &str, name: &str) -> Result<Box<dyn Receiver>, Error> {
        in_time(self.kind.receiver(&self.address, topic, name)).await
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            self.address.url.scheme(),
            host_and_port(&self.address.url)
        )
    }
}

fn host_and_port(url: &Url) -> &str {
    &url[url::Position::BeforeHost..url::Position::AfterPort]
}

/// Runs a broker operation with a timeout of [`limits::ANSWER`].
///
/// # Errors
/// The error of `work`, or [`Error::Unavailable`] on timeout.
pub async fn in_time<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| unavailable(format!("no response within {:?}", limits::ANSWER));
    tokio::time::timeout(limits::ANSWER, work)
        .await
        .map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plus_in_an_option_stays_a_plus() {
        for more in ["", "&durable=true"] {
            let url = format!("kafka://h:9092?sasl.password=a+b%20c{more}");
            let address = Address::new(url.parse().expect("a URL")).expect("it is valid");
            let options: Vec<_> = address.url.query_pairs().collect();
            assert_eq!(options, [("sasl.password".into(), "a+b c".into())]);
        }
    }
}
