//! Formats the output of `accede subscription list`.

use std::fmt;

use accede_proto::v1::{DeliverySettings, ListSubscriptionsResponse, SubscriptionUse};
use serde::Serialize;

use crate::{
    escape,
    output::{Output, trimmed},
    text,
};

/// What `accede subscription list --json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct SubscriptionsView {
    subscriptions: Vec<SubscriptionView>,
}

#[derive(Debug, Serialize)]
struct SubscriptionView {
    name: String,
    topic: String,
    agents: Vec<String>,
    /// The URL to which messages are delivered, unless agents serve the subscription.
    url: Option<String>,
    waiting: u64,
    waiting_bytes: u64,
    /// How long the oldest waiting message has waited.
    oldest_ms: u64,
    stuck: u64,
    delivered: u64,
    dropped: u64,
    in_outage: bool,
    settings: DeliveryView,
}

/// The delivery settings that an operator has set. `None` means the default.
#[derive(Debug, Serialize)]
pub(crate) struct DeliveryView {
    concurrency: Option<u32>,
    timeout_ms: Option<u32>,
    attempts: Option<u32>,
}

impl From<DeliverySettings> for DeliveryView {
    fn from(settings: DeliverySettings) -> Self {
        let set = |value| Some(value).filter(|value| *value > 0);
        Self {
            concurrency: set(settings.concurrency),
            timeout_ms: set(settings.timeout_ms),
            attempts: set(settings.attempts),
        }
    }
}

impl fmt::Display for DeliveryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = [
            self.concurrency.map(|count| format!("concurrency {count}")),
            self.timeout_ms
                .map(|ms| format!("timeout {}", text::duration(ms.into()))),
            self.attempts.map(|count| format!("{count} attempts")),
        ];
        match set.into_iter().flatten().collect::<Vec<_>>()[..] {
            [] => f.write_str("the default settings"),
            ref set => f.write_str(&set.join(", ")),
        }
    }
}

impl From<SubscriptionUse> for SubscriptionView {
    fn from(subscription: SubscriptionUse) -> Self {
        Self {
            name: subscription.name,
            topic: subscription.topic,
            agents: subscription.agents,
            url: Some(subscription.url).filter(|url| !url.is_empty()),
            waiting: subscription.waiting,
            waiting_bytes: subscription.waiting_bytes,
            oldest_ms: subscription.oldest_ms,
            stuck: subscription.stuck,
            delivered: subscription.delivered,
            dropped: subscription.dropped,
            in_outage: subscription.in_outage,
            settings: subscription.settings.unwrap_or_default().into(),
        }
    }
}

impl From<ListSubscriptionsResponse> for SubscriptionsView {
    fn from(list: ListSubscriptionsResponse) -> Self {
        let subscriptions = list.subscriptions.into_iter().map(SubscriptionView::from);
        Self {
            subscriptions: subscriptions.collect(),
        }
    }
}

impl SubscriptionsView {
    /// Formats the subscriptions as a table.
    pub(crate) fn to_text(&self, output: Output) -> String {
        if self.subscriptions.is_empty() {
            return "There are no subscriptions: no service with a subscriber has attached yet."
                .to_owned();
        }
        let mut table = output.table(&[
            "subscription",
            "topic",
            "agents",
            "waiting",
            "oldest",
            "stuck",
            "delivered",
            "dropped",
        ]);
        table.add_rows(self.subscriptions.iter().map(|subscription| {
            [
                subscription.name.clone(),
                subscription.topic.clone(),
                match subscription.agents.as_slice() {
                    [] => subscription.url.as_deref().unwrap_or("none").to_owned(),
                    agents => agents.join(", "),
                },
                match subscription.waiting {
                    0 => "0".to_owned(),
                    waiting => format!("{waiting} ({})", text::bytes(subscription.waiting_bytes)),
                },
                match subscription.waiting {
                    0 => String::new(),
                    _ => text::duration(subscription.oldest_ms),
                },
                subscription.stuck.to_string(),
                subscription.delivered.to_string(),
                subscription.dropped.to_string(),
            ]
        }));
        let mut text = trimmed(&table);
        for failing in self.subscriptions.iter().filter(|known| known.in_outage) {
            text += &format!(
                "\n\nNo message is getting through to {}. They are retried without using up their attempts.",
                escape::line(&failing.name)
            );
        }
        if self.subscriptions.iter().any(|known| known.stuck > 0) {
            text.push_str(
                "\n\nStuck messages need manual repair: `accede message list --stuck` shows them.",
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Output = Output {
        json: false,
        colour: false,
    };

    #[test]
    fn subscriptions_are_listed_with_their_backlog() {
        let empty = SubscriptionsView::from(ListSubscriptionsResponse::default());
        assert!(empty.to_text(PLAIN).contains("There are no subscriptions"));
        let stock = SubscriptionUse {
            name: "stock.reserve".to_owned(),
            topic: "order.placed".to_owned(),
            waiting: 12,
            waiting_bytes: 2_048,
            oldest_ms: 61_000,
            stuck: 1,
            ..Default::default()
        };
        let view = SubscriptionsView::from(ListSubscriptionsResponse {
            subscriptions: vec![stock],
        });
        let text = view.to_text(PLAIN);
        for part in [
            "stock.reserve",
            "order.placed",
            "none",
            "12 (",
            "1 min 1 s",
            "message list --stuck",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let json = serde_json::to_value(&view).expect("serializable");
        assert_eq!(json["subscriptions"][0]["oldest_ms"], 61_000);
    }
}
