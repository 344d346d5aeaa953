//! Clears away what a run must not inherit when it continues the log of an earlier one.
//!
//! Everything else goes on as after a restart of `accede serve`: phase two, leases, named locks,
//! sequences and messages.

use accede_proto::v1::{
    ForgetResourceRequest, GetStatusRequest, ListResourcesRequest, ListSubscriptionsRequest, Mode,
    RemoveSubscriptionRequest, Status,
};

use super::{
    control::{Control, SUBSCRIPTION_PREFIX, subscription_name},
    prepare::AGENT,
    settle,
};
use crate::{client::Coordinator, failure::Failure, text};

const REASON: &str = "accede dev was restarted";

/// `subscriptions` has the topic and the URL of each `--subscribe`.
pub(super) async fn resume(
    control: &Control,
    subscriptions: &[(String, String)],
) -> Result<(), Failure> {
    let mut client = Coordinator::connect(&control.coordinator).await?;
    roll_back_undecided(&mut client).await?;
    remove_other_subscriptions(&mut client, subscriptions).await?;
    let needed = forget_idle_databases(&mut client).await?;
    control.databases.names.keep_only(&needed);
    Ok(())
}

/// The callers have usually given up, so the rows would stay locked until the timeout.
async fn roll_back_undecided(client: &mut Coordinator) -> Result<(), Failure> {
    let open = settle::unfinished(client).await?;
    let status = client.operator.get_status(GetStatusRequest {}).await;
    let status = status.map_err(|status| client.failure(&status))?;
    // Running services may have begun new transactions already.
    let uptime_ms = status.get_ref().uptime_ms;
    for transaction in open.iter().filter(|one| one.age_ms > uptime_ms) {
        // A named lock expires by itself, unless its holder is still running.
        let is_lock = transaction.modes().any(|mode| mode == Mode::Lock);
        if transaction.status() == Status::Active && !is_lock {
            settle::roll_back(client, transaction, REASON).await;
        } else if transaction.status() == Status::Stuck {
            let (xid, name) = (transaction.xid, &transaction.name);
            tracing::warn!(
                name,
                "the last run left a transaction stuck: run `accede tx why {xid:016x}`"
            );
        }
    }
    Ok(())
}

/// Removes the subscriptions of earlier `--subscribe` flags. Those that are given again stay, with
/// their messages.
async fn remove_other_subscriptions(
    client: &mut Coordinator,
    wanted: &[(String, String)],
) -> Result<(), Failure> {
    let request = ListSubscriptionsRequest {};
    let listed = client.operator.list_subscriptions(request).await;
    let listed = listed.map_err(|status| client.failure(&status))?;
    for found in listed.into_inner().subscriptions {
        let is_wanted = (wanted.iter().enumerate())
            .any(|(at, (topic, _))| found.name == subscription_name(at) && found.topic == *topic);
        if is_wanted || found.url.is_empty() || !found.name.starts_with(SUBSCRIPTION_PREFIX) {
            continue;
        }
        let request = RemoveSubscriptionRequest {
            name: found.name,
            by: AGENT.to_owned(),
            reason: REASON.to_owned(),
        };
        let removed = client.operator.remove_subscription(request).await;
        let removed = removed.map_err(|status| client.failure(&status))?;
        let dropped = removed.get_ref().dropped;
        if dropped > 0 {
            let count = text::count(dropped, "undelivered message");
            tracing::warn!(
                topic = found.topic,
                "dropped {count}, because --subscribe has changed"
            );
        }
    }
    Ok(())
}

/// Frees the names of databases, which are often recreated or moved between two runs. A running
/// agent binds its name again. Returns the names that are still needed or served.
async fn forget_idle_databases(client: &mut Coordinator) -> Result<Vec<String>, Failure> {
    let listed = client.operator.list_resources(ListResourcesRequest {});
    let listed = listed.await.map_err(|status| client.failure(&status))?;
    let resources = listed.into_inner().resources.into_iter();
    let mut needed = Vec::new();
    for database in resources.filter(|one| !one.database_id.is_empty()) {
        let request = ForgetResourceRequest {
            name: database.name.clone(),
            by: AGENT.to_owned(),
            reason: REASON.to_owned(),
        };
        if client.operator.forget_resource(request).await.is_err() {
            needed.push(database.name);
        }
    }
    Ok(needed)
}
