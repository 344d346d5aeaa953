//! The commands about messages and their subscriptions.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use crate::{
    id::{BranchId, Resource, Xid},
    payload::Payload,
};

/// Makes a subscription. A repeat changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// What the messages are about.
    pub topic: Arc<str>,
    /// An action; its orders are the deliveries.
    pub name: Resource,
}

/// Messages to keep until each subscription has them. Each stands for itself: what is refused does
/// not concern the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// In the order in which they are published.
    pub messages: Vec<Message>,
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// What it is about.
    pub topic: Arc<str>,
    /// A subscription gets the messages of one key one after the other, as they were published.
    pub key: Option<Arc<str>>,
    /// What subscribers get. Opaque here.
    pub payload: Payload,
    /// Accepted and dropped if nobody listens, which is refused otherwise.
    pub may_go_unheard: bool,
}

/// Ends a subscription, and drops what waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveSubscription {
    /// Its name.
    pub name: Resource,
    /// Who says so.
    pub by: String,
    /// Why.
    pub reason: String,
}

/// Makes a subscription whose messages the leader delivers to a URL, or changes its URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeUrl {
    /// Its topic, and a name that nothing else has.
    pub subscribe: Subscribe,
    /// Opaque here.
    pub url: Arc<str>,
}

/// Keeps a half message as a question to its sender's service, which is delivered like a message unless
/// its branch is finished before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareMessage {
    /// The topic of whoever answers.
    pub topic: Arc<str>,
    /// The half message. Opaque here.
    pub payload: Payload,
    /// When to ask.
    pub ask_after_ms: u32,
}

/// Ends a delivery that is stuck.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropMessage {
    /// The message's transaction.
    pub xid: Xid,
    /// The delivery.
    pub branch: BranchId,
    /// Who says so.
    pub by: String,
    /// Why.
    pub reason: String,
    /// Tells the sender. If this is refused, nothing is dropped.
    pub notice: Option<Box<Message>>,
}
