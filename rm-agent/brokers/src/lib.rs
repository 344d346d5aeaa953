//! Message brokers as the agent uses them, each behind a feature: `nats`, `rabbitmq`, `kafka`, `redis`.
//!
//! A broker only stores messages and hands them out in order. Repeats, failed handlers and the order of
//! a key behind them are the agent's business, so they are the same with every broker.

#[cfg(feature = "kafka")]
mod kafka;
pub mod limits;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(feature = "redis")]
mod redis;

use std::{fmt, time::Duration};

use accede_proto::v1::MessageDelivery;
use async_trait::async_trait;
use url::Url;

/// Why a broker cannot be used. A [`Sender`] or [`Receiver`] that returned one is not used again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It may come back by itself.
    #[error("the broker is not available: {0}")]
    Unavailable(String),
    /// It is set up in a way that does not work or would lose messages: a person must act.
    #[error("{0}")]
    Unfit(String),
}

fn unavailable(error: impl fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}

/// Why a broker did not take one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// It never will: the message is too large, or its topic is not a name there.
    Never(String),
    /// Nobody has subscribed to its topic.
    NobodyListens(String),
    /// Its topic is full, or not set up as it must be.
    ForNow(String),
}

/// A connection that messages are sent by.
#[async_trait]
pub trait Sender: Send {
    /// Sends messages side by side, and says of each whether the broker has confirmed it. The caller
    /// passes one of each key at most.
    async fn send(
        &mut self,
        messages: &[MessageDelivery],
    ) -> Result<Vec<Result<(), Refused>>, Error>;

    /// For so long after its confirmation, a message can still be lost with the broker's machine. If
    /// that is more than zero, the sender never connects again by itself: a restart shows as an error.
    fn settles_after(&self) -> Duration {
        Duration::ZERO
    }

    /// Fails if the broker may have lost what was not settled.
    async fn is_unbroken(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

/// A connection that receives the messages of a subscription: all that were not acknowledged, in the
/// order of their keys and without a gap, whatever an earlier receiver had in hand.
#[async_trait]
pub trait Receiver: Send {
    /// The next messages; none if none came within [`limits::RECEIVE_WAIT`].
    async fn next(&mut self) -> Result<Vec<MessageDelivery>, Error>;

    /// All that were received so far need not come again.
    async fn acknowledge(&mut self) -> Result<(), Error>;

    /// Whether the broker can forget how far a subscription has come. The caller should then store each
    /// [`position`](Self::position) before it acknowledges, and [`resume`](Self::resume) from it.
    fn forgets_position(&self) -> bool {
        false
    }

    /// Before the first message: skips what was handled up to a stored position, and logs what the
    /// broker has deleted since.
    async fn resume(&mut self, _position: Option<&str>) -> Result<(), Error> {
        Ok(())
    }

    /// How far the messages reach that were received so far, once it has resumed.
    fn position(&self) -> Option<String> {
        None
    }
}

/// One kind of broker.
#[async_trait]
trait Kind: Sync {
    async fn sender(&self, url: &Url) -> Result<Box<dyn Sender>, Error>;
    async fn receiver(
        &self,
        url: &Url,
        topic: &str,
        name: &str,
    ) -> Result<Box<dyn Receiver>, Error>;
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

/// Where a broker is. Shown without its password.
#[derive(Clone)]
pub struct Broker {
    url: Url,
    kind: &'static dyn Kind,
}

impl Broker {
    /// Reads `nats://host:4222/STREAM`, `amqp://user:password@host:5672`, `kafka://host:9092` or
    /// `redis://host:6379`. Does not connect.
    ///
    /// # Errors
    /// [`Error::Unfit`] if it is none of them, or the broker's feature is not switched on.
    pub fn new(url: &str) -> Result<Self, Error> {
        let wrong = |why: String| {
            Error::Unfit(format!(
                "{why}; use nats://host:port/STREAM, amqp://…, kafka://… or redis://…, in a build with \
                 the feature nats, rabbitmq, kafka or redis"
            ))
        };
        let url = Url::parse(url)
            .map_err(|error| wrong(format!("the broker's address is not a URL: {error}")))?;
        let known = KINDS
            .iter()
            .find(|(schemes, _)| schemes.contains(&url.scheme()));
        match known {
            Some((_, kind)) if url.has_host() => Ok(Self { url, kind: *kind }),
            Some(_) => Err(wrong("the broker's address names no host".to_owned())),
            None => Err(wrong(format!(
                "this build has no broker of the scheme {:?}",
                url.scheme()
            ))),
        }
    }

    /// Connects, to send.
    ///
    /// # Errors
    /// It cannot be reached, or would lose messages.
    pub async fn sender(&self) -> Result<Box<dyn Sender>, Error> {
        in_time(self.kind.sender(&self.url)).await
    }

    /// Connects, to receive. The subscription is made if it is not there.
    ///
    /// # Errors
    /// It cannot be reached, does not keep the topic, or would lose messages.
    pub async fn receiver(&self, topic: &str, name: &str) -> Result<Box<dyn Receiver>, Error> {
        in_time(self.kind.receiver(&self.url, topic, name)).await
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.url.scheme(), host_and_port(&self.url))
    }
}

fn host_and_port(url: &Url) -> &str {
    &url[url::Position::BeforeHost..url::Position::AfterPort]
}

/// Gives a broker [`limits::ANSWER`] for its answer.
///
/// # Errors
/// Those of `work`, or that it took longer.
pub async fn in_time<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| unavailable(format!("it did not answer within {:?}", limits::ANSWER));
    tokio::time::timeout(limits::ANSWER, work)
        .await
        .map_err(late)?
}
