//! Subscriptions and their pending messages.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    hash::HashMap,
    id::{Resource, WorkerId, Xid},
    limits::{MAX_WAITING_BYTES, MAX_WAITING_MESSAGES, RETRY_BUDGET},
};

/// All subscriptions, by their topics and names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subscriptions {
    /// The worker id in the XIDs of messages. The first subscription reserves it, and it is never
    /// leased again.
    pub(crate) worker: Option<WorkerId>,
    pub(crate) topics: BTreeMap<Arc<str>, BTreeMap<Resource, Subscription>>,
    /// The delivery URLs of the subscriptions that are not served by agents.
    pub(crate) urls: BTreeMap<Resource, Arc<str>>,
    /// The number of pending deliveries across all subscriptions.
    pub(crate) waiting: u64,
    /// The total size of the pending deliveries' payloads, in bytes.
    pub(crate) waiting_bytes: u64,
}

/// A name under which one or more processes receive a topic's messages.
///
/// It enforces the delivery order of messages with the same key. Message XIDs only increase, so XID
/// order is publication order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub(crate) delivered: u64,
    pub(crate) dropped: u64,
    /// The messages that have not been delivered or dropped yet.
    pub(crate) waiting: BTreeSet<Xid>,
    pub(crate) waiting_bytes: u64,
    /// The pending messages for each key. The first is being delivered, and the others wait for it.
    pub(crate) keys: HashMap<Arc<str>, VecDeque<Xid>>,
    pub(crate) settings: DeliverySettings,
    pub(crate) in_outage: bool,
}

/// The delivery settings that an operator has chosen for a subscription. A field that is zero uses
/// its default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliverySettings {
    /// How many messages are delivered at once. The leader enforces it.
    pub concurrency: u32,
    /// How long a URL may take to respond, in milliseconds. The leader enforces it.
    pub timeout_ms: u32,
    /// After how many failed attempts a message is stuck.
    pub attempts: u32,
}

impl DeliverySettings {
    pub(crate) fn retry_budget(self) -> u32 {
        match self.attempts {
            0 => RETRY_BUDGET,
            attempts => attempts,
        }
    }
}

impl Subscriptions {
    pub(crate) fn all(&self) -> impl Iterator<Item = (&Arc<str>, &Resource, &Subscription)> {
        self.topics.iter().flat_map(|(topic, of_topic)| {
            let named = of_topic.iter();
            named.map(move |(name, subscription)| (topic, name, subscription))
        })
    }

    /// The topic of a subscription, if there is one of this name.
    pub(crate) fn topic_of(&self, name: &Resource) -> Option<&Arc<str>> {
        let mut topics = self.topics.iter();
        let (topic, _) = topics.find(|(_, of_topic)| of_topic.contains_key(name))?;
        Some(topic)
    }

    pub(crate) fn get_mut(&mut self, topic: &str, name: &Resource) -> Option<&mut Subscription> {
        self.topics.get_mut(topic)?.get_mut(name)
    }

    pub(crate) fn remove(&mut self, topic: &str, name: &Resource) -> Option<Subscription> {
        let of_topic = self.topics.get_mut(topic)?;
        let removed = of_topic.remove(name);
        if of_topic.is_empty() {
            self.topics.remove(topic);
        }
        removed
    }
}

impl Subscription {
    /// Returns the number of pending messages: in delivery, held back by an earlier one with the
    /// same key, or stuck.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }
    /// Returns the total size of the pending messages, in bytes.
    #[must_use]
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }
    /// Returns the oldest pending message.
    #[must_use]
    pub fn oldest(&self) -> Option<Xid> {
        self.waiting.first().copied()
    }
    /// Returns the number of messages delivered since the subscription was created.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.delivered
    }
    /// Returns the number of messages that operators have dropped since the subscription was
    /// created.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped
    }
    /// Returns the delivery settings that an operator has chosen.
    #[must_use]
    pub fn settings(&self) -> DeliverySettings {
        self.settings
    }
    /// Returns whether a message has begun to fail since the last successful delivery. Until a
    /// delivery succeeds, the subscriber is assumed to be down, and failures do not use up
    /// attempts.
    #[must_use]
    pub fn in_outage(&self) -> bool {
        self.in_outage
    }
    /// Returns the size of the backlog as a share of its limit, in messages or in bytes.
    #[must_use]
    pub fn backlog_ratio(&self) -> f64 {
        let messages = self.waiting.len() as f64 / MAX_WAITING_MESSAGES as f64;
        messages.max(self.waiting_bytes as f64 / MAX_WAITING_BYTES as f64)
    }

    /// Adds a message to the backlog. Returns whether it can be delivered now.
    pub(crate) fn join(&mut self, xid: Xid, key: Option<&Arc<str>>, bytes: u64) -> bool {
        self.waiting.insert(xid);
        self.waiting_bytes += bytes;
        #[cfg(feature = "planted-bugs")]
        let key = key.filter(|_| !planted::is(Bug::KeysIgnored));
        let Some(key) = key else { return true };
        let of_key = self.keys.entry(Arc::clone(key)).or_default();
        of_key.push_back(xid);
        of_key.len() == 1
    }

    /// Removes a message from the backlog. Returns the next message with the same key, which can
    /// now be delivered.
    pub(crate) fn leave(&mut self, xid: Xid, key: Option<&Arc<str>>, bytes: u64) -> Option<Xid> {
        self.waiting.remove(&xid);
        self.waiting_bytes -= bytes;
        #[cfg(feature = "planted-bugs")]
        let key = key.filter(|_| !planted::is(Bug::KeysIgnored));
        let key = key?;
        let of_key = self.keys.get_mut(key)?;
        let first = of_key.pop_front();
        debug_assert_eq!(
            first,
            Some(xid),
            "only the oldest message with a key is being delivered"
        );
        let next = of_key.front().copied();
        if next.is_none() {
            self.keys.remove(key);
        }
        next
    }

    /// Returns the oldest pending message with this key, which holds back the later ones.
    pub(crate) fn first_of(&self, key: &Arc<str>) -> Option<Xid> {
        self.keys.get(key)?.front().copied()
    }
}
