//! Commands for messages and subscriptions.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use crate::{
    id::{BranchId, Resource, Xid},
    payload::Payload,
    subscription::DeliverySettings,
};

/// Creates a subscription. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// The topic to subscribe to.
    pub topic: Arc<str>,
    /// The subscription's name. It is also the resource of the orders that deliver its messages.
    pub name: Resource,
}

/// Stores messages until every subscription has received them. Each message is accepted or refused
/// individually.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The messages, in publication order.
    pub messages: Vec<Message>,
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic to publish to.
    pub topic: Arc<str>,
    /// Messages with the same key are delivered one at a time, in publication order.
    pub key: Option<Arc<str>>,
    /// The opaque payload that subscribers receive.
    pub payload: Payload,
    /// If the topic has no subscription, accept and drop the message instead of refusing it.
    pub may_go_unheard: bool,
}

/// Removes a subscription and drops its pending messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveSubscription {
    /// The subscription name.
    pub name: Resource,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

/// Creates a subscription that the leader delivers to a URL, or changes its URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeUrl {
    /// The topic, and a subscription name that no agent or database uses.
    pub subscribe: Subscribe,
    /// The delivery URL, which is opaque to the state machine.
    pub url: Arc<str>,
}

/// Replaces a subscription's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigureSubscription {
    /// The subscription name.
    pub name: Resource,
    /// The new settings.
    pub settings: DeliverySettings,
}

/// Stores a half message, which is published only if its sender's local transaction commits. It is
/// stored as a delayed check-back that asks the sender's service for that outcome. The check-back
/// is delivered like a message, unless its branch is finished first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareMessage {
    /// The topic on which the sender's service receives check-backs.
    pub topic: Arc<str>,
    /// The opaque half message.
    pub payload: Payload,
    /// How long to wait before the check-back asks the sender for the outcome, in milliseconds.
    pub ask_after_ms: u32,
}

/// Drops a delivery that is stuck, or whose last attempt has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropMessage {
    /// The message's transaction.
    pub xid: Xid,
    /// The branch that delivers the message to one subscription.
    pub branch: BranchId,
    /// The operator's name.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
    /// A message that tells the sender about the drop. If publishing it is refused, the delivery is
    /// not dropped.
    pub notice: Option<Box<Message>>,
}
