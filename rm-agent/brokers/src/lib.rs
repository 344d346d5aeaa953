//! The agent's message broker clients, each behind a feature: `nats`, `rabbitmq`, `kafka`, `redis`.
//!
//! A broker only stores messages and delivers them in order. The agent deals with duplicates,
//! failed handlers and per-key ordering after a failure, so these work the same with every broker.

mod address;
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

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use accede_proto::{secret::redact, v1::MessageDelivery};
use async_trait::async_trait;
use url::Url;

use self::address::Address;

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

    /// Fails if the broker may have lost messages that it had confirmed but not yet made durable.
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

/// The brokers that this build supports, each with its URL schemes.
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
    /// The addresses of the broker's servers. Never empty.
    addresses: Vec<Address>,
    /// The index of the address to try first.
    current: Arc<AtomicUsize>,
    kind: &'static dyn Kind,
}

impl Broker {
    /// Parses `nats://host:4222/STREAM`, `amqp://user:password@host:5672`, `kafka://host:9092` or
    /// `redis://host:6379`. Does not connect. Except for Redis, the URL may list several servers of
    /// one cluster, as in `kafka://a:9092,b:9092`.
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
        let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        let known = KINDS
            .iter()
            .find(|(schemes, _)| schemes.contains(&scheme.as_str()));
        let Some((_, kind)) = known else {
            let url = redact(url);
            return Err(wrong(format!(
                "this build has no broker for the scheme of {url:?}"
            )));
        };
        Ok(Self {
            addresses: Address::list(&scheme, rest)?,
            current: Arc::default(),
            kind: *kind,
        })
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
        self.connect(|at| self.kind.sender(&self.addresses[at]))
            .await
    }

    /// Opens a connection for receiving, and creates the subscription if it does not exist.
    ///
    /// # Errors
    /// If the broker is unreachable, does not store the topic, or would lose messages.
    pub async fn receiver(&self, topic: &str, name: &str) -> Result<Box<dyn Receiver>, Error> {
        self.connect(|at| self.kind.receiver(&self.addresses[at], topic, name))
            .await
    }

    /// Tries each server in turn. A connection never moves to another server by itself, so a failover
    /// is handled like any lost connection.
    async fn connect<T, F>(&self, open: impl Fn(usize) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (count, first) = (self.addresses.len(), self.current.load(Ordering::Relaxed));
        let time_limit = (limits::ANSWER / count as u32).max(limits::REQUEST);
        let mut reasons = Vec::new();
        for at in (first..count).chain(0..first) {
            self.current.store(at, Ordering::Relaxed);
            match within(time_limit, open(at)).await {
                Err(Error::Unavailable(why)) if count > 1 => {
                    reasons.push(format!("{}: {why}", host_and_port(&self.addresses[at].url)));
                }
                other => return other,
            }
        }
        Err(unavailable(reasons.join("; ")))
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let urls = self.addresses.iter().map(|address| &address.url);
        let hosts: Vec<&str> = urls.map(host_and_port).collect();
        write!(
            f,
            "{}://{}",
            self.addresses[0].url.scheme(),
            hosts.join(",")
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
    within(limits::ANSWER, work).await
}

async fn within<T>(
    time_limit: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let late = |_| unavailable(format!("no response within {time_limit:.0?}"));
    tokio::time::timeout(time_limit, work).await.map_err(late)?
}
