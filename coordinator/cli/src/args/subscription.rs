//! `accede subscription …`.

use clap::{Args, Subcommand};

use super::not_blank;

/// What to do with subscriptions.
#[derive(Debug, Subcommand)]
pub(crate) enum Subscription {
    /// List subscriptions with who serves them and how many messages wait.
    #[command(after_help = "\
Examples:
  accede subscription list
  accede subscription list --json")]
    List,
    /// Have a topic's messages delivered to a service by HTTP or gRPC, or change where they go.
    #[command(after_help = "\
The URL must be below a prefix of the coordinator's setting saga_callbacks.

Example:
  accede subscription add order.placed mail.thank --url https://mail.internal/events")]
    Add {
        /// What the messages are about.
        topic: String,
        /// The subscription's name.
        name: String,
        /// http://…, https://…, grpc://host:port or grpcs://host:port.
        #[arg(long)]
        url: String,
    },
    /// End a subscription and drop the messages that wait for it. It is logged who did it, and why.
    #[command(after_help = "\
Refused as long as an agent serves the subscription: stop that service, or deploy it without the
subscriber. Messages that were dropped cannot be brought back.

Example:
  accede subscription remove stock.reserve --by ann --reason 'stock is counted by another service'")]
    Remove(Remove),
}

/// `subscription remove`.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The subscription's name.
    pub(crate) name: String,
    /// Who does this, for the record.
    #[arg(long, value_name = "WHO", value_parser = not_blank)]
    pub(crate) by: String,
    /// Why, for the record.
    #[arg(long, value_name = "TEXT", value_parser = not_blank)]
    pub(crate) reason: String,
}
