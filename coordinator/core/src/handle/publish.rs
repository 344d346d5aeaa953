//! Publishes messages.
//!
//! Each message becomes a transaction that is already decided, with one branch per subscription of
//! its topic. Phase two delivers it.

use alloc::{collections::BTreeSet, sync::Arc, vec::Vec};

use super::size;
use crate::{
    command::{Message, Publish},
    handle::Context,
    id::{BranchId, Resource, Xid},
    limits::{
        MAX_MESSAGE_BYTES, MAX_MESSAGE_KEY_BYTES, MAX_WAITING_BYTES, MAX_WAITING_BYTES_IN_ALL,
        MAX_WAITING_MESSAGES, MAX_WAITING_MESSAGES_IN_ALL, OVERFILL_MS,
    },
    mode::Mode,
    reply::{Rejection, Reply},
    status::{BranchStatus, Status},
    subscription::Subscription,
    timeline::After,
    transaction::{Branch, Transaction},
};

impl Context<'_> {
    pub(crate) fn publish(&mut self, command: Publish) -> Reply {
        let mut refused = BTreeSet::new();
        let publish = |message: Message| {
            let key = message.key.clone();
            let key = key.map(|key| (Arc::clone(&message.topic), key));
            if key.as_ref().is_some_and(|key| refused.contains(key)) {
                return Err(Rejection::BehindRefused);
            }
            let outcome = self.publish_one(message);
            if outcome.is_err() {
                refused.extend(key);
            }
            outcome
        };
        Reply::Published(command.messages.into_iter().map(publish).collect())
    }

    pub(super) fn publish_one(&mut self, message: Message) -> Result<(), Rejection> {
        let recipients = self.recipients(&message)?;
        // The topic has no subscription, and the sender allowed dropping the message in that case.
        if recipients.is_empty() {
            return Ok(());
        }
        let xid = self.next_xid()?;
        for branch in self.store_message(xid, message, recipients) {
            self.order(xid, branch);
        }
        Ok(())
    }

    /// Returns the subscriptions that receive a message, after checking that the message is valid
    /// and that all of them have capacity for it.
    pub(super) fn recipients(&self, message: &Message) -> Result<Vec<Resource>, Rejection> {
        size::name("a topic", &message.topic)?;
        let key = message.key.as_ref().map_or(0, |key| key.len());
        size::check("a message's key", key, MAX_MESSAGE_KEY_BYTES)?;
        size::check("a message", message.payload.len(), MAX_MESSAGE_BYTES)?;
        if message.topic.is_empty() {
            return Err(Rejection::Malformed("a message must have a topic"));
        }
        let subscriptions = &self.state.subscriptions;
        let Some(of_topic) = subscriptions.topics.get(&message.topic) else {
            if message.may_go_unheard {
                return Ok(Vec::new());
            }
            let topic = Arc::clone(&message.topic);
            return Err(Rejection::NobodyListens { topic });
        };
        let bytes = message.payload.len() as u64;
        let full = |subscription: &Subscription| {
            let is_at_limit = subscription.waiting.len() >= MAX_WAITING_MESSAGES
                || subscription.waiting_bytes + bytes > MAX_WAITING_BYTES;
            is_at_limit && !(of_topic.len() > 1 && self.may_overfill(subscription))
        };
        if let Some((name, _)) = of_topic.iter().find(|(_, known)| full(known)) {
            let subscription = name.clone();
            return Err(Rejection::SubscriptionFull { subscription });
        }
        let (more, more_bytes) = (of_topic.len() as u64, of_topic.len() as u64 * bytes);
        if subscriptions.waiting + more > MAX_WAITING_MESSAGES_IN_ALL
            || subscriptions.waiting_bytes + more_bytes > MAX_WAITING_BYTES_IN_ALL
        {
            return Err(Rejection::MessagesFull);
        }
        self.state.check_payload_capacity(more_bytes)?;
        self.check_transaction_capacity()?;
        Ok(of_topic.keys().cloned().collect())
    }

    /// Returns whether a subscription may temporarily exceed its limit. A full subscription stops
    /// its whole topic, so operators first get time to react to the alert. A quarter of the total
    /// capacity stays free for other topics.
    fn may_overfill(&self, subscription: &Subscription) -> bool {
        let all = &self.state.subscriptions;
        let oldest = subscription
            .oldest()
            .and_then(|xid| self.state.transaction(xid));
        self.state.tolerates_outages()
            && oldest.is_some_and(|oldest| self.state.now.since(oldest.began_at) < OVERFILL_MS)
            && all.waiting < MAX_WAITING_MESSAGES_IN_ALL / 4 * 3
            && all.waiting_bytes < MAX_WAITING_BYTES_IN_ALL / 4 * 3
    }

    pub(super) fn next_xid(&mut self) -> Result<Xid, Rejection> {
        let reserved = self.state.subscriptions.worker;
        let id = reserved.expect("the first subscription reserves a worker id for messages");
        let worker = self.state.workers.entry(id).or_default();
        let xid = worker.make_xid(id, self.wall);
        xid.ok_or(Rejection::NoWorkerLeft)
    }

    /// Creates the message's transaction. Returns the deliveries that are not held back by an
    /// earlier message with the same key.
    pub(super) fn store_message(
        &mut self,
        xid: Xid,
        message: Message,
        recipients: Vec<Resource>,
    ) -> Vec<BranchId> {
        let state = &mut *self.state;
        let bytes = message.payload.len() as u64;
        let branches = (1..).map(BranchId).zip(recipients);
        let branches = branches.map(|(id, subscription)| Branch {
            status: BranchStatus::Done,
            was_done: true,
            ..Branch::new(
                id,
                subscription,
                Mode::Message,
                message.payload.clone(),
                After::new(0),
            )
        });
        let transaction = Transaction {
            status: Status::Committing,
            message_key: message.key,
            decided: Some(After::new(0)),
            branches: branches.collect(),
            needs_proof: state.proof_key.is_some(),
            ..Transaction::new(xid, message.topic, state.now, self.wall)
        };
        let mut due = Vec::new();
        for branch in &transaction.branches {
            state.payload_bytes += bytes;
            state.subscriptions.waiting += 1;
            state.subscriptions.waiting_bytes += bytes;
            let subscriptions = &mut state.subscriptions;
            let subscription = subscriptions.get_mut(&transaction.name, &branch.resource);
            let key = transaction.message_key.as_ref();
            if subscription.is_some_and(|known| known.join(xid, key, bytes)) {
                due.push(branch.id);
            }
        }
        state.transactions.insert(transaction);
        due
    }
}
