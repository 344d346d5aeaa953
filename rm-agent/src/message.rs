//! Reliable messages: a service changes its rows and publishes a message in one local transaction,
//! and each subscriber's work takes effect exactly once.
//!
//! [`Publish::publish`] writes a [`Message`] to the table `accede_outbox` in any local transaction.
//! A message written inside a global transaction waits for the decision, and is deleted unsent on
//! rollback. The database's agent relays messages to the coordinator, which delivers each one to
//! every subscription of its topic. A [`Subscriber`]'s handler runs in a local transaction that
//! also writes a row to `accede_inbox`, so a duplicate has no effect. A handler that begins a
//! global transaction receives an [`Envelope`] and opens it inside that transaction.
//!
//! A [`Broker`] can carry the messages instead of the coordinator. For work outside a database, use
//! a [`HalfMessage`].

pub use accede_brokers::Broker;

pub use crate::{
    agent::messages::half::{Answer, HalfMessage, Question},
    engine::tables::messages::{
        outgoing::{Message, MessageId},
        publish::Publish,
    },
    modes::message::*,
};
#[cfg(feature = "schema")]
pub use crate::{
    agent::messages::operator::{repair, repair_all, waiting},
    engine::tables::messages::operator::Repair,
};
