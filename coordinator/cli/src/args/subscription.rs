//! Defines the arguments of `accede subscription`.

use std::time::Duration;

use accede_core::limits::{
    MAX_DELIVERY_ATTEMPTS, MAX_DELIVERY_CONCURRENCY, MAX_DELIVERY_TIMEOUT_MS,
};
use clap::{Args, Subcommand};

use super::not_blank;

/// The subcommands of `accede subscription`.
#[derive(Debug, Subcommand)]
pub(crate) enum Subscription {
    /// List subscriptions with their agents and the number of waiting messages.
    #[command(after_help = "\
Examples:
  accede subscription list
  accede subscription list --json")]
    List,
    /// Deliver a topic's messages to a service over HTTP or gRPC, or change the URL of a
    /// subscription.
    #[command(after_help = "\
The URL must match a prefix in the coordinator's saga_callbacks setting. Its callback_credentials
setting signs the calls.

Examples:
  accede subscription add order.placed mail.thank --url https://mail.internal/events
  accede subscription add accede.half.avatars avatars --url https://avatars.internal/check")]
    Add {
        /// The topic to subscribe to.
        topic: String,
        /// The subscription's name.
        name: String,
        /// http://…, https://…, grpc://host:port or grpcs://host:port.
        #[arg(long)]
        url: String,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Change how a subscription's messages are delivered, and show its settings.
    #[command(after_help = "\
Settings that are not given stay as they are. 0 restores the default.

Example:
  accede subscription set mail.thank --concurrency 32 --timeout 2min --attempts 5")]
    Set {
        /// The subscription's name.
        name: String,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Remove a subscription and drop its waiting messages. The operator and the reason are logged.
    #[command(after_help = "\
The command is refused while an agent serves the subscription: stop that service, or deploy it without
the subscriber. Dropped messages cannot be recovered.

Example:
  accede subscription remove stock.reserve --by ann --reason 'stock is counted by another service'")]
    Remove(Remove),
}

/// The settings of a subscription.
#[derive(Debug, Args)]
pub(crate) struct Delivery {
    /// How many messages are delivered at once, to the URL (default 8) or to each agent.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(MAX_DELIVERY_CONCURRENCY)))]
    pub(crate) concurrency: Option<u32>,
    /// How long the URL may take to respond (default 30s).
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    pub(crate) timeout: Option<Duration>,
    /// After how many failed attempts a message is stuck (default 16).
    #[arg(long, value_name = "N", value_parser = attempts)]
    pub(crate) attempts: Option<u32>,
}

fn timeout(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let timeout = crate::text::parse_duration(text)?;
    if (1..=MAX_DELIVERY_TIMEOUT_MS.into()).contains(&timeout.as_millis()) {
        Ok(timeout)
    } else {
        Err("expected between 1ms and 1h".to_owned())
    }
}

fn attempts(text: &str) -> Result<u32, String> {
    let attempts = text
        .parse()
        .ok()
        .filter(|count| *count != 1 && *count <= MAX_DELIVERY_ATTEMPTS);
    attempts.ok_or_else(|| {
        format!(
            "expected 2 to {MAX_DELIVERY_ATTEMPTS}; the first failure may be the start of an outage"
        )
    })
}

/// The arguments of `accede subscription remove`.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The subscription's name.
    pub(crate) name: String,
    /// The operator name to record.
    #[arg(long, value_name = "WHO", value_parser = not_blank)]
    pub(crate) by: String,
    /// The reason to record.
    #[arg(long, value_name = "TEXT", value_parser = not_blank)]
    pub(crate) reason: String,
}
