//! Handles operator requests about subscriptions.

use std::{collections::HashMap, ops::ControlFlow, sync::Arc};

use accede_core::{
    BranchStatus, Command, ConfigureSubscription, DeliverySettings, Rejection, Reply, Resource,
    SubscribeUrl, Walk,
};
use accede_proto::{
    callback,
    message::QUESTIONS,
    v1::{
        self, AddSubscriptionRequest, ConfigureSubscriptionRequest, ListSubscriptionsResponse,
        RemoveSubscriptionRequest, RemoveSubscriptionResponse, SubscriptionUse,
    },
};

use super::{
    operator::OperatorService,
    scan::{STUCK, scan},
};
use crate::{
    api::names,
    dispatch::orders::Service,
    telemetry::backlog,
    wire::{
        convert::{self, Checked},
        refusal,
    },
};

impl OperatorService {
    /// Lists all subscriptions with their backlogs.
    pub(super) async fn subscriptions(&self) -> ListSubscriptionsResponse {
        let mut stuck: HashMap<Resource, u64> = HashMap::new();
        scan(&self.context, STUCK, Walk::Up(None), |_, transaction| {
            let branches = transaction.branches().iter();
            let needs_operator = branches.filter(|b| b.status() == BranchStatus::Stuck);
            for branch in needs_operator.filter(|_| transaction.is_message()) {
                *stuck.entry(Arc::clone(branch.resource())).or_default() += 1;
            }
            ControlFlow::Continue(())
        })
        .await;
        let now = self.context.clock.moment();
        let state = self.context.state.read();
        let subscriptions =
            state
                .subscriptions()
                .map(|(topic, name, subscription)| SubscriptionUse {
                    name: (**name).to_owned(),
                    topic: (**topic).to_owned(),
                    agents: match self.context.orders.service(name, None) {
                        Service::By(agents) => agents,
                        Service::Idle(_) => Vec::new(),
                    },
                    waiting: subscription.waiting() as u64,
                    waiting_bytes: subscription.waiting_bytes(),
                    oldest_ms: backlog::oldest_ms(&state, subscription, now),
                    stuck: stuck.get(name).copied().unwrap_or_default(),
                    delivered: subscription.delivered(),
                    dropped: subscription.dropped(),
                    url: state
                        .url_of(name)
                        .map(|url| callback::shown(url).to_owned())
                        .unwrap_or_default(),
                    settings: Some(convert::messages::settings(subscription.settings())),
                    in_outage: subscription.in_outage(),
                });
        ListSubscriptionsResponse {
            subscriptions: subscriptions.collect(),
        }
    }

    /// Creates a subscription that is served at a URL, or changes its URL.
    pub(super) async fn add(&self, wire: AddSubscriptionRequest) -> Checked<()> {
        let subscribe = convert::messages::subscribe(wire.subscription.unwrap_or_default())?;
        let name = Arc::clone(&subscribe.name);
        let allowed = self.context.callbacks.check(&wire.url);
        allowed.map_err(|why| refusal::invalid(format!("subscription {name:?} {why}")))?;
        if subscribe.topic.starts_with(QUESTIONS) && wire.url.starts_with("grpc") {
            let text = "the check-backs of half messages need an http or https URL";
            return Err(Box::new(refusal::invalid(text)));
        }
        tracing::info!(%name, topic = %subscribe.topic, "an operator requested to add a subscription");
        let _names = self.context.names.lock().await;
        let command = Command::SubscribeUrl(SubscribeUrl {
            subscribe,
            url: wire.url.into(),
        });
        self.context
            .execute_with(command, (None, Some(&name)), names::done)
            .await
    }

    /// Changes the settings that the request gives, and returns all of the subscription's settings.
    pub(super) async fn configure(
        &self,
        wire: ConfigureSubscriptionRequest,
    ) -> Checked<v1::DeliverySettings> {
        let name = convert::resource(&wire.name)?;
        names::require_leader(&self.context)?;
        let _names = self.context.names.lock().await;
        let (old, has_url) = {
            let state = self.context.state.read();
            let found = state.subscriptions().find(|(_, known, _)| **known == name);
            let unknown =
                || refusal::of_rejection(&Rejection::SubscriptionUnknown, None, Some(&name));
            (
                found.ok_or_else(unknown)?.2.settings(),
                state.url_of(&name).is_some(),
            )
        };
        if !has_url && wire.timeout_ms.is_some_and(|ms| ms > 0) {
            return Err(Box::new(refusal::invalid(format!(
                "agents serve subscription {name:?}, and they time their own handlers; set \
                 AgentLimits::phase_two in that service"
            ))));
        }
        let settings = DeliverySettings {
            concurrency: wire.concurrency.unwrap_or(old.concurrency),
            timeout_ms: wire.timeout_ms.unwrap_or(old.timeout_ms),
            attempts: wire.attempts.unwrap_or(old.attempts),
        };
        tracing::info!(%name, ?settings, "an operator requested to configure a subscription");
        let command = Command::ConfigureSubscription(ConfigureSubscription {
            name: Arc::clone(&name),
            settings,
        });
        self.context
            .execute_with(command, (None, Some(&name)), names::done)
            .await?;
        Ok(convert::messages::settings(settings))
    }

    /// Removes a subscription. No agent may be serving it, because that agent would recreate it.
    pub(super) async fn remove(
        &self,
        wire: RemoveSubscriptionRequest,
    ) -> Checked<RemoveSubscriptionResponse> {
        let remove = convert::messages::remove_subscription(wire)?;
        tracing::info!(
            name = %remove.name,
            by = %remove.by,
            reason = %remove.reason,
            "an operator requested to remove a subscription"
        );
        names::require_leader(&self.context)?;
        let _names = self.context.names.lock().await;
        let name = Arc::clone(&remove.name);
        names::check_unserved(&self.context, &name)?;
        let take = |reply| match reply {
            Reply::SubscriptionRemoved { dropped } => Ok(RemoveSubscriptionResponse { dropped }),
            other => Err(other),
        };
        let command = Command::RemoveSubscription(remove);
        self.context
            .execute_with(command, (None, Some(&name)), take)
            .await
    }
}
