//! Encodes and decodes subscriptions. Their backlogs are rebuilt from the transactions.

use super::{WITH_DELIVERY_SETTINGS, WITH_URLS, ensure_valid};
use crate::{
    codec::{
        DecodeError, Reader, Writer, get_delivery_settings, get_worker, put_delivery_settings,
    },
    id::Xid,
    reply::Decision,
    state::State,
    status::BranchStatus,
    subscription::{Subscription, Subscriptions},
    transaction::{Branch, Transaction},
};

pub(super) fn put_subscriptions(w: &mut Writer, subscriptions: &Subscriptions) {
    w.option(subscriptions.worker, |w, worker| w.varint(worker.0.into()));
    w.varint(subscriptions.all().count() as u64);
    for (topic, name, subscription) in subscriptions.all() {
        w.str(topic);
        w.str(name);
        w.varint(subscription.delivered);
        w.varint(subscription.dropped);
        w.option(subscriptions.urls.get(name), |w, url| w.str(url));
        put_delivery_settings(w, subscription.settings);
        w.bool(subscription.in_outage);
    }
}

pub(super) fn get_subscriptions(
    r: &mut Reader<'_>,
    version: u8,
) -> Result<Subscriptions, DecodeError> {
    let mut subscriptions = Subscriptions {
        worker: r.option(get_worker)?,
        ..Subscriptions::default()
    };
    let all = r.list(|r| {
        let (topic, name) = (r.shared_str()?, r.shared_str()?);
        let mut subscription = Subscription {
            delivered: r.varint()?,
            dropped: r.varint()?,
            ..Subscription::default()
        };
        if version >= WITH_URLS
            && let Some(url) = r.option(Reader::shared_str)?
        {
            subscriptions.urls.insert(name.clone(), url);
        }
        if version >= WITH_DELIVERY_SETTINGS {
            subscription.settings = get_delivery_settings(r)?;
            subscription.in_outage = r.bool()?;
        }
        Ok((topic, name, subscription))
    })?;
    for (topic, name, subscription) in all {
        let fresh = subscriptions.topic_of(&name).is_none();
        ensure_valid(fresh && subscriptions.worker.is_some(), "subscription")?;
        let of_topic = subscriptions.topics.entry(topic).or_default();
        of_topic.insert(name, subscription);
    }
    Ok(subscriptions)
}

impl State {
    /// After loading a snapshot, reserves the worker id that generates the XIDs of messages. That
    /// id must exist and must not be leased to a client.
    pub(super) fn restore_message_worker(&mut self) -> Result<(), DecodeError> {
        let Some(id) = self.subscriptions.worker else {
            return Ok(());
        };
        ensure_valid(self.free_workers.remove(&id), "worker id")
    }

    /// Checks that a message's XID is lower than any that will be generated from now on.
    pub(super) fn check_message_xid(&self, xid: Xid) -> Result<(), DecodeError> {
        if self.subscriptions.worker != Some(xid.worker()) {
            return Ok(());
        }
        let worker = self.workers.get(&xid.worker());
        let begun = worker.is_some_and(|worker| worker.begun_through >= Some(xid));
        ensure_valid(begun, "transaction id")
    }

    /// Puts an unfinished delivery back into its subscription's backlog. Must be called in XID
    /// order.
    pub(super) fn derive_waiting(
        &mut self,
        transaction: &Transaction,
        branch: &Branch,
    ) -> Result<(), DecodeError> {
        let (xid, bytes) = (transaction.xid, branch.payload.len() as u64);
        let made_here = self.subscriptions.worker == Some(xid.worker());
        let commits = transaction.decision() == Some(Decision::Commit);
        let subscriptions = &mut self.subscriptions;
        subscriptions.waiting += 1;
        subscriptions.waiting_bytes += bytes;
        let subscription = subscriptions.get_mut(&transaction.name, &branch.resource);
        let its_turn = subscription
            .filter(|known| !known.waiting.contains(&xid))
            .map(|known| known.join(xid, transaction.message_key.as_ref(), bytes));
        let ordered = branch.status != BranchStatus::Done;
        ensure_valid(made_here && commits && its_turn == Some(ordered), "message")
    }
}
