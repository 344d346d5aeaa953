//! Changes how a subscription's messages are delivered.

use super::size;
use crate::{
    command::ConfigureSubscription,
    handle::Context,
    limits::{MAX_DELIVERY_ATTEMPTS, MAX_DELIVERY_CONCURRENCY, MAX_DELIVERY_TIMEOUT_MS},
    reply::{Rejection, Reply},
};

impl Context<'_> {
    pub(crate) fn configure_subscription(&mut self, command: &ConfigureSubscription) -> Reply {
        self.try_configure(command)
            .map_or_else(Reply::Refused, |()| Reply::Ok)
    }

    fn try_configure(&mut self, command: &ConfigureSubscription) -> Result<(), Rejection> {
        let ConfigureSubscription { name, settings } = command;
        for (what, found, limit) in [
            (
                "the concurrency",
                settings.concurrency,
                MAX_DELIVERY_CONCURRENCY,
            ),
            (
                "the timeout in milliseconds",
                settings.timeout_ms,
                MAX_DELIVERY_TIMEOUT_MS,
            ),
            (
                "the number of attempts",
                settings.attempts,
                MAX_DELIVERY_ATTEMPTS,
            ),
        ] {
            size::check(what, found as usize, limit as usize)?;
        }
        if settings.attempts == 1 {
            return Err(Rejection::Malformed(
                "a message needs at least 2 attempts, because its first failure may be the start of an outage",
            ));
        }
        let subscriptions = &mut self.state.subscriptions;
        let topic = subscriptions.topic_of(name).cloned();
        let subscription = topic.and_then(|topic| subscriptions.get_mut(&topic, name));
        subscription.ok_or(Rejection::SubscriptionUnknown)?.settings = *settings;
        Ok(())
    }
}
