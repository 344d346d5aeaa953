//! A model service that sends messages from an outbox, and half messages, which it prepares at the
//! coordinator before its work and confirms afterward.

mod half;
mod outbox;

use std::fmt;

use accede_core::{Command, Message as Published, Payload, ProcessId, Publish};

use self::{half::HalfMessages, outbox::Outbox};
use crate::{
    environment::Env,
    event_queue::Event,
    message::{Address, Message, Peer, Request, Response},
};

/// Whether this deliberate bug is currently enabled in the simulated sender.
macro_rules! planted {
    ($bug:ident) => {{
        #[cfg(feature = "planted-bugs")]
        let is = accede_core::planted::is(accede_core::planted::Bug::$bug);
        #[cfg(not(feature = "planted-bugs"))]
        let is = false;
        is
    }};
}
use planted;

/// The topic to which all messages are published.
pub(crate) const TOPIC: &str = "orders";
/// The number of ordering keys for messages. The last value stands for "no key": such messages may
/// be delivered in any order.
pub(crate) const KEYS: u8 = 4;

/// Identifies a message. The messages of each key are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageId {
    pub(crate) key: u8,
    pub(crate) number: u64,
}

impl MessageId {
    /// Whether the message has a key, and so must be delivered in order.
    pub(crate) fn is_keyed(self) -> bool {
        self.key + 1 < KEYS
    }

    /// Whether this is a half message (prepared before its work commits), which is marked by a
    /// reserved value of `key`.
    pub(crate) fn is_half(self) -> bool {
        self.key == KEYS
    }

    fn message(self) -> Published {
        let mut bytes = vec![self.key];
        bytes.extend(self.number.to_le_bytes());
        Published {
            topic: TOPIC.into(),
            key: self.is_keyed().then(|| format!("key {}", self.key).into()),
            payload: Payload::from(&bytes[..]),
            may_go_unheard: false,
        }
    }

    /// Decodes the payload that a subscriber receives.
    pub(crate) fn read(payload: &[u8]) -> Option<Self> {
        let (key, number) = payload.split_first()?;
        let number = u64::from_le_bytes(number.try_into().ok()?);
        Some(Self { key: *key, number })
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "message {} of key {}", self.number, self.key)
    }
}

/// The sender's connection to the coordinator.
#[derive(Debug, Default)]
struct Connection {
    last_tag: u64,
}

impl Connection {
    /// Sends a request to the coordinator, and returns the correlation id that its response will
    /// have.
    fn ask(&mut self, env: &mut Env, ask: Request) -> u64 {
        self.last_tag += 1;
        let me = Peer {
            address: Address::Sender,
            incarnation: 0,
            process: ProcessId(2),
            session: 0,
        };
        env.ask(me, self.last_tag, ask);
        self.last_tag
    }

    fn publish(&mut self, env: &mut Env, messages: impl IntoIterator<Item = MessageId>) -> u64 {
        let messages = messages.into_iter().map(MessageId::message).collect();
        self.ask(
            env,
            Request::Command(Command::Publish(Publish { messages })),
        )
    }
}

/// The service that sends messages. Its outbox and its record of committed work are durable, but
/// its process can forget work in progress.
#[derive(Debug, Default)]
pub(crate) struct Sender {
    connection: Connection,
    outbox: Outbox,
    half_messages: HalfMessages,
}

impl Sender {
    /// Lets the outbox's writers, its relay and the sender of half messages each take one step, and
    /// schedules the next round.
    pub(crate) fn poll(&mut self, env: &mut Env) {
        if env.plan.messages_per_key == 0 {
            return;
        }
        let ms = env.random.between(50, 400);
        env.later(ms, Event::Sender);
        self.outbox.write(env);
        self.outbox.relay(env, &mut self.connection);
        self.half_messages.poll(env, &mut self.connection);
    }

    pub(crate) fn receive(&mut self, env: &mut Env, message: Message) {
        match message {
            Message::Response {
                tag,
                answer: Response::Reply(reply),
            } => {
                self.outbox.answered(tag, &reply);
                self.half_messages
                    .answered(env, &mut self.connection, tag, &reply);
            }
            Message::Order(order) => self.half_messages.asked(env, &mut self.connection, &order),
            _ => {}
        }
    }

    /// Describes the sender's unfinished work, if any.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        (!self.outbox.is_empty()).then_some("the outbox is not empty")
    }
}
