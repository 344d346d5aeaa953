//! Implements the `accede subscription` commands.

use accede_proto::callback;
use accede_proto::v1::{
    self, AddSubscriptionRequest, ConfigureSubscriptionRequest, ListSubscriptionsRequest,
    RemoveSubscriptionRequest,
};
use serde::Serialize;

use crate::{
    args::{Delivery, Remove, Subscription},
    client::Coordinator,
    failure::Failure,
    output::Output,
    text,
    view::{DeliveryView, SubscriptionsView},
};

/// What `accede subscription remove --json` prints.
#[derive(Serialize)]
struct Removed {
    name: String,
    dropped: u64,
}

/// Runs `accede subscription …`.
///
/// # Errors
/// When the coordinator cannot be reached, or refuses.
pub(crate) async fn run(
    args: Subscription,
    mut client: Coordinator,
    output: Output,
) -> Result<(), Failure> {
    match args {
        Subscription::List => list(client, output).await,
        Subscription::Add {
            topic,
            name,
            url,
            delivery,
        } => {
            let shown = callback::shown(&url);
            let mut text = format!("Subscription {name:?} receives topic {topic:?} at {shown}.");
            if topic.contains(['*', '#', '>']) {
                text.push_str(" Topics have no wildcards, so this matches only that exact name.");
            }
            let added = serde_json::json!({"name": name, "topic": topic, "url": shown});
            let subscription = Some(v1::Subscription {
                topic,
                name: name.clone(),
            });
            let answer = client
                .operator
                .add_subscription(AddSubscriptionRequest { subscription, url })
                .await;
            answer.map_err(|status| client.failure(&status))?;
            if delivery.concurrency.is_some()
                || delivery.timeout.is_some()
                || delivery.attempts.is_some()
            {
                configure(name, &delivery, &mut client).await?;
            }
            output.write(&added, &text)
        }
        Subscription::Set { name, delivery } => {
            let settings = configure(name.clone(), &delivery, &mut client).await?;
            output.write(&settings, &format!("Subscription {name:?} has {settings}."))
        }
        Subscription::Remove(args) => remove(args, client, output).await,
    }
}

async fn configure(
    name: String,
    given: &Delivery,
    client: &mut Coordinator,
) -> Result<DeliveryView, Failure> {
    let request = ConfigureSubscriptionRequest {
        name,
        concurrency: given.concurrency,
        timeout_ms: given.timeout.map(|timeout| timeout.as_millis() as u32),
        attempts: given.attempts,
    };
    let answer = client.operator.configure_subscription(request).await;
    Ok(answer
        .map_err(|status| client.failure(&status))?
        .into_inner()
        .into())
}

async fn list(mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let answer = client
        .operator
        .list_subscriptions(ListSubscriptionsRequest {});
    let answer = answer.await.map_err(|status| client.failure(&status))?;
    let view = SubscriptionsView::from(answer.into_inner());
    output.write(&view, &view.to_text(output))
}

async fn remove(args: Remove, mut client: Coordinator, output: Output) -> Result<(), Failure> {
    let request = RemoveSubscriptionRequest {
        name: args.name.clone(),
        by: args.by,
        reason: args.reason,
    };
    let answer = client.operator.remove_subscription(request).await;
    let dropped = answer
        .map_err(|status| client.failure(&status))?
        .into_inner()
        .dropped;
    let what_waited = match dropped {
        0 => "No messages were waiting for it.".to_owned(),
        _ => format!(
            "Dropped {} that it had not received.",
            text::count(dropped, "message")
        ),
    };
    let name = args.name;
    let text = format!("Subscription {name:?} was removed. {what_waited}");
    output.write(&Removed { name, dropped }, &text)
}
