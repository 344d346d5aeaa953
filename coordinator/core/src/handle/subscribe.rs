//! Creates a named subscription to a topic.

use alloc::sync::Arc;

use super::{free_worker::Purpose, size};
use crate::{
    command::{NameAction, Subscribe, SubscribeUrl},
    handle::Context,
    limits::{MAX_SUBSCRIPTIONS, MAX_SUBSCRIPTIONS_PER_TOPIC, MAX_TEXT_BYTES},
    reply::{Rejection, Reply},
};

impl Context<'_> {
    pub(crate) fn subscribe(&mut self, command: &Subscribe) -> Reply {
        if self.state.url_of(&command.name).is_some() {
            return Reply::Refused(Rejection::Malformed(
                "a URL subscription already has this name; give the subscriber a different name",
            ));
        }
        match self.try_subscribe(command) {
            Ok(()) => Reply::Ok,
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    pub(crate) fn subscribe_url(&mut self, command: &SubscribeUrl) -> Reply {
        self.try_subscribe_url(command)
            .map_or_else(Reply::Refused, |()| Reply::Ok)
    }

    fn try_subscribe_url(&mut self, command: &SubscribeUrl) -> Result<(), Rejection> {
        let SubscribeUrl { subscribe, url } = command;
        let name = &subscribe.name;
        size::check("a subscription's URL", url.len(), MAX_TEXT_BYTES)?;
        let is_new = self.state.url_of(name).is_none();
        if is_new && self.state.actions.contains(name) {
            return Err(Rejection::Malformed(
                "agents already use this name; give the subscription a different name",
            ));
        }
        self.try_name_action(&NameAction {
            action: name.clone(),
        })?;
        self.try_subscribe(subscribe).inspect_err(|_| {
            if is_new {
                self.state.actions.remove(name);
            }
        })?;
        self.state
            .subscriptions
            .urls
            .insert(name.clone(), Arc::clone(url));
        Ok(())
    }

    fn try_subscribe(&mut self, command: &Subscribe) -> Result<(), Rejection> {
        let Subscribe { topic, name } = command;
        size::name("a topic", topic)?;
        if topic.is_empty() {
            return Err(Rejection::Malformed("a subscription must name a topic"));
        }
        if self.state.databases.contains_key(name) {
            return Err(Rejection::ResourceIsDatabase);
        }
        // The subscription's name must already be registered as an action, because agents receive
        // its messages as orders for that action.
        let Some(name) = self.state.actions.get(name).cloned() else {
            return Err(Rejection::ResourceUnknown);
        };
        match self.state.subscriptions.topic_of(&name) {
            Some(known) if known == topic => return Ok(()),
            Some(known) => {
                let topic = Arc::clone(known);
                return Err(Rejection::SubscribedToOther { topic });
            }
            None => {}
        }
        let all = self.state.subscriptions.all().count();
        size::check("the number of subscriptions", all + 1, MAX_SUBSCRIPTIONS)?;
        let topics = &self.state.subscriptions.topics;
        let of_topic = topics.get(topic).map_or(0, |of_topic| of_topic.len());
        let what = "the number of subscriptions to one topic";
        size::check(what, of_topic + 1, MAX_SUBSCRIPTIONS_PER_TOPIC)?;
        self.reserve_worker()?;
        let of_topic = self.state.subscriptions.topics.entry(Arc::clone(topic));
        of_topic.or_default().insert(name, Default::default());
        Ok(())
    }

    /// Reserves a worker id for the XIDs of messages, which the state machine generates itself.
    /// This happens only at the first subscription, so that replaying an older log still leases the
    /// same ids to the same clients.
    fn reserve_worker(&mut self) -> Result<(), Rejection> {
        if self.state.subscriptions.worker.is_some() {
            return Ok(());
        }
        let id = self.take_free_worker(Purpose::Xids)?;
        self.state.subscriptions.worker = Some(id);
        Ok(())
    }
}
